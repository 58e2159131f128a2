"""Laws of scenarios: whatever is read is a scenario or one clear error, and what is written reads back."""

from __future__ import annotations

import copy
import math
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from psgdsim.base.errors import ScenarioError
from psgdsim.scenario import Scenario, dump, from_dict, loads
from psgdsim.scenario.yaml.reader import parse, write
from psgdsim.scenario.yaml.writer import write_flow

BASE = """\
name: base
world_size: 4
model: {kind: mlp, hidden: [16, 8]}
data: {kind: digits, partition: {kind: iid}}
batch_size: 8
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: all_reduce, algorithm: broadcast}
codec: {kind: error_feedback, codec: {kind: top_k, ratio: 0.1}}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 50 us}
epochs: 1
evaluate: {every: 1 epoch}
"""
PATHS = [
    ("name",), ("world_size",), ("model",), ("model", "kind"), ("model", "hidden"), ("model", "hidden", 0), ("data",),
    ("data", "kind"), ("data", "partition"), ("batch_size",), ("optimizer", "learning_rate"), ("strategy",),
    ("strategy", "algorithm"), ("codec", "codec"), ("codec", "codec", "ratio"), ("topology", "bandwidth"), ("epochs",),
    ("evaluate",), ("evaluate", "every"), ("plugins",), ("real",), ("compute",), ("unknown",), ("max_time",),
]  # fmt: skip
SCALARS = (
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats()
    | st.text(max_size=20)
    | st.sampled_from(["1 s", "10 Gbit/s", "3 steps", "identity", "ring", "mlp"])
)
VALUES = st.recursive(
    SCALARS, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=8) | st.just("kind"), inner)
)


def is_valid_or_one_error(document: dict[str, Any]) -> bool:
    """Whether a document gives a scenario that survives a round trip, or readable lines."""
    try:
        scenario = from_dict(document)
    except ScenarioError as error:
        return all(line.isprintable() and line for line in str(error).split("\n"))
    return loads(dump(scenario)) == scenario


@given(st.sampled_from(PATHS), VALUES)
def test_arbitrary_field_value_is_valid_or_gives_one_error(path: tuple[str | int, ...], value: Any) -> None:
    document = parse(BASE, "base").data
    inner = document
    for part in path[:-1]:
        inner = inner[part]
    inner[path[-1]] = value
    assert is_valid_or_one_error(document)


@given(st.dictionaries(st.text(max_size=8) | st.sampled_from(sorted(Scenario.model_fields)), VALUES, max_size=6))
def test_arbitrary_mapping_is_valid_or_gives_one_error(document: dict[str, Any]) -> None:
    assert is_valid_or_one_error(document)


@given(st.text(max_size=200) | st.text(alphabet="ab:{}[]&*!'\"#-\n |>%,?", max_size=60))
def test_arbitrary_text_parses_or_raises_scenario_error(text: str) -> None:
    try:
        parse(text, "text")
    except ScenarioError as error:
        assert str(error).startswith("text:")  # noqa: PT017


@given(st.integers(0, len(BASE) - 1), st.text(alphabet="ab1:{}[]&*!'\"#-\n |>%,?\t\x00é", min_size=1, max_size=3))
def test_scenario_with_a_typo_loads_or_raises_scenario_error(position: int, insertion: str) -> None:
    try:
        loads(BASE[:position] + insertion + BASE[position:], "typed.yaml")
    except ScenarioError as error:
        assert str(error).startswith("typed.yaml:")  # noqa: PT017


@given(st.lists(st.text(alphabet="abkin.=[]{}:1 -\n", max_size=20), max_size=3))
def test_arbitrary_override_loads_or_raises_scenario_error(assignments: list[str]) -> None:
    try:
        loads(BASE, "base.yaml", assignments)
    except ScenarioError as error:
        assert str(error)  # noqa: PT017


@given(
    st.recursive(
        st.none() | st.booleans() | st.integers(-(10**30), 10**30) | st.floats(allow_nan=False) | st.text(max_size=30),
        lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=10), inner, max_size=4),
        max_leaves=12,
    )
)
def test_what_the_writer_writes_is_what_the_reader_reads(value: Any) -> None:
    """The writer quotes by its own rules; they must cover everything that the reader would take for a number."""
    text = write({"value": value})
    read = parse(text, "written").data["value"]
    assert read == value
    assert type(read) is type(value)


@given(st.floats(1.2e-38, 3.4e38), st.floats(0, 1e6), st.integers(0, 2**63 - 1))
def test_numbers_survive_a_round_trip(rate: float, latency: float, seed: int) -> None:
    document = copy.deepcopy(parse(BASE, "base").data)
    document["seed"] = seed
    document["optimizer"]["learning_rate"] = rate
    document["topology"]["latency"] = f"{latency!r} s"
    scenario = from_dict(document)
    again = loads(dump(scenario))
    assert again == scenario
    assert again.optimizer.parameters["learning_rate"] == rate
    assert math.isclose(again.topology.parameters["latency"], latency, rel_tol=0)


@given(st.text("aäß€😀'\"#:{}[], \n\t\\-&*!%@`\u2028\x85\ufeff\x07", max_size=8))
def test_texts_survive_both_ways_of_writing(text: str) -> None:
    data = {"name": text, "list": [text, 1]}
    assert parse(write(data), "x").data == data
    assert parse(f"x: {write_flow(data)}\n", "x").data == {"x": data}
    assert "\\x" not in write({"name": "Zürich"})
