"""The errors of `psgdsim estimate` against steps and memory that others have measured. Nothing is calibrated.

Each estimate gets what its source states, and the defaults for all else.

python benchmarks/estimates.py [TABLE ...] [--rows N]
"""

from __future__ import annotations

import argparse
import csv
import itertools
import statistics
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psgdsim
from psgdsim.planning.estimates.rows import EstimateRow
from psgdsim.report.fidelity.measurement import read_bundled_table
from psgdsim.report.fidelity.training_steps import LOCAL_STEP_TIME, LOCAL_TOKENS, MPT_SHAPES, SAMPLE_TIME

Errors = Iterator[tuple[list[str], float | bool]]
"""The relative error of each measurement, or whether a verdict is right, with the groups that it counts in."""

GIB = 2**30
MPT_VOCABULARY = 50_368
QWEN_VOCABULARY = 151_936
PLAYBOOK_8B = {"parameters_our_count": 8_858_370_048, "layers": 32, "width": 4096}
ZERO_1 = {"strategy.shard.stage": 1, "strategy.shard.reduce_dtype": "float32"}
"""The playbook's ZeRO-1 has no row of its own, so it changes that of FSDP."""


def own_rows(name: str) -> list[dict[str, str]]:
    """Return the rows of a table in benchmarks/measured."""
    return list(csv.DictReader((Path(__file__).parent / "measured" / f"{name}.csv").read_text().splitlines()))


def estimate(size: int | str, method: str, overrides: dict[str, Any], **options: Any) -> EstimateRow:
    """Return a method's row; the changed one if the overrides change the strategy."""
    with tempfile.TemporaryDirectory() as folder:
        return psgdsim.estimate(size, methods=method, overrides=overrides, out=folder, quiet=True, **options)[-1]


def shape(layers: int | str, width: int | str) -> dict[str, Any]:
    """Return the overrides of a model's shape."""
    return {"model.layers": int(layers), "model.width": int(width)}


def batch(row: dict[str, Any]) -> dict[str, int]:
    """Return the options of a row's GPUs and micro-batches."""
    accumulation = int(row.get("accumulation", 1))
    sizes = {"gpus": int(row["gpus"]), "context": int(row["context"])}
    return sizes | {"batch_size": int(row["micro_batch"]) * accumulation, "accumulation": accumulation}


def playbook_row(row: dict[str, Any]) -> EstimateRow:
    """Return the estimate of a run of the playbook, which does not recompute."""
    method, changes = ("FSDP", ZERO_1) if int(row["zero"]) else ("DDP", {})
    overrides = shape(row["layers"], row["width"]) | changes
    options = batch(row) | {"bandwidth": "3200 Gbit/s", "recompute": False}
    return estimate(row["parameters_our_count"], method, overrides, **options)


def playbook() -> Errors:
    """DDP and ZeRO-1 on H100."""
    for row in own_rows("playbook"):
        estimated = playbook_row(row)
        seconds = batch(row)["batch_size"] * int(row["context"]) / float(row["tokens_per_s_per_gpu"])
        groups = ["all", *["from 128 GPUs on"] * (int(row["gpus"]) >= 128)]
        yield groups, estimated.seconds_per_step / seconds - 1


def llm_foundry() -> Errors:
    """A micro-batch of FSDP on A100 and H100."""
    for row in read_bundled_table("llm_foundry"):
        overrides = shape(*MPT_SHAPES[row["model"]]) | {"model.vocabulary": MPT_VOCABULARY, "model.fused_loss": True}
        overrides |= {} if row["sharding"] == "FULL_SHARD" else {"strategy.shard.stage": 2}
        options = batch(row | {"accumulation": 1})
        seconds = options["gpus"] * options["batch_size"] * options["context"] / float(row["tokens_per_s"])
        hardware = {"device": row["gpu"], "bandwidth": "1600 Gbit/s"}
        recomputes = row["checkpointing"] == "True"
        estimated = estimate(row["parameters"], "FSDP", overrides, recompute=recomputes, **options, **hardware)
        groups = [
            "all",
            "recomputing" if recomputes else "not recomputing",
            *["several machines"] * (options["gpus"] > 8),
        ]
        yield groups, estimated.seconds_per_step / seconds - 1
        yield ["said to fit"], bool(estimated.fits)


def adaptdl() -> Errors:
    """DDP on a cloud's Ethernet; the step on one machine is the compute time."""
    rows = read_bundled_table("adaptdl")
    series = [(row["model"], row["batch"], row["gpus_per_node"]) for row in rows]
    alone = {key: f"{row['step_s']} s" for key, row in zip(series, rows, strict=True) if row["nodes"] == "1"}
    for key, row in zip(series, rows, strict=True):
        if row["nodes"] != "1" and key in alone:
            per_machine = int(row["gpus_per_node"])
            options = {"gpus": int(row["nodes"]) * per_machine, "gpus_per_machine": per_machine, "device": "t4"}
            estimated = estimate(
                row["parameters_our_count"], "DDP", {}, step_time=alone[key], bandwidth="50 Gbit/s", **options
            )
            yield ["all"], estimated.seconds_per_step / float(row["step_s"]) - 1


def fsdp_slow_links() -> Errors:
    """FSDP in float32 between 12 sites; as one unit of stage 2, it is inferred from the times."""
    one_unit = {"model.layers": 1, "model.width": None, "strategy.shard.stage": 2}
    for row in read_bundled_table("fsdp_slow_links"):
        link = {"bandwidth": f"{row['gbit_per_s']} Gbit/s", "latency": f"{row['one_way_delay_ms']} ms"}
        options = {"sites": 12, "gpus": 1, "step_time": f"{int(row['batch']) * SAMPLE_TIME} s", **link}
        for group, changes in (("all", {}), ("as one unit of stage 2", one_unit)):
            estimated = estimate("110M", "FSDP", {"model.dtype": "float32"} | changes, **options)
            yield [group], estimated.seconds_per_step / float(row["step_s"]) - 1


def ft_diloco() -> Errors:
    """DiLoCo of torchft between two workers."""
    for row in read_bundled_table("ft_diloco"):
        options = {"sites": 2, "gpus": 1, "period": int(row["period"]), "step_time": f"{LOCAL_STEP_TIME} s"}
        estimated = estimate(
            51_192_320, "DiLoCo", {}, bandwidth=f"{row['mbit_per_s']} Mbit/s", latency="10 ms", **options
        )
        yield ["all"], estimated.seconds_per_step * float(row["tokens_per_s"]) / LOCAL_TOKENS - 1


def pccl_wan() -> Errors:
    """One all-reduce between regions, over a single connection."""
    for row in own_rows("pccl_wan"):
        link = {"bandwidth": "32 Gbit/s", "latency": f"{float(row['longest_round_trip_ms_assumed']) / 2} ms"}
        options = {"sites": int(row["nodes"]), "gpus": 1, "step_time": "1 ms", **link}
        for tcp in (None, "linux"):
            estimated = estimate(int(row["bytes"]) // 4, "DDP", {}, tcp=tcp, **options)
            yield [f"tcp {tcp or 'by default'}"], estimated.seconds_per_step / float(row["seconds"]) - 1


def playbook_memory() -> Errors:
    """The peak memory of the playbook's runs, which nanotron logs in GiB, and the settings that never ran."""
    for row in own_rows("playbook_memory"):
        estimated = playbook_row(row if row["layers"] else row | PLAYBOOK_8B)
        if row["outcome"] == "ran":
            yield ["memory"], estimated.memory / (float(row["gpu_memory_gb"]) * GIB) - 1
            yield ["memory, if the source means GB"], estimated.memory / (float(row["gpu_memory_gb"]) * 1e9) - 1
            yield ["ran, and got a yes"], bool(estimated.fits and not estimated.is_tight)
        else:
            yield ["never ran, and got no plain yes"], not estimated.fits or estimated.is_tight


def qwen_lora() -> Errors:
    """LoRA of rank 64 with recomputation, as in Qwen's scripts; the memory is that of all GPUs."""
    for row in own_rows("qwen_lora"):
        method = "FSDP" if row["zero3"] == "True" else "DDP"
        options = batch(row) | {"device": row["gpu"], "lora": 64, "recompute": True}
        overrides = shape(row["layers"], row["width"])
        assumed = estimate(row["parameters_our_count"], method, overrides, **options)
        estimated = estimate(
            row["parameters_our_count"], method, overrides | {"model.vocabulary": QWEN_VOCABULARY}, **options
        )
        measured = float(row["memory_gb_all_gpus"]) / options["gpus"]
        yield ["memory"], estimated.memory / (measured * GIB) - 1
        yield ["memory, if the source means GB"], estimated.memory / (measured * 1e9) - 1
        yield ["memory, with the assumed vocabulary"], assumed.memory / (measured * GIB) - 1
        yield ["step"], estimated.seconds_per_step / float(row["step_s"]) - 1


def other_memory() -> Errors:
    """The peak memory of torchtitan's FSDP and of litgpt's LoRA."""
    for row in own_rows("other_memory"):
        options = batch(row) | {"recompute": row["recomputes"] == "True", "lora": row["lora_rank"] or None}
        overrides = shape(row["layers"], row["width"]) | {"model.vocabulary": int(row["vocabulary"])}
        estimated = estimate(row["parameters"], "DDP" if row["gpus"] == "1" else "FSDP", overrides, **options)
        yield ["litgpt" if row["lora_rank"] else "torchtitan"], estimated.memory / (float(row["memory_gib"]) * GIB) - 1


TIME_TABLES = (playbook, llm_foundry, adaptdl, fsdp_slow_links, ft_diloco, pccl_wan)
TABLES = {table.__name__: table for table in (*TIME_TABLES, playbook_memory, qwen_lora, other_memory)}


def summary(values: list[float | bool]) -> str:
    """Return the median and the range of errors, or the number of right verdicts."""
    if isinstance(values[0], bool):
        return f"{sum(values)} of {len(values)} rows"
    median = statistics.median(map(abs, values))
    return f"{len(values)} rows, median {median:.1%}, {min(values):+.0%} to {max(values):+.0%}"


def main() -> None:
    """Print the errors of each group of rows."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tables", nargs="*", default=list(TABLES), help=", ".join(TABLES))
    parser.add_argument("--rows", type=int, help="only the first estimates of each table")
    arguments = parser.parse_args()
    for name in arguments.tables:
        by_group = defaultdict(list)
        for groups, value in itertools.islice(TABLES[name](), arguments.rows):
            for group in groups:
                by_group[group].append(value)
        for group, values in sorted(by_group.items()):
            print(f"{name}, {group}: {summary(values)}")


if __name__ == "__main__":
    main()
