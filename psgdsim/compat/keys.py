"""Scenario keys that exist only so that runs of releases up to 0.4 keep the original behaviour (see `settings`).

The keys are accepted, and written to every `scenario.yaml`, because a missing key marks an old run. The keys appear in
no list of keys and in no hint.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, Any, Final

from pydantic import GetJsonSchemaHandler
from pydantic.fields import FieldInfo
from pydantic_core import CoreSchema

_UNSUGGESTED: Final = "doNotSuggest"
"""The keyword with which the YAML and JSON language servers leave a key out of completions."""


@dataclass(frozen=True)
class _LegacyKeyMarker:
    """Marks the annotation of a legacy key."""

    def __get_pydantic_json_schema__(self, schema: CoreSchema, handler: GetJsonSchemaHandler) -> dict[str, Any]:
        # The key stays in the schema, or editors would mark it as an error in every `scenario.yaml`.
        return {**handler(schema), _UNSUGGESTED: True}


LegacyFlag = Annotated[bool, _LegacyKeyMarker()]
"""The type of a legacy key in a factory's signature."""


def is_legacy_field(field: FieldInfo) -> bool:
    """Whether a field of a part's parameters is a legacy key."""
    return _LegacyKeyMarker() in field.metadata


def is_legacy_property(schema: Mapping[str, Any]) -> bool:
    """Whether a property in the JSON schema of a part is a legacy key."""
    return _UNSUGGESTED in schema
