"""Specs of parts drawn from the registries, so that a new part or parameter joins the combinations test by itself."""

from __future__ import annotations

import contextlib
import functools
import random
from pathlib import Path
from typing import Any

from psgdsim.scenario.catalogue import parameters_schema
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.spec import FAMILY_KEY

ROOT = Path(__file__).parents[3]
BY_NAME = {family.name: family for family in FAMILIES.values()}
LEARNING_RATE = 0.01
MAX_DEPTH = 2

OPTIONAL = 0.25
"""The probability that an optional parameter is set."""

QUANTITIES = {
    "time": ["1 ms", "5 ms", "20 ms"],
    "bandwidth": ["10 Mbit/s", "1 Gbit/s"],
    "size": ["200 B", "2 KiB"],
    "throughput": ["1 MB/s", "100 MB/s"],
    "rate": ["100 MFLOP/s", "10 GFLOP/s"],
}
FIXED = {
    ("text", "path"): str(ROOT / "LICENSE"),
    ("text", "context"): 8,
    ("chat", "path"): str(ROOT / "scenarios" / "pretrained" / "help_desks.jsonl"),
    ("chat", "length"): 96,
    ("transformer", "depth"): 2,
    ("async_diloco", "period"): 3,  # `dynamic_period` cannot shorten a period of one step
    ("halos", "period"): 3,
    ("none", "num_samples"): 600,
    ("pareto", "shape"): 2.0,  # below 1 the mean is infinite, and a periodic change would go on for ages
    ("availability", "path"): str(Path(__file__).with_name("short_outages.csv")),
    ("bandwidth_trace", "rows"): [["5 ms", "host1.*", "5 Mbit/s"], ["15 ms", "host1.*", "50 Mbit/s"]],
    ("latency_trace", "rows"): [["5 ms", "host0.*", "4 ms"], ["15 ms", "host0.*", "100 us"]],
}
"""Parameters that are always set, by kind and name."""

CHOICES: dict[tuple[str, str], list[Any]] = {
    ("optimizer", "groups"): [[{"params": "vectors", "learning_rate": 0.02, "weight_decay": 0.1}]],
    ("strategy", "local_parameters"): [["*bias"]],
    ("change", "links"): ["host1.*", "*"],
    ("change", "from"): ["host0"],
    ("change", "to"): ["host1"],
    ("change", "rate"): ["1 Mbit/s"],  # background traffic beyond a link's bandwidth piles up without end
    ("change", "interval"): ["20 ms"],
    ("topology", "levels"): [1, 2, 3],
    ("fault", "links"): ["host1.*"],
    ("fault", "rank"): [0, 1, 1, 2, 3, 4],
    ("fault", "mtbf"): ["50 ms", "500 ms"],
}
"""The values of parameters whose type does not tell what is sensible, by family and name."""

WEIGHTS = {"all_reduce": 16.0, "parameter_server": 3.0, "fedavg": 3.0, "crash": 2.0}
"""The weights of parts that have many modes; any other part has 1."""

RARE = {"resnet": 0.1, "cnn": 0.3, "transformer": 0.3, "measured": 0.0}
"""The weights of parts that compile slowly, or are not the same in every run."""

NEEDS_DOWNLOAD = {"cifar10", "hugging_face", "mnist", "fashion_mnist"}
OWN_DRAW = {"weights", "trainable", "lora", "download"}
"""Parameters of models and data sets that are drawn apart, or never."""


class UndrawableError(Exception):
    """A parameter needs something that cannot be made up, such as a file."""


def built_in(family: str) -> list[str]:
    """Return the kinds of a family that psgdsim has itself; those that tests register come and go."""
    return sorted({part.name for part in BY_NAME[family] if part.module.startswith("psgdsim.")} - NEEDS_DOWNLOAD)


@functools.cache
def schema_of(family: str, kind: str) -> dict[str, Any]:
    """Return the JSON schema of a part's parameters."""
    schema = {"properties": {}, "required": []} | parameters_schema(BY_NAME[family][kind])
    return schema | {"properties": {name: _without_matrices(field) for name, field in schema["properties"].items()}}


def _without_matrices(field: dict[str, Any]) -> dict[str, Any]:
    """Keep only the words of a code or an assignment, because a drawn matrix would hardly ever be valid."""
    forms = field.get("anyOf", [{}])
    if forms[-1].get(FAMILY_KEY) not in ("code", "assignment"):
        return field
    return forms[0] | {"default": field["default"]}


def _is_size(family: str, name: str, field: dict[str, Any]) -> bool:
    """Return whether a parameter's default would be too large for a run of a few steps."""
    return field.get("type") in ("integer", "array") and (family == "model" or "period" in name)


def _is_left_out(family: str, name: str) -> bool:
    return family in ("model", "dataset") and ("samples" in name or name in OWN_DRAW)


class PartDrawer:
    """Draws specs that have the right types; a scenario may still refuse them."""

    def __init__(self, generator: random.Random, world_size: int) -> None:
        self._random = generator
        self._world_size = world_size

    def kind(self, family: str) -> str:
        names = built_in(family)
        return self._random.choices(names, [(WEIGHTS | RARE).get(name, 1.0) for name in names])[0]

    def part(self, family: str, kind: str | None = None, depth: int = 0, optional: float = OPTIONAL) -> dict[str, Any]:
        if depth > MAX_DEPTH:
            raise UndrawableError
        kind = kind or self.kind(family)
        schema = schema_of(family, kind)
        spec: dict[str, Any] = {"kind": kind}
        for name, field in schema["properties"].items():
            if name in schema["required"] or name == "learning_rate" or (kind, name) in FIXED:
                spec[name] = self.parameter(family, kind, name, depth)
            elif _is_size(family, name, field):
                spec[name] = self.value(field, depth)
            elif not _is_left_out(family, name) and self._random.random() < optional:
                with contextlib.suppress(UndrawableError):
                    spec[name] = self.parameter(family, kind, name, depth)
        return spec

    def parameter(self, family: str, kind: str, name: str, depth: int = 0) -> Any:
        if (kind, name) in FIXED:
            return FIXED[kind, name]
        if (family, name) in CHOICES:
            return self._random.choice(CHOICES[family, name])
        if name == "learning_rate":
            return LEARNING_RATE
        if family == "strategy" and name in (by_size := self._by_world_size(kind)):
            return by_size[name]
        return self.value(schema_of(family, kind)["properties"][name], depth)

    def _by_world_size(self, kind: str) -> dict[str, Any]:
        """Return the parameters of strategies that need an entry for each worker."""
        size = self._world_size
        edges = [[rank, rank + 1] for rank in range(size - 1)]
        if kind != "ad_psgd":  # which needs a bipartite graph
            edges.append([size - 1, 0])
        return {"edges": edges, "weights": [0.25] * len(edges), "dims": [2, size // 2]}

    def value(self, field: dict[str, Any], depth: int) -> Any:
        choice = self._random.choice
        if FAMILY_KEY in field:
            return self.part(field[FAMILY_KEY], depth=depth + 1)
        if forms := field.get("anyOf") or field.get("oneOf"):
            return self.value(choice([each for each in forms if each.get("type") != "null"]), depth)
        if "enum" in field:
            return choice(field["enum"])
        if "const" in field:
            return field["const"]
        if field.get("format") in QUANTITIES:
            return choice(QUANTITIES[field["format"]])
        if "properties" in field:
            return self._mapping(field, depth)
        if "items" in field:
            length = max(field.get("minItems", 1), choice([1, 2]))
            return [self.value(field["items"], depth) for _ in range(length)]
        return self._scalar(field)

    def _mapping(self, field: dict[str, Any], depth: int) -> dict[str, Any]:
        required = field.get("required", ())
        names = [name for name in field["properties"] if name in required or self._random.random() < 0.5]
        return {name: self.value(field["properties"][name], depth) for name in names}

    def _scalar(self, field: dict[str, Any]) -> Any:
        choice = self._random.choice
        match field.get("type"):
            case "boolean":
                return choice([False, True])
            case "integer":
                return int(min(max(choice([1, 2, 3, 4, 8]), field.get("minimum", 0)), field.get("maximum", 8)))
            case "number":
                return max(choice([0.1, 0.3, 0.5]), field.get("minimum", 0.0), 2 * field.get("exclusiveMinimum", 0.0))
        raise UndrawableError
