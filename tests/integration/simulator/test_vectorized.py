"""The vectorized engine has the results of the event-driven one."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Callable, Coroutine
from typing import Any

import numpy as np
import pytest
from builders.scenarios import small_scenario, star

from psgdsim.base.arrays.per_rank import Each, EngineNotApplicable, PerRank
from psgdsim.base.errors import StrategyError
from psgdsim.cli.verify.checks import VerifyResult
from psgdsim.cli.verify.execution import CODED_TOLERANCE, TOLERANCE, compare_outcomes
from psgdsim.core.node import Node
from psgdsim.core.task import Task
from psgdsim.core.trace import Outcome, TraceEvent
from psgdsim.data.blocks.order import SampleOrder
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import Experiment, build
from psgdsim.sim import fast_paths
from psgdsim.sim.clock import VirtualClock
from psgdsim.sim.composition import run_vectorized
from psgdsim.sim.group_clock.costs.longest_path import uniform_ring_arrivals, uniform_ring_gaps
from psgdsim.sim.network.ring_model import transfer_between
from psgdsim.sim.run import run_sim
from psgdsim.sim.simulation import Simulation
from psgdsim.sim.values.tape.choice import create_tape
from psgdsim.strategies import Engines, Models
from psgdsim.strategies.base import Strategy

SPEC: dict[str, Any] = small_scenario(
    "in-step", world_size=40, max_steps=7,
    model={"kind": "mlp", "hidden": [8]},
    data={"kind": "synthetic_classification", "num_samples": 2000, "num_features": 6, "num_classes": 3},
    optimizer={"kind": "sgd", "learning_rate": 0.05}, topology=star("100 Mbit/s", "50 us"),
    compute={"kind": "exponential", "mean": "1 ms"}, evaluate={"every": "5 steps"}, trace="steps",
)  # fmt: skip
SERVER: dict[str, Any] = {"kind": "parameter_server"}
TOP_K: dict[str, Any] = {"kind": "error_feedback", "codec": {"kind": "top_k", "ratio": 0.25}}
LOCAL: dict[str, Any] = {"kind": "local_sgd", "period": 3}
DIRECT: dict[str, Any] = {"kind": "all_reduce", "algorithm": "direct"}
GOSSIP: dict[str, Any] = {"kind": "d_psgd"}
TCP = {"network": {"tcp": "linux"}, "topology": star("1 Gbit/s", "5 ms")}
LARGE = {"timed_as": {"parameters": 1_000_003, "layers": 2, "width": 32}}
CHANGE = [{"kind": "bandwidth_trace", "rows": [["3 ms", "host1.*", "1 Mbit/s"]]}]
SLOW = [
    {"kind": "slow", "rank": 1, "at_step": 3, "for": "9 ms", "factor": 9},
    {"kind": "slow", "mtbf": "20 ms", "mttr": "2 ms", "factor": 3},
]

CASES: dict[str, dict[str, Any]] = {
    "server": {"strategy": SERVER},
    "server_constant": {"strategy": SERVER, "compute": {"kind": "constant", "time": "1 ms"}},
    "server_top_k": {"strategy": SERVER, "codec": TOP_K},
    "server_qsgd": {"strategy": SERVER, "codec": {"kind": "qsgd", "levels": 4}},
    "server_downlink": {"strategy": {**SERVER, "downlink": {"kind": "top_k", "ratio": 0.25}}},
    "server_target": {"strategy": SERVER, "target_accuracy": 0.9, "max_steps": 30},
    "server_last_rows": {"strategy": SERVER, "trace": "off"},
    "ring": {},
    "ring_max_time": {"max_steps": None, "max_time": "20 ms"},
    "ring_target": {"target_accuracy": 0.9, "max_steps": 30},
    "ring_adam": {"optimizer": {"kind": "adam", "learning_rate": 0.01}},
    "ring_cast": {"codec": {"kind": "cast"}, "world_size": 6},
    "direct": {"strategy": DIRECT},
    "direct_top_k": {"strategy": DIRECT, "codec": TOP_K, "world_size": 6, "codec_rate": "1 MB/s"},
    "local_average": {
        "strategy": {**LOCAL, "buffers": "average", "post_local": 2},
        "optimizer": {"kind": "momentum", "learning_rate": 0.05},
    },
    "odd_number": {"world_size": 37, "strategy": SERVER},
    "server_max_time": {"strategy": SERVER, "max_time": "20 ms", "evaluate": {"every": "9 ms"}},
    "server_slow": {"strategy": SERVER, "faults": SLOW},
    "server_change": {"strategy": SERVER, "changes": CHANGE},
    "server_tcp": {"strategy": SERVER, **TCP},
    "server_slow_start": {"strategy": SERVER, **TCP, **LARGE, "compute": {"kind": "exponential", "mean": "1 s"}},
    "server_acknowledgements": {"strategy": SERVER, "network": {"tcp": "lv08"}},
    "server_rate": {"strategy": SERVER, "server_rate": "10 MB/s"},
    "ring_slow": {"faults": SLOW},
    "ring_freeze": {"faults": [{"kind": "freeze", "rank": 1, "at": "9 ms", "for": "5 ms"}], "world_size": 6},
    "ring_change": {"changes": CHANGE, "world_size": 6},
    "ring_tcp": {**TCP, "world_size": 12},
    "ring_slow_start": {**TCP, **LARGE, "world_size": 12, "compute": {"kind": "exponential", "mean": "300 ms"}},
    "ring_long": {"world_size": 140},
    "ring_timed_as": LARGE,
    "ring_elastic": {"strategy": {"kind": "all_reduce", "on_peer_loss": "drop"}},
    "ring_writes": {"checkpoint": {"every": "2 steps", "write_rate": "1 MB/s"}},
    "accumulation": {"strategy": {"kind": "all_reduce", "accumulation": 2}},
    "buckets": {"strategy": {"kind": "all_reduce", "bucket_size": "50 B"}, "world_size": 6},
    "double_buffer": {"strategy": {"kind": "all_reduce", "double_buffer": True}, "world_size": 6},
    "shards": {"strategy": {"kind": "all_reduce", "shard": {"group": 3}}, **LARGE, "world_size": 6},
    "tree": {"strategy": {"kind": "all_reduce", "algorithm": "tree"}},
    "diloco_max_time": {"strategy": {"kind": "diloco", "period": 3}, "max_time": "12 ms", "faults": SLOW},
    "gossip": {"strategy": GOSSIP, "faults": SLOW},
    "gossip_after_step": {"strategy": {**GOSSIP, "mix": "after_step", "graph": "exponential"}, **TCP},
    "gossip_target": {"strategy": GOSSIP, "target_accuracy": 0.6, "max_steps": 30},
    "gossip_max_time": {"strategy": GOSSIP, "max_time": "3 ms", "trace": "off"},
    "gossip_uneven": {"strategy": {**GOSSIP, "graph": "custom", "edges": [[0, 1], [1, 2], [1, 3]]}, "world_size": 4},
    "gossip_consensus": {"strategy": GOSSIP, "evaluate": {"every": "2 steps", "metrics": ["consensus_distance"]}},
    "choco_top_k": {"strategy": {"kind": "choco_sgd"}, "codec": TOP_K["codec"]},
    "sgp": {"strategy": {"kind": "sgp"}},
    "sgp_late": {"strategy": {"kind": "sgp", "tau": 2}},
}
ON_EVENTS = {"direct", "server_change", "ring_freeze", "ring_change", "shards", "tree"}
ON_EVENTS |= {"gossip_uneven", "sgp", "sgp_late"}
"""The cases whose times the group clock would have to estimate."""


def experiment_of(**changes: Any) -> Experiment:
    """Build a scenario of many ranks that do the same."""
    return build(from_dict({**SPEC, **changes}))


def run_both_ways(experiment: Experiment) -> tuple[Outcome, Outcome]:
    """Return the outcomes of the event-driven and the vectorized engine."""
    one, other = Simulation(experiment).run(), run_vectorized(experiment)
    for outcome in (one, other):
        if outcome.error is not None:
            raise outcome.error
    return one, other


def wrong(checks: Any) -> list[VerifyResult]:
    """Return the checks that fail."""
    return [check for check in checks if not check.is_right]


def assert_alike(one: Any, other: Any) -> None:
    """Numbers that flows decide may differ by rounding, as flows that are carried together are added up otherwise."""
    for row, same in zip(one, other, strict=True):
        for value, found in zip(row, same, strict=True):
            assert value == found or math.isclose(value, found, rel_tol=1e-9, abs_tol=1.0 if value == int(value) else 0)


def align_transfers(one: Outcome, other: Outcome) -> None:
    """The gaps of a long ring are exact only if its parts are equal; here they have one value or none."""
    for row, same in zip(one.rows, other.rows, strict=True):
        assert same["transfer_s"] == pytest.approx(row["transfer_s"], rel=5e-4)
        same.update(wait_s=same["wait_s"] + same["transfer_s"] - row["transfer_s"], transfer_s=row["transfer_s"])
    for report, same in zip(one.reports, other.reports, strict=True):
        assert same.seconds == pytest.approx(report.seconds, rel=5e-4)
        same.seconds = report.seconds


@pytest.mark.parametrize("num", [2, 3, 7, 16])
def test_the_closed_form_of_a_uniform_ring_equals_its_phases(num: int) -> None:
    generator = np.random.default_rng(0)
    seconds = 1.0 + (generator.random((num, 500)) < generator.random(500))
    starts = times = generator.exponential(num, (num, 500))
    for phase in range(2 * (num - 1)):
        arrivals = times + np.roll(seconds, phase, axis=0)
        times = np.maximum(arrivals, np.roll(arrivals, 1, axis=0))
    np.testing.assert_allclose(uniform_ring_arrivals(starts, seconds), arrivals, rtol=1e-12)


@pytest.mark.parametrize("num", [2, 3, 7, 16])
def test_the_gaps_of_a_uniform_ring_equal_those_of_its_phases(num: int) -> None:
    generator = np.random.default_rng(0)
    starts = times = generator.exponential(num, (num, 500)).round(1)
    until = starts + generator.exponential(num, starts.shape)
    expected = until - starts
    for _ in range(2 * (num - 1)):
        expected -= np.maximum(np.minimum(np.roll(times, 1, axis=0), until) - times - 1, 0)
        times = np.maximum(times, np.roll(times, 1, axis=0)) + 1
    np.testing.assert_allclose(
        transfer_between(starts, until, uniform_ring_gaps(starts, np.ones_like(starts))), expected
    )


@pytest.mark.parametrize("algorithm", ["ring", "direct", "tree"])
@pytest.mark.parametrize("overlap", [{}, {"bucket_size": "100 B"}, {"double_buffer": True}], ids=str)
def test_transfers_beside_computations_count_as_with_single_messages(algorithm: str, overlap: dict[str, Any]) -> None:
    keys = {
        "world_size": 18,
        "max_steps": 3,
        "strategy": {"kind": "all_reduce", "algorithm": algorithm, **overlap},
        "compute": {"kind": "exponential", "mean": "20 ms"},
    }
    expected = Simulation(experiment_of(**keys, trace="full")).run()
    for outcome in run_both_ways(experiment_of(**keys)):
        found, exact = (sum(report.seconds["transfer"] for report in run.reports) for run in (outcome, expected))
        assert found == pytest.approx(exact, rel=1e-9), outcome.ways


def test_a_large_ring_of_leaders_has_the_exact_time_of_transfers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("psgdsim.sim.group_clock.costs.trees._has_few_leaders", lambda _: False)
    strategy = {"kind": "all_reduce", "algorithm": "leaders", "group_size": 2, "double_buffer": True}
    compute = {"kind": "constant", "time": "100 us"}
    one, other = run_both_ways(experiment_of(strategy=strategy, compute=compute, world_size=6))
    assert "group clock" in other.ways
    for expected, found in zip(one.reports, other.reports, strict=True):
        assert found.seconds == pytest.approx(expected.seconds, rel=1e-9)


@pytest.mark.parametrize("case", CASES)
def test_the_results_are_those_of_the_event_driven_engine(case: str) -> None:
    experiment = experiment_of(**CASES[case])
    assert fast_paths.VECTORIZED.applies(experiment)
    one, other = run_both_ways(experiment)
    assert ("group clock" not in other.ways) == (case in ON_EVENTS)
    if case == "ring_long":
        align_transfers(one, other)
    if case == "double_buffer":  # the group clock counts all bytes of a collective in the step that begins it
        for row in [*one.rows, *other.rows]:
            row["bytes"] = 0
    is_coded = "top_k" in case or "qsgd" in case or "downlink" in case or "cast" in case
    assert (
        wrong(compare_outcomes(case, one, other, CODED_TOLERANCE if is_coded else 10 * TOLERANCE, rounding=1e-12)) == []
    ), other.ways
    assert_alike([link[:3] for link in one.links], [link[:3] for link in other.links])
    if experiment.strategy.num_servers or "group clock" not in other.ways:  # it spreads a collective evenly
        assert_alike(one.links, other.links)
        assert_alike(one.link_bins, other.link_bins)
    elif "gossip" in case:
        assert_alike([cell[:4] for cell in one.link_bins], [cell[:4] for cell in other.link_bins])
    assert [row.get("consensus_distance") for row in other.evals] == pytest.approx(
        [row.get("consensus_distance") for row in one.evals], rel=1e-3
    )
    for report, same in zip(one.reports, other.reports, strict=True):
        for row, found in zip(report.rows, same.rows, strict=True):
            assert {name: type(value) for name, value in row.items()} == {
                name: type(value) for name, value in found.items()
            }


@pytest.mark.parametrize(
    "case", ["server", "server_constant", "server_downlink", "ring", "local_average", "direct", "direct_top_k"]
)
def test_the_timeline_is_that_of_the_event_driven_engine(case: str) -> None:
    one, other = run_both_ways(experiment_of(**{**CASES[case], "trace": "full", "world_size": 6}))
    for report, same in zip(one.reports, other.reports, strict=True):
        assert_same_events(report.events, same.events)


def assert_same_events(events: list[TraceEvent], others: list[TraceEvent]) -> None:
    """A message that comes early belongs to the step in which it was awaited, or in which it came."""

    def key(event: TraceEvent) -> tuple[Any, ...]:
        return event.kind, event.name, event.peer, event.nbytes, 0 if event.kind == "receive" else event.step

    for event, same in zip(*(sorted(each, key=lambda e: (key(e), e.end)) for each in (events, others)), strict=True):
        assert key(event) == key(same)
        assert (event.start, event.end) == pytest.approx((same.start, same.end), rel=1e-9)


def test_local_sgd_with_momentum_and_schedule_matches_across_engines() -> None:
    """Copies of each rank, buffers of its own, and a step that its learning rate depends on."""
    optimizer = {"kind": "momentum", "learning_rate": 0.1, "schedule": {"kind": "step_decay", "every_steps": 5}}
    one, other = run_both_ways(experiment_of(strategy={**LOCAL, "period": 9}, optimizer=optimizer, max_steps=24))
    assert wrong(compare_outcomes("schedule", one, other, 10 * TOLERANCE, rounding=1e-12)) == []


def test_replicas_end_with_the_same_parameters() -> None:
    outcome = run_vectorized(experiment_of())
    assert len({report.digest for report in outcome.reports}) == 1
    apart = run_vectorized(experiment_of(strategy=LOCAL, max_steps=2))
    assert len({report.digest for report in apart.reports}) == 1  # of the average, which is what counts


@pytest.mark.parametrize(
    "changes",
    [
        {"execution": "exact"},
        {"world_size": 1},
        {"strategy": {"kind": "all_reduce", "algorithm": "broadcast"}},
        {"strategy": {**SERVER, "sync": "async"}},
        {"strategy": {**SERVER, "on_peer_loss": "drop"}},
        {"faults": [{"kind": "crash", "rank": 1, "at_step": 2}]},
    ],
)
def test_settings_that_treat_ranks_differently_are_not_supported(changes: dict[str, Any]) -> None:
    assert not fast_paths.VECTORIZED.applies(experiment_of(**changes))


# --- programs that part -----------------------------------------------------------------------------------------------


async def by_rank(node: Node, task: Task) -> None:
    if node.rank == 3:
        await node.sleep(1.0)
    await node.checkpoint(1, [])


async def to_a_neighbour(node: Node, task: Task) -> None:
    await node.send((node.rank + 1) % node.world_size, 1.0, tag="x")
    await node.recv(tag="x")
    await node.checkpoint(1, [])


async def at_once(node: Node, task: Task) -> None:
    await node.gather(node.sleep(1.0), node.sleep(2.0))
    await node.checkpoint(1, [])


async def by_loss(node: Node, task: Task) -> None:
    state = await node.compute(task.init, 0, None)
    losses, _ = await node.compute(task.gradients, [state.params], [task.blocks(node.world_size).ids(1, node.rank)])
    await node.sleep(float(await node.read(losses[0])))
    await node.checkpoint(1, [])


@pytest.mark.parametrize("program", [by_rank, to_a_neighbour, at_once, by_loss])
def test_rank_dependent_programs_fall_back_to_the_event_driven_engine(
    program: Callable[[Node, Task], Coroutine[Any, Any, None]],
) -> None:
    experiment = dataclasses.replace(
        experiment_of(max_steps=1),
        strategy=Strategy(program, engines=Engines(vectorized=True), models=Models(is_replicated=False)),
    )
    with pytest.raises(EngineNotApplicable):
        run_vectorized(experiment)
    outcome, single = run_sim(experiment), Simulation(experiment, values=create_tape(experiment)).run()
    assert outcome.error is None
    assert [report.rows for report in outcome.reports] == [report.rows for report in single.reports]


async def one_message_after_the_other(node: Node, task: Task) -> None:
    for _ in range(node.world_size):
        await node.recv(tag="x")
    await node.checkpoint(1, [])


async def to_the_server(node: Node, task: Task) -> None:
    await node.send(node.servers[0], 1.0, tag="x")
    await node.checkpoint(1, [])


def test_a_server_that_hears_workers_one_by_one_is_not_stuck() -> None:
    strategy = Strategy(
        to_the_server,
        server=one_message_after_the_other,
        num_servers=1,
        engines=Engines(vectorized=True),
        models=Models(is_replicated=False),
    )
    base = experiment_of(max_steps=1, strategy=SERVER)
    outcome = run_sim(dataclasses.replace(base, strategy=strategy))
    assert (outcome.error, len(outcome.reports)) == (None, 41)


async def backwards(node: Node, task: Task) -> None:
    await node.sleep(-1.0)


async def before_the_first_block(node: Node, task: Task) -> None:
    task.blocks(node.world_size).ids(1, node.rank - 1)


@pytest.mark.parametrize(("program", "what"), [(backwards, "delay"), (before_the_first_block, "block")])
def test_invalid_delay_or_block_in_an_spmd_program_is_an_error(
    program: Callable[[Node, Task], Coroutine[Any, Any, None]], what: str
) -> None:
    error = run_sim(
        dataclasses.replace(experiment_of(), strategy=Strategy(program, engines=Engines(vectorized=True)))
    ).error
    assert what in str(error)


def test_each_rank_has_the_digest_of_its_own_model() -> None:
    assert len({report.digest for report in run_vectorized(experiment_of(strategy=GOSSIP)).reports}) == 40


def test_late_steps_draw_no_more_often_than_early_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    order = SampleOrder([np.arange(12 + block % 2) for block in range(4)], [60] * 4, seed=1)
    draws: list[int] = []
    draw = SampleOrder._generate_draw
    monkeypatch.setattr(
        SampleOrder, "_generate_draw", lambda self, block, number: (draws.append(number), draw(self, block, number))[1]
    )
    for step in range(1000, 1017):
        order.ids(step, PerRank(range(4)))
    assert len(draws) <= 4 * 6


def test_an_error_names_the_rank_that_it_happens_to() -> None:
    async def fails(node: Node, task: Task) -> None:
        raise ValueError("no more")

    experiment = dataclasses.replace(experiment_of(), strategy=Strategy(fails, engines=Engines(vectorized=True)))
    error = run_sim(experiment).error
    assert isinstance(error, StrategyError)
    assert "in the program of rank 0 at 0 s" in str(error)


def test_an_update_that_is_not_finite_names_rank_and_step() -> None:
    experiment = experiment_of(
        strategy=SERVER, codec=TOP_K, optimizer={"kind": "sgd", "learning_rate": 1e30}, max_steps=20
    )
    assert "NaN or infinity" in str(run_sim(experiment).error)


def test_updates_that_are_left_out_are_counted_for_each_rank() -> None:
    experiment = experiment_of(
        strategy=SERVER,
        codec=TOP_K,
        optimizer={"kind": "sgd", "learning_rate": 1e30},
        max_steps=20,
        on_nonfinite="skip",
        evaluate={"every": None},
        model={"kind": "mlp", "hidden": [8], "activation": "relu"},  # tanh saturates, and need not overflow
    )
    one, other = Simulation(experiment).run(), run_vectorized(experiment)
    assert (one.error, other.error) == (None, None)
    assert [each.num_replaced for each in one.reports] == [each.num_replaced for each in other.reports]
    assert sum(each.num_replaced for each in one.reports) > 0


def test_a_run_of_many_ranks_takes_few_events(monkeypatch: pytest.MonkeyPatch) -> None:
    counts: list[int] = []
    step = VirtualClock.step
    monkeypatch.setattr(VirtualClock, "step", lambda clock: (counts.append(1), step(clock))[1])
    run_sim(experiment_of(strategy=SERVER, compute={"kind": "constant", "time": "1 ms"}))
    assert len(counts) < 7 * 20  # steps, of which each has 40 messages up and down


# --- numbers of each rank ---------------------------------------------------------------------------------------------


def test_per_rank_values_act_as_scalars_when_all_ranks_agree() -> None:
    rank = PerRank(range(4))
    assert rank >= 0
    assert not rank > 5
    assert rank != 7
    assert rank == PerRank([0, 1, 2, 3])
    assert (rank * 0 + 2) // 2 == 1
    assert len(PerRank([[1, 2], [3, 4]])) == 2
    assert (10 - rank).items == [10, 9, 8, 7]


@pytest.mark.parametrize(
    "ask",
    [
        lambda rank: rank == 2,
        lambda rank: rank < 2,
        lambda rank: [1, 2, 3, 4][rank],
        lambda rank: {rank: 1},
        lambda rank: f"{rank}",
        int,
        str,
        bool,
        list,
        lambda rank: len(PerRank([[1], [1, 2]])),
        lambda rank: Each(1, 4)[0],
    ],
)
def test_differing_per_rank_values_raise_when_used_as_a_scalar(ask: Callable[[Any], Any]) -> None:
    with pytest.raises(EngineNotApplicable):
        ask(PerRank(range(4)))


@pytest.mark.parametrize("rows", [[3] * 4, [3, 3, 2, 2]])
@pytest.mark.parametrize("lengths", [[7] * 4, [7, 6, 6, 5], [7, 6, 6, 1]])
def test_vectorized_sample_ids_match_per_rank_ids(lengths: list[int], rows: list[int]) -> None:
    shards = [np.arange(7 * block, 7 * block + length) for block, length in enumerate(lengths)]
    for step in (1, 2, 3, 9):
        together = SampleOrder(shards, rows, seed=3).ids(step, PerRank(range(4)))
        for block in range(4):
            np.testing.assert_array_equal(together.items[block], SampleOrder(shards, rows, seed=3).ids(step, block))
