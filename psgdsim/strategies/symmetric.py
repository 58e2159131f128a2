"""`Symmetric`, the marker for a program that makes the same calls on every worker."""

from __future__ import annotations

from collections.abc import Coroutine
from dataclasses import dataclass
from typing import Any

from psgdsim.base.user_code.sources import is_built_in
from psgdsim.core.node import Node
from psgdsim.core.task import Task
from psgdsim.strategies.base import Program, Strategy


@dataclass(frozen=True)
class Symmetric:
    """A worker's program that makes the same calls on every rank, so that rank 0 can represent all ranks.

    With the model `sized`, a simulation may then run the program only on rank 0, with a clock for each worker. The
    simulation first compares rank 0's calls with one round on 64 ranks, and with up to 10,000 calls on the second, the
    middle and the last rank. On a mismatch, it runs every rank's program. Other differences go undetected, so a
    function that wraps the program loses this mark.

    Args:
        program: a program whose calls and array shapes depend neither on the rank nor on the time, and that
            communicates through `psgdsim.collectives`. Each group of rank 0 is a range whose shifted copies are the
            other groups, such as `range(8)` or `range(0, world_size, 8)`.
    """

    program: Program

    def __call__(self, node: Node, task: Task) -> Coroutine[Any, Any, None]:
        """Run the program."""
        return self.program(node, task)

    @property
    def is_built_in(self) -> bool:
        """Whether the program is built into psgdsim, and so needs no check."""
        return getattr(self.program, "__module__", "").startswith("psgdsim.")


@dataclass(frozen=True)
class _SymmetricWrapper(Symmetric):
    inner: Symmetric

    @property
    def is_built_in(self) -> bool:
        return self.inner.is_built_in


def inherit_symmetry(inner: Program, wrapper: Program) -> Program:
    """Return `wrapper`, marked `Symmetric` if `inner` is; the wrapper must treat all ranks alike."""
    return _SymmetricWrapper(wrapper, inner) if isinstance(inner, Symmetric) else wrapper


def has_built_in_programs(strategy: Strategy) -> bool:
    """Return whether psgdsim itself defines all programs of a strategy."""
    worker = strategy.worker
    is_known = worker.is_built_in if isinstance(worker, Symmetric) else is_built_in(worker)
    return is_known and (strategy.server is None or is_built_in(strategy.server))
