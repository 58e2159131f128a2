"""Small ordinary scenarios drawn from the registries, so that a new part joins the combinations test by itself."""

from __future__ import annotations

import contextlib
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from psgdsim.base.errors import PsgdsimError
from psgdsim.runs import dry_run
from psgdsim.scenario import from_dict
from psgdsim.scenario.catalogue import parameters_schema
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.spec import FAMILY_KEY

QUANTITIES = {
    "time": ["1 ms", "5 ms", "20 ms"],
    "bandwidth": ["10 Mbit/s", "1 Gbit/s"],
    "size": ["200 B", "2 KiB"],
}
GIVEN = {
    ("text", "path"): str(Path(__file__).parents[2] / "LICENSE"),
    ("text", "context"): 8,
    ("chat", "path"): str(Path(__file__).parents[2] / "scenarios" / "pretrained" / "help_desks.jsonl"),
    ("chat", "length"): 96,
    ("none", "num_samples"): 600,
}
LEARNING_RATE = 0.01
LARGE = {"parameters": 100_003, "layers": 3, "width": 32}
GROUP = {"params": "vectors", "learning_rate": 0.02, "weight_decay": 0.1}
OPTIONAL = 0.25
"""The probability that an optional parameter is set."""

RARE = {"resnet": 0.1, "cnn": 0.3, "transformer": 0.3, "measured": 0.0}
"""The weights of parts that compile slowly, or are not the same in every run."""

NEEDS_DOWNLOAD = {"cifar10", "hugging_face", "mnist", "fashion_mnist"}
OWN_DRAW = {"weights", "trainable", "lora", "download"}
"""Parameters that are drawn apart, or never."""

BY_NAME = {family.name: family for family in FAMILIES.values()}


class UndrawableError(Exception):
    """A parameter needs something that cannot be made up, such as a file."""


class Drawer:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)

    def kind(self, family: str) -> str:
        """Return the name of a built-in part; those that tests register come and go."""
        parts = [part for part in BY_NAME[family] if part.module.startswith("psgdsim.")]
        names = sorted({part.name for part in parts} - NEEDS_DOWNLOAD)
        return self.random.choices(names, [RARE.get(name, 1.0) for name in names])[0]

    def part(self, family: str, kind: str | None = None, depth: int = 0) -> dict[str, Any]:
        if depth > 2:
            raise UndrawableError
        kind = kind or self.kind(family)
        schema, spec = parameters_schema(BY_NAME[family][kind]), {"kind": kind}
        for name, field in schema.get("properties", {}).items():
            is_size = field.get("type") in ("integer", "array") and (family == "model" or "period" in name)
            if (kind, name) in GIVEN:
                spec[name] = GIVEN[kind, name]
            elif name == "learning_rate":
                spec[name] = LEARNING_RATE
            elif (family, name) == ("optimizer", "groups"):
                spec[name] = [GROUP] if self.random.random() < OPTIONAL else []
            elif name in schema.get("required", ()) or is_size:
                spec[name] = self.value(field, depth)
            elif "samples" not in name and name not in OWN_DRAW and self.random.random() < OPTIONAL:
                with contextlib.suppress(UndrawableError):
                    spec[name] = self.value(field, depth)
        return spec

    def value(self, field: dict[str, Any], depth: int) -> Any:
        choice, kind = self.random.choice, field.get("type")
        if FAMILY_KEY in field:
            return self.part(field[FAMILY_KEY], depth=depth + 1)
        if "anyOf" in field:
            return self.value(choice([each for each in field["anyOf"] if each.get("type") != "null"]), depth)
        if "enum" in field:
            return choice(field["enum"])
        if field.get("format") in QUANTITIES:
            return choice(QUANTITIES[field["format"]])
        if kind == "boolean":
            return choice([False, True])
        if kind == "integer":
            return int(min(max(choice([1, 2, 3, 4, 8]), field.get("minimum", 0)), field.get("maximum", 8)))
        if kind == "number":
            return max(choice([0.1, 0.3, 0.5]), field.get("minimum", 0.0), 2 * field.get("exclusiveMinimum", 0.0))
        if kind == "array" and "items" in field:
            return [self.value(field["items"], depth) for _ in range(max(field.get("minItems", 1), choice([1, 2])))]
        raise UndrawableError

    def candidates(self, key: str) -> Iterator[Any]:
        """Yield values for one key of a scenario; each kind gets several tries, or choosy parts would be rare."""
        family = {"compute": "compute model", "faults": "fault", "changes": "change"}.get(key, key)
        for _ in range(6):
            kind = self.kind(family)
            for _ in range(8):
                with contextlib.suppress(UndrawableError):
                    part = self.part(family, kind)
                    yield [part] if key in ("faults", "changes") else part

    def problems(self) -> Iterator[dict[str, Any]]:
        while True:
            kind = self.kind("model")
            for _ in range(30):
                with contextlib.suppress(UndrawableError):
                    yield {"model": self.part("model", kind), "data": self.part("dataset")}

    def stop_rule(self) -> dict[str, Any]:
        targets = [{"target_accuracy": 0.2}, {"target": {"metric": "train_loss", "value": 2.0}}]
        targets.append({"target": {"metric": "train_loss", "patience": 1}})
        rules = [{}, {}, {"max_time": "30 ms"}, self.random.choice(targets) | {"evaluate": {"every": "2 steps"}}]
        return {"max_steps": self.random.choice([5, 7]), **self.random.choice(rules)}

    def evaluations(self, evaluate: dict[str, Any]) -> Iterator[dict[str, Any]]:
        for _ in range(4):
            flags = {key: self.random.random() < 0.5 for key in ("per_worker", "at_start")}
            yield {"evaluate": evaluate | flags | {"metrics": [self.kind("metric")], "keep_best": "train_loss"}}

    def timed_evaluations(self, evaluate: dict[str, Any]) -> Iterator[dict[str, Any]]:
        yield {"evaluate": evaluate | {"every": self.random.choice(QUANTITIES["time"])}}

    def churn(self, scenario: dict[str, Any]) -> Iterator[dict[str, Any]]:
        late = {"kind": "join", "rank": scenario["world_size"] - 1, "at_step": 3}
        for policy, faults in self.random.sample([("drop", [late]), ("wait", [])], 2):
            crash = {"kind": "crash", "rank": 0, "at_step": 4, "restart_after": "1 ms"}
            strategy = scenario["strategy"] | {"on_peer_loss": policy}
            yield {"strategy": strategy, "faults": [*scenario.get("faults", []), *faults, crash]}

    def restarts(self, scenario: dict[str, Any]) -> Iterator[dict[str, Any]]:
        ranks = self.random.choice([[0], range(scenario["world_size"])])
        crashes = [{"kind": "crash", "rank": rank, "at_step": 4, "restart_after": "50 ms"} for rank in ranks]
        saved = {"every": self.random.choice(["2 steps", "8 ms"]), "write_rate": "1 MB/s", "read_rate": "1 MB/s"}
        yield {"faults": [*scenario.get("faults", []), *crashes], "checkpoint": saved, "real": {"startup_time": "5 ms"}}

    def federations(self, strategy: dict[str, Any]) -> Iterator[dict[str, Any]]:
        clip, noise = self.random.choice([0.1, {"quantile": 0.5}]), self.random.choice(["noise", "epsilon"])
        private, personal = {"privacy": {"clip": clip, noise: 2}}, {"local_parameters": ["*bias"]}
        options = [private, personal, private | personal]
        return ({"strategy": strategy | each} for each in self.random.sample(options, len(options)))

    def coded_parts(self, strategy: dict[str, Any]) -> Iterator[dict[str, Any]]:
        """Yield `direct` with any codec, which one algorithm in ten would rarely draw."""
        direct = strategy | {"algorithm": "direct"}
        return ({"strategy": direct, "codec": codec} for codec in self.candidates("codec"))

    def shards(self, scenario: dict[str, Any]) -> Iterator[dict[str, Any]]:
        shard, large = {"stage": self.random.choice([2, 3]), "group": 2}, {"timed_as": LARGE}
        strategy = scenario["strategy"] | {"shard": shard}
        return iter([{"strategy": strategy}, {"strategy": strategy} | large])

    def fine_tunings(self, model: dict[str, Any]) -> Iterator[dict[str, Any]]:
        options = [
            {"weights": "zeros"},
            {"trainable": ["*bias"]},
            {"lora": {"rank": 1}},
            {"lora": {"rank": 1, "freeze_a": True}},
        ]
        return ({"model": model | each} for each in self.random.sample(options, len(options)))


def is_accepted(scenario: dict[str, Any], *, is_thorough: bool = True) -> bool:
    """Return whether `psgdsim check` accepts a scenario."""
    try:
        resolved = from_dict(scenario)
        if is_thorough and dry_run.is_needed(resolved):
            dry_run.dry_run(resolved)
    except PsgdsimError:
        return False
    return True


def draw(seed: int) -> dict[str, Any]:
    """Return a scenario that `psgdsim check` accepts. It grows key by key, each with the first value that fits."""
    drawer = Drawer(seed)
    chance, choice = drawer.random.random, drawer.random.choice
    scenario = {
        "name": f"combination-{seed}",
        "seed": seed,
        "world_size": 66 if chance() < 0.04 else choice([1, 2, 3, 4, 4, 6]),
        "batch_size": choice([1, 2, 4]),
        "model": {"kind": "quadratic", "dim": 6, "noise": 0.1},
        "data": {"kind": "none", "num_samples": 600},
        "optimizer": {"kind": "sgd", "learning_rate": LEARNING_RATE},
        "strategy": {"kind": "all_reduce"},
        "topology": {"kind": "star", "bandwidth": "100 Mbit/s", "latency": "1 ms"},
        "compute": {"kind": "shifted_exponential", "shift": "2 ms", "mean": "1 ms"},
        "max_steps": 5,
        "trace": choice([None, "off", "steps", "full"]),
    }

    def grow(changes: Iterator[dict[str, Any]]) -> None:
        fitting = (each for each in changes if is_accepted(scenario | each))
        scenario.update(next(fitting, {}))

    grow({"strategy": each} for each in drawer.candidates("strategy"))
    grow(drawer.problems())
    shares = {"codec": 0.7, "optimizer": 0.7, "topology": 0.5, "compute": 0.5, "faults": 0.35, "changes": 0.15}
    if scenario["world_size"] > 64:  # a large mesh takes long, and only a plain ring gets the shortcut
        shares["topology"] = 0.0
    for key, share in shares.items():
        if chance() < share:
            grow({key: each} for each in drawer.candidates(key))
    grow(iter([drawer.stop_rule()]))
    if chance() < 0.4:
        grow(drawer.evaluations(scenario.get("evaluate", {})))
    if chance() < 0.2:
        grow(iter([{"timed_as": LARGE | {"scale_rank": seed % 2 == 1}}]))
    last = [
        (0.3, lambda: drawer.fine_tunings(scenario["model"])),
        (0.5, lambda: drawer.churn(scenario)),
        (0.7, lambda: drawer.federations(scenario["strategy"])),
        (0.3, lambda: drawer.restarts(scenario)),
        (0.4, lambda: drawer.coded_parts(scenario["strategy"])),
        (0.5, lambda: drawer.shards(scenario)),
        (0.3, lambda: drawer.timed_evaluations(scenario.get("evaluate", {}))),
    ]
    for share, changes in last:
        if chance() < share:
            grow(changes())
    return scenario
