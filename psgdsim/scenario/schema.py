"""The scenario: the whole experiment in one frozen object, whose keys (see `fields`) fit together."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any, Final

from pydantic import SerializerFunctionWrapHandler, model_serializer, model_validator
from pydantic_core import InitErrorDetails, ValidationError

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.output.display import as_html_pre
from psgdsim.base.parts.aliases import also_called
from psgdsim.data.synthetic import NUM_IDS
from psgdsim.models.base import Facts
from psgdsim.scenario.checks import field_conflicts, part_conflicts
from psgdsim.scenario.declarations import key_declarations, keys_where
from psgdsim.scenario.disturbances.changes import NetworkChange
from psgdsim.scenario.disturbances.faults import Fault
from psgdsim.scenario.fields import ScenarioFields
from psgdsim.scenario.other_names import TOP_LEVEL_ALIASES
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.script import STAND_INS, script_conflicts, with_stand_ins
from psgdsim.scenario.spec import custom_error, locate_error, read_spec
from psgdsim.scenario.yaml.document import KeyPath
from psgdsim.scenario.yaml.writer import write

DEFAULT_OPTIMIZER: Final[dict[str, Any]] = {"kind": "sgd", "learning_rate": 0.001}
"""The `optimizer` of a scenario whose model brings an optimizer; PyTorch has the same default learning rate."""

SIZED_MODEL_OPTIMIZER: Final[dict[str, Any]] = {"kind": "adamw", "learning_rate": 0.001}
"""The `optimizer` of a scenario whose model has no values; sets only the memory and the size of checkpoints."""


def _placeholder_data(data: Mapping[str, Any]) -> dict[str, Any]:
    """Return the `data` for a model without values, with enough samples for one step."""
    sizes = (
        [data.get("batch_size"), data.get("world_size")] if data.get("batch_size") else [data.get("global_batch_size")]
    )
    rows = math.prod(size for size in sizes if isinstance(size, int))
    return {"kind": "none", "num_samples": max(NUM_IDS, rows)}


def _with_defaults_of_model(data: Any) -> Any:
    """Complete the raw data of a scenario whose model brings its own optimizer, or has no values."""
    if not isinstance(data, Mapping) or data.keys() >= {"data", "optimizer"}:
        return data
    facts = _model_facts(data.get("model"))
    if not facts.has_values:
        return {"data": _placeholder_data(data), "optimizer": SIZED_MODEL_OPTIMIZER, **data}
    return data if facts.of_optimizer is None else {"optimizer": DEFAULT_OPTIMIZER, **data}


def _model_facts(model: Any) -> Facts:
    try:
        facts: Facts = read_spec(FAMILIES["models"], model).build().facts
    except (ValueError, PsgdsimError):  # the model's own field reports it, and no other key should be blamed
        return Facts(has_values=not (isinstance(model, Mapping) and model.get("kind") == "sized"))
    return facts


@also_called(keys=TOP_LEVEL_ALIASES)
class Scenario(ScenarioFields):
    """The complete description of one experiment, the same in both modes."""

    def __str__(self) -> str:
        """Return the scenario as YAML, with all defaults."""
        return write(self.model_dump(mode="json"))

    def _repr_html_(self) -> str:
        return as_html_pre(str(self))

    def _repr_pretty_(self, printer: Any, _is_cycle: bool) -> None:  # noqa: FBT001 - IPython calls it so
        printer.text(str(self))

    @property
    def global_rows(self) -> int:
        """The number of samples per step over all ranks."""
        return self.global_batch_size or self.world_size * (self.batch_size or 0)

    @property
    def num_servers(self) -> int:
        """The number of servers that the strategy adds to the workers."""
        return int(self.strategy.build().num_servers)

    @property
    def num_ranks(self) -> int:
        """The number of workers and servers."""
        return self.world_size + self.num_servers

    @model_validator(mode="before")
    @classmethod
    def _fill_defaults(cls, data: Any) -> Any:
        return _with_defaults_of_model(with_stand_ins(data))

    @model_serializer(mode="wrap")
    def _omit_stand_ins(self, write_all: SerializerFunctionWrapHandler) -> dict[str, Any]:
        left_out = () if self.script is None else STAND_INS
        return {name: value for name, value in write_all(self).items() if name not in left_out}

    @model_validator(mode="after")
    def _check_consistency(self) -> Scenario:
        problems = field_conflicts({name: getattr(self, name) for name in type(self).model_fields})
        if not problems:
            try:
                self._choose_automatic_parameters()
                self.strategy.build().check(self.world_size, self.codec.build())
                problems = list(part_conflicts(self) if self.script is None else script_conflicts(self))
            except (ValueError, PsgdsimError) as error:
                problems = [locate_error(str(error), ("strategy",), self.strategy, type(self).model_fields)]
            if not (self.codec.build().has_fixed_size or self.script or self.model.build().facts.has_values):
                size = f"expected messages of one size with model {self.model.kind!r}, which has no values"
                problems.append((("codec",), f"{size}; got {self.codec.kind!r}, whose messages depend on them"))
            problems += list(self._machine_conflicts()) or self._event_conflicts()
        if problems:
            details = [
                InitErrorDetails(type=custom_error("rejected", message), loc=path, input=getattr(self, str(path[0])))
                for path, message in problems
            ]
            raise ValidationError.from_exception_data("Scenario", details)
        return self

    def _choose_automatic_parameters(self) -> None:
        """Replace `auto` among the strategy's parameters, so that the resolved scenario shows the choices."""
        parameters = self.strategy.parameters
        chosen = self.strategy.build().choose(self.world_size, self.codec.build())
        changes = {name: value for name, value in chosen.items() if parameters.get(name) == "auto"}
        if changes.get("algorithm") == "direct" and self._uploads_bind_multicasts():
            changes["algorithm"] = "broadcast"
        vars(self)["strategy"] = replace(self.strategy, parameters={**parameters, **changes}, chosen=frozenset(changes))

    def _uploads_bind_multicasts(self) -> bool:
        """Whether one upload of a multicast and all its downloads are quicker than the two uploads of `direct`."""
        keys = self.topology.parameters
        if self.topology.kind != "star" or keys["multicast"] == "unicast" or keys["uplink"] is None:
            return False
        return bool(keys["bandwidth"] is None or self.world_size * keys["uplink"] < 2 * keys["bandwidth"])

    def _machine_conflicts(self) -> Iterator[tuple[KeyPath, str]]:
        """Yield the conflicts between the ranks, the machines and the network."""
        try:
            self.hosts.check(self.topology.build(), self.num_ranks, self.num_servers)
        except ValueError as error:
            place, _, message = str(error).partition(": ")
            yield tuple(place.split(".")), message
        beyond = [rank for rank in self.compute.build().ranks if rank >= self.world_size]
        if beyond:
            yield ("compute",), f"expected ranks of 0 to {self.world_size - 1}; got {beyond[0]}"

    def _event_conflicts(self) -> Iterator[tuple[KeyPath, str]]:
        """Yield the conflicts between changes or faults and the affected parts."""
        if not (self.changes or self.faults):
            return
        topology = self.hosts.place(self.topology.build(), self.num_servers).build(self.num_ranks)
        for name, specs in (("changes", self.changes), ("faults", self.faults)):
            for i, spec in enumerate(specs):
                event: NetworkChange | Fault = spec.build()
                try:
                    if isinstance(event, Fault):
                        event.check_training(self)
                    event.check(topology, self.num_ranks)
                except ValueError as error:
                    yield locate_error(str(error), (name, i), spec)


NO_EFFECT_KEYS: Final = keys_where(Scenario, lambda key: key.affects == "nothing")
TIME_KEYS: Final = keys_where(Scenario, lambda key: key.affects == "clock")
CONDITION_KEYS: Final = TIME_KEYS | keys_where(Scenario, lambda key: key.is_condition)
CHANGEABLE_ON_RESUME: Final = keys_where(Scenario, lambda key: key.on_resume != "fixed")
STOP_RULES: Final = keys_where(Scenario, lambda key: key.on_resume == "stop rule")
BATCH_TIME_KEYS: Final = keys_where(Scenario, lambda key: key.sets_batch_time)
PLANNED_KEYS: Final = keys_where(Scenario, lambda key: key.is_planned)
NULL_IN_REAL_MODE: Final = {
    name: key.in_real_mode for name, key in key_declarations(Scenario).items() if key.in_real_mode
}
"""The keys that real mode sets to null, each with a description of the behaviour there."""
