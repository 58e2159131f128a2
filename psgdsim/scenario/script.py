"""The rules for a scenario whose `script` replaces the model, the data, the optimizer and the strategy.

A scenario with a script holds stand-ins for the four parts, which only give the script's record a clock and are never
written.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from psgdsim.base.errors import ScenarioError, StrategyError
from psgdsim.base.parts.registry import RegisteredPart
from psgdsim.core.compute_times.devices import DATA_SHEETS, DEFAULT_DEVICE
from psgdsim.core.compute_times.gpus import GPU_SHEETS, GpuSheet
from psgdsim.core.node import Node
from psgdsim.core.task import Task
from psgdsim.scenario.declarations import key_declarations
from psgdsim.scenario.fields import Backend, ScenarioFields, Script
from psgdsim.scenario.spec import PartSpec
from psgdsim.scenario.yaml.document import KeyPath
from psgdsim.strategies.base import Strategy

TIME_KEYS_OF_SCRIPT: Final = {"backend", "chunk"}
"""The keys of `Script` that change only the clock."""


def execution_settings(data: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings in a scenario's data that the script's record depends on, other than the rules to stop."""
    settings = {f"script.{key}": value for key, value in data["script"].items() if key not in TIME_KEYS_OF_SCRIPT}
    return {"world_size": data["world_size"], "seed": data["seed"], **settings}


def script_section(scenario: ScenarioFields) -> Script:
    """Return the section `script` of a scenario that is known to have one."""
    assert scenario.script is not None
    return scenario.script


def script_backend(scenario: ScenarioFields) -> Backend:
    """Return the library whose algorithms and streams the simulation of a script has."""
    return script_section(scenario).backend or ("gloo" if scenario.compute.build().is_measured else "nccl")


def named_gpu(scenario: ScenarioFields) -> GpuSheet | None:
    """Return the GPU that `compute` names."""
    return GPU_SHEETS.get(scenario.compute.parameters.get("device") or "") if scenario.compute.kind == "flops" else None


def device_capacity(scenario: ScenarioFields) -> int | None:
    """Return the memory into which a script's tensors must fit [byte]; None if unknown."""
    device = scenario.compute.build().device
    return round(device.memory) if device and device.memory else None


def visible_memory(scenario: ScenarioFields) -> int:
    """Return the memory of the GPU that a simulated script sees [byte]."""
    return (named_gpu(scenario) and device_capacity(scenario)) or round(DATA_SHEETS[DEFAULT_DEVICE].memory)


def visible_gpu(scenario: ScenarioFields) -> GpuSheet | None:
    """Return the GPU that a simulated script sees."""
    device = script_section(scenario).device or ("gpu" if script_backend(scenario) == "nccl" else "cpu")
    return (named_gpu(scenario) or GPU_SHEETS[DEFAULT_DEVICE]) if device == "gpu" else None


async def _never_run(_node: Node, _task: Task) -> None:
    raise StrategyError("script: expected a scenario with a strategy here; that of a script can only be run or swept")


def _placeholder_strategy() -> Strategy:
    """Stand for the program that a script's record becomes."""
    return Strategy(_never_run)


STAND_INS: Final[Mapping[str, Any]] = {
    "model": {"kind": "sized", "parameters": 1},
    "data": {"kind": "none"},
    "optimizer": {"kind": "sgd", "learning_rate": 1.0},
    "strategy": PartSpec(RegisteredPart("strategy", "script", _placeholder_strategy, Strategy, origin=__spec__), {}),
}


def with_stand_ins(data: Any) -> Any:
    """Complete the raw data of a scenario that has a script."""
    if not isinstance(data, Mapping) or data.get("script") is None:
        return data
    return {**data, **{key: value for key, value in STAND_INS.items() if data.get(key) is None}}


def refuse_script(scenario: ScenarioFields) -> None:
    """Raise `ScenarioError` for a scenario with a script, in a tool that needs psgdsim's own model and strategy."""
    if scenario.script is not None:
        raise ScenarioError(
            f"scenario {scenario.name!r}: this needs a model and a strategy of psgdsim's; got a script, which can be "
            "run, swept, compared, plotted and explained"
        )


def script_key_conflicts(data: Mapping[str, Any]) -> Iterator[tuple[KeyPath, str]]:
    """Yield a problem for each key of a raw scenario that the script replaces."""
    if data.get("script") is not None:
        for key in (key for key in STAND_INS if data.get(key) is not None):
            yield (key,), f"expected either script or {key}; got both: the script has its own; remove it, or write null"


def script_conflicts(scenario: ScenarioFields) -> Iterator[tuple[KeyPath, str]]:
    """Yield the path and the message of each setting that a script cannot follow."""
    yield from _section_conflicts(scenario)
    yield from _unsupported_keys(scenario)
    if scenario.evaluate.seconds is not None:
        yield ("evaluate", "every"), "expected a number of steps with a script, such as '10 steps'"
    if scenario.max_steps == 0:
        yield ("max_steps",), "expected at least 1 with a script; got 0"
    for i, spec in enumerate(scenario.faults):
        fault = spec.build()
        if fault.may_lose_ranks or fault.latecomers or not fault.is_honest:
            expected = "expected a fault that only delays, such as slow"
            yield ("faults", i), f"{expected}, as a script's record has no other course; got {spec.kind}"


def _unsupported_keys(scenario: ScenarioFields) -> Iterator[tuple[KeyPath, str]]:
    fields = type(scenario).model_fields
    for name, declared in key_declarations(type(scenario)).items():
        if declared.with_script and getattr(scenario, name) != fields[name].default:
            yield (name,), f"expected none with a script: {declared.with_script}"
    for name in ("max_rows", "metrics", "per_worker", "at_start", "keep_best"):
        if getattr(scenario.evaluate, name):
            yield ("evaluate", name), "expected none with a script, which evaluates by itself and calls psgdsim.log"
    for name in ("rows", "tokens", "context", "recompute"):
        if scenario.compute.parameters.get(name):
            yield ("compute", name), "expected none with a script, whose own operations are counted"


def _section_conflicts(scenario: ScenarioFields) -> Iterator[tuple[KeyPath, str]]:
    script = script_section(scenario)
    if script.path is not None and script.module is not None:
        yield ("script", "module"), "expected either path or module; got both"
    if script.path is None and script.module is None and script.record is None:
        yield ("script", "path"), "required: the file of the script, such as train.py; or else module or record"
    if scenario.world_size % (script.nproc_per_node or 1):
        expected = f"expected a divisor of world_size ({scenario.world_size})"
        yield ("script", "nproc_per_node"), f"{expected}; got {script.nproc_per_node}"
    if script.chunk is not None and (scenario.network.has_queues or script_backend(scenario) != "nccl"):
        queues = "network.model: fifo, burst, send_buffer or CPU time per message"
        yield ("script", "chunk"), f"expected none with the back end gloo, {queues}"
    if script.values:
        return
    for key in ("target", "target_accuracy"):
        if getattr(scenario, key) is not None:
            yield (key,), "expected none with script.values: false, which computes no metric"
    if scenario.compute.build().is_measured:
        yield ("compute",), "expected flops or a given time with script.values: false, which computes nothing"
