"""The JSON schema of scenario files, for completion and checking in editors."""

from __future__ import annotations

from typing import Any

from pydantic.json_schema import GenerateJsonSchema

from psgdsim.base.parts.registry import PartRegistry, RegisteredPart
from psgdsim.scenario.fields import Interval
from psgdsim.scenario.parts.families import FAMILIES, import_installed_plugins
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.script import STAND_INS
from psgdsim.scenario.spec import FAMILY_KEY, PartSpec, parameters_model
from psgdsim.scenario.vocabulary import PresetRow, preset_rows

DIALECT = "https://json-schema.org/draft/2020-12/schema"


def json_schema() -> dict[str, Any]:
    """Return the JSON schema (draft 2020-12) of scenarios, with every registered part.

    The schema has the presets and the standard spelling, but no aliases. Two checks are left to the loader:
    rules between fields, and the limits on YAML input.

    Returns:
        The schema; each family is a `oneOf` under `$defs`, one entry per kind.
    """
    import_installed_plugins()
    schema = _scenario_schema()
    schema["required"] = [key for key in schema["required"] if key not in STAND_INS]
    sized = {"required": ["model", "strategy"], "properties": {"model": {"properties": {"kind": {"const": "sized"}}}}}
    schema["anyOf"] = [{"required": list(STAND_INS)}, {"required": ["script"]}, sized]
    definitions = schema.pop("$defs", {})
    for family in FAMILIES.values():
        definitions[_definition_key(family.name)] = {
            "description": f"a {family.name}",
            "oneOf": [*map(_part_schema, family), *(_preset_schema(family, row) for row in preset_rows(family))],
        }
    head = {"$schema": DIALECT, "title": "psgdsim scenario"}
    result: dict[str, Any] = _link_families({**schema, **head, "$defs": definitions})
    return result


def keys_schema() -> dict[str, Any]:
    """Return the JSON schema of a scenario's own keys, with sections inlined and without the parts."""
    schema = _scenario_schema()
    inlined: dict[str, Any] = _inline_references(schema, schema.pop("$defs", {}))
    return inlined


def _scenario_schema() -> dict[str, Any]:
    schema = Scenario.model_json_schema(schema_generator=_SchemaGenerator)
    files = {"anyOf": [{"type": "string"}, {"type": "array", "items": {"type": "string"}}, {"type": "null"}]}
    schema["properties"]["include"] = {"description": "files whose keys replace those above this line", **files}
    return schema


def _definition_key(family_name: str) -> str:
    return family_name.replace(" ", "_")


def _part_schema(part: RegisteredPart) -> dict[str, Any]:
    """Return the schema of one part's spec."""
    schema = parameters_schema(part)
    properties = {"kind": {"const": part.name, "description": part.summary}, **schema.get("properties", {})}
    required = schema.get("required", [])
    # A part with a parameter of its own name may be written without its kind.
    required = required if required == [part.name] else ["kind", *required]
    return {
        "title": part.name,
        "description": part.summary,
        "type": "object",
        "properties": properties,
        "required": required,
        "additionalProperties": False,
    }


def _preset_schema(family: PartRegistry, row: PresetRow) -> dict[str, Any]:
    """Return a preset's schema: the part's schema, without constraints on the keys that the preset sets."""
    schema, name = _part_schema(family[row.preset.kind]), row.names[0]
    properties = {**schema["properties"], "kind": {"const": name, "description": row.spec}}
    properties |= {key: {"description": properties[key].get("description", "")} for key in row.preset.keys}
    required = [key for key in schema["required"] if key not in row.preset.keys]
    return {**schema, "title": name, "description": row.spec, "properties": properties, "required": required}


def parameters_schema(part: RegisteredPart) -> dict[str, Any]:
    """Return the JSON schema of a part's parameters; defaults are in scenario notation, with units."""
    model = parameters_model(part)
    generated = model.model_json_schema(schema_generator=_SchemaGenerator)
    schema: dict[str, Any] = _inline_references(generated, generated.pop("$defs", {}))
    defaults = {name: field.default for name, field in model.model_fields.items() if not field.is_required()}
    written = model.model_construct(**defaults).model_dump(mode="json", include=set(defaults))
    for name, default in written.items():
        schema["properties"][name]["default"] = default
    return schema


def _inline_references(value: Any, definitions: dict[str, Any]) -> Any:
    """Inline the referenced definitions, because a part's schema is nested in the scenario's schema."""
    if isinstance(value, list):
        return [_inline_references(item, definitions) for item in value]
    if not isinstance(value, dict):
        return value
    name = value.get("$ref", "").rpartition("/")[2]
    # A definition may refer to itself.
    others = {key: definition for key, definition in definitions.items() if key != name}
    whole = definitions.get(name, {}) | {key: item for key, item in value.items() if key != "$ref"}
    return {key: _inline_references(item, others) for key, item in whole.items()}


class _SchemaGenerator(GenerateJsonSchema):
    """Pydantic's schema generator, extended to accept specs as defaults."""

    def encode_default(self, dft: Any) -> Any:
        if isinstance(dft, PartSpec):
            return dft.document()
        return str(dft) if isinstance(dft, Interval) else super().encode_default(dft)


def _link_families(value: Any) -> Any:
    """Return a schema with spec markers replaced by references, and generated titles removed."""
    if isinstance(value, list):
        return [_link_families(item) for item in value]
    if not isinstance(value, dict):
        return value
    if FAMILY_KEY in value:
        rest = {key: item for key, item in value.items() if key not in {FAMILY_KEY, "title"}}
        return {"$ref": f"#/$defs/{_definition_key(value[FAMILY_KEY])}", **rest}
    is_property_schema = "type" in value or "anyOf" in value or "const" in value
    return {
        key: _link_families(item)
        for key, item in value.items()
        if not (key == "title" and is_property_schema and isinstance(item, str) and "properties" not in value)
    }
