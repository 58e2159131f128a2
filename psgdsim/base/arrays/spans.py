"""Arithmetic on spans of time."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from psgdsim.base.lazy import np

if TYPE_CHECKING:
    from numpy import float64, int64
    from numpy.typing import NDArray

    Floats = NDArray[float64]
    Ints = NDArray[int64]

_Time = TypeVar("_Time", int, float)


def merge_spans(spans: Iterable[tuple[_Time, _Time]]) -> list[tuple[_Time, _Time]]:
    """Return the union of spans, ascending.

    Example:
        >>> merge_spans([(5, 6), (0, 2), (2, 3)])
        [(0, 3), (5, 6)]
    """
    merged: list[tuple[_Time, _Time]] = []
    for start, end in sorted(spans):
        if merged and start <= merged[-1][1]:
            merged[-1] = merged[-1][0], max(merged[-1][1], end)
        else:
            merged.append((start, end))
    return merged


def spread_over_spans(
    amounts: Floats, spans: Sequence[tuple[float, float]], begins: Floats, ends: Floats
) -> Iterator[tuple[Floats, Floats]]:
    """Divide amounts of time among merged spans by their lengths, and yield each span's starts and ends.

    An amount's parts lie between its entries of `begins` and `ends`, and do not overlap. As far as that allows, each
    part ends with its span, or begins with a span that is still open at the end.

    Example:
        >>> parts = spread_over_spans(np.array([3.0]), [(1, 3), (6, 99)], np.array([0.0]), np.array([10.0]))
        >>> [(start.item(), end.item()) for start, end in parts]
        [(2.0, 3.0), (6.0, 8.0)]
    """
    firsts, lasts = np.clip(np.transpose(spans)[..., None], begins, ends)
    lengths = lasts - firsts + 1e-30
    for part, (first, last) in zip(amounts * lengths / lengths.sum(axis=0), spans, strict=True):
        starts = np.clip(np.where(last > ends, first, last - part), begins, ends - amounts)
        yield starts, starts + part
        begins = starts + part
        amounts = amounts - part


def span_progress(time: float | Floats, starts: Floats, ends: Floats) -> Floats:
    """Return the share of each span that has passed at a time; for a span without length, that is all or nothing."""
    progress = np.where(time >= ends, 1.0, 0.0)
    return np.divide(time - starts, ends - starts, out=progress, where=(starts < time) & (time < ends))


def cumulative_amount(spans: Sequence[tuple[float, float, float]]) -> tuple[Floats, Floats]:
    """Return times and the total amount up to each, given spans (start, end, amount) that each have an even rate.

    Example:
        >>> np.interp([1, 2, 9], *cumulative_amount([(0, 2, 4), (1, 2, 1)])).tolist()
        [2.0, 5.0, 5.0]
    """
    starts, ends, amounts = np.array(spans or [(0, 0, 0)], float).T
    rates = np.divide(amounts, ends - starts, out=np.zeros_like(amounts), where=ends > starts)
    times, indices = np.unique([*starts, *ends], return_inverse=True)
    total_rates = np.bincount(indices, [*rates, *-rates]).cumsum()
    return times, np.append(0.0, np.cumsum(total_rates[:-1] * np.diff(times)))


def divide_work(expected: Floats, *limits: Floats) -> Floats:
    """Return the share of each job (columns) that is done in each span (rows); a job's shares add up to 1.

    If the `expected` shares do not complete a job, they rise towards each of the ascending `limits` in turn.

    Example:
        >>> divide_work(np.array([[0.25], [0.0], [0.0]]), np.array([[0.25], [1.0], [0.0]])).round(9).tolist()
        [[0.25], [0.75], [0.0]]
    """
    shares = expected + 1e-30
    for limit in limits:
        room = np.maximum(limit - shares, 0.0)
        shares = shares + room * np.clip((1 - shares.sum(axis=0)) / (room.sum(axis=0) + 1e-30), 0.0, 1.0)
    return np.asarray(shares / shares.sum(axis=0))


def spill_over(amounts: Floats, capacities: Floats) -> Floats:
    """Move what exceeds a span's capacity to the next spans (rows) with room, or else to earlier ones.

    Each column keeps its sum, even if that exceeds all its capacities.

    Example:
        >>> spill_over(np.array([[0.0], [4.0], [0.0], [1.0]]), np.array([[2.0], [2.0], [0.0], [2.0]])).ravel().tolist()
        [1.0, 2.0, 0.0, 2.0]
    """
    kept = amounts.copy()
    excess = np.zeros(amounts.shape[1])
    for row in [*range(len(kept)), *reversed(range(len(kept)))]:
        offered = kept[row] + excess
        kept[row] = np.minimum(offered, capacities[row])
        excess = offered - kept[row]
    return np.asarray(kept * (1 + excess / (kept.sum(axis=0) + 1e-30)))


class RankSpans(NamedTuple):
    """Spans of time [s] that may overlap, each with its rank."""

    ranks: Ints
    starts: Floats
    ends: Floats

    @staticmethod
    def of_messages(pairs: tuple[Ints, Ints], starts: Floats, arrivals: Floats) -> RankSpans:
        """Return the spans of messages, at their senders and at their receivers."""
        return RankSpans(np.concatenate(pairs), np.tile(starts, 2), np.tile(arrivals, 2))

    def covered(self, since: Floats, until: Floats) -> Floats:
        """Return for how long each rank has at least one span between two times [s]."""
        ranks = np.tile(self.ranks, 2)
        times = np.clip(np.concatenate([self.starts, self.ends]), since[ranks], until[ranks])
        order = np.lexsort((times, ranks))
        num_open = np.cumsum(np.where(order < len(self.ranks), 1, -1))
        seconds = np.where(num_open > 0, np.diff(times[order], append=0.0), 0.0)
        return np.bincount(ranks[order], seconds, len(since)).astype(float)
