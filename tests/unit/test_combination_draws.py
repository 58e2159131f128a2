"""The combinations test itself: it draws every key, and excuses only the losses that a scenario need not survive."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from draws.combinations import NOT_DRAWN, Draw, draw, is_valid, plain_scenario
from draws.drawn_parts import built_in, schema_of
from draws.survival import may_fail

from psgdsim.base.errors import Deadlock, PeerLost
from psgdsim.scenario.json_schema import json_schema


def schema_keys(field: dict[str, Any], definitions: dict[str, Any], prefix: str = "") -> Iterator[str]:
    """Yield the dotted keys in a schema. Those of parts come from the registries, and are left out."""
    if "$ref" in field:
        field = definitions[field["$ref"].rpartition("/")[2]]
    for name, inner in field.get("properties", {}).items():
        yield prefix + name
        if prefix + name not in NOT_DRAWN:
            yield from schema_keys(inner, definitions, f"{prefix}{name}.")
    for inner in field.get("anyOf", ()):
        yield from schema_keys(inner, definitions, prefix)
    if "items" in field:
        yield from schema_keys(field["items"], definitions, prefix)


def keys_in(value: Any, prefix: str = "") -> Iterator[str]:
    if isinstance(value, list):
        for each in value:
            yield from keys_in(each, prefix)
    elif isinstance(value, dict):
        for name, each in value.items():
            yield prefix + name
            yield from keys_in(each, f"{prefix}{name}.")


def undrawn_keys(scenarios: Iterator[dict[str, Any]]) -> set[str]:
    schema = json_schema()
    keys = set(schema_keys(schema, schema["$defs"]))
    assert NOT_DRAWN.keys() <= keys
    missing = keys - NOT_DRAWN.keys()
    for scenario in scenarios:
        missing.difference_update(keys_in(scenario))
        if not missing:
            break
    return missing


def test_every_key_is_drawn_or_listed_with_a_reason():
    """Nothing is validated, so that this stays a quick test."""
    assert undrawn_keys(draw(seed, fits=lambda _: True) for seed in range(1000)) == set()


def test_every_key_is_drawn_with_a_valid_value():
    assert undrawn_keys(draw(seed, fits=is_valid) for seed in range(300)) == set()


@pytest.mark.parametrize("kind", built_in("strategy"))
def test_every_parameter_of_a_strategy_can_be_drawn(kind):
    def can_be_drawn(name):
        return any(Draw(seed, is_valid, world_size=4).add_strategy_parameter(kind, name) for seed in range(10))

    assert [name for name in schema_of("strategy", kind)["properties"] if not can_be_drawn(name)] == []


def crash(rank, **keys):
    return {"kind": "crash", "rank": rank, "at_step": 2, **keys}


BACK = {"restart_after": "1 ms"}
SAVED = {"checkpoint": {"every": "2 steps"}}
DROP = {"strategy": {"kind": "all_reduce", "on_peer_loss": "drop"}}
WAIT = {"strategy": {"kind": "all_reduce", "on_peer_loss": "wait"}}
PAIR = {"strategy": {"kind": "diloco", "replicas": 2, "on_peer_loss": "drop"}}
SERVER = {"strategy": {"kind": "parameter_server", "on_peer_loss": "drop"}}


@pytest.mark.parametrize(
    ("keys", "faults", "is_excused"),
    [
        pytest.param({}, [], False, id="no fault"),
        pytest.param({}, [{"kind": "freeze", "rank": 0, "at": "1 ms", "for": "1 s"}], False, id="a short freeze"),
        pytest.param({}, [crash(0, **BACK)], True, id="a crash"),
        pytest.param(SAVED, [crash(0, **BACK), crash(1, **BACK)], False, id="a restart"),
        pytest.param(SAVED, [crash(0)], True, id="no rank to restart with"),
        pytest.param(SAVED, [{"kind": "cut", "ranks": [0], "at": "1 ms"}], True, id="a lasting cut"),
        pytest.param(DROP, [crash(0)], False, id="drop"),
        pytest.param(DROP, [crash(0, **BACK), crash(1, **BACK)], True, id="drop, but all are lost"),
        pytest.param(PAIR, [crash(0)], True, id="drop, but the only group is lost"),
        pytest.param(PAIR | {"world_size": 4}, [crash(0)], False, id="drop a group"),
        pytest.param(WAIT, [crash(0, **BACK)], False, id="wait"),
        pytest.param(WAIT, [crash(0)], True, id="wait in vain"),
        pytest.param(SERVER, [crash(2, **BACK)], True, id="a lost server"),
        pytest.param(SERVER | SAVED, [crash(2, **BACK)], False, id="a server that restarts"),
    ],
)
def test_a_loss_is_excused_only_if_the_scenario_cannot_survive_it(keys, faults, is_excused):
    scenario = plain_scenario(2) | keys | {"faults": faults}
    assert may_fail(scenario, PeerLost(1, 0, "it crashed")) == is_excused
    assert not may_fail(scenario, Deadlock("rank 0 waits"))
