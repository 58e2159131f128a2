"""A tape has the results of single calls, wherever its stretches end."""

from __future__ import annotations

import dataclasses
import signal
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from builders.scenarios import small_scenario

from psgdsim.base.errors import CodecError, Interrupted
from psgdsim.cli.verify.execution import TOLERANCE, compare_outcomes, with_execution
from psgdsim.codecs import Codec
from psgdsim.core.collectives.direct import STACK, UNSTACK
from psgdsim.core.node import Kernel
from psgdsim.core.optimizers import sgd
from psgdsim.core.trace import Outcome
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import Experiment, build
from psgdsim.sim import run as engines
from psgdsim.sim.run import run_sim
from psgdsim.sim.values import to_numpy, wrap
from psgdsim.sim.values.tape import backend, memory, player
from psgdsim.sim.values.tape.backend import TapeBackend

SERVER: dict[str, Any] = {"kind": "parameter_server", "sync": "async"}
SPEC: dict[str, Any] = small_scenario(
    "tape", world_size=4, max_steps=9,
    model={"kind": "mlp", "hidden": [8]},
    data={"kind": "synthetic_classification", "num_samples": 400, "num_features": 6, "num_classes": 3},
    optimizer={"kind": "sgd", "learning_rate": 0.05},
    topology={"kind": "star", "bandwidth": "100 Mbit/s", "latency": "50 us"},
    compute={"kind": "exponential", "mean": "1 ms"}, evaluate={"every": "5 steps"}, execution="batched", trace="steps",
    strategy=SERVER,
)  # fmt: skip
TOP_K = {"kind": "error_feedback", "codec": {"kind": "top_k", "ratio": 0.25}}
CASES: dict[str, dict[str, Any]] = {
    "asynchronous server": {},
    "target": {"target_accuracy": 0.8, "max_steps": 40, "evaluate": {"every": "1 step"}},
    "adam, a schedule and dropout": {
        "optimizer": {"kind": "adam", "learning_rate": 0.01, "schedule": {"kind": "cosine", "total_steps": 10}},
        "model": {"kind": "mlp", "hidden": [8], "dropout": 0.2},
    },
    "codec with memory": {"codec": TOP_K},
    "crash": {"faults": [{"kind": "crash", "rank": 1, "at_step": 3}], "strategy": {**SERVER, "on_peer_loss": "drop"}},
    "gossip": {"strategy": {"kind": "ad_psgd"}},
    "federated": {"strategy": {"kind": "fedavg", "client_fraction": 0.5, "local_steps": 3}},
    "vectorized": {"strategy": {"kind": "local_sgd", "period": 2}},
}


@pytest.fixture(autouse=True)
def _any_run_pays_off(monkeypatch):
    monkeypatch.setattr(engines, "FEW_RANKS", 0)


def experiment_of(**changes: Any) -> Experiment:
    return build(from_dict(SPEC | changes))


def on_tape(experiment: Experiment) -> Outcome:
    outcome = run_sim(experiment)
    assert outcome.error is None
    assert "tape" in outcome.ways
    return outcome


def values_of(outcome: Outcome) -> Any:
    return [report.digest for report in outcome.reports], list(outcome.rows), list(outcome.evals)


@pytest.mark.parametrize("case", CASES)
def test_the_results_are_those_of_single_calls(case):
    experiment = experiment_of(**CASES[case])
    exact = run_sim(with_execution(experiment, "exact"))
    assert "tape" not in exact.ways
    checks = compare_outcomes(case, exact, on_tape(experiment), 10 * TOLERANCE, rounding=1e-12)
    assert [check for check in checks if not check.is_right] == []


@pytest.mark.parametrize("case", ["codec with memory", "vectorized"])
def test_no_bit_depends_on_the_stretches_or_on_the_size_of_the_memory(case, monkeypatch):
    experiment = experiment_of(**CASES[case])
    whole = on_tape(experiment)
    monkeypatch.setattr(backend, "STRETCH_WORK_NBYTES", 1)  # each call is a stretch, and each kernel has its own player
    monkeypatch.setattr(memory, "MIN_WORDS", 1)
    assert values_of(on_tape(experiment)) == values_of(whole)


def test_the_memories_of_finished_runs_do_not_add_up(monkeypatch):
    monkeypatch.setattr(memory, "MAX_EARLIER_NBYTES", 0)
    counts = []
    for seed in range(4):
        on_tape(experiment_of(seed=seed))
        counts.append(len(memory._memories))
    assert counts[-1] <= counts[1]


def test_a_second_run_compiles_no_player():
    on_tape(experiment_of())
    num_compiled = player.compile_player.cache_info().misses
    on_tape(experiment_of(seed=5, optimizer={"kind": "sgd", "learning_rate": 0.01}))
    assert player.compile_player.cache_info().misses == num_compiled


@pytest.mark.parametrize(
    "changes",
    [
        {"codec": {"kind": "threshold", "value": 0.01}},
        {"strategy": {"kind": "lag"}},
        {"model": {"kind": "mlp", "hidden": [400, 400]}, "max_steps": 1},
        {"model": {"kind": "cnn"}, "data": {"kind": "digits"}, "max_steps": 1},
    ],
    ids=["sizes that depend on values", "reads", "large", "convolutions"],
)
def test_other_runs_have_no_tape(changes):
    assert engines.create_tape(experiment_of(**changes)) is None


def test_a_signal_ends_a_run_with_what_it_has():
    def interrupt(_time: float, step: int, *_: Any) -> None:
        if step == 3:
            signal.raise_signal(signal.SIGTERM)

    experiment = experiment_of()
    outcome = run_sim(experiment, interrupt)
    assert isinstance(outcome.error, Interrupted)
    assert [row["step"] for row in outcome.reports[-1].rows] == [1, 2, 3]
    for report, same in zip(outcome.reports, on_tape(experiment).reports, strict=True):
        assert report.rows == same.rows[: len(report.rows)]


def with_bad_updates(**changes: Any) -> Experiment:
    """Return an experiment whose codec makes infinity of one update in three."""

    def encode(update: Any, state: Any, key: Any) -> tuple[Any, Any]:
        is_bad = jax.random.randint(key, (), 0, 3) == 0
        return jax.tree.map(lambda leaf: jnp.where(is_bad & (leaf != 0), jnp.inf, leaf), update), state

    codec = Codec(init=lambda _like: (), encode=encode, decode=lambda payload, state, _like: (payload, state))
    experiment = experiment_of(**changes)
    return dataclasses.replace(experiment, task=dataclasses.replace(experiment.task, codec=codec))


def test_a_run_ends_at_an_update_that_must_not_be_used():
    experiment = with_bad_updates()
    outcome, exact = run_sim(experiment), run_sim(with_execution(experiment, "exact"))
    assert isinstance(outcome.error, CodecError)
    assert (str(outcome.error), outcome.time) == (str(exact.error), exact.time)


def test_updates_that_are_left_out_are_counted():
    experiment = with_bad_updates(on_nonfinite="skip")
    replaced = [report.num_replaced for report in run_sim(with_execution(experiment, "exact")).reports]
    assert [report.num_replaced for report in on_tape(experiment).reports] == replaced
    assert sum(replaced) > 0


# --- the backend alone ------------------------------------------------------------------------------------------------


def test_each_type_keeps_its_bits():
    types = [jnp.float32, jnp.bfloat16, jnp.float16, jnp.float8_e4m3fn, jnp.int32, jnp.int8, jnp.uint16, jnp.bool_]
    arrays = [
        np.array([[-3, 0], [0.4, 100]]).astype(np.int32 if kind is jnp.uint16 else kind).astype(kind) for kind in types
    ]
    arrays += [np.float32([np.nan, -0.0, 1e-42]), np.zeros((0, 3), np.float32), np.arange(700, dtype=np.int32)]
    flip = Kernel("flip", jax.jit(lambda held, given: jax.tree.map(jnp.flip, [held, given])))
    tape = TapeBackend(sgd(0.1))
    for flipped in to_numpy(tape.call(flip, (wrap(arrays), arrays))):
        assert [(got.dtype, got.tobytes()) for got in flipped] == [
            (one.dtype, np.flip(one).tobytes()) for one in arrays
        ]
    assert tape.memory.num_played == 1


@pytest.mark.parametrize(
    "function",
    [lambda x: np.asarray(x) + 1, lambda x: jax.pure_callback(lambda y: y + 1, x, x), lambda x: x + 1 + 0j],
    ids=["untraceable", "callback", "complex"],
)
def test_a_kernel_that_cannot_be_recorded_runs_at_once(function):
    tape, double = TapeBackend(sgd(0.1)), Kernel("double", jax.jit(lambda x: 2 * x.real))
    other = tape.call(Kernel("other", function), (tape.call(double, (wrap(np.float32([1, 2])),)),))
    assert to_numpy(tape.call(double, (other,))).tolist() == [6, 10]
    assert not tape.is_closed


def test_many_like_tensors_keep_their_places():
    num = player.FEW_TENSORS + 1
    payloads = [
        (np.full((2, 3), i, np.uint8), np.float32(i), np.arange(i, i + 5.0, dtype="f"), np.zeros(0, "f"))
        for i in range(num)
    ]
    tape = TapeBackend(sgd(0.1))
    stacked = tape.call(STACK, (wrap(payloads),))
    np.testing.assert_equal(to_numpy(stacked), tuple(map(np.stack, zip(*payloads, strict=True))))
    np.testing.assert_equal(to_numpy(tape.call(UNSTACK, (stacked, num))), payloads)


def test_equal_calls_share_a_result_and_freed_space_is_used_again():
    tape, add = TapeBackend(sgd(0.1)), Kernel("add", jax.jit(lambda x, y: x + y))
    total = wrap(np.zeros(1000, np.float32))
    addresses = set()
    for number in range(50):
        again = tape.call(add, (total, float(number)))
        total = tape.call(add, (total, float(number)))
        assert again is not total
        assert again.reference == total.reference
        addresses.add(total.reference & memory.ADDRESS_MASK)
    assert len(addresses) <= 5
    assert set(to_numpy(total).tolist()) == {sum(range(50))}
