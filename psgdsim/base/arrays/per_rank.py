"""Per-rank values of the vectorized engine, which runs a program once for all workers.

Workers that run the same code on different data can share one program. `Node.rank` is then a `PerRank` that holds one
number per worker. A program may use a `PerRank` in arithmetic, as a kernel argument or to request a block's samples. An
operation that needs a single value where the ranks differ raises `EngineNotApplicable`, and the run restarts with the
event-driven engine. Programs cannot observe the difference.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Sequence
from typing import Any, NoReturn, cast


class EngineNotApplicable(BaseException):
    """Raised when a faster engine turns out not to apply; the run restarts with the event-driven engine.

    The class does not derive from `Exception`, so that programs do not catch it.
    """


class PerRank:
    """One plain number or array for each of several ranks.

    Args:
        items: the values by rank; an array has the ranks along its first axis.

    Example:
        >>> rank = PerRank(range(4))
        >>> (2 * rank + 1).items
        [1, 3, 5, 7]
        >>> ((rank - 1) // 2).items
        [-1, 0, 0, 1]
        >>> rank < 4, rank <= 3
        (True, True)
    """

    __slots__ = ("items",)

    def __init__(self, items: Sequence[Any]) -> None:
        self.items = items

    def __repr__(self) -> str:
        return f"PerRank({self.items!r})"

    def map(self, function: Callable[[Any], Any]) -> Any:
        """Apply a function to each rank's item; return a plain number if all results are equal."""
        return per_rank([function(item) for item in self.items])

    def _binary_op(self, other: Any, function: Callable[[Any, Any], Any]) -> Any:
        others = other.items if type(other) is PerRank else [other] * len(self.items)
        return per_rank([function(item, operand) for item, operand in zip(self.items, others, strict=True)])

    def _compare(self, other: Any, function: Callable[[Any, Any], Any]) -> bool:
        """Return the result of a comparison on which all ranks agree; raise `EngineNotApplicable` if they disagree."""
        answer = self._binary_op(other, function)
        if type(answer) is not bool:
            raise EngineNotApplicable(f"{self!r} compared with {other!r}")
        return answer

    def __add__(self, other: Any) -> Any:
        return self._binary_op(other, operator.add)

    def __radd__(self, other: Any) -> Any:
        return self._binary_op(other, lambda item, operand: operand + item)

    def __sub__(self, other: Any) -> Any:
        return self._binary_op(other, operator.sub)

    def __rsub__(self, other: Any) -> Any:
        return self._binary_op(other, lambda item, operand: operand - item)

    def __mul__(self, other: Any) -> Any:
        return self._binary_op(other, operator.mul)

    __rmul__ = __mul__

    def __floordiv__(self, other: Any) -> Any:
        return self._binary_op(other, operator.floordiv)

    def __mod__(self, other: Any) -> Any:
        return self._binary_op(other, operator.mod)

    def __truediv__(self, other: Any) -> Any:
        return self._binary_op(other, operator.truediv)

    def __getitem__(self, place: Any) -> Any:
        if type(place) is slice and hasattr(self.items, "shape"):
            return PerRank(cast(Any, self.items)[:, place])
        return self.map(lambda item: item[place])

    def __eq__(self, other: object) -> bool:
        return self._compare(other, operator.eq)

    def __ne__(self, other: object) -> bool:
        return self._compare(other, operator.ne)

    def __lt__(self, other: Any) -> bool:
        return self._compare(other, operator.lt)

    def __le__(self, other: Any) -> bool:
        return self._compare(other, operator.le)

    def __gt__(self, other: Any) -> bool:
        return self._compare(other, operator.gt)

    def __ge__(self, other: Any) -> bool:
        return self._compare(other, operator.ge)

    def __len__(self) -> int:
        lengths = {self.items.shape[1]} if hasattr(self.items, "shape") else set(map(len, self.items))
        if len(lengths) > 1:
            raise EngineNotApplicable(f"lengths {sorted(lengths)}")
        return int(lengths.pop())

    def _not_vectorizable(self, *_: object) -> NoReturn:
        raise EngineNotApplicable(f"{self!r} asked for one answer")

    __hash__ = _not_vectorizable
    __bool__ = __int__ = __float__ = __index__ = __iter__ = __contains__ = __str__ = __format__ = _not_vectorizable


class Each:
    """A list of one pytree per rank, stored as a single pytree whose leaves hold the values of all ranks.

    Args:
        tree: the tree.
        num: the number of ranks.
    """

    __slots__ = ("num", "tree")

    def __init__(self, tree: Any, num: int) -> None:
        self.tree, self.num = tree, num

    def __len__(self) -> int:
        return self.num

    def _not_vectorizable(self, *_: object) -> NoReturn:
        raise EngineNotApplicable("a list of all ranks asked for one of its elements")

    __getitem__ = __iter__ = __contains__ = _not_vectorizable


class ByRank:
    """A mapping from rank to state that also accepts a `PerRank` as key.

    Args:
        ranks: the ranks.
        item: the initial value for each rank.
    """

    def __init__(self, ranks: Sequence[int], item: Any) -> None:
        self._items = dict.fromkeys(ranks, item)
        self._shared = item  # shared by all vectorized ranks

    def __getitem__(self, rank: Any) -> Any:
        return self._shared if type(rank) is PerRank else self._items[rank]

    def __setitem__(self, rank: Any, item: Any) -> None:
        if type(rank) is PerRank:
            self._shared = item
        else:
            self._items[rank] = item


def per_rank(items: Sequence[Any]) -> Any:
    """Return a `PerRank` of the items, or a plain number if all items are the same number."""
    first = items[0]
    if isinstance(first, bool | int | float) and all(type(item) is type(first) and item == first for item in items):
        return first
    return PerRank(items)


def pick(choices: Sequence[Any], rank: Any) -> Any:
    """Return `choices[rank]`, where `rank` may be a `PerRank`.

    Args:
        choices: the values by rank.
        rank: a rank or a `PerRank`.

    Example:
        >>> pick([3, 3, 2], 2), pick([3, 3, 3], PerRank(range(3))), pick([3, 2], PerRank(range(2)))
        (2, 3, PerRank([3, 2]))
    """
    return rank.map(choices.__getitem__) if type(rank) is PerRank else choices[rank]
