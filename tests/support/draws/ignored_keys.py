"""Find keys that are accepted and ignored: none of their values changes a run, and no warning names them.

A key may wait for an event, such as a crash or a late update. So it is tried with several values, in several
situations of one problem on which the usual ones matter.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterable, Iterator
from functools import cache
from typing import Any, NamedTuple

from draws.combinations import LARGE, with_value
from draws.drawn_parts import schema_of
from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.scenario.refusals import check_new_experiment
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import FAMILY_KEY
from psgdsim.scenario.warnings.rules import warnings_after, warnings_before
from psgdsim.sim.run import run_sim

PROBLEM: dict[str, Any] = {
    "name": "keys",
    "world_size": 4,
    "batch_size": 8,
    "model": {"kind": "mlp", "hidden": [8]},
    "data": {"kind": "synthetic_classification", "num_samples": 150},
    "optimizer": {"kind": "sgd", "learning_rate": 0.1},
    "topology": {"kind": "star", "bandwidth": "10 Mbit/s", "latency": "1 ms"},
    "compute": {"kind": "shifted_exponential", "shift": "1 ms", "mean": "10 ms"},
    "max_steps": 9,
    "evaluate": {"every": None},
    "execution": "exact",
}
CRASH = {"faults": [{"kind": "crash", "rank": 1, "at": "15 ms", "restart_after": "100 ms"}]}
FAST = {"kind": "constant", "time": "10 us"}
SITUATIONS: list[dict[str, Any]] = [
    {},
    CRASH,
    {
        "timed_as": LARGE,
        "optimizer": {"kind": "adam", "learning_rate": 0.1},
    },
    {"timed_as": LARGE, "world_size": 12},
    {"timed_as": LARGE, "network": {"tcp": "nccl"}, "topology": PROBLEM["topology"] | {"latency": "100 ms"}},
    {"batch_size": 30, "max_steps": 25},
    {"topology": {"kind": "star", "bandwidth": "10 Gbit/s", "latency": "1 us"}, "compute": FAST},  # within any timeout
    {"world_size": 8, "compute": {"kind": "fixed_slow_set", "time": "1 ms", "delay": "50 ms", "ranks": [1]}},
    *({"timed_as": LARGE, "world_size": size, **CRASH} for size in (4, 6, 12)),  # the loss of a group
    {"timed_as": LARGE | {"parameters": 1_000_003}},  # a sparse message of several chunks
    {"data": PROBLEM["data"] | {"partition": {"kind": "quantity_skew", "alpha": 1.0}}},  # workers of unequal weight
]
VALUES: dict[str, list[Any]] = {
    "boolean": [False, True],
    "integer": [2, 0, 1, 4, 3],
    "number": [0.5, 0.001, 0.1, 30.0],
    "time": ["1 ms", "20 ms"],
    "size": ["200 B", "2 KiB"],
    "optimizer": [{"kind": "sgd", "learning_rate": 0.3}],
    "codec": [{"kind": "cast"}],
    "Shard": [{"stage": 2, "group": 2}, {"stage": 3, "group": 2}],
    "Privacy": [{"clip": 0.1, "noise": 2}],
}
OF_SCENARIO: dict[str, list[Any]] = {
    "codec": VALUES["codec"],
    "codec_rate": ["1 MB/s"],
    "server_rate": ["1 MB/s"],
    "hosts.servers": ["beside"],
    "hosts.loopback": [{"bandwidth": "1 MB/s"}],
}
"""The keys outside the strategy that are tried too."""


THRESHOLDS = {f"strategy.{key}" for key in ("history", "max_lead", "max_staleness", "min_clients", "rounding", "xi")}
"""Keys that decide only near a limit, which these short runs need not reach; their strategies' tests reach it."""

OUT_OF_REACH = {
    "strategy.quorum": "client_fraction",  # it then needs the loss of one of several drawn clients
}
"""Keys that, beside another one, act on something that these runs need not have."""


def _values(field: dict[str, Any]) -> list[Any]:
    if "anyOf" in field:
        return [value for each in field["anyOf"] for value in _values(each)]
    names = [field.get(key) for key in (FAMILY_KEY, "format", "title", "type")]
    return field.get("enum") or next((VALUES[name] for name in names if name in VALUES), [])


def values_by_key(kind: str) -> dict[str, list[Any]]:
    """Return the values to try for each key of a strategy, and for those of `OF_SCENARIO`."""
    fields = schema_of("strategy", kind)["properties"]
    return {f"strategy.{name}": _values(field) for name, field in fields.items()} | OF_SCENARIO


class _Run(NamedTuple):
    """All that a scenario's run comes to."""

    results: str
    warnings: list[str]
    is_complete: bool


@cache
def _run(text: str) -> _Run:
    experiment = build(from_dict(json.loads(text)))
    try:
        check_new_experiment(experiment)
    except ScenarioError as error:
        return _Run("refused", [str(error)], is_complete=False)
    outcome = run_sim(experiment)
    results = [(each.digest, each.sent_nbytes, each.rows, len(each.events)) for each in outcome.reports]
    warnings = [*warnings_before(experiment), *warnings_after(experiment, outcome)]
    return _Run(repr((outcome.time, outcome.error, results)), warnings, outcome.error is None)


def _runs(scenario: dict[str, Any], key: str, values: list[Any]) -> Iterator[_Run]:
    """Yield the runs without a key and with each value that is accepted, and is not its default."""
    variants: dict[str, Scenario] = {}
    for changed in (with_value(scenario, key, value) for value in [None, *values]):
        with contextlib.suppress(PsgdsimError):
            if (resolved := from_dict(changed)) not in variants.values():
                variants[json.dumps(changed, sort_keys=True)] = resolved
    if len(variants) < 2:
        return  # there is nothing to compare, and some situations take minutes with some strategies
    for text in variants:
        with contextlib.suppress(PsgdsimError):
            yield _run(text)


def is_ignored(settings: dict[str, Any], key: str, values: list[Any]) -> bool:
    """Return whether a key is accepted and ignored beside some settings, which have at least a strategy."""
    is_accepted = False
    for situation in SITUATIONS:
        runs: list[_Run] = []
        for run in _runs(PROBLEM | situation | settings, key, values):
            runs.append(run)
            is_named = any(line.startswith((f"{key}:", f"{key} has no effect")) for line in run.warnings)
            if is_named or run.results != runs[0].results:
                return False
        is_accepted |= len(runs) > 1 and runs[0].is_complete  # a run may fail before the key matters
    return is_accepted


def ignored_keys(settings: dict[str, Any], keys: Iterable[str]) -> list[str]:
    """Return those of some keys that are accepted and ignored beside a strategy and a codec."""
    values = values_by_key(settings["strategy"]["kind"])
    untried = THRESHOLDS | {key for key, other in OUT_OF_REACH.items() if other in settings["strategy"]}
    return [key for key in keys if key not in untried and is_ignored(settings, key, values[key])]
