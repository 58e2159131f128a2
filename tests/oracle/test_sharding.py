"""`shard`: the bytes of the ZeRO paper, closed forms of the time, and the values of the same strategy without it."""

from __future__ import annotations

import itertools
from typing import Any

import numpy as np
import pytest
from builders.scenarios import sized_scenario, star

import psgdsim
from psgdsim.base.errors import ScenarioError
from psgdsim.fidelity import fit_steps
from psgdsim.report.explain import explain

LAYERS, NBYTES, BYTES_PER_S = 4, 64_000_000, 1e8
SIZED: dict[str, Any] = sized_scenario(
    "sharded", world_size=8, batch_size=2, max_steps=1,
    model={"kind": "sized", "parameters": NBYTES // 2, "dtype": "bfloat16", "layers": LAYERS},
    optimizer={"kind": "adam", "learning_rate": 0.1}, topology=star("100 MB/s", "0 s"),
    compute={"kind": "constant", "time": "0 s"}, without=["strategy"],
)  # fmt: skip
SMALL = SIZED | {
    "world_size": 6,
    "max_steps": 6,
    "model": {"kind": "softmax_regression"},
    "data": {"kind": "digits"},
    "compute": {"kind": "constant", "time": "1 s"},
}
LARGE = {"parameters": NBYTES // 2, "dtype": "bfloat16", "layers": LAYERS, "width": 1000}


@pytest.fixture
def run(tmp_path):
    numbers = itertools.count()
    return lambda base=SIZED, **changes: psgdsim.run(base | changes, out=tmp_path / str(next(numbers)))


def all_reduce(stage: int, group: int | None = None, **others: Any) -> dict[str, Any]:
    return {"kind": "all_reduce", "shard": {"stage": stage, "group": group}, **others}


def sent(result: Any) -> float:
    """Return the bytes that each rank has sent, in models."""
    return pytest.approx(result.summary["bytes"]["sent"][0] / NBYTES, rel=1e-3)


@pytest.mark.parametrize(("stage", "volume"), [(1, 2), (2, 2), (3, 3)])
def test_zero_sends_as_much_as_all_reduce_or_half_as_much_again(stage, volume, run):
    """Rajbhandari et al., arXiv 1910.02054, section 7.2; a rank sends all parts of each pass but its own."""
    result = run(strategy=all_reduce(stage))
    assert sent(result) == volume * 7 / 8
    assert result.summary["time_s"] == pytest.approx(volume * 7 / 8 * NBYTES / BYTES_PER_S, rel=1e-3)


@pytest.mark.parametrize(("stage", "volume"), [(1, 2), (2, 1 + 2), (3, 2 * 3)])
def test_micro_batches_are_scattered_from_stage_2_on_and_leave_the_group_once(stage, volume, run):
    assert sent(run(strategy=all_reduce(stage, 4, accumulation=2))) == volume * 3 / 4 + 1 / 4


def test_hsdp_sends_one_model_over_the_slow_link_in_each_direction(run):
    """Zhao et al., arXiv 2304.11277, section 3.2.2: each rank all-reduces only its shard across hosts."""
    hosts = {"ranks_per_host": 4}
    plain, cast = (
        run(strategy=all_reduce(3, 4), hosts=hosts, model=SIZED["model"] | {"dtype": "float32"}, codec=codec)
        for codec in ({"kind": "identity"}, {"kind": "cast"})
    )
    assert plain.summary["time_s"] == pytest.approx(2 * NBYTES / BYTES_PER_S, rel=1e-3)
    assert cast.summary["time_s"] == pytest.approx(NBYTES / BYTES_PER_S, rel=1e-3)


def test_one_group_sums_in_the_type_of_a_cast_and_gathers_in_that_of_the_model(run):
    result = run(strategy=all_reduce(3), model=SIZED["model"] | {"dtype": "float32"}, codec={"kind": "cast"})
    assert sent(result) == (2 + 2 + 1) * 7 / 8


def test_the_last_of_several_groups_does_not_begin_to_cast(run):
    alone = SIZED | {
        "model": SIZED["model"] | {"dtype": "float32"},
        "strategy": all_reduce(3, 4, on_peer_loss="drop"),
        "faults": [{"kind": "join", "rank": 7, "at_step": 5}],
    }
    assert sent(run(alone, codec={"kind": "cast"})) == (2 + 2 + 2) * 3 / 4


@pytest.mark.parametrize("seconds", [0.1, 1])
def test_a_double_buffer_takes_the_longer_of_a_gradient_and_the_sum_between_groups(seconds, run):
    scenario = SIZED | {
        "strategy": all_reduce(3, 4, double_buffer=True),
        "hosts": {"ranks_per_host": 4},
        "compute": {"kind": "constant", "time": f"{seconds} s"},
    }
    short, long = (run(scenario, max_steps=num).summary["time_s"] for num in (2, 3))
    assert long - short == pytest.approx(max(seconds, NBYTES / BYTES_PER_S), rel=1e-3)


@pytest.mark.parametrize(("stage", "seconds"), [(1, 0), (2, 9), (3, 0)])
def test_a_double_buffer_hides_the_sums_of_a_single_group(stage, seconds, run):
    keys = {"strategy": all_reduce(stage, double_buffer=True), "compute": {"kind": "constant", "time": f"{seconds} s"}}
    volume = max(2, stage) * 7 / 8
    result = run(max_steps=4, **keys)
    assert sent(result) == 4 * volume
    assert result.summary["step_s"] == pytest.approx(max(seconds, volume * NBYTES / BYTES_PER_S), rel=1e-3)


def test_a_block_of_arrays_is_one_unit_and_its_shards_have_no_padding(run):
    blocks = [{"shapes": [[2, 2_000_000], [3999, 1000], [1000]], "repeat": LAYERS}]
    scenario = SIZED | {"strategy": all_reduce(3, 4), "topology": SIZED["topology"] | {"latency": "10 ms"}}
    layers, arrays = run(scenario).summary, run(scenario, model=SIZED["model"] | {"blocks": blocks}).summary
    assert (arrays["time_s"], arrays["bytes"]) == (layers["time_s"], layers["bytes"])


@pytest.mark.parametrize(("stage", "accumulation"), [(1, 2), (2, 1), (3, 1)])
def test_only_the_first_gather_and_the_last_scatter_are_not_hidden(stage, accumulation, run):
    strategy = all_reduce(stage, accumulation=accumulation)
    seconds = run(strategy=strategy, compute={"kind": "constant", "time": "9 s"}).summary["time_s"]
    assert seconds == pytest.approx(9 + 2 * 7 / 8 * NBYTES / LAYERS / BYTES_PER_S, rel=1e-4)


@pytest.mark.parametrize(("chunk", "latencies"), [(None, 7), ("100 kB", 1)])
def test_each_pass_of_a_layer_pays_its_latencies(chunk, latencies, run):
    result = run(strategy=all_reduce(3, chunk=chunk), topology=SIZED["topology"] | {"latency": "10 ms"})
    expected = 3 * (7 / 8 * NBYTES / BYTES_PER_S + LAYERS * latencies * 0.01)
    assert result.summary["time_s"] == pytest.approx(expected, rel=1e-3)


def test_frozen_parameters_are_gathered_but_not_summed(run):
    model = SIZED["model"] | {"trainable": ["layers.0"]}
    assert sent(run(strategy=all_reduce(3), model=model)) == (2 + 1 / LAYERS) * 7 / 8


@pytest.mark.parametrize(
    ("settings", "volume"),
    [
        ({"kind": "diloco"}, 2 * 3 / 2 + 3 / 4),
        ({"kind": "diloco", "replicas": 4}, 2 * (3 / 2 + 1 / 2) + 3 / 4),
        ({"kind": "streaming_diloco", "fragments": 1}, 2 * 3 / 2 + 3 / 4),
        ({"kind": "diloco", "accumulation": 2, "shard": {"stage": 1, "group": 2}}, 2 * 2 / 2 + 3 / 4),
        ({"kind": "no_loco"}, 2 * 3 / 2 + 1 / 2),
    ],
)
def test_an_island_gathers_in_each_step_and_exchanges_shards_in_a_round(settings, volume, run):
    assert sent(run(strategy={"period": 2, "shard": {"stage": 3, "group": 2}} | settings, max_steps=2)) == volume


CRASH = {
    "faults": [{"kind": "crash", "rank": 1, "at": "5.5 s", "restart_after": "1 s"}],
    "checkpoint": {"every": "2 steps"},
}


@pytest.mark.parametrize("faults", [{}, CRASH])
@pytest.mark.parametrize(
    ("strategy", "plain"),
    [
        (all_reduce(3, 3), {"kind": "all_reduce"}),
        (all_reduce(2, double_buffer=True), {"kind": "all_reduce", "double_buffer": True}),
        (all_reduce(1, 3, double_buffer=True), {"kind": "all_reduce", "double_buffer": True}),
        ({"kind": "diloco", "period": 2, "shard": {"group": 3}}, {"kind": "diloco", "period": 2, "replicas": 3}),
    ],
)
def test_timed_as_has_the_clock_of_sized_and_the_values_of_no_shards(strategy, plain, faults, run):
    timed = run(SMALL, strategy=strategy, timed_as=LARGE, **faults)
    sized = run(SMALL, strategy=strategy, model={"kind": "sized", **LARGE}, data=SIZED["data"], **faults)
    assert timed.summary["time_s"] == pytest.approx(sized.summary["time_s"])
    assert timed.summary["bytes"] == sized.summary["bytes"]
    assert len(timed.summary.get("restarts") or ()) == bool(faults)
    for name, expected in run(SMALL, strategy=plain, execution="exact").params.items():
        np.testing.assert_allclose(timed.params[name], expected, atol=1e-4 * (plain["kind"] == "diloco"), rtol=0)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"strategy": all_reduce(4)}, "strategy.shard.stage"),
        ({"strategy": all_reduce(3, 3)}, r"shard.group: expected a divisor of world_size \(8\); got 3"),
        ({"strategy": all_reduce(3, bucket_size="1 MiB")}, "bucket_size: expected none beside shard"),
        ({"strategy": all_reduce(3, on_peer_loss="drop")}, "on_peer_loss: expected fail, or a shard.group"),
        ({"strategy": all_reduce(3), "codec": {"kind": "random_k", "ratio": 0.1}}, "other than a plain cast"),
        ({"strategy": {"kind": "diloco", "shard": {"stage": 3}}}, "shard.group: required"),
        ({"strategy": {"kind": "diloco", "replicas": 2, "shard": {"group": 4}}}, "expected a divisor of replicas"),
        (SMALL | {"strategy": all_reduce(3)}, "strategy.shard: expected the model 'sized', or timed_as"),
    ],
)
def test_a_setting_that_would_have_no_effect_is_refused(changes, message, run):
    with pytest.raises(ScenarioError, match=message):
        run(**changes)


def test_layers_of_unequal_size_are_no_straggler(run):
    model, compute = SIZED["model"] | {"width": 4096}, {"kind": "constant", "time": "9 s"}
    assert "times the" not in str(explain(run(strategy=all_reduce(3), model=model, compute=compute).folder))


def test_long_run_truncates_its_timeline_with_a_log_notice(run):
    result = run(strategy=all_reduce(3), max_steps=1000, compute={"kind": "constant", "time": "1 s"})
    assert "the timeline has the first" in (result.folder / "log.txt").read_text(encoding="utf-8")


def test_a_fit_takes_rows_with_fewer_workers_than_a_group():
    scenario = SIZED | {"strategy": all_reduce(3, 2), "compute": {"kind": "flops", "device": "t4"}}
    fit = fit_steps(scenario, {1: 1.0, 4: 2.0}, leave_out=False)
    assert [row.fitted for row in fit.rows] == pytest.approx([1.0, 2.0], rel=0.01)
    assert fit.settings["compute"]["device"]["launch_time"] == "2 us"


def test_runs_of_unequal_length_are_ranked_by_throughput(run):
    fast = {"kind": "diloco", "period": 4, "shard": {"group": 4}}
    hosts = {"ranks_per_host": 4}
    runs = run(strategy=all_reduce(3, 4), hosts=hosts), run(strategy=fast, hosts=hosts, max_steps=8)
    rows = psgdsim.compare(*(each.folder for each in runs)).rows
    assert [row.measures["steps"].mean for row in rows] == [8, 1]


@pytest.mark.real
def test_real_islands_compute_the_values_of_simulated_ones(tmp_path):
    strategy = {"kind": "diloco", "period": 2, "shard": {"group": 2}, "chunk": "1 kB"}
    scenario = SMALL | {"world_size": 4, "strategy": strategy, "timed_as": LARGE, "execution": "exact"}
    real, simulated = (psgdsim.run(scenario, mode=mode, out=tmp_path / mode).summary for mode in ("real", "sim"))
    assert real["params_sha256"] == simulated["params_sha256"]
    assert any("shard is only simulated" in line for line in real["remarks"])
