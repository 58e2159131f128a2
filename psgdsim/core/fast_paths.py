"""The hooks through which a simulation speeds up psgdsim's own collectives; a strategy's program needs none of them."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, NamedTuple, TypeVar

from psgdsim.base.types import Array

T = TypeVar("T")


class Pipeline(NamedTuple):
    """A ring that forwards its parts in chunks.

    Attributes:
        ranks: its members, in the order of the ring.
        chunk: the amount that each of them forwards at once [byte].
        passes: 2 for an all-reduce; 1 for the traffic of a reduce-scatter or an all-gather, without its values.
    """

    ranks: tuple[int, ...]
    chunk: float
    passes: int = 2

    @property
    def num_phases(self) -> int:
        """The number of parts that each member sends."""
        return self.passes * (len(self.ranks) - 1)


class FastPaths:
    """The base of `Node`. With these defaults a driver runs every operation as it is written.

    Attributes:
        fuses_steps: whether the calls of a step may be joined into one kernel.
    """

    fuses_steps: bool = True

    def shortcut(
        self, _operation: Callable[..., Any], _member: Any, _vector: Array, _tag: str, /
    ) -> Coroutine[Any, Any, Array] | None:
        """Return a collective without messages for a node, this one or one that wraps it; None if there is none."""
        return None

    def pipeline(self, _ring: Pipeline, _vector: Array, _tag: str, /) -> Coroutine[Any, Any, Array] | None:
        """Return the driver's model of a ring in chunks, which yields the sum; None if it sends whole parts."""
        return None

    @property
    def unpaired(self) -> Any:
        """The `Node` of this rank for the operations within `as_one`."""
        return self

    async def as_one(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine whose operations, all on `unpaired`, may differ between the two models of `timed_as`.

        With the large model it must end only after all ranks have begun it that the small model needs.
        """
        return await coroutine
