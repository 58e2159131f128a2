"""Worker counters summed over all attempts of a real run whose checkpoints hold only the servers.

Each attempt adds its counts to a file. When a run rewinds to an earlier step, the counts are scaled in proportion to
the steps kept. The file lacks the steps of a killed coordinator, which are estimated from the later steps.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from pathlib import Path
from typing import Final

import msgspec

from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.core import run_checkpoints
from psgdsim.core.trace import Outcome, RankReport
from psgdsim.runs.results import write_text
from psgdsim.scenario.experiment import Experiment

FILE: Final = Path(run_checkpoints.FOLDER, "workers.json")

ESTIMATE_WARNING: Final = Diagnostic(
    "missing-results",
    "the workers' samples, bytes, seconds and staleness up to the checkpoint are estimated, because only the server "
    "is saved",
    "checkpoint",
)

_COUNTER_NAMES: Final = ("sent_nbytes", "payload_nbytes", "relay_nbytes", "remote_nbytes", "num_replaced", "samples")


class _WorkerCounts(msgspec.Struct):
    """The additive fields of a `RankReport`; `counts` holds the `_COUNTER_NAMES` and `lost_nbytes`."""

    counts: dict[str, float] = {}
    seconds: dict[str, float] = {}
    staleness: dict[float, float] = {}

    def plus(self, other: _WorkerCounts, factor: float = 1.0) -> _WorkerCounts:
        """Return these counts plus `factor` times the other counts."""
        sums = []
        for current, added in zip(msgspec.structs.astuple(self), msgspec.structs.astuple(other), strict=True):
            sums.append({key: current.get(key, 0) + factor * added.get(key, 0) for key in current | added})
        return _WorkerCounts(*sums)


class _SavedCounts(msgspec.Struct):
    """The workers' counts up to a step of the servers."""

    step: int = 0
    ranks: dict[int, _WorkerCounts] = {}
    is_estimated: bool = False


def carry_over(folder: Path, experiment: Experiment, outcome: Outcome) -> None:
    """Add the workers' earlier counts to the outcome of an attempt, and record the sums for the next one."""
    ranks = set(range(experiment.world_size)).difference(experiment.counting_ranks)
    if not ranks or not experiment.task.schedule.is_saved or experiment.is_protected:
        return
    first = 0 if experiment.resumed is None else experiment.resumed.step
    last = experiment.num_steps(outcome.rows)
    known = _read(folder)
    known_share = min(1.0, first / known.step) if known.step else 0.0
    unknown_share = max(0, first - known.step) / (last - first) if last > first else 0.0
    is_estimated = bool(first) and (known.is_estimated or known.step != first)
    if is_estimated:
        outcome.warnings.append(ESTIMATE_WARNING)
    sums = {}
    for rank, current in _attempt_counts(outcome, ranks).items():
        earlier = _WorkerCounts().plus(known.ranks.get(rank, _WorkerCounts()), known_share).plus(current, unknown_share)
        sums[rank] = earlier.plus(current)
        if first:
            _add_to_outcome(outcome, rank, earlier)
    if last > first:
        _write(folder, _SavedCounts(last, sums, is_estimated))


def _attempt_counts(outcome: Outcome, ranks: set[int]) -> dict[int, _WorkerCounts]:
    """Return the counts of the given ranks in one attempt, including lost processes."""
    samples = Counter[int]()
    for row in outcome.lost_rows:
        samples[row["rank"]] += row.get("samples", 0)
    by_rank = {
        rank: _WorkerCounts({"lost_nbytes": outcome.lost_nbytes.get(rank, 0), "samples": samples[rank]})
        for rank in ranks
    }
    for report in outcome.reports:
        if report.rank in ranks:
            counts = {name: getattr(report, name) for name in _COUNTER_NAMES}
            by_rank[report.rank] = by_rank[report.rank].plus(
                _WorkerCounts(counts, report.seconds, dict(report.staleness))
            )
    return by_rank


def _add_to_outcome(outcome: Outcome, rank: int, earlier: _WorkerCounts) -> None:
    counts = Counter({name: round(value) for name, value in earlier.counts.items()})
    report = next((report for report in outcome.reports if report.rank == rank), None)
    lost_nbytes = counts["lost_nbytes"]
    if report is None:
        lost_nbytes += counts["sent_nbytes"]
        outcome.lost_samples += counts["samples"]
    else:
        _add_to_report(report, counts, earlier)
    outcome.lost_nbytes[rank] = outcome.lost_nbytes.get(rank, 0) + lost_nbytes


def _add_to_report(report: RankReport, counts: Counter[str], earlier: _WorkerCounts) -> None:
    for name in _COUNTER_NAMES:
        setattr(report, name, getattr(report, name) + counts[name])
    for name, seconds in earlier.seconds.items():
        moved = min(seconds, report.seconds["wait"])  # a new process counts the time before its start as a wait
        report.seconds["wait"] -= moved
        report.seconds[name] += moved
    staleness = {int(key) if float(key).is_integer() else key: round(num) for key, num in earlier.staleness.items()}
    report.staleness = dict(Counter(report.staleness) + Counter(staleness))


def _read(folder: Path) -> _SavedCounts:
    try:
        return msgspec.json.decode((folder / FILE).read_bytes(), type=_SavedCounts)
    except (OSError, msgspec.MsgspecError):
        return _SavedCounts()


def _write(folder: Path, ledger: _SavedCounts) -> None:
    with contextlib.suppress(OSError):  # a full disk is reported with the results
        (folder / FILE).parent.mkdir(exist_ok=True)
        write_text(folder / FILE, msgspec.json.encode(ledger).decode())
