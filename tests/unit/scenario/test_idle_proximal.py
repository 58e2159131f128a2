"""The proximal term is zero in a round's first step, so a round of one step gets a warning."""

from __future__ import annotations

import pytest

from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.scenario.warnings.rules import warnings_before


@pytest.mark.parametrize(
    ("keys", "is_idle"),
    [
        ({"local_steps": 1}, True),
        ({"full_batch": True, "local_epochs": 1}, True),
        ({"local_steps": 2}, False),
        ({"local_epochs": 1}, False),
    ],
)
def test_a_proximal_term_needs_several_local_steps(keys, is_idle, tiny):
    tiny["strategy"] = {"kind": "fedavg", "proximal": 0.3, **keys}
    warnings = warnings_before(build(from_dict(tiny)))
    assert any("strategy.proximal has no effect" in warning for warning in warnings) == is_idle
