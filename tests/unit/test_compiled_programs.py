"""A simulation of many ranks, one by one, compiles about as many programs as one of few, whatever the strategy."""

from __future__ import annotations

from typing import Any

import jax
import pytest
from variants import Variant, built_in_variants

from psgdsim.cli.verify.execution import small_scenario
from psgdsim.compilation import compile_clock
from psgdsim.testing.training import run_scenario

MOST = 40
"""Programs of one run: a few per kernel."""

MOST_HALVED = 50
"""Where vectors are cut into halves again and again, each length is compiled for itself."""

BY_POWERS_OF_TWO = ("all_reduce", "d_psgd", "sgp")
"""Their trees and graphs have other shapes where the ranks are a power of two."""

FAST = ("all_reduce algorithm=tree", "parameter_server sync=async", "local_sgd period=2", "d_psgd", "lag", "ad_psgd")


def variants() -> list[Any]:
    """Return every strategy with 40 ranks, and some with 64; all but a few of 40 are slow."""
    found = []
    for variant in built_in_variants():
        for num_ranks in (40, 64) if variant.kind in BY_POWERS_OF_TWO else (40,):
            marks = () if num_ranks == 40 and variant.label in FAST else pytest.mark.slow
            found.append(pytest.param(variant, num_ranks, id=f"{variant.label}, {num_ranks}", marks=marks))
    return found


@pytest.mark.slow(but=1)
@pytest.mark.parametrize(("variant", "num_ranks"), variants())
def test_many_ranks_need_few_programs(variant: Variant, num_ranks: int) -> None:
    is_shuffled = variant.kind == "coded_shuffle"  # its blocks are as many as groups of so many ranks
    spec = {**variant.spec, "redundancy": num_ranks - 1} if is_shuffled else variant.spec
    scenario = small_scenario(
        world_size=num_ranks,
        batch_size=2,
        max_steps=2,
        model={"kind": "softmax_regression"},
        strategy=spec,
        trace="full",  # else some are simulated as a whole
        evaluate={"every": None},
    )
    if variant.kind == "one_bit_adam":  # it keeps the moments by itself
        scenario["optimizer"] = {"kind": "sgd", "learning_rate": 0.01}
    jax.clear_caches()
    clock = compile_clock()
    before = clock.num_programs
    run_scenario(scenario)
    most = MOST_HALVED if "halving" in variant.label else MOST
    assert 0 < clock.num_programs - before <= most
