"""The time of codecs with `compute: flops`: passes counted by hand, and the same times on every way to a result."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from builders.scenarios import sized_scenario, star
from instruments.run_folders import retimed

import psgdsim
from psgdsim.base.xla.passes import count_passes
from psgdsim.core.codec_kernels import UPLINK, CodecKernels
from psgdsim.core.codec_times import codec_seconds
from psgdsim.core.compute_times.devices import Accelerator
from psgdsim.core.node import Kernel
from psgdsim.core.postprocessors import Postprocessor
from psgdsim.scenario import read
from psgdsim.scenario.experiment import Experiment, build
from psgdsim.sim import fast_paths
from psgdsim.sim.composition import run_vectorized
from psgdsim.sim.run import run_sim
from psgdsim.sim.simulation import Simulation

N = 10_000
VECTOR = np.zeros(N, np.float32)
BYTE_PER_SECOND = Accelerator(rate="1 PFLOP/s", memory_bandwidth="1 B/s")
SLOW = {"compute": {"kind": "flops", "rate": "100 MFLOP/s"}, "codec_rate": "auto"}

SIZED: dict[str, Any] = sized_scenario(
    "codec-times", world_size=2, max_steps=3,
    model={"kind": "sized", "parameters": 2**26, "layers": 4, "width": 4096},
    strategy={"kind": "all_reduce", "algorithm": "ring"}, codec={"kind": "cast"},
    compute={"kind": "flops", "device": "v100"}, topology=star("10 Gbit/s", "1 ms"),
)  # fmt: skip


def built(scenario: dict[str, Any], *overrides: str) -> Experiment:
    return build(read(scenario, overrides))


def coding_per_step(scenario: dict[str, Any], *overrides: str) -> float:
    outcome = run_sim(built(scenario, *overrides))
    assert outcome.error is None
    return float(outcome.reports[0].seconds["encode"] / scenario["max_steps"])


@pytest.mark.parametrize(
    ("function", "nbytes"),
    [
        (lambda x: jnp.tanh(2 * x + 1).astype("int8"), 4 + 1),
        (lambda x: x / jnp.abs(x).max(), 4 + 8),
        (lambda x: x.reshape(100, 100), 0),
        (lambda x: 2 * x[: N // 2], 2 + 2),
        (lambda x: (jnp.sort(x), 2 * x)[1], 8),
        (jnp.zeros_like, 0),
        (jax.lax.sort, 4 * 8),
        (lambda x: jax.lax.sort(x.reshape(100, 100)), 8),
        (lambda x: jax.lax.fori_loop(0, 5, lambda _, y: y * y, x), 5 * 8),
        (lambda x: jax.lax.cond(x[0] > 0, lambda: x, lambda: 2 * x), 8),
        (lambda x: jnp.zeros(10 * N).at[jnp.arange(N)].set(-x), 40 + 4 + 8),
    ],
)
def test_bytes_per_value_are_those_counted_by_hand(function: Any, nbytes: int) -> None:
    found = count_passes(jax.make_jaxpr(function)(VECTOR).jaxpr)
    assert sum(each.nbytes * num for each, num in found.items()) == pytest.approx(nbytes * N, rel=0.01)


def test_a_pass_takes_the_longer_of_its_operations_and_its_bytes() -> None:
    kernel, matrix = Kernel("square", lambda x: x @ x, "codec"), VECTOR.reshape(100, 100)
    assert codec_seconds(kernel, (matrix,), BYTE_PER_SECOND) == 8 * N
    assert codec_seconds(kernel, (matrix,), Accelerator(rate="1 FLOP/s", memory_bandwidth="1 B/s")) == 2 * 100**3


def test_a_kernel_is_traced_once_unless_its_numbers_set_shapes() -> None:
    steps = []
    scaled = Kernel("scaled", lambda x, step: steps.append(step) or x * step, "codec")
    assert {codec_seconds(scaled, (VECTOR, step), BYTE_PER_SECOND) for step in range(5)} == {8 * N + 4}
    assert len(steps) == 1
    first = Kernel("first", lambda x, num: -x[:num], "codec")
    assert [codec_seconds(first, (VECTOR, num), BYTE_PER_SECOND) for num in (10, 20)] == pytest.approx([80, 160])


def test_a_kernel_that_needs_values_takes_one_pass() -> None:
    assert codec_seconds(Kernel("unique", np.unique, "codec"), (VECTOR,), BYTE_PER_SECOND) == 4 * N


@pytest.mark.parametrize(
    ("change", "seconds"),
    [
        ("seed=0", 2 * 6 * 2**26 / 900e9),
        ("compute.memory_bandwidth=100 GB/s", 2 * 6 * 2**26 / 100e9),
        ("compute={kind: flops, rate: 1 TFLOP/s}", 2 * 6 * 2**26 / 10e9),
        ("hosts.kinds=[{count: 1, speed: 2.0}]", 6 * 2**26 / 900e9),
        ("codec={kind: identity}", 0),
        ("compute={kind: constant, time: 1 s}", 2 * 6 * 2**26 / 2039e9),  # on the default device
        ("compute={kind: constant, time: 0 s}", 0),
    ],
)
def test_a_cast_reads_and_writes_each_value_twice(change: str, seconds: float) -> None:
    assert coding_per_step(SIZED, change) == pytest.approx(seconds)


def test_codec_rate_overrides_the_device() -> None:
    rate = "codec_rate=1 GB/s"
    assert coding_per_step(SIZED, rate) == coding_per_step(SIZED, rate, "compute={kind: constant, time: 1 s}") > 0.5


def test_power_sgd_reads_a_gradient_twice_and_writes_it_once() -> None:
    seconds = coding_per_step(
        SIZED, "codec={kind: power_sgd, rank: 1, error_feedback: false}", "compute.launch_time=0 s"
    )
    assert seconds == pytest.approx(3 * 4 * 2**26 / 900e9, rel=0.02)


def test_small_passes_take_the_time_of_their_launch() -> None:
    small = "model={kind: sized, parameters: 100}"
    assert coding_per_step(SIZED, small) == pytest.approx(2 * 2e-6)
    assert coding_per_step(SIZED, small, "compute.device=tpu_v4") < 1e-8


@pytest.mark.parametrize(("rank", "step_ms"), [(1, 81.1), (2, 83.3), (4, 87.8)])
def test_power_sgd_adds_the_time_that_was_measured_on_four_a100(rank: int, step_ms: float) -> None:
    """nanoGPT with PyTorch's hook; `results/RESULTS.md` at commit 3b197a1 in the fork network of epfml/powersgd."""
    block = [[384], [384, 1152], [384, 384], [384], [384, 1536], [1536, 384]]
    blocks = [{"shapes": [[65, 384], [256, 384]]}, {"shapes": block, "repeat": 6}, {"shapes": [[384]]}]
    job = SIZED | {"world_size": 4, "compute": {"kind": "flops", "device": "a100"}}
    job |= {"model": {"kind": "sized", "parameters": 10_745_088, "blocks": blocks}}
    job |= {"codec": {"kind": "power_sgd", "rank": rank}}
    assert 1e3 * coding_per_step(job) == pytest.approx(step_ms - 78.0, rel=0.2)


def test_a_postprocessor_keeps_the_time_of_a_codec_that_packs(tiny: dict[str, Any]) -> None:
    kernels = CodecKernels(built(tiny, "strategy.algorithm=broadcast", "codec=threshold").task.codec, 0, UPLINK)
    hooked = replace(kernels, postprocessors=(Postprocessor("same", lambda update, _: update),))
    arguments = VECTOR, kernels.init.function(VECTOR), 0, 1
    plain_seconds, hooked_seconds = (
        codec_seconds(each.encode, arguments, BYTE_PER_SECOND) for each in (kernels, hooked)
    )
    assert hooked_seconds == plain_seconds > VECTOR.nbytes


def test_timed_as_codes_the_large_model(tiny: dict[str, Any]) -> None:
    tiny |= {key: SIZED[key] for key in ("strategy", "codec", "compute")}
    tiny |= {"timed_as": {"parameters": 2**26}, "codec_rate": "auto"}
    assert coding_per_step(tiny) == pytest.approx(2 * 6 * 2**26 / 900e9)


def test_entropy_coding_counts_the_codec_and_no_init(tiny: dict[str, Any]) -> None:
    task = built(
        tiny, "strategy.algorithm=broadcast", "codec={kind: error_feedback, codec: {kind: qsgd, coding: elias}}"
    ).task
    state = task.init_codec.function(VECTOR)
    assert codec_seconds(task.init_codec, (VECTOR,), BYTE_PER_SECOND) == 0
    assert codec_seconds(task.encode, (VECTOR, state, 0, 1), BYTE_PER_SECOND) > 4 * 4 * N
    assert 4 * N <= codec_seconds(task.decode, (np.zeros(9, np.uint8), state, VECTOR), BYTE_PER_SECOND) < 5 * N


@pytest.mark.parametrize("change", ["codec={kind: cast}", "strategy={kind: parameter_server, downlink: {kind: sign}}"])
def test_the_vectorized_engine_gives_the_same_times(tiny: dict[str, Any], change: str) -> None:
    experiment = built(tiny | SLOW, change)
    assert fast_paths.VECTORIZED.applies(experiment)
    fast, plain = run_vectorized(experiment), Simulation(experiment).run()
    assert fast.time == pytest.approx(plain.time, rel=1e-12)
    assert fast.reports[0].seconds["encode"] == pytest.approx(plain.reports[0].seconds["encode"]) != 0


def test_reruns_resumed_runs_and_retimed_runs_take_the_same_time(tiny: dict[str, Any], tmp_path: Path) -> None:
    tiny |= {**SLOW, "codec": {"kind": "cast"}, "checkpoint": {"every": "2 steps"}}
    run = psgdsim.run(tiny, out=tmp_path / "run")
    assert run.summary["seconds"]["encode"] > 0.01
    assert run.summary["assumed"]["codec"] == "0.0001 TFLOP/s and 0.001 GB/s"
    psgdsim.run(tiny, out=tmp_path / "short", overrides="max_steps=2")
    fast = psgdsim.run(tiny, out=tmp_path / "fast", overrides="compute.rate=1 GFLOP/s")
    others = [
        psgdsim.run(run.folder / "scenario.yaml", out=tmp_path / "again"),
        psgdsim.resume(tmp_path / "short", overrides="max_steps=4"),
        retimed(tiny, fast.folder, tmp_path / "retimed"),
    ]
    assert "values_from" in others[-1].summary
    assert [each.summary["time_s"] for each in others] == [run.summary["time_s"]] * 3
