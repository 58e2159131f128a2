"""The bytes and utilisation in the papers of DiLoCo's descendants; see docs/evidence/learning.md."""

from __future__ import annotations

import math
from pathlib import Path

import jax
import pytest
from builders.loco_runs import run
from snapshots.scenario_rows import rows

from psgdsim.cli.verify.checks import compare
from psgdsim.scenario import load
from psgdsim.scenario.experiment import build
from psgdsim.strategies.local.chunked_top_k import ChunkedTopK
from psgdsim.testing.training import run_scenario

OLMO = {(50304, 1024): 1, (3072, 1024): 16, (1024, 1024): 16, (8192, 1024): 16, (1024, 4096): 16}
LLAMA = {(32000, 1536): 2, (1536, 1536): 48, (5440, 1536): 36, (1536,): 25}
"""How many arrays of each shape the models have, by the configurations in the authors' code."""


def num_sent(top, model):
    return sum(num * top.num_sent(shape) for shape, num in model.items())


def megabytes(top, model):
    arrays = {jax.ShapeDtypeStruct(shape, "float32"): num for shape, num in model.items()}
    messages = [(jax.eval_shape(top.extract, array, array, 1.0, 1.0)[0], num) for array, num in arrays.items()]
    return sum(num * part.size * part.dtype.itemsize for message, num in messages for part in message) / 1e6


@pytest.mark.parametrize(("k", "published"), [(32, 29.9), (16, 14.9), (8, 7.49), (4, 3.74), (2, 1.87), (1, 0.93)])
def test_demo_sends_as_many_coefficients_as_in_its_paper(row, k, published):
    name = f"demo, OLMo-300M, k = {k}, at its authors' 12 bytes per coefficient [MB]"
    row(compare(name, published, 12e-6 * num_sent(ChunkedTopK(64, k), OLMO), "arXiv 2411.19870, table 1", 0.01))


def test_a_message_of_sparse_loco(row):
    top, source = ChunkedTopK(64, density=1 / 32, bits=2), "arXiv 2508.15706, table 1"
    density = 100 * num_sent(top, LLAMA) / sum(num * math.prod(shape) for shape, num in LLAMA.items())
    row(compare("sparse_loco, 512M parameters: density [%]", 3.12, density, source, 0.002))
    row(
        compare(
            "its message, with places of 7 bits for the paper's 6.6 [MB]", 17.21, megabytes(top, LLAMA), source, 0.05
        )
    )


def test_des_loc_sends_half_of_what_local_adam_does(row):
    ours, local_adam = (
        sum(report.payload_nbytes for report in run(kind, {"period": 2, **more}, optimizer={"kind": "adam"}).reports)
        for kind, more in (("des_loc", {}), ("local_sgd", {"buffers": "average"}))
    )
    row(compare("bytes of des_loc over those of Local Adam", 0.5, ours / local_adam, "arXiv 2505.22549"))


@pytest.mark.parametrize(
    ("place", "name", "bandwidth", "period"),
    [(0, "data parallel", 222.3, 1), (1, "diloco", 23.3, 100), (2, "streaming_diloco with 4 bits", 2.0, 100)],
)
def test_utilisation_where_streaming_diloco_reports_95_per_cent(row, place, name, bandwidth, period):
    path = Path(__file__).parents[2] / "scenarios/diloco_bandwidth_2nodes.yaml"
    overrides = [*rows(path)[place], f"topology.bandwidth={bandwidth} Gbit/s", f"max_steps={period + 2}"]
    steps = run_scenario(build(load(path, overrides))).reports[0].rows
    got = 0.1 * period / (steps[period]["time"] - steps[0]["time"])
    row(compare(f"{name}, 1B at {bandwidth} Gbit/s: utilisation", 0.95, got, "arXiv 2501.18512, table 4", 0.07))
