"""`psgdsim calibrate`: measure machines for the simulator, or fit the simulator to measured step times."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from psgdsim.base.errors import PsgdsimError, explain_os_error
from psgdsim.base.output.wrapping import wrap
from psgdsim.cli import output
from psgdsim.cli.scenarios import FileArgument, OverridesOption


def calibrate(
    file: FileArgument,
    *,
    out: Annotated[
        Path | None, typer.Option("--out", "-o", metavar="FILE", help="Write what is printed to a file.")
    ] = None,
    hosts: Annotated[Path | None, typer.Option(metavar="FILE", help="Measure the machines in this file.")] = None,
    steps: Annotated[
        Path | None,
        typer.Option("--from", metavar="FILE", help="Fit the scenario to your job's step times or throughputs."),
    ] = None,
    overrides: OverridesOption = None,
) -> None:
    """Fit the simulator to your machines or step times.

    To use the result, end a scenario with the line `include: machine.yaml`.
    """
    from psgdsim.report.fidelity import calibration, fit_steps
    from psgdsim.runs.results.outputs import write_output

    if out is not None:
        _check_out(out, file, overrides or [], [path for path in (hosts, steps) if path is not None])
    if steps is not None and hosts is not None:
        raise PsgdsimError("calibrate: expected either --from, which measures nothing, or --hosts; got both")
    result = (
        calibration.calibrate(file, overrides=overrides or [], hosts=hosts, announce=output.print_message)
        if steps is None
        else fit_steps(file, steps, overrides=overrides or [])
    )
    _print_yaml(str(result))
    if out is not None:
        with explain_os_error(f"cannot write to {out}"):
            write_output(out, str(result))
        output.show(f"wrote {out}; to use it, end a scenario with the line `include: {out}`", err=True)


def _check_out(out: Path, file: Path, overrides: list[str], inputs: list[Path]) -> None:
    """Refuse an output that cannot or must not be written. It may be an earlier result that the scenario includes."""
    from psgdsim import scenario
    from psgdsim.runs.results.outputs import check_output
    from psgdsim.scenario.reading.inputs import input_files

    if out.is_dir() or not out.parent.is_dir():
        raise PsgdsimError(f"--out: expected a file in a folder that exists; got {out}")
    named = input_files(scenario.load(file, overrides)).values() if out.exists() else ()
    inputs = [file, *inputs, *(path for files in named for path in files.values())]
    check_output(out, inputs, r"^# (Measured .*\s+# with scenario |Scenario .*, fitted to measured step times)")


def _print_yaml(text: str) -> None:
    """Print a file for scenarios to include. On a terminal, comments are wrapped, and stay comments."""
    page = output.page()
    for line in text.splitlines():
        is_prose = page.is_terminal and line.startswith("# ")
        typer.echo("\n".join(wrap(line, page.width, "# ")) if is_prose else line)
