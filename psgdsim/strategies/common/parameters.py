"""Bounded parameter types that several strategies share."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from psgdsim.base.units import Size

Period = Annotated[int, Field(ge=1)]


GroupSize = Annotated[int, Field(ge=1)]
Segments = Annotated[int, Field(ge=1, le=4096)]
Channels = Annotated[int, Field(ge=1, le=64)]
RingChunk = Annotated[Size, Field(gt=0)]


def check_within_world(key: str, count: int | None, world_size: int) -> None:
    """Raise ValueError if the setting `key` asks for more workers than there are."""
    if count is not None and count > world_size:
        raise ValueError(f"{key}: expected at most world_size ({world_size}); got {count}")
