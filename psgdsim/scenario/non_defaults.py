"""The settings in which a scenario differs from the defaults."""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final

from pydantic import BaseModel

from psgdsim.scenario.schema import NO_EFFECT_KEYS, Scenario
from psgdsim.scenario.spec import PARTITION, SITES, DataSpec, PartSpec, parameters_model

MAX_CACHED_MODELS: Final = 256


def non_default_settings(scenario: Scenario) -> dict[str, Any]:
    """Return a scenario as plain data, omitting default values and keys that have no effect."""
    settings = _without_defaults(scenario, scenario.model_dump(mode="json"))
    return {key: value for key, value in settings.items() if key not in NO_EFFECT_KEYS}


def _without_defaults(value: Any, data: Any) -> Any:
    """Return `data`, the plain form of `value`, without the keys that are at their defaults."""
    if isinstance(value, PartSpec):
        common = {PARTITION: value.partition, SITES: value.sites} if isinstance(value, DataSpec) else {}
        parameters = {**common, **value.parameters}
        return {"kind": value.kind, **_changed_fields(parameters_model(value.part), parameters, data)}
    if isinstance(value, BaseModel) and isinstance(data, dict):
        return _changed_fields(type(value), dict(value), data)
    if isinstance(value, list | tuple) and isinstance(data, list):
        return [_without_defaults(*pair) for pair in zip(value, data, strict=True)]
    if isinstance(value, dict) and isinstance(data, dict):
        return {key: _without_defaults(item, data[key]) for key, item in zip(data, value.values(), strict=True)}
    return data


def _changed_fields(model: type[BaseModel], values: Mapping[str, Any], data: Mapping[str, Any]) -> dict[str, Any]:
    changed, defaults = {}, _defaults(model)
    for name, value in sorted(values.items()):  # a later version may declare them in another order
        if name in data and defaults[name] not in (value, data[name]):  # a default may be written with its unit
            changed[name] = _without_defaults(value, data[name])
    return changed


@lru_cache(maxsize=MAX_CACHED_MODELS)
def _defaults(model: type[BaseModel]) -> dict[str, Any]:
    """Return the default of each field; pydantic makes deep copies, or builds parts."""
    return {name: field.get_default(call_default_factory=True) for name, field in model.model_fields.items()}
