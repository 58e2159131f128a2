"""Keys that exist only for old runs are accepted and stored, but never offered."""

from __future__ import annotations

from pathlib import Path

import jsonschema
import pytest

from psgdsim.cli import main
from psgdsim.compat.keys import is_legacy_field
from psgdsim.errors import ScenarioError
from psgdsim.scenario import dump, from_dict, json_schema
from psgdsim.scenario.json_schema import parameters_schema
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.spec import parameters_model
from psgdsim.scenario.yaml.reader import parse

DOCS = Path(__file__).parents[3] / "docs"
OLD = {
    "model.outputs_last": True,
    "model.legacy_loading": True,
    "strategy.local_state": False,
    "evaluate.metrics.0.guess_positive": False,
}
NAMES = {path.rpartition(".")[2] for path in OLD} | {"send_rare_values"}


@pytest.fixture
def given(tiny):
    return {**tiny, "strategy": {"kind": "fedavg"}, "evaluate": {"metrics": [{"kind": "f1"}]}}


def test_no_correction_has_added_a_key():
    parts = [part for family in FAMILIES.values() for part in family if part.is_built_in]
    fields = [item for part in parts for item in parameters_model(part).model_fields.items()]
    assert {name for name, field in fields if is_legacy_field(field)} == NAMES


def test_legacy_keys_are_accepted_stored_and_valid_in_the_json_schema(given):
    stored = parse(dump(from_dict(given, [f"{key}={str(value).lower()}" for key, value in OLD.items()])), "x").data
    assert stored["model"]["outputs_last"] is stored["model"]["legacy_loading"] is True
    assert stored["strategy"]["local_state"] is stored["evaluate"]["metrics"][0]["guess_positive"] is False
    assert list(jsonschema.Draft202012Validator(json_schema()).iter_errors(stored)) == []


def test_json_schema_marks_legacy_keys_as_do_not_suggest():
    properties = parameters_schema(FAMILIES["models"]["mlp"])["properties"]
    assert {name for name, each in properties.items() if each.get("doNotSuggest")} == {"outputs_last", "legacy_loading"}


@pytest.mark.parametrize("path", OLD)
@pytest.mark.parametrize("typo", ["{}x=true", "{}x.y=true"])
def test_typo_hints_never_suggest_legacy_keys(path, typo, given):
    with pytest.raises(ScenarioError) as refusal:
        from_dict(given, [typo.format(path)])
    name = path.rpartition(".")[2]
    assert name not in str(refusal.value).replace(f"{name}x", "")


def test_list_command_omits_legacy_keys(capsys):
    with pytest.raises(SystemExit, match="0"):
        main(["list", "mlp", "fedavg", "f1", "--json"])
    listed = capsys.readouterr().out
    assert "local_parameters" in listed
    assert [name for name in NAMES if name in listed] == []


@pytest.mark.parametrize("name", sorted(NAMES))
def test_legacy_keys_appear_only_on_the_checkpoint_format_page(name):
    pages = list(DOCS.rglob("*.md"))
    assert [page for page in pages if name in page.read_text(encoding="utf-8")] == [DOCS / "checkpoints.md"]
