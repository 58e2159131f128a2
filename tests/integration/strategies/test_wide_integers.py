"""64-bit integers in the collectives of a user's program do not wrap unnoticed."""

from __future__ import annotations

import numpy as np
import pytest
from builders.scenarios import small_scenario

from psgdsim import collectives
from psgdsim.errors import PsgdsimError
from psgdsim.strategies import Strategy, register_strategy
from psgdsim.testing.training import run_scenario


@register_strategy("wide_counts")
def _counts(bits: int) -> Strategy:
    async def worker(node, task):
        counts = np.full(4, 2**bits, np.int64)
        gathered = await node.read(await collectives.all_gather(node, counts, tag="exact"))
        assert np.sum(gathered) == 12 * 2**bits
        await collectives.ring_all_reduce(node, counts, tag="counts")
        await node.checkpoint(1, [(await node.compute(task.init, 0, None)).params])

    return Strategy(worker)


def add_up(bits):
    model = {"model": {"kind": "quadratic", "dim": 2}, "data": {"kind": "none", "num_samples": 12}}
    run_scenario(small_scenario(**model, strategy={"kind": "wide_counts", "bits": bits}, max_steps=1))


def test_a_sum_that_may_overflow_is_refused():
    add_up(29)
    with pytest.raises(PsgdsimError, match="whose sum over 3 ranks fits; got 1073741824"):
        add_up(30)


def test_a_value_that_does_not_fit_is_refused():
    with pytest.raises(PsgdsimError, match="as int32: expected values that fit; got 2147483648"):
        add_up(31)
