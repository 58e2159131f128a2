"""Seconds and bytes of a model without values: closed forms, and those of a real model of the same size."""

from __future__ import annotations

import math
from pathlib import Path
from typing import Any

import jax
import pytest
from builders.scenarios import sized_scenario, star

import psgdsim
from psgdsim.base.errors import ScenarioError
from psgdsim.models.sized import sized
from psgdsim.scenario import read
from psgdsim.scenario.experiment import build

NUM, SIZE, BANDWIDTH, LATENCY, COMPUTE = 16, 10**9, 1e9, 5e-4, 0.1

SCENARIO: dict[str, Any] = sized_scenario(
    world_size=NUM, max_steps=4,
    model={"kind": "sized", "parameters": SIZE, "dtype": "bfloat16", "layers": 8}, evaluate={"every": None},
    optimizer={"kind": "adamw", "learning_rate": 1e-3}, strategy={"kind": "diloco", "period": 2},
    compute={"kind": "constant", "time": "100 ms"}, topology=star("1 Gbit/s", "500 us"),
)  # fmt: skip


def test_a_billion_parameters_take_the_time_of_the_ring(tmp_path: Path) -> None:
    summary = psgdsim.run(SCENARIO, out=tmp_path / "run").summary
    ring = 2 * (NUM - 1) * (LATENCY + 8 * 2 * SIZE / NUM / BANDWIDTH)
    assert summary["time_s"] == pytest.approx(4 * COMPUTE + 2 * ring, rel=1e-5)
    assert summary["bytes"]["payload_total"] == 2 * 2 * (NUM - 1) * 2 * SIZE
    assert summary["engine"] == "time only"
    assert (summary["params_sha256"], summary["final"]["train_loss"]) == (None, None)


@pytest.mark.parametrize("codec", ["{kind: identity}", "{kind: top_k, ratio: 0.1}", "{kind: qsgd}"])
@pytest.mark.parametrize(
    "strategy", ["{kind: all_reduce, algorithm: broadcast}", "{kind: parameter_server, sync: async}"]
)
def test_seconds_and_bytes_are_those_of_a_model_that_is_trained(codec: str, strategy: str, tmp_path: Path) -> None:
    found = []
    for kind, key in (("sized", "parameters"), ("quadratic", "dim")):
        model = {"kind": kind, key: 1000}
        overrides = [f"codec={codec}", f"strategy={strategy}", "world_size=4"]
        summary = psgdsim.run({**SCENARIO, "model": model}, out=tmp_path / kind, overrides=overrides).summary
        found.append((summary["time_s"], summary["bytes"]["payload_total"]))
    assert found[0] == found[1]


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"codec": {"kind": "qsgd", "coding": "elias"}}, "codec: expected messages of one size with model 'sized'"),
        ({"strategy": {"kind": "asgd", "downlink": {"kind": "threshold", "value": 1}}}, "sizes depend on values"),
        ({"model": {"kind": "sized", "parameters": 3, "layers": 4}}, "layers: expected at most one per parameter, 3"),
    ],
)
def test_sized_model_refuses_settings_that_need_values(changes: dict[str, Any], message: str) -> None:
    with pytest.raises(ScenarioError, match=message):
        psgdsim.run({**SCENARIO, "strategy": {"kind": "all_reduce", "algorithm": "broadcast"}, **changes})
    with pytest.raises(ScenarioError, match='has no values that could be trained for real: use mode="sim"'):
        psgdsim.run(SCENARIO, mode="real")


def test_with_a_width_chunks_are_those_of_matrices(tmp_path: Path) -> None:
    scenario = {**SCENARIO, "world_size": 2, "max_steps": 1, "strategy": {"kind": "demo", "k": 8}}
    scenario["model"] = {"kind": "sized", "parameters": 2**24}
    assert "set model.width" in psgdsim.run(scenario, out=tmp_path / "vector").summary["remarks"][0]
    summary = psgdsim.run(scenario, out=tmp_path / "matrix", overrides="model.width=1024").summary
    assert summary["bytes"]["payload_total"] == pytest.approx(2 * 2**24 / 64**2 * 8 * (32 + 11) / 8, rel=0.01)


def test_coded_packets_need_no_values(tmp_path: Path) -> None:
    changes = ["world_size=3", "max_steps=1", "batch_size=2", "strategy={kind: coded_shuffle, redundancy: 2}"]
    assert psgdsim.run(SCENARIO, out=tmp_path, overrides=changes).summary["steps"] == 1


@pytest.mark.parametrize(("parameters", "layers", "width"), [(124_000_000, 12, 1024), (1001, 3, 10), (600, 3, 10)])
def test_any_number_of_parameters_fills_matrices(parameters: int, layers: int, width: int) -> None:
    leaves = jax.eval_shape(lambda: sized(parameters, "float32", layers, width).init(None, (), 1))["layers"]
    assert sum(leaf.size for leaf in leaves) == parameters
    assert {leaf.shape[1] for leaf in leaves[:layers]} == {width}
    assert sum(leaf.size for leaf in leaves[layers:]) < parameters / 100


@pytest.mark.parametrize(("given", "tokens"), [({"tokens": 4096, "context": 1}, 4096), ({}, 1)])
def test_a_step_takes_six_operations_per_parameter_and_token(given: dict[str, int], tokens: int) -> None:
    compute = {"kind": "flops", "device": "h100", "utilisation": 0.5, **given}
    compute |= {"memory_bandwidth": "1000000 TB/s", "launch_time": "0 s"}
    experiment = build(read({**SCENARIO, "compute": compute}, ()))
    assert experiment.compute.mean == pytest.approx(6 * SIZE * tokens / (0.5 * 989e12), rel=1e-3)
    assert ("set compute.tokens" in experiment.assumptions[0]) == (not given)


@pytest.mark.parametrize(
    ("shape", "blocks", "is_assumed"),
    [
        ({"layers": 32, "width": 4096}, (32, 4096), False),
        ({"width": 4096}, (35, 4096), True),
        ({"layers": 224, "width": 4096}, (35, 4096), True),
        ({}, (35, 4096), True),
    ],
)
def test_a_context_adds_attention(shape: dict[str, int], blocks: tuple[int, int], *, is_assumed: bool) -> None:
    model = {"kind": "sized", "parameters": 7 * 10**9, **shape}
    compute = {"kind": "flops", "rate": "1 TFLOP/s", "context": 8192}
    experiment = build(read({**SCENARIO, "model": model, "compute": compute}, ()))
    assert experiment.compute.mean == pytest.approx(8192 * (6 * 7e9 + 12 * math.prod(blocks) * 8192) / 1e12)
    assert ("(assumed" in experiment.assumptions[0]) == is_assumed


def test_attention_is_that_of_the_model_that_sets_the_clock(tiny: dict[str, Any]) -> None:
    tiny |= {"model": {"kind": "transformer", "width": 8, "depth": 3}, "data": {"kind": "text", "context": 8}}
    compute = {"kind": "flops", "rate": "1 FLOP/s", "tokens": 100}

    def added(**more: Any) -> float:
        short, long = (build(read({**tiny, **more, "compute": compute | {"context": n}}, ())) for n in (10, 20))
        return float(long.compute.mean - short.compute.mean) / (12 * 100 * 10)

    assert added() == pytest.approx(3 * 8)
    assert added(timed_as={"parameters": 124_000_000, "layers": 12, "width": 768}) == pytest.approx(12 * 768)


def test_a_long_context_takes_about_as_long_as_in_llm_foundry() -> None:
    """MPT-1B on A100s: 79,650 tokens per second on 8 of them (mosaicml/llm-foundry, scripts/train/benchmarking)."""
    model = {"kind": "sized", "parameters": 1_345_310_720, "layers": 24, "width": 2048}
    compute = {"kind": "flops", "device": "a100", "utilisation": 0.5, "tokens": 131_072, "context": 16_384}
    experiment = build(read({**SCENARIO, "model": model, "compute": compute}, ()))
    assert experiment.compute.mean == pytest.approx(8 * 131_072 / 79_650, rel=0.15)


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({}, "expected a rate"),
        ({"rate": "1 TFLOP/s", "device": "t4"}, "got both"),
        ({"rate": "1 TFLOP/s", "utilisation": 0.5}, "utilisation: expected it with device"),
    ],
)
def test_flops_need_one_speed(given: dict[str, Any], message: str) -> None:
    with pytest.raises(ScenarioError, match=message):
        read({**SCENARIO, "compute": {"kind": "flops", **given}}, ())


def test_sized_model_needs_no_data_or_optimizer_at_any_batch_size() -> None:
    short = {key: value for key, value in SCENARIO.items() if key not in ("data", "optimizer")}
    assert read(short) == read(SCENARIO)
    with pytest.raises(ScenarioError, match=r"model\.layers") as caught:
        read(short, ["model.layers=0"])
    assert "required" not in str(caught.value)
    assert build(read(short | {"batch_size": 10_000})).task.global_rows == 160_000


def test_experts_compute_with_their_active_parameters_and_send_all(tmp_path: Path) -> None:
    blocks = [{"shapes": [[1000, 100]]}, {"shapes": [[100, 4000], [50_000]], "repeat": 2}]
    model = {"kind": "sized", "parameters": 10**6, "active_parameters": 10**5, "blocks": blocks}
    job = SCENARIO | {"model": model, "compute": {"kind": "flops", "rate": "6 GFLOP/s", "tokens": 1000, "context": 1}}
    assert build(read(job)).compute.mean == pytest.approx(0.1, rel=0.05)
    run = psgdsim.run(job, out=tmp_path / "run")
    assert run.summary["bytes"]["payload_total"] == 2 * 2 * (NUM - 1) * 4 * 10**6
    assert read(run.folder / "scenario.yaml").model == read(job).model
    with pytest.raises(ScenarioError, match="expected the number of values in blocks, 1000000; got 999999"):
        read(job, ["model.parameters=999999"])


@pytest.mark.parametrize("sharing", [1, 3])
def test_sites_have_a_link_to_each_other_or_one_for_all(sharing: int, tmp_path: Path) -> None:
    links = {"bandwidth": "1 Gbit/s", "latency": "20 ms"}
    topology = {"kind": "wan", "sites": 4, "hosts_per_site": 1, "per_site": sharing > 1, **links}
    changes = {"world_size": 4, "topology": topology, "strategy": {"kind": "all_reduce", "algorithm": "direct"}}
    summary = psgdsim.run(SCENARIO | changes, out=tmp_path / "run").summary
    assert summary["step_s"] == pytest.approx(COMPUTE + 2 * (0.02 + sharing * 4), rel=1e-5)
