"""The summary of a run: the content of `summary.json`."""

from __future__ import annotations

import math
import platform
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache
from importlib import metadata
from itertools import takewhile
from typing import Any, Final, Literal

from psgdsim._version import __version__
from psgdsim.base.arrays import trees
from psgdsim.base.errors import Interrupted, RunError, error_notes
from psgdsim.core.metrics.base import ERROR_KEY, WORKERS_KEY, metric_values, result_metrics, result_models
from psgdsim.core.trace import Outcome
from psgdsim.data.report import describe_dataset
from psgdsim.data.sites.report import site_entries
from psgdsim.runs.results.assumed import assumed_costs
from psgdsim.runs.results.lost_workers import lost_workers
from psgdsim.runs.results.mean_step import mean_step
from psgdsim.runs.results.private import count_simulated_repeats, privacy_entries
from psgdsim.runs.results.progress import count_samples, used_gradients
from psgdsim.runs.results.remarks import remark_entries
from psgdsim.runs.results.traffic import traffic_entries
from psgdsim.scenario.building.device_memory import device_memory
from psgdsim.scenario.building.schedule import limit_key
from psgdsim.scenario.experiment import Experiment

RunStatus = Literal["running", "completed", "stopped", "failed", "killed"]
"""A run's status: running; ended by the scenario, the user or an error; or killed before reporting."""

EVAL_COLUMNS: Final = ("time", "step", "model", "train_loss", "test_loss", "test_accuracy")
WORKER_COLUMNS: Final = ("time", "step", "model", "worker", "samples")
CLIENT_COLUMN: Final = "client"
FINAL_METRICS: Final = ("train_loss", "test_loss", "test_accuracy")

MAX_LOSS: Final = 700.0
"""The cap on the loss when computing perplexity, which would otherwise overflow."""

MAX_LINKS: Final = 20
"""The number of links, the busiest first, that the summary lists."""


def initial_entries(
    experiment: Experiment, mode: str, steps: int = 0, staleness: Mapping[float, float] | None = None
) -> dict[str, Any]:
    """Return the summary entries that are known before a run starts.

    Args:
        experiment: the experiment.
        mode: `sim` or `real`.
        steps: the number of steps, once the run has ended.
        staleness: likewise, the number of gradients for each staleness.
    """
    scenario, num_servers = experiment.scenario, experiment.strategy.num_servers
    measures = experiment.task.measures
    num_models = len(experiment.strategy.models.seed_offsets(scenario.world_size))
    num_updates = experiment.strategy.steps.num_full_updates(scenario.world_size, steps, staleness or {})
    period = _model_period(experiment, steps)
    goals, positives = measures.goals, measures.positive_classes
    return {
        "mode": mode,
        "scenario": scenario.name,
        "seed": scenario.seed,
        "world_size": scenario.world_size,
        **({"num_servers": num_servers} if num_servers else {}),
        **({"num_models": num_models} if num_models > 1 else {}),
        **({"updates_per_step": num_updates} if num_updates != 1 else {}),
        **({"model_period": period} if period != 1 else {}),
        **({"metrics": goals} if goals else {}),
        **privacy_entries(experiment),
        **({"positive_classes": positives} if positives else {}),
        **_timed_as_entries(experiment),
        **_memory_entries(experiment),
    }


def _assumed_entry(experiment: Experiment, mode: str, outcome: Outcome) -> dict[str, Any]:
    is_timed = mode == "sim" or experiment.scenario.real.emulate != "none"
    assumed = assumed_costs(experiment, outcome) if is_timed else {}
    return {"assumed": assumed} if assumed else {}


def _timed_as_entries(experiment: Experiment) -> dict[str, Any]:
    large = experiment.large
    return {} if large is None else {"timed_as": large.summary(experiment.task), "metrics_of": "the small model"}


def _memory_entries(experiment: Experiment) -> dict[str, Any]:
    """Return the bytes on each device of a large model, and the device's capacity if known."""
    if experiment.scenario.timed_as is None and not experiment.has_sized_model:
        return {}
    memory, device = experiment.memory, experiment.compute.device
    capacity = round(device.memory) if device and device.memory else None
    return {"device_memory": {**memory._asdict(), "total": memory.total, "capacity": capacity}}


def _model_period(experiment: Experiment, steps: int) -> int:
    if experiment.changes_between_steps:
        return 0
    return experiment.task.schedule.model_period(steps) if experiment.task.model.facts.has_values else 1


def summarize(
    experiment: Experiment, mode: str, outcome: Outcome, wall: float, compiling: float | None = None
) -> dict[str, Any]:
    """Return the content of `summary.json`.

    Args:
        experiment: the experiment.
        mode: `sim` or `real`.
        outcome: the driver's result.
        wall: the wall time from the validated scenario to the results [s].
        compiling: the part of `wall` spent compiling [s], or None if unknown.
    """
    scenario = experiment.scenario
    rows = outcome.rows
    steps = experiment.num_steps(rows)
    repeated_rounds = count_simulated_repeats(experiment, outcome)
    finals = last_evaluation(outcome.evals)
    samples = count_samples(experiment, outcome, steps, max(1, len(finals), len(outcome.models)))
    staleness: Counter[int | float] = Counter()
    for report in outcome.reports:
        staleness.update(report.staleness if report.rank < scenario.world_size else {})
    summary: dict[str, Any] = {
        "status": _status_from_error(outcome.error),
        **initial_entries(experiment, mode, steps, used_gradients(outcome, scenario.world_size)),
        **_engine_entries(outcome),
        "data": describe_dataset(experiment.task.dataset),
        **_site_entries(experiment, finals),
        "steps": steps,
        "samples": samples,
        **({"ended_by": _ended_by(experiment, outcome, steps)} if outcome.error is None else {}),
        "time_s": outcome.time,
        **(_late_target_entry(experiment, outcome, steps) if mode == "real" else {}),
        **_assumed_entry(experiment, mode, outcome),
        **mean_step(experiment, outcome, steps),
        "wall_s": wall,
        "compile_s": compiling,
        **traffic_entries(experiment, mode, outcome),
        "links": _busiest_links(outcome),
        "final": final_metrics(outcome.evals),
        **_scored_rank_entry(experiment, outcome),
        "params_sha256": trees.digest(outcome.models) if outcome.models else None,
        "seconds": experiment.mean_seconds(outcome, range(experiment.num_ranks)),
        **_server_entries(experiment, outcome),
        "staleness": experiment.strategy.staleness(staleness),
        **_recovery_entries(experiment, outcome, steps, samples),
        **lost_workers(experiment, outcome, steps),
        "versions": software_versions(),
    }
    if experiment.task.model.facts.is_language and (loss := summary["final"]["test_loss"]) is not None:
        summary["final"]["test_perplexity"] = math.exp(min(loss, MAX_LOSS))
    summary |= _model_entries(experiment)
    summary |= _parameter_counts(experiment) | _ring_comparison(experiment, summary)
    summary |= privacy_entries(experiment, steps, repeated_rounds)
    if num_replaced := sum(report.num_replaced for report in outcome.reports):
        summary["skipped_updates"] = num_replaced
    if outcome.machines:
        summary["machines"] = outcome.machines
    if outcome.devices:
        summary["devices"] = outcome.devices
    summary |= remark_entries(outcome.warnings)
    if len(finals) > 1:
        summary["models"] = [{"model": row["model"], **metric_values(row)} for row in finals]
    if outcome.error is not None:
        summary["error"] = _error_entry(outcome.error)
    summary |= experiment.strategy.summarize(scenario.world_size, rows)
    plain: dict[str, Any] = replace_nonfinite(summary)
    return plain


def _late_target_entry(experiment: Experiment, outcome: Outcome, steps: int) -> dict[str, Any]:
    """Return when a run reached its target, if it trained on while that step was being evaluated."""
    schedule = experiment.task.schedule
    if experiment.strategy.is_lock_step or not schedule.has_target:
        return {}
    first = next((row for row in outcome.evals if schedule.is_target_met([row])), None)
    if first is None or first["step"] >= steps:
        return {}
    return {"target_reached": {"step": first["step"], "time_s": first["time"]}}


def _site_entries(experiment: Experiment, finals: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """Return each site's samples, and its scores of the model that `final` describes."""
    dataset = experiment.task.dataset
    if not dataset.sites:
        return {}
    table = finals[result_models(finals)[0]].get(WORKERS_KEY, {}) if finals else {}
    sites = site_entries(dataset.agreement)
    for rank, entry in enumerate(sites.values()):
        entry["final"] = {name: values[rank] for name, values in table.items() if name != "samples"}
    return {"sites": sites}


def _scored_rank_entry(experiment: Experiment, outcome: Outcome) -> dict[str, int]:
    """Return the rank whose models a run's last evaluation has scored; a mean model belongs to no rank."""
    if not outcome.evals or experiment.task.measures.scores_mean:
        return {}
    members = () if outcome.membership is None else outcome.membership.members
    return {"scored_rank": min(members, default=experiment.timed_ranks(outcome.reports)[0])}


def _server_entries(experiment: Experiment, outcome: Outcome) -> dict[str, Any]:
    """Return the entries that only a run with servers has."""
    if not experiment.strategy.num_servers:
        return {}
    # A worker that its server has dismissed does not wait for a straggler's last gradient.
    seconds = experiment.mean_seconds(outcome, range(experiment.world_size), is_cut=experiment.is_server_driven)
    entries: dict[str, Any] = {"worker_seconds": seconds}
    if (server := experiment.leading_server(outcome.reports)) is not None:
        entries["leading_server"] = server
    return entries


def _engine_entries(outcome: Outcome) -> dict[str, Any]:
    """Return the entries that describe how a run was simulated; empty for a real run."""
    if outcome.engine is None:
        return {}
    return {"engine": outcome.engine, "ways": outcome.ways}


def _error_entry(error: RunError) -> dict[str, Any]:
    kind = Interrupted if isinstance(error, Interrupted) else type(error)  # the message names the signal
    entries: dict[str, Any] = {"type": kind.__name__, "message": str(error)}
    if notes := error_notes(error):
        entries["notes"] = notes
    return entries


def _recovery_entries(experiment: Experiment, outcome: Outcome, steps: int, samples: int) -> dict[str, Any]:
    """Return the entries on the cost of faults and checkpoints, and on availability traces."""
    history = outcome.membership
    fault_free = outcome.calm
    entries = dict[str, Any]()
    if history is not None:
        rows = experiment.task.rows(experiment.world_size)
        entries["membership"] = membership = history.summary(rows)
        entries |= {"committed_samples": history.samples(rows), "efficiency": membership["efficiency"]}
    elif fault_free is not None and outcome.time:
        usual = count_samples(experiment, fault_free, steps, max(1, len(outcome.models)))
        if usual:  # private rounds may all draw no client
            entries |= {"committed_samples": samples, "efficiency": samples / outcome.time * fault_free.time / usual}
    if lines := [line for fault in experiment.faults for line in fault.lines()]:
        entries["availability"] = [line.removeprefix("availability: ") for line in lines]
    if outcome.restarts is not None:
        entries["lost_steps"] = sum(restart.lost_steps for restart in outcome.restarts)
        entries["restarts"] = [restart._asdict() for restart in outcome.restarts]
    return entries


def _parameter_counts(experiment: Experiment) -> dict[str, Any]:
    model = experiment.task.model.setup.prepared
    return {} if model is None else {"parameters": {"trained": model.num_trained, "frozen": model.num_frozen}}


def _status_from_error(error: RunError | None) -> RunStatus:
    if error is None:
        return "completed"
    return "stopped" if isinstance(error, Interrupted) else "failed"


def _ended_by(experiment: Experiment, outcome: Outcome, steps: int) -> str:
    """Return the scenario key of the stop rule that ended a completed run, or the kind of the fault that did."""
    schedule = experiment.task.schedule
    if schedule.is_target_met(outcome.evals):
        return "target_accuracy" if schedule.target is None else "target"
    if schedule.is_stalled(outcome.evals):
        return "patience"
    if steps < schedule.last_step:
        return "max_time" if schedule.max_time == experiment.scenario.max_time else "availability"
    return limit_key(experiment.scenario, schedule)


def last_evaluation(evals: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the rows of the last evaluation."""
    last_step = evals[-1]["step"] if evals else None
    return list(takewhile(lambda row: row["step"] == last_step, reversed(evals)))[::-1]


def final_metrics(evals: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """Return the metrics of the last evaluation."""
    return result_metrics(last_evaluation(evals)) if evals else dict.fromkeys(FINAL_METRICS)


def eval_rows(evals: Iterable[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    """Return the rows of `evals.csv`."""
    return ({name: value for name, value in row.items() if name not in (WORKERS_KEY, ERROR_KEY)} for row in evals)


def worker_rows(evals: Iterable[dict[str, Any]], clients: Sequence[str] = ()) -> Iterator[dict[str, Any]]:
    """Yield the rows of `worker_evals.csv`; `clients` has each worker's client name, if any."""
    for row in evals:
        start, table = {name: row[name] for name in ("time", "step", "model")}, row.get(WORKERS_KEY, {})
        for worker, values in enumerate(zip(*table.values(), strict=True)):
            name = {CLIENT_COLUMN: clients[worker]} if clients else {}
            yield {**start, "worker": worker, **name, **dict(zip(table, values, strict=True))}


def replace_nonfinite(value: Any) -> Any:
    """Replace NaN and infinities, which JSON cannot represent, with None in plain data."""
    if isinstance(value, dict):
        return {key: replace_nonfinite(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [replace_nonfinite(item) for item in value]
    return None if isinstance(value, float) and not math.isfinite(value) else value


def _model_entries(experiment: Experiment) -> dict[str, Any]:
    """Return how the model's state was treated, and which of its own functions have replaced psgdsim's."""
    model = experiment.task.model
    entries = {
        "model_state": "recomputed" if model.recomputes_state else model.stateful_apply is not None and model.state,
        "own_aggregate": model.server_rule is not None,
        "scores_clients": model.scores_clients,
    }
    return {key: value for key, value in entries.items() if value}


def _ring_comparison(experiment: Experiment, summary: Mapping[str, Any]) -> dict[str, Any]:
    """Return a run's computation and its tensor bytes on the links, relative to a plain ring per model and step."""
    redundancy = float(experiment.redundancy)
    if redundancy <= 1:
        return {}
    gradient_nbytes = device_memory(experiment.clock_task, None, experiment.world_size).gradients
    num_rings = summary["steps"] * summary.get("num_models", 1)
    ring_nbytes = num_rings * 2 * (experiment.world_size - 1) * gradient_nbytes
    # A run that ends early may have sent a part of its next step.
    is_comparable = ring_nbytes > 0 and summary["status"] == "completed"
    counts = summary["bytes"]
    # The copies of a multicast cross links too. A relay is one more receiver, but a switch is not.
    sent, copies = counts["total"], counts["relay_total"]
    carried = sent + copies if experiment.topology.multicast == "relay" else max(sent, copies)
    payload_nbytes = counts["payload_total"] * (carried / max(1, sent))
    comparison = {
        "computation_ratio": redundancy,
        "bytes_ratio": payload_nbytes / ring_nbytes if is_comparable else None,
        "ring_payload_total": ring_nbytes,
    }
    return {"versus_ring": comparison}


def redundancy_factor(summary: Mapping[str, Any]) -> float:
    """Return the mean number of workers that computed each sample of a run; 1 if not in the summary."""
    return float(summary.get("versus_ring", {}).get("computation_ratio", 1))


def _busiest_links(outcome: Outcome) -> dict[str, Any]:
    """Return the busiest links; ties in utilisation are broken by bytes carried."""
    busiest = sorted(outcome.links, key=lambda link: (-link.utilisation, -link.nbytes))[:MAX_LINKS]
    return {link.name: {"nbytes": link.nbytes, "utilisation": link.utilisation} for link in busiest if link.nbytes}


def software_versions() -> dict[str, str]:
    """Return the versions that a result may depend on."""
    return {
        "psgdsim": __version__,
        "python": platform.python_version(),
        **{name: _installed_version(name) for name in ("jax", "jaxlib", "numpy", "optax", "simpy")},
        "platform": platform.platform(),
    }


@cache
def _installed_version(package: str) -> str:
    return metadata.version(package)
