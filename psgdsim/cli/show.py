"""`psgdsim show`: draw the network of a scenario without running it."""

from __future__ import annotations

from dataclasses import asdict
from itertools import permutations
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from psgdsim.base.errors import ScenarioError
from psgdsim.base.output.display import TextTable
from psgdsim.cli import output
from psgdsim.cli.scenarios import AsJson, FileArgument

if TYPE_CHECKING:
    from psgdsim.report.plots.topology import RouteRow
    from psgdsim.scenario import Scenario
    from psgdsim.topologies.base import Topology

MAX_ROUTES = 64
"""The maximum number of routes to print, unless a rank is given."""

app = typer.Typer(help="Draw the network of a scenario.", no_args_is_help=True)


@app.callback()
def show() -> None:
    """Keep `topology` a subcommand although it is the only one."""


@app.command()
def topology(
    file: FileArgument,
    *,
    out: Annotated[
        Path | None, typer.Option(metavar="FILE", help="The plot, .png, .svg or .pdf (default: NAME-topology.png).")
    ] = None,
    src: Annotated[int | None, typer.Option("--from", metavar="RANK", help="Print the routes from this rank.")] = None,
    overrides: Annotated[
        list[str] | None,
        typer.Option("--set", metavar="KEY=VALUE", help="Change a setting, such as topology.k=8; repeatable."),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Draw the network of a scenario, and print its routes."""
    from psgdsim.report.plots.files import save_plot
    from psgdsim.report.plots.topology import plot_topology, route_rows
    from psgdsim.runs.results.outputs import check_output
    from psgdsim.scenario.experiment import placed_topology

    scenario = _read_scenario(file, overrides or [])
    ranks = scenario.num_ranks
    if src is not None and not 0 <= src < ranks:
        raise ScenarioError(f"--from: expected a rank, 0 to {ranks - 1}; got {src}")
    built = placed_topology(scenario).build(ranks)
    pairs = permutations(range(ranks), 2) if src is None else ((src, dst) for dst in range(ranks) if dst != src)
    total = ranks * (ranks - 1) if src is None else ranks - 1
    shown = route_rows(
        built, (pair for pair, _ in zip(pairs, range(MAX_ROUTES if src is None else total), strict=False))
    )
    plot_file = out or Path(f"{scenario.name}-topology.png")
    check_output(plot_file, [file])
    title = f"{scenario.topology.kind.replace('_', ' ')} network with {ranks} ranks"
    save_plot(plot_topology(built, ranks, title=title), plot_file)
    if as_json:
        output.print_json(_topology_json(scenario.topology.kind, built, shown, plot_file))
        return
    sizes = f"{len(built.by_host.hosts)} hosts, {len(built.links)} links"
    output.show(f"{scenario.topology.kind}: {ranks} ranks; {sizes}, multicast {built.multicast}")
    output.show(TextTable(("ranks", "route", "bandwidth, latency"), [_route_cells(row) for row in shown]))
    if total > len(shown):
        output.show(f"... {total - len(shown)} more; see those from one rank with --from RANK")
    output.show(f"plot: {plot_file}")


def _route_cells(row: RouteRow) -> tuple[str, str, str]:
    from psgdsim.report.plots.topology import format_link

    return f"{row.src} -> {row.dst}", " > ".join(row.path), format_link(row.bandwidth, row.latency)


def _read_scenario(file: Path, overrides: list[str]) -> Scenario:
    """Read a scenario; the network does not depend on a model or data that only Python could give."""
    from psgdsim.data import digits
    from psgdsim.models import mlp
    from psgdsim.scenario import read
    from psgdsim.scenario.reading.objects import MissingObjects, SourceWithObjects, wrap_objects

    try:
        return read(file, overrides)
    except MissingObjects:
        return read(SourceWithObjects(file, wrap_objects(mlp(), digits())), overrides)


def _topology_json(kind: str, topology: Topology, rows: list[RouteRow], plot_file: Path) -> dict[str, Any]:
    """Return the network and the routes as plain data; an unlimited bandwidth becomes null."""

    def plain(row: Any) -> dict[str, Any]:
        values = asdict(row)
        return {**values, "bandwidth": None if row.bandwidth == float("inf") else row.bandwidth}

    return {
        "kind": kind,
        "multicast": topology.multicast,
        "hosts": topology.by_host.hosts,
        "switches": topology.switches,
        "links": [plain(link) for link in topology.links],
        "routes": [plain(row) for row in rows],
        "picture": str(plot_file),
    }
