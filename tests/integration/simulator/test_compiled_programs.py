"""A simulation of many ranks, one by one, compiles about as many programs as one of few, whatever the strategy."""

from __future__ import annotations

from typing import Any

import jax
import pytest
from builders.variants import Variant, built_in_variants

from psgdsim.base.xla.jit import compile_clock
from psgdsim.cli.verify.execution import small_scenario
from psgdsim.testing.training import run_scenario

MOST = 40
"""Programs of one run: a few per kernel."""

MOST_HALVED = 50
"""Where vectors are cut into halves again and again, each length is compiled for itself."""

BY_POWERS_OF_TWO = ("all_reduce algorithm=halving_doubling", "all_reduce algorithm=tree", "d_psgd", "sgp")
"""Their trees and graphs have other shapes where the ranks are a power of two."""


def variants() -> list[Any]:
    """Return each strategy and each of its algorithms once with 40 ranks, and some with 64."""
    firsts: dict[tuple[str, Any], Variant] = {}
    for variant in built_in_variants():
        firsts.setdefault((variant.kind, variant.parameters.get("algorithm")), variant)
    servers = [each for each in built_in_variants() if each.label == "parameter_server sync=async"]
    return [
        pytest.param(variant, num_ranks, id=f"{variant.label}, {num_ranks}")
        for variant in (*firsts.values(), *servers)
        for num_ranks in ((40, 64) if variant.label in BY_POWERS_OF_TWO else (40,))
    ]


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
