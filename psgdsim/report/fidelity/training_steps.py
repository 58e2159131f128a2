"""Published times of whole training steps: DDP, FSDP and torchft's DiLoCo, each with its scenario."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from psgdsim.core.compute_times.devices import DATA_SHEETS
from psgdsim.report.fidelity.measurement import NCCL, Measurement, one_step_scenario, read_bundled_table

_Row = Mapping[str, str]

ADAPTDL: Final = "github.com/petuum/adaptdl"
"""PyTorch's DDP on AWS nodes with 1 or 4 T4 (simulator/traces at c793c70); the parameters are our count."""

FITTED_NODES: Final = 4
"""Clusters of up to this many nodes calibrate the scenario of the larger ones."""

SLOW_FSDP: Final = "github.com/DS3Lab/Decentralized_FM_alpha"
"""Fairscale's FSDP on 12 nodes with a V100 behind `tc netem` (results/gpt3_small.md at cb03043)."""

SAMPLE_TIME: Final = 0.24
"""The compute time of one sample there: the difference between batches of 2 and 1 [s]."""

TORCHFT: Final = "github.com/Neumann-Labs/ft-diloco"
"""DiLoCo of torchft over Gloo, two workers on one GPU, behind `tc netem delay 10ms` (README.md at 63dfa11)."""

LOCAL_STEP_TIME: Final = 0.81
"""The time of a local step there [s], in which the two workers together train on `LOCAL_TOKENS`."""

LOCAL_TOKENS: Final = 2 * 32 * 512

FOUNDRY: Final = "github.com/mosaicml/llm-foundry"
"""FSDP on one node of 8 A100 or H100 (scripts/train/benchmarking/README.md at 8c8dd48), with compute from `flops`."""

FOUNDRY_SCALING: Final = f"{FOUNDRY}, scaled up"
"""The same on several nodes, with the compute time per token of the smallest cluster that trained the model."""

MAX_GPUS: Final = 128
"""Larger clusters take too long to simulate."""

MPT_SHAPES: Final = {
    "125m": (12, 768), "350m": (24, 1024), "760m": (24, 1536), "1b": (24, 2048), "3b": (32, 2560), "7b": (32, 4096),
    "13b": (40, 5120), "30b": (48, 7168), "70b": (80, 8192),
}  # fmt: skip
"""The layers and the width of each MPT model, which yield the published number of parameters."""

NVLINK: Final = {"a100": "300 GB/s", "h100": "450 GB/s"}
"""Per GPU and direction."""


def training_steps() -> Iterator[Measurement]:
    """Yield the measurements of all sources in this module."""
    yield from _ddp_measurements(read_bundled_table("adaptdl"))
    yield from map(_diloco_measurement, read_bundled_table("ft_diloco"))
    yield from map(_slow_fsdp_measurement, read_bundled_table("fsdp_slow_links"))
    foundry = [row for row in read_bundled_table("llm_foundry") if int(row["gpus"]) <= MAX_GPUS]
    yield from (_flops_measurement(row) for row in foundry if row["gpus"] == "8")
    yield from _scaling_measurements(foundry)


def _matching_rows(rows: Sequence[_Row], row: _Row, *columns: str) -> list[_Row]:
    return [other for other in rows if all(other[column] == row[column] for column in columns)]


def _ddp_measurements(rows: Sequence[_Row]) -> Iterator[Measurement]:
    topology = {"kind": "star", "bandwidth": "50 Gbit/s", "latency": "50 us"}
    for row in (row for row in rows if int(row["nodes"]) > FITTED_NODES):
        model, nodes, gpus = row["model"], int(row["nodes"]), int(row["gpus_per_node"])
        series = _matching_rows(rows, row, "model", "batch", "gpus_per_node")
        steps = {int(other["nodes"]) * gpus: float(other["step_s"]) for other in series}
        steps = {workers: seconds for workers, seconds in steps.items() if workers <= FITTED_NODES * gpus}
        settings = {"strategy": {**NCCL["strategy"], "bucket_size": "25 MiB"}, "hosts": {"ranks_per_host": gpus}}
        scenario = one_step_scenario(f"ddp {model}", nodes * gpus, int(row["parameters_our_count"]), topology, settings)
        scenario["model"]["layers"], scenario["batch_size"] = 16, int(row["batch"])
        label = f"ddp step, {model}, batch {row['batch']}, {nodes} nodes of {gpus} T4"
        yield Measurement(label, float(row["step_s"]), ADAPTDL, scenario, steps[gpus], steps)


def _diloco_measurement(row: _Row) -> Measurement:
    period, bandwidth = int(row["period"]), f"{row['mbit_per_s']} Mbit/s"
    settings = {
        "strategy": {"kind": "diloco", "period": period, "chunk": "1 MiB"},
        "network": {"tcp": "gloo"},
        "compute": {"kind": "constant", "time": f"{LOCAL_STEP_TIME} s"},
        "max_steps": period,
    }
    topology = {"kind": "star", "bandwidth": bandwidth, "latency": "10 ms"}
    scenario = one_step_scenario("torchft diloco", 2, 51_192_320, topology, settings)
    label, seconds = f"diloco round, period {period}, {bandwidth}", period * LOCAL_TOKENS / float(row["tokens_per_s"])
    return Measurement(label, seconds, TORCHFT, scenario, period * LOCAL_STEP_TIME)


def _slow_fsdp_measurement(row: _Row) -> Measurement:
    batch, latency, bandwidth = int(row["batch"]), f"{row['one_way_delay_ms']} ms", f"{row['gbit_per_s']} Gbit/s"
    # The whole model is one unit: with one per layer, the latencies alone would exceed the step at 50 ms.
    settings = {
        **NCCL,
        "strategy": {**NCCL["strategy"], "shard": {"stage": 2}},
        "compute": {"kind": "constant", "time": f"{SAMPLE_TIME} s", "rows": 1},
        "batch_size": batch,
    }
    topology = {"kind": "star", "bandwidth": bandwidth, "latency": latency}
    scenario = one_step_scenario("fsdp", 12, 110_000_000, topology, settings)
    label = f"fsdp step, 12 nodes, batch {batch}, {latency}, {bandwidth}"
    return Measurement(label, float(row["step_s"]), SLOW_FSDP, scenario, batch * SAMPLE_TIME)


def _micro_batch_tokens(row: _Row) -> int:
    """Return the tokens of one GPU's micro-batch."""
    return int(row["micro_batch"]) * int(row["context"])


def _seconds_per_token(row: _Row) -> float:
    return int(row["gpus"]) / float(row["tokens_per_s"])


def _flops_measurement(row: _Row) -> Measurement:
    (layers, width), device, context = MPT_SHAPES[row["model"]], row["gpu"].partition("_")[0], int(row["context"])
    operations = _micro_batch_tokens(row) * (6 * int(row["parameters"]) + 12 * layers * width * context)
    compute = {"kind": "flops", "device": device, "context": context}
    sheet = DATA_SHEETS[device]  # type: ignore[index]
    return _micro_batch(row, FOUNDRY, compute, operations / (sheet.utilisation * sheet.peak))


def _scaling_measurements(rows: Sequence[_Row]) -> Iterator[Measurement]:
    for row in rows:
        series = _matching_rows(rows, row, "model", "gpu", "context", "checkpointing", "sharding")
        if (smallest := min(series, key=lambda other: int(other["gpus"])))["gpus"] != row["gpus"]:
            seconds = _micro_batch_tokens(row) * _seconds_per_token(smallest)
            measurement = _micro_batch(row, FOUNDRY_SCALING, {"kind": "constant", "time": f"{seconds} s"}, seconds)
            yield measurement._replace(what=f"{measurement.what}, from {smallest['gpus']}")


def _micro_batch(row: _Row, source: str, compute: Mapping[str, Any], perfect: float) -> Measurement:
    """Return the measurement of one micro-batch; all micro-batches of a step send the same bytes."""
    loopback = {"bandwidth": NVLINK[row["gpu"].partition("_")[0]], "latency": "0 s"}
    settings = {
        "strategy": {**NCCL["strategy"], "shard": {"stage": 3 if row["sharding"] == "FULL_SHARD" else 2}},
        "hosts": {"ranks_per_host": 8, "loopback": loopback},
        "compute": compute,
        "batch_size": int(row["micro_batch"]),
        "trace": "steps",
    }
    topology = {"kind": "star", "bandwidth": "1600 Gbit/s", "latency": "5 us"}
    scenario = one_step_scenario(f"mpt {row['model']}", int(row["gpus"]), int(row["parameters"]), topology, settings)
    layers, width = MPT_SHAPES[row["model"]]
    scenario["model"] |= {"dtype": "bfloat16", "layers": layers, "width": width}
    label = f"fsdp micro-batch, mpt {row['model']}, context {row['context']}, {row['gpus']} {row['gpu']}"
    return Measurement(label, _micro_batch_tokens(row) * _seconds_per_token(row), source, scenario, perfect)
