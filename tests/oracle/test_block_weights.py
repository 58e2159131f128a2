"""With blocks of unequal sizes, every strategy minimises the training loss that it reports.

Block b has `SIZES[b]` copies of one sample, so that each batch of it has the block's exact gradient. The inputs are 0,
and the bias of a linear regression then moves to the weighted mean of the targets.
"""

from __future__ import annotations

import numpy as np
import pytest
from builders.scenarios import small_scenario

import psgdsim
from psgdsim.data import Dataset, DatasetPart
from psgdsim.errors import ScenarioError
from psgdsim.strategies import Strategy, Updates, register_strategy

SIZES, TARGETS = np.array([60, 20, 12, 8]), np.array([0.0, 1.0, 3.0, 8.0])
POOLED, EQUAL = np.average(TARGETS, weights=SIZES), TARGETS.mean()
RATE = 0.1


def load(_seed):
    groups = np.repeat(np.arange(4), SIZES)
    inputs, targets = np.zeros((len(groups), 1), np.float32), TARGETS[groups, None].astype(np.float32)
    return Dataset(inputs, targets, inputs, targets, 1, train_groups=groups)


@pytest.fixture
def run(tmp_path_factory):
    def train(strategy, weights="samples", **changes):
        keys = {"world_size": 4, "max_steps": 6, "model": {"kind": "linear_regression", "weights": "zeros"}} | changes
        scenario = small_scenario(**keys, strategy=strategy, without=["data"])
        overrides = {"data.partition": {"kind": "by_group", "weights": weights}}
        return psgdsim.run(
            scenario, overrides=overrides, data=DatasetPart(load), out=tmp_path_factory.mktemp("runs") / "run"
        )

    return train


def bias(result):
    return result.params["bias"].item()


def descended(goal, num_steps=6):
    """The bias after steps of gradient descent from 0."""
    return pytest.approx(goal * (1 - (1 - RATE) ** num_steps), rel=1e-4)


EXACT = [
    {"kind": "all_reduce"},
    {"kind": "all_reduce", "accumulation": 2},
    {"kind": "all_reduce", "bucket_size": "1 B"},
    {"kind": "ssgd"},
    {"kind": "gradient_coding", "stragglers": 1},
    {"kind": "local_sgd", "period": 3},
    {"kind": "local_sgd", "period": 3, "on_peer_loss": "drop"},
    {"kind": "diloco", "period": 3, "outer_learning_rate": 1.0, "outer_momentum": 0.0, "replicas": 2},
    {"kind": "fedavg", "client_fraction": 1.0, "local_steps": 1},
]


@pytest.mark.parametrize("strategy", EXACT, ids=lambda strategy: "-".join(map(str, strategy.values())))
def test_a_run_descends_on_the_mean_over_all_samples(run, strategy):
    assert bias(run(strategy)) == descended(POOLED)


@pytest.mark.parametrize("execution", ["exact", "batched"])
@pytest.mark.parametrize("strategy", [EXACT[0], EXACT[5]], ids=["all_reduce", "local_sgd"])
def test_every_way_of_computing_has_the_weights(run, strategy, execution):
    assert bias(run(strategy, execution=execution)) == descended(POOLED)


def test_unequal_batches_do_not_change_the_weights(run):
    assert bias(run(EXACT[0], global_batch_size=6)) == descended(POOLED)


@pytest.mark.parametrize("strategy", [EXACT[0], EXACT[5], EXACT[8]], ids=lambda strategy: strategy["kind"])
def test_with_equal_weights_the_training_and_its_loss_are_means_over_the_workers(run, strategy):
    result = run(strategy, "equal", evaluate={"metrics": ["gradient_norm"]})
    final, errors = result.summary["final"], bias(result) - TARGETS
    assert bias(result) == descended(EQUAL)
    assert final["train_loss"] == pytest.approx(np.mean(errors**2) / 2, rel=1e-5)
    assert final["gradient_norm"] == pytest.approx(abs(errors.mean()), rel=1e-5)
    assert final["test_loss"] == pytest.approx(np.average(errors**2, weights=SIZES) / 2, rel=1e-5)


def test_the_gradient_norm_is_that_of_the_pooled_loss(run):
    result = run(EXACT[0], evaluate={"metrics": ["gradient_norm"]})
    assert result.summary["final"]["gradient_norm"] == pytest.approx(POOLED - bias(result), rel=1e-5)


@pytest.mark.parametrize(
    "strategy",
    [
        {"kind": "fedavg", "client_fraction": 1.0, "local_steps": 1, "client_weights": "equal"},
        {"kind": "parameter_server", "aggregation": {"kind": "trimmed_mean", "faulty": 0}},
    ],
    ids=["client_weights", "aggregation"],
)
def test_the_loss_follows_a_strategy_that_weights_its_workers_equally(run, strategy):
    result = run(strategy)
    assert bias(result) == descended(EQUAL)
    assert result.summary["final"]["train_loss"] == pytest.approx(np.mean((bias(result) - TARGETS) ** 2) / 2, rel=1e-5)


@pytest.mark.parametrize(
    "strategy",
    [
        {"kind": "asgd"},
        {"kind": "d_psgd"},
        {"kind": "sgp"},
        {"kind": "fedbuff", "buffer_size": 4, "client_fraction": 1.0, "local_steps": 1, "staleness_decay": 0},
    ],
    ids=lambda strategy: strategy["kind"],
)
def test_strategies_without_a_common_step_approach_the_pooled_minimum(run, strategy):
    optimizer, compute = {"kind": "sgd", "learning_rate": 0.03}, {"kind": "constant", "time": "10 ms"}
    assert bias(run(strategy, max_steps=150, optimizer=optimizer, compute=compute)) == pytest.approx(POOLED, abs=0.2)


def test_gossip_weights_the_steps_of_an_optimizer_that_ignores_the_size_of_a_gradient(run):
    """Adam's first step is the learning rate for each worker whose gradient is not 0."""
    result = run({"kind": "d_psgd"}, max_steps=1, optimizer={"kind": "adam", "learning_rate": RATE})
    assert bias(result) == pytest.approx(RATE * SIZES[1:].sum() / SIZES.sum(), rel=1e-4)


@register_strategy("own_mean_for_test")
def own_mean(*, reads_shards: bool, is_declared: bool = False) -> Strategy:
    async def plain_mean(node, task):
        await train(node, task, 1 / node.world_size)

    async def weighted_mean(node, task):
        await train(node, task, len(task.blocks(node.world_size).shard(node.rank)) / 100)

    async def train(node, task, share):
        state = await node.compute(task.init, 0, None)
        for step in task.steps():
            ids = task.blocks(node.world_size).ids(step, node.rank)
            _, gradients = await node.compute(task.gradients, [state.params], [ids])
            part = await node.compute(task.to_vector, await node.compute(task.weighted_sum, [share], gradients))
            total = await psgdsim.collectives.ring_all_reduce(node, part, tag=f"sum {step}")
            state = await node.compute(task.apply, state, await node.compute(task.from_vector, total))
            if not await node.checkpoint(step, [state.params]):
                return

    return Strategy(
        weighted_mean if reads_shards else plain_mean, updates=Updates(weighting="mean" if is_declared else None)
    )


def test_a_users_strategy_gets_weighted_gradients_unless_it_weights_them_itself(run):
    own = {"kind": "own_mean_for_test", "reads_shards": True}
    assert bias(run(own | {"reads_shards": False})) == descended(POOLED)
    assert bias(run(own | {"is_declared": True})) == descended(POOLED)
    with pytest.raises(ScenarioError, match=r"declare who weights them.*Updates\(weighting='mean'\)"):
        run(own)
