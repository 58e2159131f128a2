"""The arrivals-first engine has the results of the event-driven one."""

from __future__ import annotations

import dataclasses
import itertools
import math
import signal
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from builders.scenarios import small_scenario
from hypothesis import given, settings
from hypothesis import strategies as st

from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.errors import CodecError, Deadlock, Interrupted
from psgdsim.cli.verify.execution import TOLERANCE, compare_outcomes
from psgdsim.codecs import Codec
from psgdsim.core.compute_times import ComputeTime, DurationSampler
from psgdsim.core.trace import Outcome, TraceEvent
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import Experiment, build
from psgdsim.sim import fast_paths
from psgdsim.sim import run as driver
from psgdsim.sim.arrivals_first import gradients
from psgdsim.sim.arrivals_first import run as arrivals_first
from psgdsim.sim.network.flow_table import Flow
from psgdsim.sim.network.fluid import FluidLinks
from psgdsim.sim.network.paths import plain_path
from psgdsim.sim.network.server_links import ServerLinks, SharedLink
from psgdsim.sim.run import run_sim
from psgdsim.sim.simulation import Simulation
from psgdsim.topologies import ring as ring_part
from psgdsim.topologies import star as star_part
from psgdsim.topologies.base import Topology

SERVER: dict[str, Any] = {"kind": "parameter_server", "sync": "async"}
SPEC: dict[str, Any] = small_scenario(
    "arrivals-first", world_size=40, max_steps=7,
    model={"kind": "mlp", "hidden": [8]},
    data={"kind": "synthetic_classification", "num_samples": 2000, "num_features": 6, "num_classes": 3},
    optimizer={"kind": "sgd", "learning_rate": 0.05},
    topology={"kind": "star", "bandwidth": "100 Mbit/s", "latency": "50 us"},
    compute={"kind": "exponential", "mean": "1 ms"}, evaluate={"every": "5 steps"}, execution="batched", trace="steps",
    strategy=SERVER,
)  # fmt: skip
SLOW_LINK = {"kind": "star", "bandwidth": "2 Mbit/s", "latency": "50 us"}
CONSTANT = {"kind": "constant", "time": "1 ms"}
DECAY = {"kind": "cosine", "total_steps": 10}
WITHOUT: dict[str, Any] = {"evaluate": {"every": None}, "world_size": 12}
"""No evaluations, and fewer updates: the event-driven engine compiles chains of them, of fewer lengths then."""

CASES: dict[str, dict[str, Any]] = {
    "many": {},
    "one_worker": {"world_size": 1},
    "two_workers": {"world_size": 2, "max_steps": 40},
    "all_at_once": {"compute": CONSTANT},
    "all_at_once_on_a_slow_link": {"compute": CONSTANT, "topology": SLOW_LINK},
    "slow_link": {"topology": SLOW_LINK},
    "half_of_them_slow": {"compute": {"kind": "fixed_slow_set", "time": "1 ms", "delay": "2 ms", "ranks": [1, 3, 5]}},
    "free_network": {"topology": {"kind": "star", "bandwidth": None, "latency": "50 us"}},
    "free_network_without_latency": {"topology": {"kind": "star", "bandwidth": None, "latency": "0 s"}},
    "free_network_all_at_once": {
        "compute": CONSTANT,
        "topology": {"kind": "star", "bandwidth": None, "latency": "0 s"},
    },
    "no_latency": {"topology": {**SLOW_LINK, "latency": "0 s"}},
    "replies_in_turn": {"network": {}, "compute": CONSTANT, "topology": SLOW_LINK},
    "timed_server": {"server_rate": "1 MB/s"},
    "timed_codec": {**WITHOUT, "codec": {"kind": "qsgd", "levels": 4}, "codec_rate": "auto", "server_rate": "auto"},
    "headers": {"network": {"message_overhead": {"nbytes": "66 B"}}},
    "momentum_and_a_schedule": {
        **WITHOUT,
        "optimizer": {"kind": "momentum", "learning_rate": 0.05, "schedule": DECAY},
    },
    "max_time": {"max_steps": None, "max_time": "20 ms"},
    "target": {"target_accuracy": 0.8, "max_steps": 40, "evaluate": {"every": "1 step"}},
    "last_rows_only": {"trace": "off"},
    "delay_compensation": {**WITHOUT, "strategy": {**SERVER, "delay_compensation": {"kind": "adaptive"}}},
    "codec_with_memory": {**WITHOUT, "codec": {"kind": "error_feedback", "codec": {"kind": "top_k", "ratio": 0.25}}},
    "random_codec": {**WITHOUT, "codec": {"kind": "qsgd", "levels": 4}},
    "adam": {**WITHOUT, "optimizer": {"kind": "adam", "learning_rate": 0.01}},
    "drop": {"strategy": {**SERVER, "on_peer_loss": "drop"}},
    "no_evaluations": WITHOUT,
}


def experiment_of(**changes: Any) -> Experiment:
    """Build a scenario of many workers and a server that applies gradients as they come."""
    return build(from_dict({**SPEC, **changes}))


def run_engine(experiment: Experiment) -> Outcome:
    """Run the arrivals-first engine; fail if it does not apply."""
    assert fast_paths.ARRIVALS_FIRST.applies(experiment)
    return arrivals_first.run(experiment)


def assert_alike(one: Any, other: Any) -> None:
    """Numbers that flows decide may differ by rounding: by a byte where bytes are counted, else hardly."""
    for row, same in zip(one, other, strict=True):
        for value, found in zip(row, same, strict=True):
            if isinstance(value, float):
                assert math.isclose(value, found, rel_tol=1e-6, abs_tol=1e-9)
            else:
                assert value == found or abs(value - found) <= 1


@pytest.mark.parametrize("case", CASES)
def test_the_results_are_those_of_the_event_driven_engine(case: str) -> None:
    experiment = experiment_of(**CASES[case])
    one, other = Simulation(experiment).run(), run_engine(experiment)
    assert one.error is None
    assert other.error is None
    checks = compare_outcomes(case, one, other, 10 * TOLERANCE, rounding=1e-12)
    assert [check for check in checks if not check.is_right] == []
    assert_alike(one.links, other.links)
    assert_alike(one.link_bins, other.link_bins)
    for report, same in zip(one.reports, other.reports, strict=True):
        assert (same.unread, same.events, same.num_replaced) == (0, [], 0)
        for row, found in zip(report.rows, same.rows, strict=True):
            assert {name: type(value) for name, value in row.items()} == {
                name: type(value) for name, value in found.items()
            }
            assert (row["time"], row.get("version")) == (found["time"], found.get("version"))
    assert other.reports[0].digest == one.reports[0].digest


@pytest.mark.parametrize(
    "changes",
    [
        {"execution": "exact"},
        {"strategy": {**SERVER, "sync": "bsp"}},
        {"strategy": {**SERVER, "sync": "k_async", "k": 2}},
        {"strategy": {**SERVER, "downlink": {"kind": "top_k", "ratio": 0.25}}},
        {"codec": {"kind": "threshold", "value": 0.01}},
        {"codec_rate": "1 GB/s"},
        {"network": {"model": "fifo"}},
        {"network": {"model": "ideal"}},
        {"network": {"tcp": "linux"}},
        {"network": {"message_overhead": {"cpu": "1 us"}}},
        {"faults": [{"kind": "crash", "rank": 1, "at_step": 2}], "strategy": {**SERVER, "on_peer_loss": "drop"}},
    ],
    ids=lambda changes: next(iter(changes)),
)
def test_engine_does_not_apply_to_unsupported_scenarios(changes: dict[str, Any]) -> None:
    assert not fast_paths.ARRIVALS_FIRST.applies(experiment_of(**changes))


@pytest.mark.parametrize(
    "changes",
    [
        {"hosts": {"servers": "beside"}},
        {"topology": {"kind": "shared_medium", "bandwidth": "100 Mbit/s", "latency": "50 us"}},
    ],
    ids=str,
)
def test_other_link_contention_falls_back_to_the_event_driven_engine(changes: dict[str, Any]) -> None:
    experiment = experiment_of(**changes)
    assert fast_paths.ARRIVALS_FIRST.applies(experiment)
    with pytest.raises(EngineNotApplicable):
        arrivals_first.run(experiment)
    assert run_sim(experiment).error is None


def test_arrivals_first_is_chosen_only_for_many_workers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(driver, "Simulation", None)
    assert run_sim(experiment_of()).error is None
    with pytest.raises(TypeError):  # few ranks with few gradients do not: compiling for them would take longer
        run_sim(experiment_of(world_size=4))


def test_trace_off_keeps_only_the_last_row_of_a_worker(monkeypatch: pytest.MonkeyPatch) -> None:
    experiment = experiment_of(trace="off", max_steps=20)
    whole = run_engine(experiment)
    monkeypatch.setattr(arrivals_first, "MAX_PENDING_STEPS", 50)
    monkeypatch.setattr(gradients, "UPDATES_PER_BATCH", 64)
    parts = run_engine(experiment)
    for report, same in zip(whole.reports, parts.reports, strict=True):
        assert dataclasses.replace(report, rows=[]) == dataclasses.replace(same, rows=[])
        assert report.rows[:-1] == same.rows[:-1]
        assert report.rows[-1] == same.rows[-1]
    assert len(parts.reports[0].rows) == 1
    assert len(parts.reports[-1].rows) == 20


def test_progress_callback_is_called_for_each_server_step() -> None:
    calls: list[tuple[Any, ...]] = []
    experiment = experiment_of()
    outcome = arrivals_first.run(experiment, lambda *call: calls.append(call))
    assert [call[1] for call in calls] == list(range(1, 8))
    assert [call[0] for call in calls] == [row["time"] for row in outcome.reports[-1].rows]
    one_by_one: list[tuple[Any, ...]] = []
    Simulation(experiment, lambda *call: one_by_one.append(call)).run()
    assert [call[4] for call in calls] == [call[4] for call in one_by_one]
    assert calls[-1][4] > outcome.reports[-1].rows[-1]["bytes"]  # which are the server's alone


def test_a_signal_ends_a_run_with_what_it_has() -> None:
    def interrupt(_time: float, step: int, *_: Any) -> None:
        if step == 3:
            signal.raise_signal(signal.SIGTERM)

    experiment = experiment_of()
    outcome = arrivals_first.run(experiment, interrupt)
    assert isinstance(outcome.error, Interrupted)
    server = outcome.reports[-1]
    assert [row["step"] for row in server.rows] == [1, 2, 3]
    assert outcome.time == server.rows[-1]["time"]
    whole = run_engine(experiment)
    assert server.rows == whole.reports[-1].rows[:3]
    for report, same in zip(outcome.reports, whole.reports, strict=True):
        assert report.rows == same.rows[: len(report.rows)]
        assert sum(report.seconds.values()) == pytest.approx(outcome.time)


def test_interrupt_takes_precedence_over_a_nonfinite_update() -> None:
    codec = codec_of(lambda update, state, _key: (jax.tree.map(lambda leaf: leaf / 0, update), state))

    def interrupt(*_: Any) -> None:
        signal.raise_signal(signal.SIGTERM)

    outcome = arrivals_first.run(with_codec(codec), interrupt)
    assert isinstance(outcome.error, Interrupted)


def test_a_computation_that_never_ends_is_a_deadlock() -> None:
    def start(rank: int, _generator: Any) -> DurationSampler:
        times = itertools.chain([1e-3, 2e-3], itertools.repeat(math.inf if rank == 1 else 1e-3))
        return lambda _now, _load: next(times)

    experiment = dataclasses.replace(experiment_of(), compute=ComputeTime(start, 1e-3))
    with pytest.raises(EngineNotApplicable):
        arrivals_first.run(experiment)
    assert isinstance(run_sim(experiment).error, Deadlock)


def with_codec(codec: Codec, **changes: Any) -> Experiment:
    experiment = experiment_of(**changes)
    return dataclasses.replace(experiment, task=dataclasses.replace(experiment.task, codec=codec))


def codec_of(encode: Any) -> Codec:
    return Codec(init=lambda _like: (), encode=encode, decode=lambda payload, state, _like: (payload, state))


def test_nonfinite_update_falls_back_and_the_error_names_its_step() -> None:
    experiment = with_codec(codec_of(lambda update, state, _key: (jax.tree.map(lambda leaf: leaf / 0, update), state)))
    with pytest.raises(EngineNotApplicable):
        arrivals_first.run(experiment)
    error = run_sim(experiment).error
    assert isinstance(error, CodecError)
    assert "step 1: the update has values that are too large" in str(error)


def test_a_codec_may_have_a_state_that_never_changes() -> None:
    codec = Codec(
        init=lambda _like: jnp.float32(2.0),
        encode=lambda update, state, _key: (jax.tree.map(lambda leaf: leaf / state, update), state),
        decode=lambda payload, state, _like: (jax.tree.map(lambda leaf: leaf * state, payload), state),
    )
    experiment = with_codec(codec, max_steps=3)
    checks = compare_outcomes("fixed", Simulation(experiment).run(), run_engine(experiment), rounding=1e-12)
    assert [check for check in checks if not check.is_right] == []


def test_updates_that_are_left_out_are_counted() -> None:
    def encode(update: Any, state: Any, key: Any) -> tuple[Any, Any]:
        """Make infinity of one update in three, but for its zeros."""
        is_bad = jax.random.randint(key, (), 0, 3) == 0
        return jax.tree.map(lambda leaf: jnp.where(is_bad & (leaf != 0), jnp.inf, leaf), update), state

    experiment = with_codec(codec_of(encode), **WITHOUT, on_nonfinite="skip")
    one, other = Simulation(experiment).run(), run_engine(experiment)
    replaced = [report.num_replaced for report in one.reports]
    assert [report.num_replaced for report in other.reports] == replaced
    assert 0 < sum(replaced) < sum(len(report.rows) for report in one.reports[:-1])


# --- the link ---------------------------------------------------------------------------------------------------------

MESSAGES = st.lists(st.tuples(st.floats(0, 10), st.floats(1, 100)), min_size=1, max_size=40)


@given(messages=MESSAGES, ceiling=st.sampled_from([3.0, 10.0, 1e6]))
@settings(max_examples=60, deadline=None)
def test_a_shared_link_is_max_min_fair(messages: list[tuple[float, float]], ceiling: float) -> None:
    num = len(messages)
    links = FluidLinks([10.0, *[ceiling] * num])
    shared, ends, expected = SharedLink(10.0, ceiling, num), np.zeros(num), np.zeros(num)
    order = sorted(range(num), key=lambda i: messages[i][0])
    for i in order:
        start, nbits = messages[i]
        while shared.next_finish <= start:
            time = shared.next_finish
            ends[shared.finish()] = time
        _drain(links, start, expected)
        shared.enter(i, nbits, start)
        links.add(Flow(plain_path((0, 1 + i)), nbits, i), start)
        links.update_rates(start)
        assert shared.carried(start) == pytest.approx(links.usage(start)[1:, 0], rel=1e-9, abs=1e-6)
    while shared:
        time = shared.next_finish
        ends[shared.finish()] = time
    _drain(links, math.inf, expected)
    assert ends == pytest.approx(expected, rel=1e-9)
    assert shared.carried(ends.max()) == pytest.approx([nbits for _, nbits in messages])


def _drain(links: FluidLinks, until: float, ends: Any) -> None:
    """Let flows end up to a time."""
    while links.next_finish() <= until and links.next_finish() < math.inf:
        now = links.next_finish()
        for flow in links.due_flows(now):
            links.end(flow, now)
            ends[flow.owner] = now
        links.update_rates(now)


def wires_of(topology: Topology) -> ServerLinks | None:
    return ServerLinks.for_experiment(experiment_of(world_size=4), topology)


def test_routes_sharing_more_than_the_server_link_are_unsupported() -> None:
    star = star_part(bandwidth=1e9, latency=1e-3).build(5)
    ring = ring_part(bandwidth=1e9, latency=1e-3).build(5)
    assert wires_of(star) is not None
    assert wires_of(ring) is None
    twice = dataclasses.replace(star, route=lambda src, dst: (*star.route(src, dst), star.route(src, dst)[0]))
    assert wires_of(twice) is None


@pytest.mark.parametrize(
    ("host", "changes", "is_one"),
    [
        (0, {"bandwidth": 2e9}, True),  # the server's link stops it all the same
        (0, {"bandwidth": 1e8}, False),
        (4, {"bandwidth": 1e8}, True),  # the server's own
        (4, {"bandwidth": 1e10}, True),  # then it is the workers', which are equally quick
        (0, {"latency": 2e-3}, False),
        (4, {"latency": 2e-3}, True),
    ],
)
def test_workers_links_may_differ_only_where_that_changes_nothing(
    host: int, changes: dict[str, float], *, is_one: bool
) -> None:
    star = star_part(bandwidth=1e9, latency=1e-3).build(5)
    own = {*star.route(host, (host + 1) % 5)[:1], *star.route((host + 1) % 5, host)[-1:]}
    links = [dataclasses.replace(link, **changes) if i in own else link for i, link in enumerate(star.links)]
    assert (wires_of(dataclasses.replace(star, links=tuple(links))) is not None) == is_one


@pytest.mark.parametrize(
    "changes", [{}, {"codec": {"kind": "top_k", "ratio": 0.25}}, {"network": {"message_overhead": {"nbytes": "40 B"}}}]
)
def test_timeline_matches_the_event_driven_one_except_zero_length_events(changes: dict[str, Any]) -> None:
    experiment = experiment_of(world_size=5, trace="full", **changes)
    outcomes = Simulation(experiment).run(), run_engine(experiment)
    for one, other in zip(*(outcome.reports for outcome in outcomes), strict=True):
        events = sorted(timed(event) for event in one.events if event.end > event.start)
        assert sorted(map(timed, other.events)) == events


def timed(event: TraceEvent) -> tuple[Any, ...]:
    """Return an event as numbers that can be compared; its tag without the numbers in it."""
    name = event.name.split()[0]
    return event.kind, name, event.peer, event.nbytes, round(event.start * 1e9), round(event.end * 1e9)
