"""`psgdsim init`, `check`, `list` and `schema`: create and validate scenarios, and list the available parts."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final, Literal

import typer

from psgdsim.base.errors import PsgdsimError, RunError, ScenarioError, StrategyError, format_count
from psgdsim.base.output.diagnostics import with_code
from psgdsim.base.system import shell
from psgdsim.cli import output

if TYPE_CHECKING:
    from psgdsim.scenario import Scenario

SCENARIO_HELP = "A scenario file (YAML), or the name of a scenario that `psgdsim list scenarios` shows."

MAX_CHECKED: Final = 200
"""`check` validates at most this many settings of a sweep, to stay quick."""

FileArgument = Annotated[Path, typer.Argument(metavar="FILE", help=SCENARIO_HELP)]
FoldersArgument = Annotated[list[Path], typer.Argument(metavar="FOLDER...", help="Run folders and folders of sweeps.")]
MetricOption = Annotated[
    str | None, typer.Option(metavar="NAME", help="A column of evals.csv or steps.csv, instead of the test accuracy.")
]
ModeOption = Annotated[
    Literal["sim", "real"], typer.Option(help="`sim`, simulated; `real`, as processes connected by TCP.")
]
OverridesOption = Annotated[
    list[str] | None,
    typer.Option(
        "--set", metavar="KEY=VALUE", help="Change a setting, such as optimizer.learning_rate=0.1; repeatable."
    ),
]
PluginsOption = Annotated[
    list[str] | None,
    typer.Option("--plugin", metavar="MODULE", help="A module with your own parts; repeatable."),
]
AsJson = Annotated[bool, typer.Option("--json", help="Print the result as JSON only.")]


def init(
    name: Annotated[
        str | None,
        typer.Argument(
            metavar="[NAME]",
            help="The scenario to copy, or `notebooks`; `psgdsim list scenarios` shows all. By default, "
            "ring_8nodes and the notebooks.",
        ),
    ] = None,
    preset: Annotated[
        Literal["linux", "nccl", "gloo"] | None, typer.Option(help="Add what real connections do with this library.")
    ] = None,
) -> None:
    """Copy a built-in scenario and the notebooks here."""
    from psgdsim.scenario.examples import NOTEBOOKS, copy_example, copy_notebooks, needed_files

    if name != NOTEBOOKS.name:
        example = name or "ring_8nodes"
        file, needed = copy_example(example, preset), needed_files(example)
        output.show(f"wrote {' and '.join(map(str, [file, *needed]))}; `psgdsim run {shell.quote(file)}` runs it")
    elif preset is not None:
        raise typer.BadParameter("expected the name of a scenario with it; got notebooks", param_hint="'--preset'")
    if name in (None, NOTEBOOKS.name):
        count = format_count(len(copy_notebooks()), "new notebook")
        output.show(f"wrote {count} to {NOTEBOOKS}; `jupyter lab {NOTEBOOKS}` opens them")


def check(
    files: Annotated[list[Path], typer.Argument(metavar="FILE...", help=SCENARIO_HELP)],
    overrides: OverridesOption = None,
    faults: Annotated[
        int,
        typer.Option(
            min=0,
            metavar="N",
            show_default=False,
            help="Also simulate it under N random scripts of faults, and print the smallest one that breaks it.",
        ),
    ] = 0,
    site: Annotated[
        str | None, typer.Option(metavar="NAME", help="Try only this site's data, and show what would leave the site.")
    ] = None,
) -> None:
    """Find mistakes in scenarios without running them.

    If the scenario file alone cannot be validated, the data is also read and described, and the model is traced on the
    data. The invalid settings of a sweep are listed, but are no error.
    """
    errors, checked = [], {}
    for file in files:
        try:
            checked[file] = _check_scenario(file, overrides or [], site)
        except PsgdsimError as error:
            errors.append(str(error))
    if errors:
        raise ScenarioError("\n".join(errors))
    for file, scenario in checked.items() if faults else ():
        _run_fault_search(file, scenario, faults)


def _run_fault_search(file: Path, scenario: Scenario, num_scripts: int) -> None:
    from psgdsim.scenario.non_defaults import non_default_settings
    from psgdsim.testing.faults import search_faults

    errors: list[RunError | None] = []
    find = search_faults([{"name": scenario.name, **non_default_settings(scenario)}], num_scripts, on_end=errors.append)
    if find is not None:
        raise StrategyError(f"{file}: faults break the run: {find}")
    output.show(f"{file}: no flaw found; the run survived {errors.count(None)} of {len(errors)} scripts of faults")
    if (error := next(filter(None, errors), None)) is not None:
        output.show(f"the others end with an error such as: {error}")


def _check_scenario(file: Path, overrides: Sequence[str], site: str | None = None) -> Scenario:
    from psgdsim.runs.preflight import make_workload
    from psgdsim.scenario import read
    from psgdsim.scenario.experiment import read_files
    from psgdsim.scenario.reading.objects import SourceWithObjects

    source = SourceWithObjects(file, {})
    scenario = read(source, overrides)
    for note in with_code("spelling", source.interpretations):
        output.print_message(note)
    if site is not None:
        _check_site(file, scenario, site, overrides)
        return scenario
    read_files(scenario)
    sweep_note = "" if scenario.sweep is None else _check_sweep(file, overrides)
    description, lines = make_workload(scenario, "sim").dry_run()
    for line in lines:
        output.print_message(line)
    output.show(f"{file}: ok: {scenario.name}, {scenario.num_ranks} ranks, {description}{sweep_note}")
    return scenario


def _check_site(file: Path, scenario: Scenario, site: str, overrides: Sequence[str]) -> None:
    from psgdsim.runs.site_check import check_site, pinning_line

    for line in check_site(scenario, site):
        output.print_message(line)
    output.print_message(pinning_line(file, site, has_overrides=bool(overrides)))
    output.show(f"{file}: ok: the data of site {site}; a run also checks that it fits the other sites'")


def _check_sweep(file: Path, overrides: Sequence[str]) -> str:
    """Print the sweep's notes and invalid settings, and return the suffix for the `ok` line."""
    from psgdsim.runs.sweeps.outcome import refusal_lines
    from psgdsim.runs.sweeps.plan import validate
    from psgdsim.scenario.reading.objects import SourceWithObjects
    from psgdsim.scenario.sweep import read_assignments

    source, axes = SourceWithObjects(file, {}), {key: [value] for key, value in read_assignments(overrides).items()}
    try:
        valid, refused, num = validate(source, axes, MAX_CHECKED)
    except ScenarioError as error:  # `run` ignores the sweep, so the scenario itself is still valid
        output.print_message(str(error))
        return "; but its sweep cannot run"
    reasons = refusal_lines((run.settings for run in valid), refused, "invalid:", "`psgdsim sweep` lists all")
    for line in reasons:
        output.print_message(line)
    checked = f"the first {MAX_CHECKED} of its {num:,}" if num > MAX_CHECKED else f"its {num}"
    if refused:
        return f"; but the sweep leaves out {len(refused)} of {checked} settings as invalid"
    return f"; of the sweep, only {checked} settings were checked" if num > MAX_CHECKED else ""


def schema(plugins: PluginsOption = None) -> None:
    """Print the JSON schema of scenarios, for editors."""
    from psgdsim.scenario import json_schema

    import_plugins(plugins)
    output.print_json(json_schema())


def list_parts(
    names: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[NAME]...",
            help="A list such as scenarios, keys or codecs; or an entry, such as top_k, fedprox or evaluate.",
        ),
    ] = None,
    plugins: PluginsOption = None,
    as_json: AsJson = False,
) -> None:
    """List what a scenario can name, or explain one entry.

    Without a name, prints an index; with --json, all parts with their parameters.
    """
    from dataclasses import asdict

    from psgdsim.cli import listing
    from psgdsim.scenario.catalogue import catalogue_rows

    import_plugins(plugins)
    if as_json:
        output.print_json([asdict(row) for row in catalogue_rows(names or [])])
        return
    pages = listing.pages(names or [], output.page().width) or [listing.index()]
    output.show(*[block for page in pages for block in ("", *page)][1:])


def import_plugins(modules: Sequence[str] | None) -> None:
    """Import the modules of `--plugin`."""
    from psgdsim.scenario.parts.families import import_plugin

    for module in modules or []:
        import_plugin(module, has_objects=True)
