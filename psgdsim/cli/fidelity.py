"""`psgdsim fidelity`: compare simulated times with measured ones."""

from __future__ import annotations

import math
import statistics
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from psgdsim.base.display import Table
from psgdsim.base.errors import PsgdsimError
from psgdsim.cli.output import GrowingTable, page, print_json, print_message, show
from psgdsim.cli.scenarios import SCENARIO_HELP, AsJson, Overrides

if TYPE_CHECKING:
    from psgdsim.report.fidelity import Outcome
    from psgdsim.report.fidelity.pairs import Comparison, Emulation, Quantity
    from psgdsim.report.fidelity.suite import Cell

_HOW = {"none": "on the machines as they are", "user": "emulated in user space", "kernel": "on the kernel's links"}

_SUITE = {"strategy, workers, network": 18, "simulated": 9, "real": 9}
_SUITE |= dict.fromkeys(("error", "spread", "time", "loss", "bytes"), 6)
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
    overrides: Overrides = None,
    out: Annotated[Path | None, typer.Option(metavar="DIR", help="Keep the runs in this folder.")] = None,
    as_json: AsJson = False,
) -> None:
    """Compare simulated times with measured ones.

    Runs one scenario or a suite of scenarios in both modes, or compares simulations with published measurements.
    For a sweep with --hosts, it calibrates the machines, and draws the simulated speed-ups with the measured ones.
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
        _published(as_json=as_json)
    elif file is None:
        _suite(emulate, repeat or 1, out, as_json=as_json)
    elif hosts is not None and emulate in (None, "none") and _is_sweep(file, overrides or []):
        _curves(file, hosts, overrides or [], repeat, out, as_json=as_json)
    else:
        from psgdsim.report.fidelity.pairs import compare

        found = compare(
            file,
            repeat=repeat or 3,
            emulate=emulate,
            overrides=overrides or [],
            hosts=hosts,
            out=out,
            announce=print_message,
        )
        if as_json:
            print_json(_plain_comparison(found))
        else:
            _print_comparison(found)


# --- a sweep on machines --------------------------------------------------------------------------------------


def _is_sweep(file: Path, overrides: Sequence[str]) -> bool:
    from psgdsim.runs.sweeps.plan import is_sweep
    from psgdsim.runs.sweeps.run import axes_of
    from psgdsim.scenario.sweep import read_assignments

    return is_sweep(file, axes_of(read_assignments(overrides), ()))


def _curves(
    file: Path, hosts: Path, overrides: Sequence[str], seeds: int | None, out: Path | None, *, as_json: bool
) -> None:
    from psgdsim.report.fidelity.curves import compare_curves
    from psgdsim.scenario.sweep import read_assignments

    found = compare_curves(file, read_assignments(overrides), hosts=hosts, seeds=seeds, out=out, announce=print_message)
    if as_json:
        print_json(found.document())
    else:
        typer.echo(found.text(page()))
    if found.failures:
        raise PsgdsimError(f"{found.folder}: some runs have failed; the same command repeats only those")


# --- one scenario ---------------------------------------------------------------------------------------------


def _percent(part: float, sign: str = "") -> str:
    return f"{part:{sign}.1%}" if math.isfinite(part) else "-"


def _number(value: float, unit: str) -> str:
    if not math.isfinite(value):
        return "-"
    return f"{value:{',.0f' if value >= 1000 else '.4g'}} {unit}".rstrip()


def _cells(quantity: Quantity) -> tuple[str, str, str, str]:
    """Return the simulated and the real value, the error, and the spread of the real runs."""
    predicted, measured = (_number(value, quantity.unit) for value in (quantity.predicted, quantity.measured))
    return predicted, measured, _percent(quantity.error, "+"), _percent(quantity.spread)


def _numbers(head: Sequence[str], rows: Sequence[Sequence[str]]) -> Table:
    return Table(head, rows, right=range(1, len(head)))


def _bytes(found: Comparison) -> str:
    nbytes = found.quantities["bytes"]
    return "equal" if set(nbytes.measurements) == {nbytes.predicted} else "differ"


def _print_comparison(found: Comparison) -> None:
    num = len(found.quantities["time"].measurements)
    verdicts = {"bytes": _bytes(found)}
    rows = [(name, *_cells(quantity), verdicts.get(name, "")) for name, quantity in found.quantities.items()]
    show(f"a simulation beside {num} real run{'s' if num > 1 else ''}, {_HOW[found.emulation]}", "")
    show(_numbers(("", "simulated", "real", "error", "spread", ""), rows))
    if _bytes(found) != "equal" and not found.is_lock_step:
        show("ranks run freely here: how many messages there are depends on who comes first")
    distances = [(name, _percent(each.simulated), _percent(each.repeated)) for name, each in found.distances.items()]
    show("", _numbers(("distance", "to simulation", "among real"), distances))
    ranks = [(str(rank), *map(_pair, seconds.values())) for rank, seconds in enumerate(found.ranks)]
    show("", "seconds, simulated / real", _numbers(("rank", *found.ranks[0]), ranks))


def _pair(seconds: Quantity) -> str:
    return f"{seconds.predicted:.3f} / {seconds.measured:.3f}"


def _plain_quantity(quantity: Quantity) -> Any:
    from psgdsim.runs.results.summary import finite

    return finite(quantity._asdict() | {name: getattr(quantity, name) for name in ("measured", "error", "spread")})


def _plain_comparison(found: Comparison) -> dict[str, Any]:
    from psgdsim.runs.results.summary import finite

    return {
        "emulation": found.emulation,
        "quantities": {name: _plain_quantity(each) for name, each in found.quantities.items()},
        "distances": {name: finite(each._asdict()) for name, each in found.distances.items()},
        "ranks": [{name: _plain_quantity(each) for name, each in rank.items()} for rank in found.ranks],
        "remarks": found.remarks,
    }


# --- the suite ------------------------------------------------------------------------------------------------


def _suite(emulate: Emulation | None, repeat: int, out: Path | None, *, as_json: bool) -> None:
    from psgdsim.report.fidelity import suite
    from psgdsim.report.fidelity.calibration import this_machine, today

    say, how = partial(show, err=as_json), emulate or "user"
    say(f"{today()}, {this_machine()}; the median step, the error of the whole time, the area between loss curves")
    table = GrowingTable(list(_SUITE), list(_SUITE.values()), right=range(1, len(_SUITE)), err=as_json)
    errors: dict[str, list[float]] = {}
    rows = []
    for cell, found in suite.compare_cells(suite.cells(emulate), how, repeat, out):
        table.add(*_row(cell, found))
        errors.setdefault(cell.group, []).append(abs(found.quantities["step, median"].error))
        rows.append({"name": cell.name, **cell._asdict(), **_plain_comparison(found)})
    say("")
    medians = {group: statistics.median(each) for group, each in errors.items()}
    for group, each in errors.items():
        say(f"{group}: median error {medians[group]:.1%}, largest {max(each):.1%}, of {len(each)}")
    plain: dict[str, Any] = {"cells": rows, "median_errors": medians}
    if how != "none":
        checked = suite.check_what_if(how)
        predicted, measured, error, _ = _cells(checked)
        say(f"what if ring-4-star had {suite.WHAT_IF}: predicted {predicted}, real {measured}, error {error}")
        plain["what_if"] = _plain_quantity(checked)
    if as_json:
        print_json(plain)


def _row(cell: Cell, found: Comparison) -> tuple[str, ...]:
    step, time = found.quantities["step, median"], _percent(found.quantities["time"].error, "+")
    loss = _percent(found.distances["loss against seconds"].simulated)
    return cell.name, *_cells(step), time, loss, _bytes(found)


# --- what others have measured --------------------------------------------------------------------------------


def _published(*, as_json: bool) -> None:
    from psgdsim.report import fidelity as rows

    outcomes = rows.simulate(rows.published())
    if as_json:
        print_json([_plain(each) for each in outcomes])
        return
    sources: dict[str, list[Outcome]] = {}
    for each in outcomes:
        sources.setdefault(each.measurement.source, []).append(each)
    head = ("measured", "simulated", "error", "perfect", "what")
    show(Table(head, [_published_row(each) for each in outcomes], right=range(4)))
    show("", "Absolute errors by source. `perfect` assumes perfect scaling, where communication is free.")
    head = ("rows", "median", "largest", "perfect, median", "measured by")
    show(Table(head, [(*_summary(found), source) for source, found in sources.items()], right=range(4)))


def _published_row(outcome: Outcome) -> tuple[str, ...]:
    perfect = "-" if outcome.perfect_error is None else f"{outcome.perfect_error:+.1%}"
    times = (f"{seconds:.3f} s" for seconds in (outcome.measurement.seconds, outcome.simulated))
    return *times, f"{outcome.error:+.1%}", perfect, outcome.measurement.what


def _summary(outcomes: list[Outcome]) -> tuple[str, ...]:
    ours = [abs(each.error) for each in outcomes]
    perfect = [abs(each.perfect_error) for each in outcomes if each.perfect_error is not None]
    baseline = _percent(statistics.median(perfect or [math.nan]))
    return str(len(ours)), f"{statistics.median(ours):.1%}", f"{max(ours):.1%}", baseline


def _plain(outcome: Outcome) -> dict[str, Any]:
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
