"""Times replayed from a file."""

from __future__ import annotations

import contextlib
import functools
import math
from bisect import bisect_right
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Final

from pydantic import Field

from psgdsim.base.errors import ScenarioError, format_value
from psgdsim.base.lazy import np
from psgdsim.base.tables.schema import ColumnSpec, read_table
from psgdsim.base.units import TIME, Duration, horizon, since
from psgdsim.core.compute_times.base import ComputeTime, DurationSampler, register_compute_time

MAX_NBYTES: Final = 2**26
MAX_ROWS: Final = 1_000_000
MAX_WORKER: Final = 99_999


@dataclass
class SlowdownTrace:
    """The factors of one worker: `values[i]` holds from `times[i]` [s] until `times[i + 1]`.

    The sequence repeats every `repeat` seconds.
    """

    times: list[float] = field(default_factory=list)
    values: list[float] = field(default_factory=list)
    repeat: float = math.inf

    def factor_at(self, time: float) -> float:
        """Return the factor that holds at a time; 1 before the first."""
        if not self.times or horizon(time) < self.times[0]:
            return 1.0
        return self.values[bisect_right(self.times, horizon(time) % self.repeat) - 1]


@register_compute_time("trace_file")
def trace_file(
    path: Annotated[str, Field(min_length=1, max_length=4096)],
    time: Duration,
    *,
    from_first_row: bool = False,
    repeat: Annotated[Duration, Field(gt=0)] | None = None,
) -> ComputeTime:
    """Multiply a constant time by factors recorded over time.

    The file is a table with the columns `t`, `worker` and `factor`: from time t [s] after the start of training,
    computations of this worker (a rank) take `factor` times as long, until the worker's next row. The rows of a worker
    are in the order of time. Before a worker's first row, the factor is 1. A computation keeps the factor that holds
    when it starts.

    Args:
        path: the file; relative to the working directory.
        time: time at factor 1.
        from_first_row: whether the run starts at the earliest row; for absolute times, such as seconds since 1970.
        repeat: period after which the rows start again; null for no repetition.
    """

    @functools.cache
    def load_factors() -> dict[int, SlowdownTrace]:
        workers = read_factors(Path(path))
        begin = min(factors.times[0] for factors in workers.values()) if from_first_row and workers else 0.0
        for factors in workers.values():
            factors.times = [since(begin, timestamp) for timestamp in factors.times]
            if repeat is not None:
                factors.repeat = repeat
            if factors.times[-1] >= factors.repeat:
                raise ScenarioError(f"compute.repeat: expected more than {factors.times[-1]:g} s, the time of a line")
        return workers

    def start(rank: int, _rng: np.random.Generator) -> DurationSampler:
        factors = load_factors().get(rank, SlowdownTrace())
        return lambda now, load: time * factors.factor_at(now) * load

    def begin(num_ranks: int) -> float:
        return min((factors.times[0] for rank, factors in load_factors().items() if rank < num_ranks), default=math.inf)

    return ComputeTime(start, math.nan if time else 0.0, load=load_factors, begin=begin)


def read_factors(path: Path) -> dict[int, SlowdownTrace]:
    """Return the factors by worker in a table of at most 64 MiB, in the format of `trace_file`.

    Raises:
        ScenarioError: the file cannot be read, is too large, or has a line that is not valid; the message says which.
    """
    workers: dict[int, SlowdownTrace] = {}
    try:
        for line, (time, worker, factor) in read_table(path, _COLUMNS, MAX_NBYTES, MAX_ROWS):
            factors = workers.setdefault(worker, SlowdownTrace())
            if factors.times and time <= factors.times[-1]:
                before = f"{factors.times[-1]:g}, the time of worker {worker} before"
                raise ValueError(f"{path}:{line}: t: expected more than {before}; got {time:g}")
            factors.times.append(time)
            factors.values.append(factor)
    except ValueError as error:
        raise ScenarioError(f"compute.path: {error}") from None
    return workers


def _parse_worker(text: str) -> int:
    return int(
        _parse_number(text, f"a rank, 0 to {MAX_WORKER}", lambda rank: rank.is_integer() and 0 <= rank <= MAX_WORKER)
    )


def _parse_factor(text: str) -> float:
    return _parse_number(text, "a number more than 0", lambda factor: 0 < factor < math.inf)


def _parse_number(text: str, expected: str, is_valid: Callable[[float], bool]) -> float:
    with contextlib.suppress(ValueError):
        if is_valid(value := float(text)):
            return value
    raise ValueError(f"expected {expected}; got {format_value(text)}")


_COLUMNS: Final = (
    ColumnSpec("t", TIME.parse, ("time",), unit="s"),
    ColumnSpec("worker", _parse_worker, ("rank",)),
    ColumnSpec("factor", _parse_factor, ("slowdown",)),
)
