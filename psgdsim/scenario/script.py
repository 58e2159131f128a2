"""The section `script`: a program for `torchrun`, in place of the model, the data, the optimizer and the strategy.

A scenario with a script holds stand-ins for those four, which only give its record a clock. They are never written.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal

from pydantic import BeforeValidator, Field, WithJsonSchema

from psgdsim.base.errors import ScenarioError, StrategyError
from psgdsim.base.registry import Part
from psgdsim.base.settings import Count, DataPath, Section
from psgdsim.base.units import Size
from psgdsim.core.node import Node
from psgdsim.core.task import Task
from psgdsim.scenario.declarations import declarations_of
from psgdsim.scenario.spec import PartSpec, custom
from psgdsim.scenario.yaml.document import Path
from psgdsim.strategies.base import Strategy

if TYPE_CHECKING:
    from psgdsim.scenario.schema import Scenario

Backend = Literal["nccl", "gloo"]


def _read_args(value: object) -> object:
    """Return arguments as texts, given a list or one line as for a shell."""
    if isinstance(value, str):
        try:
            return tuple(shlex.split(value))
        except ValueError:
            raise custom("expected", "expected a line in which every quotation mark is closed") from None
    if not isinstance(value, list | tuple) or not all(isinstance(each, str | int | float) for each in value):
        raise custom("expected", "expected a list of words and numbers, such as [--lr, 0.1], or one line of them")
    return tuple(map(str, value))


def _read_module(value: object) -> object:
    if isinstance(value, str) and not all(part.isidentifier() for part in value.split(".")):
        raise custom("expected", "expected the name of a module as after `-m`, such as my_package.train")
    return value


_ARGS_SCHEMA = WithJsonSchema({"type": ["array", "string"], "items": {"type": ["string", "number", "boolean"]}})


class Script(Section):
    """A program for `torchrun`, which psgdsim runs unchanged and times on the scenario's network."""

    path: DataPath | None = Field(default=None, description="its file, here or beside the scenario's")
    module: Annotated[str | None, BeforeValidator(_read_module)] = Field(
        default=None, description="instead of path: a module, as with `torchrun -m`"
    )
    args: Annotated[tuple[str, ...], BeforeValidator(_read_args), _ARGS_SCHEMA] = Field(
        default=(),
        description="its arguments, as a list or one line; ${rank}, ${local_rank} and ${world_size} are filled in",
    )
    values: bool = Field(
        default=True, description="false runs it on fake tensors: any size and number of ranks, but no loss"
    )
    nproc_per_node: Count | None = Field(
        default=None, description="the ranks per machine that the script is told of; null for all on one"
    )
    backend: Backend | None = Field(
        default=None,
        description="whose algorithms and streams are timed; null is nccl, but gloo for a measured compute",
    )
    chunk: Annotated[Size, Field(gt=0)] | None = Field(
        default=None,
        description="the amount that NCCL's rings forward at once, over all channels; null for whole parts",
    )
    record: DataPath | None = Field(
        default=None, description="the folder of an earlier run, whose record is timed instead of running the script"
    )

    @property
    def name(self) -> str:
        """What messages call it."""
        return self.path or self.module or f"the record in {self.record}"


TIME_KEYS_OF_SCRIPT: Final = {"backend", "chunk"}
"""The keys of `Script` that change only the clock."""


def of_execution(data: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings in a scenario's data that its script's record depends on, other than the rules to stop."""
    own = {f"script.{key}": value for key, value in data["script"].items() if key not in TIME_KEYS_OF_SCRIPT}
    return {"world_size": data["world_size"], "seed": data["seed"], **own}


def backend_of(scenario: Scenario) -> Backend:
    """Return the library whose algorithms and streams the simulation of a script has."""
    assert scenario.script is not None
    return scenario.script.backend or ("gloo" if scenario.compute.build().is_measured else "nccl")


async def _never_run(_node: Node, _task: Task) -> None:
    raise StrategyError("script: expected a scenario with a strategy here; that of a script can only be run or swept")


def _script() -> Strategy:
    """Stand for the program that a script's record becomes."""
    return Strategy(_never_run)


STAND_INS: Final[Mapping[str, Any]] = {
    "model": {"kind": "sized", "parameters": 1},
    "data": {"kind": "none"},
    "optimizer": {"kind": "sgd", "learning_rate": 1.0},
    "strategy": PartSpec(Part("strategy", "script", _script, Strategy, origin=__spec__), {}),
}


def with_stand_ins(data: Any) -> Any:
    """Complete the raw data of a scenario that has a script."""
    if not isinstance(data, Mapping) or data.get("script") is None:
        return data
    return {**data, **{key: value for key, value in STAND_INS.items() if data.get(key) is None}}


def refuse_script(scenario: Scenario) -> None:
    """Raise `ScenarioError` for a scenario with a script, in a tool that needs psgdsim's own model and strategy."""
    if scenario.script is not None:
        raise ScenarioError(
            f"scenario {scenario.name!r}: this needs a model and a strategy of psgdsim's; got a script, which can be "
            "run, swept, compared, plotted and explained"
        )


def broken_script_rules(data: Mapping[str, Any]) -> Iterator[tuple[Path, str]]:
    """Yield the keys in the raw data of a scenario that its script takes the place of."""
    if data.get("script") is not None:
        for key in (key for key in STAND_INS if data.get(key) is not None):
            yield (key,), f"expected either script or {key}; got both: the script has its own; remove it, or write null"


def misfits_of_script(scenario: Scenario) -> Iterator[tuple[Path, str]]:
    """Yield the path and the message of each setting that a script cannot follow."""
    yield from _misfits_of_section(scenario)
    yield from _idle_keys(scenario)
    if scenario.evaluate.seconds is not None:
        yield ("evaluate", "every"), "expected a number of steps with a script, such as '10 steps'"
    if scenario.max_steps == 0:
        yield ("max_steps",), "expected at least 1 with a script; got 0"
    for i, spec in enumerate(scenario.faults):
        fault = spec.build()
        if fault.may_lose_ranks or fault.latecomers or not fault.is_honest:
            expected = "expected a fault that only delays, such as slow"
            yield ("faults", i), f"{expected}, as a script's record has no other course; got {spec.kind}"


def _idle_keys(scenario: Scenario) -> Iterator[tuple[Path, str]]:
    fields = type(scenario).model_fields
    for name, declared in declarations_of(type(scenario)).items():
        if declared.with_script and getattr(scenario, name) != fields[name].default:
            yield (name,), f"expected none with a script: {declared.with_script}"
    for name in ("max_rows", "metrics", "per_worker", "at_start", "keep_best"):
        if getattr(scenario.evaluate, name):
            yield ("evaluate", name), "expected none with a script, which evaluates by itself and calls psgdsim.log"
    for name in ("rows", "tokens", "context"):
        if scenario.compute.parameters.get(name) is not None:
            yield ("compute", name), "expected none with a script, whose own operations are counted"


def _misfits_of_section(scenario: Scenario) -> Iterator[tuple[Path, str]]:
    script = scenario.script
    assert script is not None
    if script.path is not None and script.module is not None:
        yield ("script", "module"), "expected either path or module; got both"
    if script.path is None and script.module is None and script.record is None:
        yield ("script", "path"), "required: the file of the script, such as train.py; or else module or record"
    if scenario.world_size % (script.nproc_per_node or 1):
        expected = f"expected a divisor of world_size ({scenario.world_size})"
        yield ("script", "nproc_per_node"), f"{expected}; got {script.nproc_per_node}"
    if script.chunk is not None and (scenario.network.has_queues or backend_of(scenario) != "nccl"):
        queues = "network.model: fifo, burst, send_buffer or CPU time per message"
        yield ("script", "chunk"), f"expected none with the back end gloo, {queues}"
    if script.values:
        return
    for key in ("target", "target_accuracy"):
        if getattr(scenario, key) is not None:
            yield (key,), "expected none with script.values: false, which computes no metric"
    if scenario.compute.build().is_measured:
        yield ("compute",), "expected flops or a given time with script.values: false, which computes nothing"
