"""The hook on updates: functions that change what a worker sends, before the codec encodes it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, NamedTuple

from psgdsim.base import rng
from psgdsim.base.lazy import jax
from psgdsim.base.types import Key, PyTree


class UpdateContext(NamedTuple):
    """The origin of an update.

    Attributes:
        rank: the worker; with several servers, a number that also differs for each server. It may be a traced integer.
        step: a number that grows with each update of this worker, in lock step the run's step; it may be traced too.
        is_model: whether the worker sends its parameters, as in gossip, instead of a gradient or a change.
        seed: the scenario's seed.
        piece: tells apart the pieces of an update that is sent in buckets or fragments; otherwise empty.
    """

    rank: Any
    step: Any
    is_model: bool
    seed: int
    piece: str

    def key(self, purpose: str, *numbers: int) -> Key:
        """Return a random key that differs for each worker, step and piece, and is the same in both modes.

        Args:
            purpose: the name of the random stream.
            numbers: tell apart several streams with that name.
        """
        key = rng.key(self.seed, purpose + self.piece, *numbers)
        return jax.random.fold_in(jax.random.fold_in(key, self.rank), self.step)


@dataclass(frozen=True, eq=False)
class Postprocessor:
    """A change to each update of a worker, such as clipping, noise or an attack; see `postprocessed`.

    Args:
        name: its name in the trace.
        apply: `(update, context) -> update`, with the same shapes and dtypes; `context` is an `UpdateContext`. It must
            be pure and traceable by jax.
    """

    name: str
    apply: Callable[[PyTree, UpdateContext], PyTree]
