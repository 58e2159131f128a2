"""The codes of `coded_shuffle` for a number of workers: each has a placement of blocks, an exchange and a load."""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from fractions import Fraction
from typing import Any, Final, Literal

from psgdsim.core.node import Node
from psgdsim.core.task import Task
from psgdsim.data.blocks.assignment import Assignment, AssignmentPart, assign
from psgdsim.strategies.base import StepRow
from psgdsim.strategies.coded.codes.base import GradientCode
from psgdsim.strategies.coded.codes.constructions import no_straggler_code
from psgdsim.strategies.coded.codes.matrix import MAX_GROWTH
from psgdsim.strategies.coded.codes.registry import CodePart, as_code
from psgdsim.strategies.coded.exchanges import GradientExchange, LinearExchange, SliceExchange, SumExchange, XorExchange
from psgdsim.strategies.coded.packets import PacketCoder, check_precision
from psgdsim.strategies.coded.placement import (
    BlockPlacement,
    ccdc_placement,
    cdc_placement,
    check_redundancy,
    expected_load,
    placement_from_holders,
)

ShuffleCode = Literal["ccdc", "combine", "cdc_all_gather", "linear", "ndc"]

BITWISE_CODES: Final = ("ccdc", "combine", "cdc_all_gather", "ndc")
"""The codes that require all holders of a block to compute bit-identical gradients."""

MAX_COEFFICIENTS: Final = 2**25
"""The largest product of workers, blocks and pieces in the code `linear`."""


@dataclass(frozen=True)
class ShuffleScheme:
    """A code of `coded_shuffle`, built for one world size.

    Attributes:
        name: the code's name.
        placement: the ranks that compute each block.
        exchange: returns a rank's exchange.
        note: a note on the code, shown before the run; may be empty.
        check_task: raises `ValueError` if the code does not suit the model.
    """

    name: str
    placement: BlockPlacement
    exchange: Callable[[Node, Task], GradientExchange]
    note: str = ""
    check_task: Callable[[Task], None] = lambda _task: None

    @property
    def num_messages(self) -> int:
        """About how many messages all ranks receive in a step: the packets of the groups, and an all-gather."""
        sizes = [self.placement.world_size, *(len(group.members) for group in self.placement.groups)]
        return sum(size * (size - 1) for size in sizes)

    def summary(self, rows: Sequence[StepRow]) -> dict[str, Any]:
        """Return the loads of a run: bytes sent per byte of values needed, counting a multicast once."""
        placement = self.placement
        is_linear = self.name not in BITWISE_CODES
        load = expected_load("linear" if is_linear else self.name, placement.world_size, placement.redundancy)
        summary: dict[str, Any] = {
            "code": self.name,
            "redundancy": placement.redundancy,
            "jobs": placement.num_jobs,
            "load_expected": str(load),
        }
        last = {row["rank"]: row for row in rows}.values()  # a rank sends the same in every step
        if len(last) == placement.world_size:
            num_demands = placement.world_size if is_linear else placement.num_demands  # each rank needs one sum
            wanted = num_demands * rows[0]["value_nbytes"]
            summary["packets_per_step"] = str(sum(row["packets"] for row in last))
            summary["load_shuffle"] = str(Fraction(sum(row["shuffle_nbytes"] for row in last), wanted))
        return summary


def make_scheme(
    code: str | CodePart, assignment: str | AssignmentPart, world_size: int, redundancy: int
) -> ShuffleScheme:
    """Return the scheme of the strategy's parameters.

    Raises:
        ValueError: there is no such scheme.
    """
    check_redundancy(world_size, redundancy)
    match code:
        case "ccdc":
            return _xor_scheme(code, ccdc_placement(world_size, redundancy))
        case "cdc_all_gather":
            return _xor_scheme(code, cdc_placement(world_size, redundancy))
        case "combine":
            placement = ccdc_placement(world_size, redundancy)
            return ShuffleScheme(code, placement, lambda node, _task: SumExchange(node, placement))
        case "ndc":
            placement = placement_from_holders(
                world_size, redundancy, assign(assignment, world_size, redundancy).holders
            )
            return ShuffleScheme(code, placement, lambda node, _task: SliceExchange(node, placement))
        case "linear":
            return _linear_scheme(code, _linear_code(world_size, assign(assignment, world_size, redundancy)))
    return _user_code_scheme(as_code(code), world_size, redundancy)


def _xor_scheme(name: str, placement: BlockPlacement) -> ShuffleScheme:
    def exchange(node: Node, task: Task) -> GradientExchange:
        return XorExchange(node, placement, has_values=task.model.facts.has_values)

    return ShuffleScheme(name, placement, exchange)


@functools.lru_cache(maxsize=2)
def _linear_code(world_size: int, assignment: Assignment) -> GradientCode:
    size = world_size * assignment.num_blocks * len(assignment.holders[0])
    if size > MAX_COEFFICIENTS:
        raise ValueError(
            f"redundancy: expected workers x blocks x redundancy of at most {MAX_COEFFICIENTS:,}; got {size:,}"
        )
    code = no_straggler_code(world_size, assignment.holders)
    if code.worst_case.growth > MAX_GROWTH:
        raise ValueError(
            f"assignment: its linear code would multiply rounding errors by more than {MAX_GROWTH:,.0f}; use a lower "
            "redundancy, or the assignment 'cyclic'"
        )
    return code


def _user_code_scheme(part: CodePart, world_size: int, redundancy: int) -> ShuffleScheme:
    # An exact code's draw does not change the gradient, so all seeds may share it.
    code = part.build(world_size, stragglers=0, pieces=redundancy)
    if not code.is_exact:
        raise part.error("expected an exact code; an approximate one needs the strategy gradient_coding")
    note = part.check(code)
    for block, holders in enumerate(code.holders()):
        if len(holders) != redundancy:
            expected = f"as many workers for each block as the redundancy, {redundancy}"
            raise part.error(f"expected {expected}; got {len(holders)} for block {block}")
    return _linear_scheme(part.name, code, note)


def _linear_scheme(name: str, code: GradientCode, note: str = "") -> ShuffleScheme:
    @functools.cache
    def for_rows(rows: tuple[int, ...]) -> GradientExchange:
        return LinearExchange(PacketCoder(code, rows))

    placement = placement_from_holders(code.num_workers, code.pieces, code.holders())
    check = functools.partial(check_precision, code)
    return ShuffleScheme(name, placement, lambda _node, task: for_rows(tuple(task.rows(code.num_blocks))), note, check)
