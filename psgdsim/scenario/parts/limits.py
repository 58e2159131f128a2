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

FLOAT32_MIN: Final = 2.0**-126
FLOAT32_MAX: Final = (2 - 2.0**-23) * 2.0**127
"""The range of magnitudes that float32 holds at full precision."""


def with_integer_limit(annotation: Any) -> Any:
    """Return a parameter's annotation with an upper limit added to each integer that has none."""
    arguments = get_args(annotation)
    if annotation is int or (get_origin(annotation) is Annotated and arguments[0] is int):
        return Annotated[(int, Field(le=MAX_INTEGER), *arguments[1:])]
    if get_origin(annotation) in {Union, types.UnionType}:
        return reduce(operator.or_, map(with_integer_limit, arguments))
    return annotation


def refuse_beyond_float32(value: Any, *path: str | int) -> None:
    """Raise a `ValidationError` for a number without a unit that overflows or underflows in float32."""
    if isinstance(value, Mapping | list | tuple):
        for key, item in value.items() if isinstance(value, Mapping) else enumerate(value):
            refuse_beyond_float32(item, *path, key)
    elif isinstance(value, float) and math.isfinite(value) and value and not FLOAT32_MIN <= abs(value) <= FLOAT32_MAX:
        message = f"expected 0 or a number that float32 can hold, {FLOAT32_MIN:.1e} to {FLOAT32_MAX:.1e}"
        error = PydanticCustomError("expected", "{message}", {"message": message})
        raise ValidationError.from_exception_data("spec", [InitErrorDetails(type=error, loc=path, input=value)])
