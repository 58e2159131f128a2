"""`psgdsim fidelity`: compare simulated and measured times."""

from __future__ import annotations

import math
import statistics
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from psgdsim.base.errors import PsgdsimError, format_count
from psgdsim.base.grouping import group_pairs
from psgdsim.base.output.display import TextTable
from psgdsim.cli.output import StreamingTable, page, print_json, print_message, show
from psgdsim.cli.scenarios import SCENARIO_HELP, AsJson, OverridesOption

if TYPE_CHECKING:
    from psgdsim.report.fidelity import Outcome
    from psgdsim.report.fidelity.pairs import Comparison, Emulation, Quantity
    from psgdsim.report.fidelity.suite import Cell

_EMULATION_PHRASES = {
    "none": "on the machines as they are",
    "user": "emulated in user space",
    "kernel": "on the kernel's links",
}

_SUITE_COLUMNS = {"strategy, workers, network": 18, "simulated": 9, "real": 9}
_SUITE_COLUMNS |= dict.fromkeys(("error", "spread", "time", "loss", "bytes"), 6)
"""The columns of the suite's table, and their widths."""


def fidelity(
    file: Annotated[Path | None, typer.Argument(metavar="[FILE]", help=SCENARIO_HELP)] = None,
    *,
    suite: Annotated[bool, typer.Option("--suite", help="Eight strategies on three networks; takes minutes.")] = False,
    published: Annotated[
        bool, typer.Option("--published", help="What others have measured; takes about two minutes.")
    ] = False,
    repeat: Annotated[
        int | None, typer.Option(min=1, help="Number of real runs (default: 3; in the suite 1); in a sweep, of seeds.")
    ] = None,
    emulate: Annotated[
        Literal["user", "kernel", "none"] | None,
        typer.Option(help="How real runs obey the scenario (default: user); none for a calibrated scenario."),
    ] = None,
    hosts: Annotated[Path | None, typer.Option(metavar="FILE", help="Run on the machines in this file.")] = None,
    overrides: OverridesOption = None,
    out: Annotated[Path | None, typer.Option(metavar="DIR", help="Keep the runs in this folder.")] = None,
    as_json: AsJson = False,
) -> None:
    """Compare simulated times with measured ones.

    Runs one scenario or a suite of scenarios in both modes, or compares simulations with published measurements.
    For a sweep with --hosts, calibrates the machines, and plots the simulated and measured speed-ups.
    """
    chosen = [name for name, value in (("FILE", file), ("--suite", suite), ("--published", published)) if value]
    if len(chosen) != 1:
        got = " and ".join(chosen) or "none of them"
        raise PsgdsimError(f"fidelity: expected one of FILE, --suite and --published; got {got}")
    unused: dict[str, object] = {} if file else {"--hosts": hosts, "--set": overrides}
    unused |= {"--repeat": repeat, "--emulate": emulate, "--out": out} if published else {}
    if odd := [name for name, value in unused.items() if value]:
        raise PsgdsimError(f"{odd[0]}: goes with a scenario; got it with {chosen[0]}")
    if published:
        _compare_published(as_json=as_json)
    elif file is None:
        _run_suite(emulate, repeat or 1, out, as_json=as_json)
    elif hosts is not None and emulate in (None, "none") and _is_sweep(file, overrides or []):
        _compare_sweep(file, hosts, overrides or [], repeat, out, as_json=as_json)
    else:
        from psgdsim.report.fidelity.pairs import compare

        comparison = compare(
            file,
            repeat=repeat or 3,
            emulate=emulate,
            overrides=overrides or [],
            hosts=hosts,
            out=out,
            announce=print_message,
        )
        if as_json:
            print_json(_comparison_json(comparison))
        else:
            _print_comparison(comparison)


# --- a sweep on machines --------------------------------------------------------------------------------------


def _is_sweep(file: Path, overrides: Sequence[str]) -> bool:
    from psgdsim.runs.sweeps.arguments import parse_axes
    from psgdsim.runs.sweeps.plan import is_sweep
    from psgdsim.scenario.sweep import read_assignments

    return is_sweep(file, parse_axes(read_assignments(overrides), ()))


def _compare_sweep(
    file: Path, hosts: Path, overrides: Sequence[str], seeds: int | None, out: Path | None, *, as_json: bool
) -> None:
    from psgdsim.report.fidelity.curves import compare_curves
    from psgdsim.scenario.sweep import read_assignments

    curves = compare_curves(
        file, read_assignments(overrides), hosts=hosts, seeds=seeds, out=out, announce=print_message
    )
    if as_json:
        print_json(curves.document())
    else:
        typer.echo(curves.text(page()))
    if curves.failures:
        raise PsgdsimError(f"{curves.folder}: some runs have failed; the same command repeats only those")


# --- one scenario ---------------------------------------------------------------------------------------------


def _format_percent(part: float, sign: str = "") -> str:
    return f"{part:{sign}.1%}" if math.isfinite(part) else "-"


def _format_number(value: float, unit: str) -> str:
    if not math.isfinite(value):
        return "-"
    return f"{value:{',.0f' if value >= 1000 else '.4g'}} {unit}".rstrip()


def _quantity_cells(quantity: Quantity) -> tuple[str, str, str, str]:
    """Return the simulated and the real value, the error, and the spread of the real runs."""
    predicted, measured = (_format_number(value, quantity.unit) for value in (quantity.predicted, quantity.measured))
    return predicted, measured, _format_percent(quantity.error, "+"), _format_percent(quantity.spread)


def _numeric_table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> TextTable:
    return TextTable(head, rows, right=range(1, len(head)))


def _bytes_verdict(comparison: Comparison) -> str:
    nbytes = comparison.quantities["bytes"]
    return "equal" if set(nbytes.measurements) == {nbytes.predicted} else "differ"


def _print_comparison(comparison: Comparison) -> None:
    num = len(comparison.quantities["time"].measurements)
    verdicts = {"bytes": _bytes_verdict(comparison)}
    rows = [
        (name, *_quantity_cells(quantity), verdicts.get(name, "")) for name, quantity in comparison.quantities.items()
    ]
    show(f"a simulation beside {format_count(num, 'real run')}, {_EMULATION_PHRASES[comparison.emulation]}", "")
    show(_numeric_table(("", "simulated", "real", "error", "spread", ""), rows))
    if _bytes_verdict(comparison) != "equal" and not comparison.is_lock_step:
        show("ranks run freely here: how many messages there are depends on who comes first")
    distances = [
        (name, _format_percent(distance.simulated), _format_percent(distance.repeated))
        for name, distance in comparison.distances.items()
    ]
    show("", _numeric_table(("distance", "to simulation", "among real"), distances))
    ranks = [(str(rank), *map(_format_pair, seconds.values())) for rank, seconds in enumerate(comparison.ranks)]
    show("", "seconds, simulated / real", _numeric_table(("rank", *comparison.ranks[0]), ranks))


def _format_pair(seconds: Quantity) -> str:
    return f"{seconds.predicted:.3f} / {seconds.measured:.3f}"


def _quantity_json(quantity: Quantity) -> Any:
    from psgdsim.runs.results.summary import replace_nonfinite

    return replace_nonfinite(
        quantity._asdict() | {name: getattr(quantity, name) for name in ("measured", "error", "spread")}
    )


def _comparison_json(comparison: Comparison) -> dict[str, Any]:
    from psgdsim.runs.results.summary import replace_nonfinite

    return {
        "emulation": comparison.emulation,
        "quantities": {name: _quantity_json(quantity) for name, quantity in comparison.quantities.items()},
        "distances": {name: replace_nonfinite(distance._asdict()) for name, distance in comparison.distances.items()},
        "ranks": [{name: _quantity_json(quantity) for name, quantity in rank.items()} for rank in comparison.ranks],
        "remarks": comparison.remarks,
    }


# --- the suite ------------------------------------------------------------------------------------------------


def _run_suite(emulate: Emulation | None, repeat: int, out: Path | None, *, as_json: bool) -> None:
    from psgdsim.report.fidelity import suite
    from psgdsim.report.fidelity.calibration import this_machine, today

    say, emulation = partial(show, err=as_json), emulate or "user"
    say(f"{today()}, {this_machine()}; the median step, the error of the whole time, the area between loss curves")
    table = StreamingTable(
        list(_SUITE_COLUMNS), list(_SUITE_COLUMNS.values()), right=range(1, len(_SUITE_COLUMNS)), err=as_json
    )
    errors: dict[str, list[float]] = {}
    rows = []
    for cell, comparison in suite.compare_cells(suite.cells(emulate), emulation, repeat, out):
        table.add(*_suite_row(cell, comparison))
        errors.setdefault(cell.group, []).append(abs(comparison.quantities["step, median"].error))
        rows.append({"name": cell.name, **cell._asdict(), **_comparison_json(comparison)})
    say("")
    medians = {group: statistics.median(values) for group, values in errors.items()}
    for group, values in errors.items():
        say(f"{group}: median error {medians[group]:.1%}, largest {max(values):.1%}, of {len(values)}")
    plain: dict[str, Any] = {"cells": rows, "median_errors": medians}
    if emulation != "none":
        checked = suite.check_what_if(emulation)
        predicted, measured, error, _ = _quantity_cells(checked)
        say(f"what if ring-4-star had {suite.WHAT_IF}: predicted {predicted}, real {measured}, error {error}")
        plain["what_if"] = _quantity_json(checked)
    if as_json:
        print_json(plain)


def _suite_row(cell: Cell, comparison: Comparison) -> tuple[str, ...]:
    step, time = comparison.quantities["step, median"], _format_percent(comparison.quantities["time"].error, "+")
    loss = _format_percent(comparison.distances["loss against seconds"].simulated)
    return cell.name, *_quantity_cells(step), time, loss, _bytes_verdict(comparison)


# --- what others have measured --------------------------------------------------------------------------------


def _compare_published(*, as_json: bool) -> None:
    from psgdsim.report import fidelity as rows

    outcomes = rows.simulate(rows.published())
    if as_json:
        print_json([_outcome_json(outcome) for outcome in outcomes])
        return
    sources = group_pairs((outcome.measurement.source, outcome) for outcome in outcomes)
    head = ("measured", "simulated", "error", "perfect", "what")
    show(TextTable(head, [_published_row(outcome) for outcome in outcomes], right=range(4)))
    show("", "Absolute errors by source. `perfect` assumes perfect scaling, where communication is free.")
    head = ("rows", "median", "largest", "perfect, median", "measured by")
    show(TextTable(head, [(*_error_summary(group), source) for source, group in sources.items()], right=range(4)))


def _published_row(outcome: Outcome) -> tuple[str, ...]:
    perfect = "-" if outcome.perfect_error is None else f"{outcome.perfect_error:+.1%}"
    times = (f"{seconds:.3f} s" for seconds in (outcome.measurement.seconds, outcome.simulated))
    return *times, f"{outcome.error:+.1%}", perfect, outcome.measurement.what


def _error_summary(outcomes: list[Outcome]) -> tuple[str, ...]:
    errors = [abs(outcome.error) for outcome in outcomes]
    perfect = [abs(outcome.perfect_error) for outcome in outcomes if outcome.perfect_error is not None]
    baseline = _format_percent(statistics.median(perfect or [math.nan]))
    return str(len(errors)), f"{statistics.median(errors):.1%}", f"{max(errors):.1%}", baseline


def _outcome_json(outcome: Outcome) -> dict[str, Any]:
    measurement = outcome.measurement
    return {
        "what": measurement.what,
        "measured_s": measurement.seconds,
        "simulated_s": outcome.simulated,
        "error": outcome.error,
        "perfect_scaling_s": measurement.perfect,
        "perfect_scaling_error": outcome.perfect_error,
        "source": measurement.source,
        "scenario": measurement.scenario,
    }
