"""Default limits for numeric parameters that declare none."""

from __future__ import annotations

import math
import operator
import types
from collections.abc import Mapping
from functools import reduce
from typing import Annotated, Any, Final, Union, get_args, get_origin

from pydantic import Field
from pydantic_core import InitErrorDetails, PydanticCustomError, ValidationError

MAX_INTEGER: Final = 2**31 - 1
"""jax uses 32-bit integers."""

LEAST: Final = 2.0**-126
GREATEST: Final = (2 - 2.0**-23) * 2.0**127
"""The range of magnitudes that float32 holds at full precision."""


def bounded(annotation: Any) -> Any:
    """Return a parameter's annotation with an upper limit added to each integer that has none."""
    arguments = get_args(annotation)
    if annotation is int or (get_origin(annotation) is Annotated and arguments[0] is int):
        return Annotated[(int, Field(le=MAX_INTEGER), *arguments[1:])]
    if get_origin(annotation) in {Union, types.UnionType}:
        return reduce(operator.or_, map(bounded, arguments))
    return annotation


def refuse_beyond_float32(value: Any, *path: str | int) -> None:
    """Raise a `ValidationError` for a number without a unit that overflows or underflows in float32."""
    if isinstance(value, Mapping | list | tuple):
        for key, each in value.items() if isinstance(value, Mapping) else enumerate(value):
            refuse_beyond_float32(each, *path, key)
    elif isinstance(value, float) and math.isfinite(value) and value and not LEAST <= abs(value) <= GREATEST:
        message = f"expected 0 or a number that float32 can hold, {LEAST:.1e} to {GREATEST:.1e}"
        error = PydanticCustomError("expected", "{message}", {"message": message})
        raise ValidationError.from_exception_data("spec", [InitErrorDetails(type=error, loc=path, input=value)])
