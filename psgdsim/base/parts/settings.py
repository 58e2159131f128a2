"""The base classes of settings that users write, and the bounded types that several families of parts have."""

from __future__ import annotations

import os
from typing import Annotated, Any, Literal

from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    TypeAdapter,
    WithJsonSchema,
    WrapSerializer,
    WrapValidator,
)

Count = Annotated[int, Field(ge=1)]
FloatType = Literal["float32", "bfloat16", "float16"]
Rank = Annotated[int, Field(ge=0)]
Positive = Annotated[float, Field(gt=0)]
NonNegative = Annotated[float, Field(ge=0)]
Share = Annotated[float, Field(gt=0, le=1)]
Probability = Annotated[float, Field(ge=0, le=1)]
Decay = Annotated[float, Field(ge=0, lt=1)]

DataPath = Annotated[str, Field(min_length=1), AfterValidator(os.path.expanduser)]
"""Relative to the working directory; `~` is expanded by the first process that reads the scenario."""

ColumnName = Annotated[
    str, BeforeValidator(lambda name: str(name) if type(name) is int else name, json_schema_input_type=str | int)
]
"""A column title, or a column number in a table without titles."""


def _label_text(label: object) -> object:
    return str(label).lower() if type(label) is bool else str(label) if type(label) in (int, float) else label


Label = Annotated[str, BeforeValidator(_label_text, json_schema_input_type=str | float | bool)]
"""The name of a class, a category or a site, which YAML may have read as a number or a flag."""

Scale = tuple[float, Positive]
"""A mean and a standard deviation."""


def or_auto(quantity: Any) -> Any:
    """Return the type of a key that is a quantity or `auto`; an error speaks only of the quantity."""
    adapter = TypeAdapter(quantity)
    return Annotated[
        quantity,
        WrapValidator(lambda value, validate: value if value == "auto" else validate(value)),
        WrapSerializer(lambda value, write: value if value == "auto" else write(value)),
        WithJsonSchema({"anyOf": [{"const": "auto"}, adapter.json_schema()]}),
    ]


class Settings(BaseModel):
    """Immutable settings without implicit conversions, unknown keys, NaN or infinity."""

    model_config = ConfigDict(
        strict=True,
        frozen=True,
        extra="forbid",
        allow_inf_nan=False,
        protected_namespaces=(),
        defer_build=True,  # a run uses few of these classes
    )


class Section(Settings):
    """Settings whose defaults are written as in a scenario, such as `"10 s"`."""

    model_config = ConfigDict(validate_default=True)
