"""The rows of all processes of a real run, for runs whose checkpoints do not cover every process.

The index links to each process's series. The rows that have arrived since the last index write are lines in a tail
file. A server's worker that loses the coordinator leaves a separate tail file.
"""

from __future__ import annotations

import contextlib
import json
import math
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path

import msgspec

from psgdsim.base.arrays import trees
from psgdsim.base.errors import CheckpointError
from psgdsim.base.io.atomic import write_atomically
from psgdsim.base.io.row_file import Row, RowFile
from psgdsim.base.io.row_series import RowSeries
from psgdsim.base.output.log import logger
from psgdsim.core import run_checkpoints
from psgdsim.core.run_checkpoints import ROW_INDEX, ROW_TAIL
from psgdsim.core.trace import RankLog, plain_rows

SeriesOrigin = tuple[int, int, float]


def series_origin(series: Sequence[Row]) -> SeriesOrigin:
    """Return the rank, step and time of the first row, which all versions of a series share."""
    first = series[0]
    return first["rank"], first["step"], first["time"]


class RowIndex:
    """The row index in a run folder. A full disk is ignored here, and reported by checkpoints and results."""

    def __init__(self, folder: Path, file: RowFile) -> None:
        self._path = folder / ROW_INDEX
        self._folder = folder
        self._file = file

    def write(self, all_series: Sequence[RowSeries]) -> None:
        """Replace the index, and remove the tail files."""
        for series in all_series:
            series.flush()
        data = msgspec.msgpack.encode([series.to_state() for series in all_series if series])
        with contextlib.suppress(OSError):
            self._path.parent.mkdir(exist_ok=True)
            write_atomically(self._path, lambda file: file.write(data), is_durable=False)
            for tail in run_checkpoints.row_tails(self._folder):
                tail.unlink()

    def append(self, series: RowSeries, rows: Sequence[Row]) -> None:
        """Record the rows that were just appended to a series."""
        _append_to_tail(self._folder / ROW_TAIL, len(series) - len(rows), rows)

    def read(self) -> list[RowSeries]:
        """Return all series."""
        if not self._path.exists():
            return []
        try:
            linked = [
                RowSeries.from_state(self._file, saved) for saved in msgspec.msgpack.decode(self._path.read_bytes())
            ]
        except (OSError, CheckpointError, msgspec.MsgspecError, KeyError, TypeError, ValueError) as error:
            logger.info(f"{self._path}: {error}; the earlier rows of workers that are not in the checkpoint are lost")
            return []
        by_origin = {series_origin(series): series for series in linked}
        for tail in run_checkpoints.row_tails(self._folder):
            for start, rows in _read_tail(tail):
                if not start:
                    by_origin.setdefault(series_origin(rows), RowSeries(self._file))
                _extend_series(by_origin, start, rows)
        return list(by_origin.values())


def _extend_series(by_origin: Mapping[SeriesOrigin, RowSeries], start: int, rows: Sequence[Row]) -> None:
    """Add the missing `rows`, which begin at index `start`, to the latest earlier series of the same rank."""
    rank, _, time = series_origin(rows)
    earlier = {since: series for (owner, _, since), series in by_origin.items() if owner == rank and since <= time}
    if earlier and start <= len(series := earlier[max(earlier)]):
        # Only the coordinator counts the processes of earlier attempts.
        process = {key: last[key] for last in series[-1:] for key in last.keys() & {"incarnation"}}
        series.extend(row | process for row in rows[len(series) - start :])


def _append_to_tail(tail: Path, start: int, rows: Sequence[Row]) -> None:
    with contextlib.suppress(OSError), tail.open("a", encoding="utf-8") as file:
        file.write(f"{json.dumps([start, rows])}\n")


def _read_tail(tail: Path) -> Iterator[tuple[int, list[Row]]]:
    """Yield the lines of a tail, up to one that a kill has cut short."""
    with contextlib.suppress(OSError, ValueError):
        yield from map(json.loads, tail.read_bytes().splitlines())


def _tail_path(folder: Path, rank: int) -> Path:
    return folder / f"{ROW_TAIL}-{rank}"


def save_tail(folder: Path, log: RankLog) -> None:
    """Save the rows that a rank still holds and the coordinator may lack."""
    start, rows = log.num_released, log.rows[:]
    if rows and log.keeps_rows:
        _append_to_tail(_tail_path(folder, log.rank), start, plain_rows(rows, trees.to_host))


def last_step_with_all_rows(folder: Path, servers: Collection[int]) -> float:
    """Return the servers' last step known to the coordinator; infinity if all workers have left tail files."""
    all_series = RowIndex(folder, run_checkpoints.row_file(folder)).read()
    last_steps = {series[-1]["rank"]: series[-1]["step"] for series in all_series}
    if all(rank in servers or _tail_path(folder, rank).exists() for rank in last_steps):
        return math.inf
    return min((int(last_steps[rank]) for rank in servers if rank in last_steps), default=math.inf)


def create_index(folder: Path, processes: Iterable[Sequence[Row]]) -> None:
    """Write the index of a run that has none, given the rows of each process."""
    file = run_checkpoints.row_file(folder)
    RowIndex(folder, file).write([RowSeries.from_rows(file, rows) for rows in processes])
