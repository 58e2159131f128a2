"""Laws for all declared names, so that a renamed parameter cannot leave one of them behind."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from string import Template

import pytest
from builders.scenarios import small_scenario, star

from psgdsim.base.errors import ScenarioError, normalize_name
from psgdsim.base.parts.aliases import PartPreset, RejectedAlias, aliased_key, aliases_of, iter_aliases
from psgdsim.scenario import from_dict
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.reading.keys import keys_of_part, schema_at_path
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.vocabulary import preset_rows, preset_titles
from psgdsim.scenario.yaml.reader import parse

BASE = small_scenario(
    "words", world_size=16, batch_size=48, max_steps=8, model={"kind": "mlp"}, topology=star("1 Gbit/s", "50 us")
)
WITH_LINES = [family for family in FAMILIES.values() if family.names.usage_line]
VALUES = ["2", "16", "0.1", "5 ms", "cosine", "adam", "top_k"]
"""What `$value` may stand for."""


def built_in(family):
    return [part for part in family if part.is_built_in]


def tables(family):
    return [family.names.keys, *(aliases_of(part.factory).keys for part in built_in(family))]


def error_with(line: str, value: str) -> str:
    """Return what is wrong with the base scenario and one more line; only a large model can be sharded."""
    key, _, text = Template(line).substitute(value=value).partition(": ")
    large = {"timed_as": {"parameters": 10**8}} if any(word in text for word in ("shard", "fsdp", "zero")) else {}
    try:
        from_dict(BASE | large, [f"{key}={text}"])
    except ScenarioError as error:
        return str(error)
    return ""


@pytest.mark.parametrize("family", FAMILIES.values(), ids=FAMILIES)
def test_no_name_has_two_meanings(family) -> None:
    kinds = [name for part in built_in(family) for name in (part.name, *aliases_of(part.factory).kinds.split())]
    kinds += [name for name, _ in iter_aliases(family.names.kinds) if name not in ("dp_sgd", "dpsgd")]  # not d_psgd
    keys = [[name for name, _ in iter_aliases(table)] for table in (*tables(family), aliases_of(Scenario).keys)]
    for names in (kinds, *keys):
        assert [name for name, count in Counter(map(normalize_name, names)).items() if count > 1] == []


@pytest.mark.parametrize("family", FAMILIES.values(), ids=FAMILIES)
def test_every_other_key_stands_for_a_parameter(family) -> None:
    def roots(table):
        return {key.partition(".")[0] for meaning in table.values() if (key := aliased_key(meaning))}

    parameters = {part: set(keys_of_part(family, part).slots) for part in built_in(family)}
    assert roots(family.names.keys) <= set().union(*parameters.values())
    for part, own in parameters.items():
        declared = aliases_of(part.factory).keys
        assert roots(declared) <= own, part.name
        assert not {normalize_name(name) for name, meaning in iter_aliases(declared) if not callable(meaning)} & {
            *map(normalize_name, own)
        }


def test_every_other_key_at_the_top_stands_for_a_key() -> None:
    for name, meaning in iter_aliases(aliases_of(Scenario).keys):
        first, _, inner = (aliased_key(meaning) or "name").partition(".")
        slot = schema_at_path((), {}).slots[first]
        choices = [{first: {"kind": part.name}} for part in slot.family] if slot.family else [{}]
        assert not inner or any(schema_at_path((first,), data).meaning_of(inner) for data in choices), name


@pytest.mark.parametrize("family", WITH_LINES, ids=lambda family: family.name)
def test_every_preset_and_every_advised_spec_is_valid(family) -> None:
    needs = {"hierarchical_all_reduce": ", group_size: 4", "cosine_with_warmup": ", total_steps: 8"}
    needs |= {"linear_with_warmup": ", total_steps: 8", "nesterov": ", lr: 0.1"}
    specs = [f"{{kind: {row.names[0]}{needs.get(row.names[0], '')}}}" for row in preset_rows(family)]
    specs += [each.write for each in family.names.kinds.values() if isinstance(each, RejectedAlias) and each.write]
    assert [error for spec in specs if (error := error_with(family.names.usage_line, spec))] == []


def test_every_line_that_is_advised_for_the_top_is_valid() -> None:
    everywhere = [table for family in FAMILIES.values() for table in (*tables(family), family.names.kinds)]
    lines = {each.top_level for table in everywhere for each in table.values() if isinstance(each, RejectedAlias)}
    lines |= {each.write for each in aliases_of(Scenario).keys.values() if isinstance(each, RejectedAlias)}
    lines -= {"", "model: {kind: hugging_face, name: $value}", "model.dtype: mixed"}  # for other models
    assert [line for line in lines if all(error_with(line, value) for value in VALUES)] == []


@pytest.mark.parametrize("family", FAMILIES.values(), ids=FAMILIES)
def test_every_key_that_is_advised_for_a_part_is_known(family) -> None:
    for table in tables(family):
        for line in (each.write for each in table.values() if isinstance(each, RejectedAlias) and each.write):
            keys = parse(Template(f"{{{line}}}").substitute(value=1), "").data
            known = [keys_of_part(family, part) for part in built_in(family)]
            assert any(all(each.meaning_of(key) for key in keys) for each in known), line


@pytest.mark.parametrize("value", [None, True, -1, 1e300, "x", "", [], [1, "a"], {}, {"kind": 1}, {1: 2}], ids=repr)
def test_any_value_of_a_translated_name_gives_a_scenario_or_its_error(value) -> None:
    places = [("strategy", "fedavg"), ("strategy", "ssp"), ("codec", "top_k"), ("codec", "qsgd"), ("optimizer", "sgd")]
    translated = [name for name, meaning in iter_aliases(aliases_of(Scenario).keys) if callable(meaning)]
    scenarios = [BASE | {name: value} for name in ("rounds", "lr", "metrics", "warmup_steps", "alpha.b", *translated)]
    for key, kind in [*places, ("model", "mlp"), ("data", "digits"), ("strategy", "fedadam")]:
        meanings = schema_at_path((key,), {key: {"kind": kind}}).meanings
        scenarios += [BASE | {key: {"kind": kind, name: value}} for name in meanings if callable(meanings[name])]
        scenarios.append(BASE | {key: value, "lr": 1, "partition": "iid", "error_feedback": True})
    for scenario in scenarios:
        with suppress(ScenarioError):
            assert from_dict(scenario).name == "words"


def test_a_spec_has_the_title_of_its_paper() -> None:
    strategies = FAMILIES["strategies"]
    for names, preset in strategies.names.kinds.items():
        if isinstance(preset, PartPreset) and preset.title:
            found = from_dict(BASE | {"strategy": names.split()[0], "timed_as": {"parameters": 10**8}})
            assert preset_titles(strategies, found.strategy.document()) == [preset.title]
    assert preset_titles(strategies, from_dict(BASE | {"strategy": "fedavg"}).strategy.document()) == []
