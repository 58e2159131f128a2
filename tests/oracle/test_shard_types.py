"""The bytes of FSDP's mixed precision, and of groups whose collectives are part of a measured step."""

from __future__ import annotations

from typing import Any

import pytest
from builders.scenarios import star

import psgdsim
from psgdsim.scenario import read
from psgdsim.scenario.experiment import build
from psgdsim.strategies.sync.shard_units import model_units

VALUES = 4 * 1024
SCENARIO: dict[str, Any] = {
    "name": "types",
    "world_size": 4,
    "batch_size": 1,
    "max_steps": 4,
    "model": {"kind": "sized", "parameters": VALUES, "layers": 4},
    "topology": star("1 MB/s", "0 s"),
    "compute": {"kind": "constant", "time": "1 s"},
}


@pytest.mark.parametrize(
    ("strategy", "types", "gathered", "summed", "between"),
    [
        ({"kind": "all_reduce"}, {}, 4, 4, 4),
        ({"kind": "all_reduce"}, {"param_dtype": "bfloat16"}, 2, 2, 2),
        ({"kind": "all_reduce"}, {"param_dtype": "bfloat16", "reduce_dtype": "float32"}, 2, 4, 4),
        ({"kind": "all_reduce", "double_buffer": True}, {"reduce_dtype": "bfloat16"}, 4, 2, 2),
        ({"kind": "diloco", "period": 2}, {"param_dtype": "bfloat16"}, 2, 2, 4 / 2),
        ({"kind": "diloco", "period": 4}, {"param_dtype": "bfloat16", "reduce_dtype": "float32"}, 2, 4, 4 / 4),
    ],
)
def test_each_collective_has_its_type(strategy, types, gathered, summed, between, tmp_path):
    summary = psgdsim.run(SCENARIO | {"strategy": strategy | {"shard": {"group": 2, **types}}}, out=tmp_path).summary
    per_worker_and_step = (2 * gathered + summed + between) * VALUES / 2
    assert summary["bytes"]["payload_total"] == 4 * 4 * per_worker_and_step


@pytest.mark.parametrize("strategy", [{"kind": "all_reduce"}, {"kind": "diloco", "period": 4}])
def test_without_its_collectives_a_group_still_waits_for_its_slowest_rank(strategy, tmp_path):
    slow = {"compute": {"kind": "fixed_slow_set", "time": "1 s", "delay": "1 s", "ranks": [1]}}
    strategy = strategy | {"shard": {"group": 4, "collectives": False}, "accumulation": 1}
    result = psgdsim.run(SCENARIO | slow | {"strategy": strategy}, out=tmp_path)
    assert result.steps["time"][result.steps["rank"] == 0] == pytest.approx([2, 4, 6, 8], abs=0.01)


def test_the_adapters_of_a_layer_are_one_unit():
    model = {"kind": "sized", "parameters": VALUES, "layers": 4, "width": 32, "lora": {"rank": 2}}
    units = model_units(build(read(SCENARIO | {"model": model, "strategy": {"kind": "fsdp"}})).task)
    assert [(unit.trained, unit.frozen) for unit in units] == [(2 * (32 + 32), 32 * 32)] * 4
