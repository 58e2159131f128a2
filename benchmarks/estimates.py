"""The errors of `psgdsim estimate` against steps that others have measured. Nothing is calibrated.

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
from psgdsim.report.fidelity.measurement import read_bundled_table
from psgdsim.report.fidelity.training_steps import LOCAL_STEP_TIME, LOCAL_TOKENS, MPT_SHAPES, SAMPLE_TIME

Errors = Iterator[tuple[list[str], float]]
"""The relative error of each measured step, with the groups that it counts in."""

RING = {"kind": "all_reduce", "channels": 2, "chunk": "1 MiB"}


def own_rows(name: str) -> list[dict[str, str]]:
    """Return the rows of a table in benchmarks/measured."""
    return list(csv.DictReader((Path(__file__).parent / "measured" / f"{name}.csv").read_text().splitlines()))


def error(measured: float, size: int | str, method: str, overrides: dict[str, Any], **options: Any) -> float:
    """Return the relative error of one row of an estimate; it is negative if that is too fast."""
    with tempfile.TemporaryDirectory() as folder:
        [row] = psgdsim.estimate(size, methods=method, overrides=overrides, out=folder, quiet=True, **options)
    return row.seconds_per_step / measured - 1


def taking(seconds: float) -> dict[str, Any]:
    """Return the overrides for a float32 model whose compute time is known."""
    return {"compute": {"kind": "constant", "time": f"{seconds} s"}, "model.dtype": "float32"}


def playbook() -> Errors:
    """DDP and ZeRO-1 on H100, with the default limit on a machine's link and without it."""
    for text in own_rows("playbook"):
        row = {key: int(value) for key, value in text.items()}
        batch = row["micro_batch"] * row["accumulation"]
        strategy = {"shard": {"stage": 1}} if row["zero"] else {"bucket_size": "25 MiB"}
        keys = {"model.layers": row["layers"], "model.width": row["width"], "model.dtype": "float32"}
        keys["strategy"] = RING | strategy | {"accumulation": row["accumulation"]}
        job = batch * row["context"] / row["tokens_per_s_per_gpu"], row["parameters_our_count"], "your scenario"
        options = {"gpus": row["gpus"], "batch_size": batch, "bandwidth": "3200 Gbit/s"}
        groups = ["all", "1.3B, fitted" if row["layers"] == 16 else "3.6B, not fitted"]
        groups += ["from 128 GPUs on"] * (row["gpus"] >= 128)
        yield groups, error(*job, keys, **options)
        unlimited = keys | {"topology.bandwidth": "3200 Gbit/s"}
        yield [f"{each}, whole link" for each in groups], error(*job, unlimited, **options)


def llm_foundry() -> Errors:
    """A micro-batch of FSDP on A100 and H100."""
    for row in read_bundled_table("llm_foundry"):
        gpus, batch, context = (int(row[key]) for key in ("gpus", "micro_batch", "context"))
        device = row["gpu"].partition("_")[0]
        keys: dict[str, Any] = dict(zip(("model.layers", "model.width"), MPT_SHAPES[row["model"]], strict=True))
        keys["strategy"] = RING | {"shard": {"stage": 3 if row["sharding"] == "FULL_SHARD" else 2}}
        job = gpus * batch * context / float(row["tokens_per_s"]), row["parameters"], "your scenario"
        options = {"gpus": gpus, "device": device, "batch_size": batch, "context": context, "bandwidth": "1600 Gbit/s"}
        groups = [f"{device}, one machine"] if gpus == 8 else [f"{device}, several machines", "several machines"]
        yield ["all", *groups], error(*job, keys, **options)
        if gpus > 8:
            yield ["several machines, whole link"], error(*job, keys | {"topology.bandwidth": "1600 Gbit/s"}, **options)


def adaptdl() -> Errors:
    """DDP on a cloud's Ethernet; the step on one machine is the compute time."""
    rows = read_bundled_table("adaptdl")
    series = [(row["model"], row["batch"], row["gpus_per_node"]) for row in rows]
    alone = {key: float(row["step_s"]) for key, row in zip(series, rows, strict=True) if row["nodes"] == "1"}
    for key, row in zip(series, rows, strict=True):
        if row["nodes"] != "1" and key in alone:
            each = int(row["gpus_per_node"])
            options = {"gpus": int(row["nodes"]) * each, "gpus_per_machine": each, "bandwidth": "50 Gbit/s"}
            job = float(row["step_s"]), row["parameters_our_count"], "DDP"
            yield ["all"], error(*job, taking(alone[key]), device="t4", **options)


def fsdp_slow_links() -> Errors:
    """FSDP between 12 sites, as one unit of stage 2."""
    for row in read_bundled_table("fsdp_slow_links"):
        keys = taking(int(row["batch"]) * SAMPLE_TIME) | {"model.layers": 1, "model.width": None}
        keys["strategy"] = RING | {"shard": {"stage": 2}}
        link = {"bandwidth": f"{row['gbit_per_s']} Gbit/s", "latency": f"{row['one_way_delay_ms']} ms"}
        yield ["all"], error(float(row["step_s"]), "110M", "your scenario", keys, sites=12, gpus=1, **link)


def ft_diloco() -> Errors:
    """DiLoCo of torchft between two workers."""
    for row in read_bundled_table("ft_diloco"):
        job = LOCAL_TOKENS / float(row["tokens_per_s"]), 51_192_320, "DiLoCo", taking(LOCAL_STEP_TIME)
        link = {"bandwidth": f"{row['mbit_per_s']} Mbit/s", "latency": "10 ms"}
        yield ["all"], error(*job, sites=2, gpus=1, period=int(row["period"]), **link)


def pccl_wan() -> Errors:
    """One all-reduce between regions, over a single connection."""
    for row in own_rows("pccl_wan"):
        job = float(row["seconds"]), int(row["bytes"]) // 4, "DDP", taking(0.001)
        link = {"bandwidth": "32 Gbit/s", "latency": f"{float(row['longest_round_trip_ms_assumed']) / 2} ms"}
        for tcp in (None, "linux"):
            yield [f"tcp {tcp or 'by default'}"], error(*job, sites=int(row["nodes"]), gpus=1, tcp=tcp, **link)


TABLES = {each.__name__: each for each in (playbook, llm_foundry, adaptdl, fsdp_slow_links, ft_diloco, pccl_wan)}


def main() -> None:
    """Print the errors of each group of rows."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tables", nargs="*", default=list(TABLES), help=", ".join(TABLES))
    parser.add_argument("--rows", type=int, help="only the first estimates of each table")
    arguments = parser.parse_args()
    for name in arguments.tables:
        found = defaultdict(list)
        for groups, value in itertools.islice(TABLES[name](), arguments.rows):
            for group in groups:
                found[group].append(value)
        for group, values in sorted(found.items()):
            median = statistics.median(map(abs, values))
            print(f"{name}, {group}: {len(values)} rows, median {median:.1%}, {min(values):+.0%} to {max(values):+.0%}")


if __name__ == "__main__":
    main()
