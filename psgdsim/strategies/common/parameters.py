"""Types of parameters that several strategies have, with their bounds."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

Period = Annotated[int, Field(ge=1)]


Momentum = Annotated[float, Field(ge=0, lt=1)]
Positive = Annotated[float, Field(gt=0)]
GroupSize = Annotated[int, Field(ge=1)]
Segments = Annotated[int, Field(ge=1, le=4096)]
