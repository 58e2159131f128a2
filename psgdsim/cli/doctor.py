"""`psgdsim doctor`: diagnose the machines before a run."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain, combinations
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from psgdsim.base.errors import PsgdsimError, format_count
from psgdsim.base.output.display import TextTable
from psgdsim.base.output.text_tables import StyledText
from psgdsim.base.system.platforms import require_unix
from psgdsim.cli import output
from psgdsim.cli.scenarios import SCENARIO_HELP, AsJson, OverridesOption

if TYPE_CHECKING:
    from psgdsim.real.doctor.examine import HostReport
    from psgdsim.real.doctor.facts import Facts
    from psgdsim.real.doctor.findings import ClusterProblem

MAX_PAIRS: Final = 30
"""The maximum number of machine pairs to print; `--json` has all."""

NAME_WIDTH: Final = 26
"""The width of the column with the names of `--gpu`'s checks, which are printed one by one."""


def doctor(
    file: Annotated[
        Path | None, typer.Argument(metavar="FILE", help=f"{SCENARIO_HELP} Its ports, plugins and data are tried.")
    ] = None,
    *,
    hosts: Annotated[
        Path | None, typer.Option(metavar="FILE", help="The machines, as for `psgdsim run`; this one by default.")
    ] = None,
    gpu: Annotated[
        bool,
        typer.Option("--gpu", help="Train small models on this machine's GPUs instead, and compare them with the CPU."),
    ] = False,
    overrides: OverridesOption = None,
    as_json: AsJson = False,
) -> None:
    """Find out what is wrong with machines before a run.

    The check takes about ten seconds, or a minute with --gpu, and suggests a fix for each problem.
    The exit code is 1 if a run would fail or send through the coordinator, or if a GPU's results differ.
    """
    require_unix("doctor")
    if gpu and (file or hosts or overrides):
        raise PsgdsimError("--gpu checks this machine with its own models: expected no FILE, --hosts or --set")
    if gpu:
        _check_gpus(as_json=as_json)
    else:
        _check_machines(file, hosts, overrides or [], as_json=as_json)


def _check_machines(file: Path | None, hosts: Path | None, overrides: Sequence[str], *, as_json: bool) -> None:
    from psgdsim import scenario
    from psgdsim.real.doctor.backend_ports import backend_use
    from psgdsim.real.doctor.examine import examine_hosts
    from psgdsim.real.doctor.facts import collect_facts
    from psgdsim.real.doctor.findings import diagnose
    from psgdsim.real.launchers.ray_cluster import find_hosts
    from psgdsim.scenario.cluster.hosts import Host

    resolved = None if file is None else scenario.load(file, overrides)
    place = ("127.0.0.1", 0) if resolved is None else (resolved.real.host, resolved.real.ports[0])
    machines = [Host(name="localhost", address="localhost")]
    use = None
    if hosts is not None:
        listed = find_hosts(hosts)
        machines = list(listed.hosts)
        use = backend_use(resolved, listed)
        output.show(f"looking at {len(machines)} machines, for about ten seconds", err=True)
    reports = examine_hosts(machines, place, "" if resolved is None else scenario.dump(resolved), use)
    problems = diagnose(reports, collect_facts(), place[1], use)
    if as_json:
        output.print_json(_reports_json(reports, problems))
    else:
        _print_reports(reports, problems)
    _fail_if_any(sum(finding.is_serious for finding in problems))


def _check_gpus(*, as_json: bool) -> None:
    from psgdsim.real.launchers.devices import visible_gpus
    from psgdsim.runs.gpu_check import checks

    num_gpus = len(visible_gpus())
    if not num_gpus:
        raise PsgdsimError(
            "this machine has no NVIDIA GPU that this process may use, so nothing was checked; if it should have one, "
            "see nvidia-smi and CUDA_VISIBLE_DEVICES"
        )
    output.show(f"training small models on {format_count(num_gpus, 'GPU')}, for about a minute", err=True)
    verdicts = []
    table = output.StreamingTable((), (NAME_WIDTH, 7, max(20, output.page().width - NAME_WIDTH - 11)))
    for verdict in chain(
        [checks.check_packages()], checks.check_trials(checks.device_trials("cuda", "nccl"), num_gpus)
    ):
        verdicts.append(verdict)
        if not as_json:
            fix = f"; fix: {verdict.advice}" if verdict.advice else ""
            status = StyledText(verdict.status, "error" if verdict.is_problem else None)
            table.add(verdict.name, status, verdict.detail + fix)
    if as_json:
        output.print_json({"checks": [verdict._asdict() for verdict in verdicts]})
    _fail_if_any(sum(verdict.is_problem for verdict in verdicts))


def _fail_if_any(num: int) -> None:
    if num:
        raise PsgdsimError(f"{format_count(num, 'problem')} found")


def _reports_json(reports: Sequence[HostReport], problems: Sequence[ClusterProblem]) -> dict[str, Any]:
    import msgspec

    known = [{"name": report.host.name, **vars(report), "host": report.host.address} for report in reports]
    document = {"machines": known, "findings": [finding._asdict() for finding in problems]}
    plain: dict[str, Any] = msgspec.to_builtins(document, str_keys=True)
    return plain


def _print_reports(reports: Sequence[HostReport], problems: Sequence[ClusterProblem]) -> None:
    head = ("machine", "psgdsim", "Python", "jax", "cores", "GPUs", "clock", "data files")
    output.show(TextTable(head, [_host_row(report) for report in reports]))
    if pairs := list(_pair_rows(reports)):
        output.show("", TextTable(("from", "to", "round trip", "bandwidth"), pairs[:MAX_PAIRS], num_keys=2))
    if len(pairs) > MAX_PAIRS:
        output.show(f"... {len(pairs) - MAX_PAIRS} more; --json shows all")
    for finding in problems:
        problem = StyledText(f"{finding.where}: {finding.what}", "error" if finding.is_serious else None)
        output.show("", problem, f"fix: {finding.advice}")
    if not problems:
        output.show("", StyledText("nothing is wrong", "good"))


def _host_row(report: HostReport) -> tuple[str, ...]:
    facts: Facts | None = report.facts
    if report.trouble or facts is None:
        return report.host.name, "?", "", "", "", "", "", ""
    versions = (facts.versions.get(name, "none") for name in ("psgdsim", "Python", "jax"))
    clock = "" if report.is_here else f"{report.clock_offset:+.3f} s"
    return report.host.name, *versions, str(facts.num_cores), str(facts.num_gpus), clock, ", ".join(facts.datasets)


def _pair_rows(reports: Sequence[HostReport]) -> Iterator[tuple[str, ...]]:
    """Yield the measurements for each pair of machines, in the direction that was measured."""
    for report in reports:
        if report.home is not None and not report.is_here:
            yield report.host.name, "here", *_connection_cells(report.home, None)
    for first, second in combinations(range(len(reports)), 2):
        for src, dst in ((first, second), (second, first)):
            probe, rate = reports[src].ways.get(dst), reports[src].rates.get(dst)
            if probe is not None and (rate is not None or probe.trouble):
                yield reports[src].host.name, reports[dst].host.name, *_connection_cells(probe, rate)


def _connection_cells(probe: Any, rate: float | None) -> tuple[str, str]:
    if probe.trouble:
        return probe.trouble, ""
    return f"{1000 * probe.seconds:.2f} ms", "" if rate is None else _format_bandwidth(rate)


def _format_bandwidth(rate: float) -> str:
    return f"{rate / 1e9:.3g} Gbit/s" if rate >= 1e9 else f"{rate / 1e6:.3g} Mbit/s"
