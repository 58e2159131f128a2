"""Plots of runs and sweeps: a curve or a bar for each setting."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from psgdsim.base.errors import PsgdsimError, name_hint, value_errors_as
from psgdsim.base.output.diagnostics import Diagnostic, with_code
from psgdsim.base.output.log import logger, printed_messages
from psgdsim.base.output.wording import cli_or_python
from psgdsim.base.units import TIME
from psgdsim.report import metrics
from psgdsim.report.compare.brief import shorten_run_labels
from psgdsim.report.compare.groups import (
    WORLD_SIZE,
    LabelledRun,
    LoadedRuns,
    SeedGroup,
    Source,
    group_runs,
    read_named_runs,
    source_folders,
    ungroup_runs,
    without_keys,
)
from psgdsim.report.compare.plans import single_plan_listing
from psgdsim.report.compare.ranking import GroupRanking, key_as_swept, split_groups
from psgdsim.report.compare.speedup import baseline_warnings, is_scaling
from psgdsim.report.compare.steps import short_round_notes
from psgdsim.report.compare.table import default_target, inherited_budget, parse_grouping_keys, resolve_options
from psgdsim.report.personal import default_metric
from psgdsim.report.plots import panels
from psgdsim.report.plots.files import save_plot
from psgdsim.report.plots.kinds import CURVE_KINDS, KINDS, PlotOptions, write_numbers
from psgdsim.report.plots.labels import label_panels
from psgdsim.report.plots.scaling import real_run_differences
from psgdsim.report.series import AXIS_LABELS
from psgdsim.runs.results.outputs import check_output
from psgdsim.scenario.keywords import explains_keywords

if TYPE_CHECKING:
    from matplotlib.axes import Axes

_KINDS_BY_OPTION: Final = {
    "target": (("target", "accuracy", "bytes"), "has none"),
    "over": (("target", "throughput"), "is not drawn over a setting"),
    "y": (("target", "workers", *CURVE_KINDS), "draws no metric; expected no kind, or bytes, target or workers"),
    "x": (("accuracy", "loss"), "has its own x axis; expected no kind, or accuracy or loss"),
    "log": (CURVE_KINDS, "chooses its own scales"),
    "until": (("timeline", "utilisation", "accuracy", "loss"), "has no time axis"),
    "all_models": (("speedup",), "is of one model; expected the kind speedup"),
    "csv": ([kind for kind in KINDS if KINDS[kind].numbers], "shows a table of the run folder; use that"),
}
"""The kinds that take an option, and the error for the others."""

_QUANTITIES: Final[Mapping[str, metrics.Quantity]] = {"steps": "step", **{name: name for name in AXIS_LABELS}}


@explains_keywords
def plot(
    *folders: Source,
    kind: str | None = None,
    target: float | None = None,
    over: str | None = None,
    title: str | None = None,
    ax: Axes | None = None,
    y: str | None = None,
    x: str | None = None,
    best_of: str | None = None,
    by: str | None = None,
    log: str | None = None,
    until: float | str | None = None,
    size: str | None = None,
    xlabel: str | None = None,
    ylabel: str | None = None,
    csv: str | os.PathLike[str] | None = None,
    all_models: bool = False,
    out: str | os.PathLike[str] | None = None,
) -> Axes:
    """Draw runs and sweeps.

    Args:
        folders: runs, sweeps, plans and comparisons, as results, as folders, or as lists of either.
        kind: `speedup` over ranks with a band of 95 % confidence over seeds, `accuracy` over time, `bytes` (accuracy
            over bytes), `loss` over time, `loss-bytes`, `target` (time to a test accuracy), `throughput` (samples
            per second), `breakdown` of worker time, `staleness`, or of a single run `timeline`, `utilisation` or
            `workers` (a metric for each worker). By default the metric if there is an `x`, else `target` if there is
            a target, else `speedup` if a method has several sizes and there is no `y` or `best_of`, else the metric.
            For a plan, the default is the time to the plan's target, over the varied setting. With simulated and real
            runs, `speedup` draws the real runs as points on the simulated curves.
        target: a test accuracy, or a value of `y`. `accuracy` and `bytes` mark the target with a line.
        over: the key of a setting such as `topology.bandwidth`, over whose values `target` and `throughput` are drawn;
            by default the number of ranks. Without a `kind` and a `target`, the plot shows the time to the scenario's
            target.
        title: above the axes.
        ax: where to draw; by default on a new figure.
        y: a column of `evals.csv` or `steps.csv`, drawn instead of the accuracy or the loss.
        x: `time`, `steps`, `samples`, `bytes` or `epsilon`. With `x`, `y`, `best_of` or `by`, a curve is the mean over
            the seeds with a band for the range; otherwise, a curve is the median run.
        best_of: a key such as `optimizer.learning_rate`; each setting is drawn at its best value of this key, by the
            time to the target, or to the target that ends the runs, or else by the final value of the metric.
        by: a key such as `topology.bandwidth`; each value gets a panel.
        log: the logarithmic axes of a metric's curves: `x`, `y` or `xy`.
        until: the end of the time axis, such as `"2 s"`; a number is in seconds.
        size: `column` or `page`, the widths in a paper of two columns, with fonts to match.
        xlabel: the label of the x axis, instead of the default.
        ylabel: likewise.
        csv: a file for the plotted numbers.
        all_models: whether `speedup` adds up the samples of all models that a run trains; by default only one model
            counts.
        out: a file for the plot: `.svg`, `.pdf` or `.png`.

    Returns:
        The axes; of several panels, the first.

    Raises:
        PsgdsimError: there is no such kind, or the runs do not suit the kind.
    """
    sources = source_folders(folders)
    if kind is None and len(sources) > 1 and isinstance(sources[-1], str) and _is_kind(sources[-1]):
        kind = str(sources.pop())  # as in `runs.plot("speedup")`
    if kind is None and ax is None:
        target, y, best_of, by = resolve_options(folders, (target, y, best_of, by))
    if kind is None and not any((target, x, y, best_of, by, over)) and (plan := single_plan_listing(sources)):
        target, y, over = plan.target, plan.metric, plan.varied_key
    until = _parse_until(until)
    metrics.check_target(target, y)
    _check_layout(x, log, until, size, has_axes=ax is not None, has_panels=by is not None)
    reading = read_named_runs(sources).log_provenance()._replace(budget=inherited_budget(folders))
    over = over and key_as_swept(over, reading.runs)
    y, target = _resolve_target(reading.runs, kind, over, y, target)
    is_default = kind is None
    x = x or _default_x(reading.runs, kind, target)
    kind = kind or default_kind(reading.runs, target=target, x=x, y=y, best_of=best_of, all_models=all_models)
    options = {"target": target, "over": over, "y": y, "x": x, "log": log, "until": until, "csv": csv}
    _check_options(kind, options | {"all_models": all_models or None})
    tuned, within = parse_grouping_keys(reading.runs, best_of, by)
    if csv is None:  # a CSV file needs all settings as columns
        reading = shorten_run_labels(
            reading, [*tuned, *within, *([over or WORLD_SIZE] if kind in _KINDS_BY_OPTION["over"][0] else [])]
        )
    if is_default and kind == "accuracy" and not any((y, x, best_of)) and _have_one_evaluation(reading.runs):
        y = metrics.first_metric([run.result for run in reading.runs], ["loss"])  # other metrics would be single dots
    metric = y or _metric_for_kind(reading.runs, kind, is_free=is_default and target is None)
    if metric is not None and kind != "workers":
        metrics.require_metric(
            [run.result for run in reading.runs], metric, cli_or_python("--kind loss or loss-bytes", 'kind="loss"')
        )
    with printed_messages():
        seed_groups = _select_best_groups(reading, tuned, metric, target) if tuned else group_runs(reading.runs)
        parts = split_groups(seed_groups, within)
        _log_estimates(reading.runs, kind, x)
        if kind == "speedup":
            parts = _speedup_panels(parts, ungroup_runs(seed_groups, *tuned, *within))
    request = PlotOptions(
        metric, _QUANTITIES[x or CURVE_KINDS.get(kind, "time")], target, over, log or "", until,
        has_bands=is_default or any(option is not None for option in (x, y, best_of, by)),
        runs=ungroup_runs(seed_groups, *tuned, *within), all_models=all_models,
    )  # fmt: skip
    runs = {label: ungroup_runs(part, *tuned, *within) for label, part in parts.items()}
    axes = panels.draw(KINDS[kind], runs, request, title, ax, size)
    label_panels([axes] if by is None else axes.figure.axes, xlabel, ylabel, is_own_figure=ax is None)
    if csv is not None:
        write_numbers(csv, KINDS[kind], parts, request, tuned, within)
    if out is not None:
        check_output(out)
        save_plot(axes, Path(out))
    return axes


def _log_estimates(runs: Sequence[LabelledRun], kind: str, x: str | None) -> None:
    """Log why the plotted numbers are not exact, if they are not."""
    results = [run.result for run in runs]
    notes = [*short_round_notes(results)] if kind in ("speedup", "throughput") else []
    if (x or CURVE_KINDS.get(kind)) in ("bytes", "samples"):
        notes += metrics.untraced_notes(results)
    for note in with_code("comparison-method", notes):
        logger.info(note)


def _parse_until(until: float | str | None) -> float | None:
    with value_errors_as(PsgdsimError, "until: "):
        return TIME.parse(until) if isinstance(until, str) else until


def _resolve_target(
    runs: Sequence[LabelledRun], kind: str | None, over: str | None, y: str | None, target: float | None
) -> tuple[str | None, float | None]:
    """Return the metric and the target; a plot over a setting defaults to the scenario's target."""
    if kind not in (None, "target") or over is None or target is not None:
        return y, target
    stop = metrics.scenario_target(run.result for run in runs)
    return stop if stop is not None and y in (None, stop[0]) else (y, None)


def _have_one_evaluation(runs: Sequence[LabelledRun]) -> bool:
    return all(len({*run.result.evals["step"].tolist()}) < 2 for run in runs)


def _is_kind(text: str) -> bool:
    return text in KINDS and not Path(text).exists()


def _default_x(runs: Sequence[LabelledRun], kind: str | None, target: float | None) -> str | None:
    """Return `steps` for real private runs, which record no times; otherwise None, for the kind's own axis."""
    if not metrics.has_protected(run.result for run in runs):
        return None
    if target is not None or kind not in (None, *CURVE_KINDS):
        raise PsgdsimError("a real private run records no times or bytes; draw a metric over steps or epsilon")
    return "steps" if kind is None else None


def default_kind(
    runs: Sequence[LabelledRun],
    *,
    target: float | None,
    x: str | None,
    y: str | None,
    best_of: str | None,
    all_models: bool,
) -> str:
    """Return the kind of plot that the other options ask for, or else the one that suits the runs."""
    if x is None and target is not None:
        return "target"
    if x is not None or y is not None or best_of is not None:
        return "accuracy"
    if all_models or is_scaling(runs):
        return "speedup"
    return "accuracy" if metrics.first_metric([run.result for run in runs]) else "breakdown"


def _speedup_panels(parts: dict[str, list[SeedGroup]], runs: Sequence[LabelledRun]) -> dict[str, list[SeedGroup]]:
    """Return the panels that have more than a baseline; log how real runs differ from the simulated curves."""
    if keys := real_run_differences(runs):
        text = f"the real runs are drawn on the simulated curves, although they differ in {', '.join(keys)}"
        logger.info(Diagnostic("unfair-comparison", text))
    for warning in with_code("no-baseline", baseline_warnings(runs)):
        logger.info(warning)
    curves = {
        label: part for label, part in parts.items() if any(group.runs[0].summary[WORLD_SIZE] > 1 for group in part)
    }
    return curves or parts


def _check_options(kind: str, options: Mapping[str, object]) -> None:
    """Raise `PsgdsimError` if the options do not fit the kind of plot."""
    if kind not in KINDS:
        raise PsgdsimError(f"kind: there is no plot {kind!r}; {name_hint(kind, KINDS)}")
    if kind == "target" and options["target"] is None:
        raise PsgdsimError("target: expected a test accuracy such as 0.9 for this plot; got none")
    for option, (kinds, why) in _KINDS_BY_OPTION.items():
        if options[option] is not None and kind not in kinds:
            raise PsgdsimError(f"{option}: a plot of {kind!r} {why}")


def _check_layout(
    x: str | None, log: str | None, until: float | None, size: str | None, *, has_axes: bool, has_panels: bool
) -> None:
    for option, value, valid in (("x", x, _QUANTITIES), ("log", log, ("x", "y", "xy")), ("size", size, panels.WIDTHS)):
        if value is not None and value not in valid:
            over = f"; {cli_or_python('--over', 'over=')} draws a target over a setting" if option == "x" else ""
            raise PsgdsimError(f"{option}: got {value!r}; {name_hint(value, valid)}{over}")
    if until is not None and (not until > 0 or x not in (None, "time")):
        raise PsgdsimError(f"until: expected a positive time on a time axis; got {until:g} s over {x or 'time'}")
    if has_axes and (has_panels or size is not None):
        raise PsgdsimError("ax: expected no axes with `by` or `size`, which make their own figure")


def _metric_for_kind(runs: Sequence[LabelledRun], kind: str, *, is_free: bool) -> str | None:
    """Return the default metric of a kind of plot; with `is_free`, the first metric that the runs have."""
    results = [run.result for run in runs]
    if kind in ("loss", "loss-bytes"):
        return default_metric(results, metrics.first_metric(results, metrics.LOSSES) or "test_loss")
    if kind in ("target", *CURVE_KINDS):
        return default_metric(results, (is_free and metrics.first_metric(results)) or "test_accuracy")
    return None


def _select_best_groups(
    reading: LoadedRuns, keys: Sequence[str], metric: str | None, target: float | None
) -> list[SeedGroup]:
    """Return each setting at its best values of `keys`, in sweep order, and log the choice."""
    results = [run.result for run in reading.runs]
    if target is None:
        stop_metric, target = default_target(reading, None, None)
        metric = stop_metric or metric or metrics.first_metric(results)
    ranking = GroupRanking(reading, metric, target)
    order = [group.settings for group in group_runs(reading.runs, *keys)]
    chosen = sorted(ranking.best_of(keys), key=lambda group: order.index(without_keys(group.settings, keys)))
    label = "time" if metric is None else metrics.metric_label(metric, results)
    criterion = (
        (f"{label} at {reading.budget}" if reading.budget else f"final {label}")
        if target is None
        else f"time to a {label} of {target:g}"
    )
    logger.info(
        Diagnostic("comparison-method", f"the best by {criterion}: {'; '.join(group.name for group in chosen)}")
    )
    for key in keys:
        for warning in with_code("untuned-setting", ranking.edge_warnings(chosen, key)):
            logger.info(warning)
    return chosen
