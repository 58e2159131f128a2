"""A run in one page: what `summary.json` holds."""

from __future__ import annotations

import math
import platform
from collections import Counter
from collections.abc import Sequence
from importlib import metadata
from typing import Any, Final, Literal

from psgdsim import trees
from psgdsim._version import __version__
from psgdsim.errors import Interrupted
from psgdsim.scenario.experiment import Experiment
from psgdsim.trace import ACTIVITIES, Outcome

Status = Literal["running", "completed", "stopped", "failed", "killed"]
"""What a run can be: under way, or ended by the scenario, by its user, by an error, or without a chance to say so."""

STEP_COLUMNS: Final = ("rank", "step", "time", "loss", "bytes", "staleness", *(f"{name}_s" for name in ACTIVITIES))
EVAL_COLUMNS: Final = ("time", "step", "model", "train_loss", "test_loss", "test_accuracy")
FINAL: Final = ("train_loss", "test_loss", "test_accuracy")

ENGINES: Final = {
    "rank by rank": "event-driven",
    "as one": "vectorized",
    "as they come": "arrivals first",
    "without values": "time only",
}
"""What simulates a run, by `Outcome.way`."""

MAX_LOSS: Final = 700.0
"""The exponential of a larger one is no number."""

MAX_LINKS: Final = 20
"""So many links, the busiest, are in the summary."""


def facts(experiment: Experiment, mode: str) -> dict[str, Any]:
    """Return what is known of a run before it begins.

    Args:
        experiment: what is run.
        mode: `sim` or `real`.
    """
    scenario, num_servers = experiment.scenario, experiment.strategy.num_servers
    return {
        "mode": mode,
        "scenario": scenario.name,
        "seed": scenario.seed,
        "world_size": scenario.world_size,
        **({"num_servers": num_servers} if num_servers else {}),
    }


def summarize(
    experiment: Experiment, mode: str, outcome: Outcome, wall: float, compiling: float | None = None
) -> dict[str, Any]:
    """Return what `summary.json` holds.

    Args:
        experiment: what was run.
        mode: `sim` or `real`.
        outcome: what the driver returned.
        wall: seconds on the clock from the valid scenario to the results.
        compiling: how many of them went into compiling, or None if that is not known.
    """
    scenario = experiment.scenario
    rows = outcome.rows
    steps = experiment.num_steps(rows)
    finals = _finals(outcome.evals)
    staleness: Counter[int | float] = Counter()
    for report in outcome.reports:
        staleness.update(report.staleness if report.rank < scenario.world_size else {})
    summary: dict[str, Any] = {
        "status": _status(outcome.error),
        **facts(experiment, mode),
        **({"way": outcome.way, "engine": ENGINES[outcome.way]} if outcome.way else {}),
        "steps": steps,
        **({"ended_by": _ended_by(experiment, outcome, steps)} if outcome.error is None else {}),
        "time_s": outcome.time,
        "wall_s": wall,
        "compile_s": compiling,
        "bytes": _bytes(outcome),
        "links": _links(outcome),
        "final": final_metrics(outcome.evals),
        "params_sha256": trees.digest(outcome.models) if outcome.models else None,
        "seconds": _seconds(outcome),
        "staleness": experiment.strategy.staleness(staleness),
        "versions": versions(),
    }
    if experiment.task.model.is_language and (loss := summary["final"]["test_loss"]) is not None:
        summary["final"]["test_perplexity"] = math.exp(min(loss, MAX_LOSS))
    if experiment.task.model.stateful_apply is not None:
        summary["model_state"] = experiment.task.model.state
    if num_replaced := sum(report.num_replaced for report in outcome.reports):
        summary["skipped_updates"] = num_replaced
    if outcome.machines:
        summary["machines"] = outcome.machines
    if outcome.remarks:
        summary["remarks"] = outcome.remarks
    if len(finals) > 1:
        summary["models"] = [{name: row[name] for name in ("model", *FINAL)} for row in finals]
    if outcome.error is not None:
        summary["error"] = {"type": type(outcome.error).__name__, "message": str(outcome.error)}
    summary |= experiment.strategy.summarize(scenario.world_size, rows)
    plain: dict[str, Any] = finite(summary)
    return plain


def _status(error: Exception | None) -> Status:
    if error is None:
        return "completed"
    return "stopped" if isinstance(error, Interrupted) else "failed"


def _ended_by(experiment: Experiment, outcome: Outcome, steps: int) -> str:
    """Return the key of the scenario that says why a run that has completed went no further."""
    schedule = experiment.task.schedule
    if schedule.is_target_met(outcome.evals):
        return "target_accuracy"
    if steps < schedule.last_step:
        return "max_time"
    return "max_steps" if schedule.last_step == experiment.scenario.max_steps else "epochs"


def _finals(evals: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the rows of the last evaluation."""
    return [row for row in evals if row["step"] == evals[-1]["step"]]


def final_metrics(evals: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """Return what the last evaluation has found, of the best model if there are several."""
    best = max(_finals(evals), key=_merit, default=dict.fromkeys(FINAL))
    return {name: best[name] for name in FINAL}


def _merit(row: dict[str, Any]) -> tuple[float, float]:
    """Rank a model by its test accuracy, then by its training loss; one that diverged comes last."""
    accuracy, loss = row["test_accuracy"], row["train_loss"]
    return -1.0 if accuracy is None else accuracy, -loss if math.isfinite(loss) else -math.inf


def finite(value: Any) -> Any:
    """Return plain data with null in place of NaN and infinities, which JSON does not know."""
    if isinstance(value, dict):
        return {key: finite(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [finite(item) for item in value]
    return None if isinstance(value, float) and not math.isfinite(value) else value


def _bytes(outcome: Outcome) -> dict[str, Any]:
    told, lost = {report.rank: report.sent_nbytes for report in outcome.reports}, outcome.lost_nbytes
    sent = [told.get(rank, 0) + lost.get(rank, 0) for rank in sorted(told | lost)]
    return {
        "sent": sent,
        "total": sum(sent),
        "payload_total": sum(report.payload_nbytes for report in outcome.reports),
        "control_total": sum(report.control_nbytes for report in outcome.reports),
        "relay_total": sum(report.relay_nbytes for report in outcome.reports),
    }


def _links(outcome: Outcome) -> dict[str, Any]:
    """Return the busiest links, those of equal utilisation by what they carried."""
    busiest = sorted(outcome.links, key=lambda link: (-link.utilisation, -link.nbytes))[:MAX_LINKS]
    return {link.name: {"nbytes": link.nbytes, "utilisation": link.utilisation} for link in busiest if link.nbytes}


def _seconds(outcome: Outcome) -> dict[str, float]:
    """Return the mean over ranks of the seconds spent on each activity; they add up to a rank's time."""
    num = max(1, len(outcome.reports))
    return {name: math.fsum(report.seconds[name] for report in outcome.reports) / num for name in ACTIVITIES}


def versions() -> dict[str, str]:
    """Return the versions that a result may depend on."""
    names = ("jax", "jaxlib", "numpy", "optax", "simpy")
    installed = {name: metadata.version(name) for name in names}
    return {
        "psgdsim": __version__,
        "python": platform.python_version(),
        **installed,
        "platform": platform.platform(),
    }
