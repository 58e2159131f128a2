"""The fixture `row`: a law, a closed form or a published number, held by a test and shown by the documentation."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from psgdsim.cli.verify.checks import VerifyResult


@pytest.fixture
def row(record_property) -> Callable[[VerifyResult], None]:
    """Fail unless a check is right; `make verification` writes it into `docs/evidence/checks.md`."""

    def hold(check: VerifyResult) -> None:
        record_property("row", (check.name, check.expected, check.got, check.source))
        assert check.is_right, check

    return hold
