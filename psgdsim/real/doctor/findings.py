"""Diagnose problems with the machines of a run, and suggest fixes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from statistics import median
from typing import Final, NamedTuple

from psgdsim._version import __version__
from psgdsim.base.errors import join_with_and
from psgdsim.base.system.machine import ephemeral_ports
from psgdsim.real.control.peering import NUM_PORTS
from psgdsim.real.doctor.backend_ports import INTERFACE_VARIABLE, BackendUse
from psgdsim.real.doctor.examine import HostReport
from psgdsim.real.doctor.facts import Facts
from psgdsim.real.doctor.reachability import ConnectProblem, ConnectResult
from psgdsim.real.launchers.cuda_packages import describe_clash
from psgdsim.real.launchers.ssh import login_test_command
from psgdsim.real.net.tls import CERTS_VARIABLE

MAX_CLOCK_OFFSET: Final = 1.0
"""Smaller clock offsets are not reported [s]."""

SLOW_LINK_FACTOR: Final = 4.0
"""A connection is reported if it is slower than most by this factor."""

SSH_ADVICE: Final = {
    "Could not resolve hostname": "correct its address in the hosts file, or name it in /etc/hosts or ~/.ssh/config",
    "Connection refused": "start its ssh server (sshd); or the address is that of another machine",
    "timed out": "it is off, its address is wrong, or a firewall keeps port 22 closed",
    "No route to host": "it is off, its address is wrong, or a firewall keeps port 22 closed",
    "Host key verification failed": "log in once by hand, and make sure that it is the right machine",
    "Permission denied": "let ssh log in without a question: ssh-copy-id puts your key there",
    "No module named": f"install psgdsim {__version__} there, or name the Python that has it in the hosts file",
    CERTS_VARIABLE: f"copy its certificates there, or set {CERTS_VARIABLE} in its environment in the hosts file",
}
"""Error messages of ssh or the remote shell, each with its fix."""

_OPEN_PORTS_ADVICE: Final = (
    f"open its ports to the others, or set real.port in the scenario and open {NUM_PORTS} from that one on"
)


class ClusterProblem(NamedTuple):
    """A problem and its fix.

    Attributes:
        where: the machine, or two.
        what: the problem.
        advice: the fix.
        is_serious: whether a run would fail or need a proxy.
    """

    where: str
    what: str
    advice: str
    is_serious: bool = True


def diagnose(
    reports: Sequence[HostReport], local: Facts, port: int, use: BackendUse | None = None
) -> list[ClusterProblem]:
    """Return the problems, serious ones first.

    Args:
        reports: the machines.
        local: the facts of this machine, which the others should match.
        port: the coordinator's port; 0 for any free one.
        use: the backend whose ports were tested, if any.
    """
    reached = [report for report in reports if report.facts is not None]
    problems = [finding for report in reports for finding in _diagnose_host(report, local, port)]
    problems += _diagnose_connections(reports, port)
    if use is not None:
        problems += _diagnose_backend(reports, use)
    problems += _diagnose_bandwidths(reports)
    problems += _compare_hosts(reached)
    return sorted(problems, key=lambda finding: not finding.is_serious)


def _diagnose_host(report: HostReport, local: Facts, port: int) -> Iterator[ClusterProblem]:
    name, facts = report.host.name, report.facts
    if report.trouble or facts is None:
        known = (advice for symptom, advice in SSH_ADVICE.items() if symptom in report.trouble)
        yield ClusterProblem(name, report.trouble, next(known, f"try `{login_test_command(report.host)}`"))
        return
    yield from _diagnose_versions(name, facts, local)
    yield from _diagnose_devices(report, facts)
    if report.home is not None and report.home.trouble:
        where = f"port {port}" if port else "the port of the run; set real.port to have a fixed one"
        problem = f"cannot reach the coordinator, on this machine: {report.home.detail}"
        yield ClusterProblem(name, problem, _connection_advice(report.home.trouble, f"open {where} here"))
    if report.missing:
        yield ClusterProblem(name, report.missing, "copy the file or module there")
    if abs(report.clock_offset) > MAX_CLOCK_OFFSET + report.clock_error:
        how = "ahead of" if report.clock_offset > 0 else "behind"
        problem = f"its clock is {abs(report.clock_offset):.1f} s {how} this machine's: times in logs do not fit"
        yield ClusterProblem(name, problem, "let chrony or another NTP service set it", is_serious=False)


def _diagnose_versions(name: str, facts: Facts, local: Facts) -> Iterator[ClusterProblem]:
    for library, version in local.versions.items():
        remote = facts.versions.get(library)
        if remote == version or (library == "Python" and remote and remote.split(".")[:2] == version.split(".")[:2]):
            continue
        is_serious = remote is None or library == "psgdsim"
        problem = f"it has no {library}" if remote is None else f"it has {library} {remote}, this machine {version}"
        why = "" if is_serious else ": results may differ in their last digits"
        yield ClusterProblem(name, problem + why, f"install {library} {version} there", is_serious=is_serious)


def _diagnose_devices(report: HostReport, facts: Facts) -> Iterator[ClusterProblem]:
    name, wanted = report.host.name, report.host.devices
    valid = {"cpu", *(f"cuda:{gpu}" for gpu in [*range(facts.num_gpus), *facts.gpus])}
    missing = [device for device in wanted if device not in valid]
    uses_gpus = facts.num_gpus > 0 and any(device != "cpu" for device in wanted or ["auto"])
    if facts.clashing:
        yield ClusterProblem(
            name, describe_clash(facts.clashing), f"run `{facts.cuda_command}` there", is_serious=uses_gpus
        )
    if missing:
        problem = f"the hosts file names {', '.join(missing)}; it has {facts.num_gpus or 'no'} GPUs"
        yield ClusterProblem(name, problem, "correct `devices` in the hosts file")
    elif uses_gpus and not facts.can_use_gpus:
        problem = f"jax cannot use its {facts.num_gpus} GPUs"
        advice = f"run `{facts.cuda_command}` there, or write `devices: cpu`"
        yield ClusterProblem(name, problem, advice, is_serious=bool(wanted))


def _diagnose_connections(reports: Sequence[HostReport], port: int) -> Iterator[ClusterProblem]:
    """Yield the machines that others cannot reach; one direction is enough for a pair."""
    opening = f"open ports {port} to {port + NUM_PORTS - 1} there" if port else _OPEN_PORTS_ADVICE
    for number, report in enumerate(reports):
        results = {src: peer.ways[number] for src, peer in enumerate(reports) if number in peer.ways}
        # A machine with the wrong certificate is reported once, for its connection to the coordinator.
        for trouble in sorted(
            {result.trouble for result in results.values() if result.trouble not in ("", "untrusted")}
        ):
            closed = [src for src, result in results.items() if result.trouble == trouble]
            cut_off = [src for src in closed if src in report.ways and report.ways[src].trouble]
            problem = f"{_host_names(reports, closed)} cannot connect to it: {results[closed[0]].detail}"
            if cut_off:
                problem += (
                    f"; nor can it to {_host_names(reports, cut_off)}, so that the run would send through the "
                    "coordinator"
                )
            else:
                problem += "; it can connect to them, which is enough for psgdsim's own connections"
            yield ClusterProblem(
                report.host.name, problem, _connection_advice(trouble, opening), is_serious=bool(cut_off)
            )


def _diagnose_backend(reports: Sequence[HostReport], use: BackendUse) -> Iterator[ClusterProblem]:
    """Yield the reasons why torch.distributed would fail."""
    subject = use.name if use.is_certain else f"a run with {use.name}"
    alternative = ", or use real.collectives: tcp" if use.store_machine is None else ""
    for where, problem, advice in _backend_problems(reports):
        yield ClusterProblem(where, f"{subject} would fail: {problem}", advice + alternative, is_serious=use.is_certain)


def _backend_problems(hosts: Sequence[HostReport]) -> Iterator[tuple[str, str, str]]:
    """Yield the machine, the problem and the fix."""
    reports = {number: host.backend for number, host in enumerate(hosts) if host.backend is not None}
    if problem := _describe_blocked(hosts, {src: report.store for src, report in reports.items()}, "the store"):
        yield "this machine", problem, "open ports {} to {} here".format(*ephemeral_ports())
    for number, report in reports.items():
        name, endpoint = hosts[number].host.name, report.endpoint
        if endpoint.trouble:
            yield name, endpoint.trouble, f"correct {INTERFACE_VARIABLE} in its environment in the hosts file"
        elif problem := _describe_blocked(hosts, {src: other.ways.get(number) for src, other in reports.items()}, "it"):
            opening = "open ports {} to {} there".format(*endpoint.port_range)
            yield name, problem, f"{opening}, or name an interface that the others reach in {INTERFACE_VARIABLE}"


def _describe_blocked(reports: Sequence[HostReport], results: Mapping[int, ConnectResult | None], target: str) -> str:
    """Describe the machines that cannot connect to a target, if any; a backend needs no certificate."""
    closed = {
        src: result for src, result in results.items() if result is not None and result.trouble not in ("", "untrusted")
    }
    if not closed:
        return ""
    return f"{_host_names(reports, list(closed))} cannot connect to {target}: {closed[min(closed)].detail}"


def _diagnose_bandwidths(reports: Sequence[HostReport]) -> Iterator[ClusterProblem]:
    usual = median([rate for report in reports for rate in report.rates.values()] or [0.0])
    for report in reports:
        for other, rate in report.rates.items():
            if 0 < rate * SLOW_LINK_FACTOR < usual:
                names = f"{report.host.name} and {reports[other].host.name}"
                problem = f"their connection is {usual / rate:.0f} times slower than most"
                yield ClusterProblem(
                    names, problem, "look for a bad cable or switch, or another load", is_serious=False
                )


def _host_names(reports: Sequence[HostReport], numbers: Sequence[int]) -> str:
    return join_with_and([reports[number].host.name for number in numbers])


def _connection_advice(trouble: ConnectProblem, opening: str) -> str:
    """Return the fix for a connection that failed or reached the wrong peer."""
    if trouble == "wrong host":
        return "two machines have one address, or something between them translates addresses: give each its own"
    if trouble == "untrusted":
        return "make the certificates of all machines with `psgdsim certs` in one folder"
    return opening


def _compare_hosts(reached: Sequence[HostReport]) -> Iterator[ClusterProblem]:
    """Yield the problems found by comparing machines."""
    known: dict[str, str] = {}
    datasets = {name for report in reached if report.facts for name in report.facts.datasets}
    for report in reached:
        assert report.facts is not None
        name, identity = report.host.name, report.facts.identity
        if identity in known:
            problem = f"its address leads to the same machine as that of {known[identity]}"
            yield ClusterProblem(name, problem, "correct the address, or write one entry with more ranks")
        known.setdefault(identity, name)
        for dataset in sorted(datasets.difference(report.facts.datasets)):
            problem = f"it has no files of data set {dataset!r}, which others have"
            yield ClusterProblem(name, problem, "copy them there if a scenario needs them", is_serious=False)
