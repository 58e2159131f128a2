"""data.quantity_skew: every row in exactly one block, and how unequal the blocks are."""

from __future__ import annotations

import numpy as np
import pytest
from builders.scenarios import small_scenario, star
from hypothesis import given
from hypothesis import strategies as st

import psgdsim
from psgdsim.base.errors import ScenarioError
from psgdsim.data import quantity_skew
from psgdsim.data.blocks.order import apportion_rows


def sizes(alpha, rows=1000, num_blocks=10, seed=0):
    blocks = quantity_skew(alpha).split(np.zeros(rows, np.int32), num_blocks, np.random.default_rng(seed))
    assert all(block.dtype == np.int32 and (np.diff(block) > 0).all() for block in blocks)
    assert sorted(np.concatenate(blocks).tolist()) == list(range(rows))
    return sorted(map(len, blocks))


@pytest.mark.parametrize("seed", range(20))
def test_sizes_go_from_equal_to_all_in_one_block(seed):
    assert sizes(1e6, seed=seed)[0] >= 98
    assert sizes(1e-6, seed=seed) == [1] * 9 + [991]
    assert sizes(1.0, seed=seed)[-1] >= 130


@pytest.mark.parametrize("rows", [10, 11, 25])
def test_no_block_is_empty(rows):
    for seed in range(20):
        assert sizes(0.1, rows=rows, seed=seed)[0] >= 1


def test_the_shares_are_those_of_a_dirichlet_distribution():
    # Of K = 10 shares each has the variance (K - 1) / (K^2 (K alpha + 1)): 0.00818 for alpha = 1; 400 draws, 5%.
    shares = np.concatenate([(np.array(sizes(1.0, rows=10_010, seed=seed)) - 1) / 10_000 for seed in range(400)])
    assert shares.var() == pytest.approx(9 / (100 * 11), rel=0.05)


def test_fewer_rows_than_blocks_are_refused():
    with pytest.raises(ScenarioError, match=r"expected at least 10 training rows \(one per block\); the data has 9"):
        sizes(1.0, rows=9)


@given(st.lists(st.integers(1, 1000), min_size=1, max_size=20), st.integers(0, 3000))
def test_rows_are_shared_in_proportion(sizes, more):
    total = len(sizes) + more
    shares = apportion_rows(total, sizes)
    assert sum(shares) == total
    assert min(shares) >= 1
    assert apportion_rows(sum(sizes), sizes) == tuple(sizes)


@pytest.mark.parametrize("execution", ["exact", "batched"])
@pytest.mark.parametrize(
    "strategy",
    [
        {"kind": "all_reduce"}, {"kind": "all_reduce", "algorithm": "broadcast", "redundancy": 2},
        {"kind": "all_reduce", "bucket_size": "1 kB"}, {"kind": "ssgd"}, {"kind": "local_sgd", "period": 1},
        {"kind": "gradient_coding", "stragglers": 1},
    ],
    ids=lambda strategy: "-".join(map(str, strategy.values())),
)  # fmt: skip
def test_weighted_by_rows_unequal_workers_train_what_one_worker_trains(tmp_path, strategy, execution):
    """All rows in each step: the weighted mean of the workers' gradients is the gradient over all data."""
    scenario = small_scenario(
        "rows", world_size=3, global_batch_size=60, max_steps=3,
        execution=execution, model={"kind": "linear_regression"},
        data={
            "kind": "synthetic_linear", "num_features": 3, "num_samples": 60,
            "partition": {"kind": "quantity_skew", "alpha": 0.3, "weighted": "rows"},
        },
        topology=star("1 Gbit/s", "1 ms"), strategy=strategy,
    )  # fmt: skip
    several = psgdsim.run(scenario, out=tmp_path / "several")
    alone = psgdsim.run({**scenario, "world_size": 1, "strategy": {"kind": "all_reduce"}}, out=tmp_path / "alone")
    for name, array in alone.params.items():
        np.testing.assert_allclose(several.params[name], array, rtol=1e-4, atol=1e-6)
