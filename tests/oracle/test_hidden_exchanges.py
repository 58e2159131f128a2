"""Strategies whose papers exchange while they compute: an exchange shorter than a gradient takes no time."""

from __future__ import annotations

import pytest
from builders.fault_cases import BASE

from psgdsim.testing.training import run_scenario

HIDING = {
    "easgd": {"kind": "easgd", "period": 1},
    "easgd, all at once": {"kind": "easgd", "period": 1, "sync": "bsp"},
    "ad_psgd": {"kind": "ad_psgd"},
    "d_psgd": {"kind": "d_psgd"},
    "sgp": {"kind": "sgp", "tau": 1},
    "double buffer": {"kind": "all_reduce", "double_buffer": True},
    "fast": {"kind": "fast"},
}


@pytest.mark.parametrize("name", HIDING)
def test_communication_shorter_than_the_gradient_computation_is_hidden(name):
    # A gradient takes 100 ms and a message 10 ms, or 20 where two share a link; the last one may come after all else.
    changes = {"world_size": 2, "model": {"kind": "quadratic", "dim": 2_500}, "max_steps": 10}
    outcome = run_scenario({**BASE, **changes, "strategy": HIDING[name]})
    assert 1 - 1e-9 < outcome.time < 1 + 0.025
