"""What `psgdsim verify` computes agrees with theory."""

from __future__ import annotations

import pytest

from psgdsim.cli.verify import SUBJECTS, run_checks


@pytest.mark.parametrize("subject", SUBJECTS)
def test_every_check_is_right(subject, row):
    checks = list(run_checks([subject], num_schedules=5))
    assert checks
    for check in checks:
        row(check)
