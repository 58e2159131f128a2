"""The measures of runs that train nothing: the step time, and the share that workers spend computing."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from psgdsim.report.compare.statistics import model_throughput
from psgdsim.runs.results import StoredRun
from psgdsim.scenario.stored import scenario_data

STEP_TIME: Final = "time per step [s]"
UTILISATION: Final = "utilisation"
STEADY_RATE: Final = "steady samples/s"

NOTABLE_DIFFERENCE: Final = 1e-3
"""The relative difference between a steady step and a run's mean step that is worth a note."""

NOTABLE_SHORTFALL: Final = 0.1
"""The share of a run's steps that its last round must lack to be worth a note."""

_UNSTEADY_REASONS: Final = {
    "disturbed": "with faults, changes or timed checkpoints; a longer run meets others",
    "short": "shorter than a round; raise max_steps",
    None: "not timed step by step, as after a stop; a short one counts its last exchange in full",
}


def is_untrained(run: StoredRun) -> bool:
    """Whether a run has only times and bytes."""
    if "step_s" in run.summary:
        return True
    if run.summary.get("params_sha256") or not run.summary.get("time_s"):
        return False
    return bool(scenario_data(run.folder).get("model", {}).get("kind") == "sized")


def _step_statistic(run: StoredRun, key: str) -> float:
    if not (is_untrained(run) and run.summary["steps"]):
        return math.nan
    return float(run.summary[key] if key in run.summary else _means_of_whole_run(run.summary)[key])


def _means_of_whole_run(summary: Mapping[str, Any]) -> dict[str, float]:
    """Return `step_s` and `utilisation` of a run that lacks them, as an unfinished one does."""
    num_ranks = summary["world_size"] + summary.get("num_servers", 0)
    computing = summary["seconds"].get("compute", math.nan) * num_ranks / summary["world_size"]
    return {"step_s": summary["time_s"] / summary["steps"], "utilisation": min(computing / summary["time_s"], 1.0)}


def _steady_speedup(run: StoredRun) -> float:
    """Return the ratio of a run's mean step time to the steady step time."""
    seconds = run.summary.get("step_s")
    return float(run.summary["time_s"] / run.summary["steps"] / seconds) if seconds else 1.0


def _has_steady_speedup(runs: Sequence[StoredRun]) -> bool:
    return any(abs(_steady_speedup(run) - 1) > NOTABLE_DIFFERENCE for run in runs)


STEP_MEASURES: Final[dict[str, Callable[[StoredRun], float]]] = {
    STEP_TIME: lambda run: _step_statistic(run, "step_s"),
    UTILISATION: lambda run: _step_statistic(run, "utilisation"),
    STEADY_RATE: lambda run: model_throughput(run) * _steady_speedup(run),
}


def ranking_measure(runs: Sequence[StoredRun]) -> str:
    """Return the measure that ranks untrained runs: step time, or throughput if samples per step differ."""
    summaries = [run.summary for run in runs if run.summary["steps"]]
    sizes = {summary.get("committed_samples", summary.get("samples", 0)) / summary["steps"] for summary in summaries}
    if len(sizes) <= 1:
        return STEP_TIME
    return STEADY_RATE if _has_steady_speedup(runs) else "rows/s"


def short_round_notes(runs: Iterable[StoredRun]) -> Iterator[str]:
    """Yield a note if a last round that `max_steps` cuts short adds much to a run's exchanges."""
    for run in runs:
        data, steps = scenario_data(run.folder), run.summary["steps"]
        period = data.get("strategy", {}).get("period")
        if not (isinstance(period, int) and steps and steps == data.get("max_steps")):
            continue
        if (rounds := math.ceil(steps / period)) * period > (1 + NOTABLE_SHORTFALL) * steps:
            yield (
                f"max_steps ({steps}) cuts the last round of strategy.period ({period}) short, but its exchange counts "
                f"in full, so throughput and speed-up are too low; set max_steps={rounds * period}"
            )
            return


def step_notes(runs: Sequence[StoredRun]) -> Iterator[str]:
    """Yield notes if the time per step differs from time divided by steps, or is not a steady state."""
    if _has_steady_speedup(runs):
        yield (
            "time per step, utilisation and the ranking are those of a long run; time and samples/s also count the "
            "start, and the last step, which waits for all exchanges"
        )
    bases = Counter(run.summary.get("step_basis") for run in runs)
    for basis, why in _UNSTEADY_REASONS.items():
        if bases[basis]:
            yield f"time per step is the mean of the whole run in {bases[basis]} of {len(runs)} runs: those {why}"
