"""Diagnose problems with the machines of a run, and suggest fixes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from statistics import median
from typing import Final, NamedTuple

from psgdsim._version import __version__
from psgdsim.base.system.machine import ephemeral_ports
from psgdsim.real.control.peering import NUM_PORTS
from psgdsim.real.doctor.backend_ports import INTERFACE_VARIABLE, BackendUse
from psgdsim.real.doctor.examine import HostReport
from psgdsim.real.doctor.facts import Facts
from psgdsim.real.doctor.visits import Trouble, Way
from psgdsim.real.launchers.cuda_packages import describe_clash
from psgdsim.real.launchers.ssh import login_test
from psgdsim.real.net.tls import CERTS_VARIABLE

CLOCK_SECONDS: Final = 1.0
"""Smaller clock offsets are not reported [s]."""

SLOW: Final = 4.0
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

_OPENING: Final = (
    f"open its ports to the others, or set real.port in the scenario and open {NUM_PORTS} from that one on"
)


class Finding(NamedTuple):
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


def findings(patients: Sequence[HostReport], here: Facts, port: int, use: BackendUse | None = None) -> list[Finding]:
    """Return the problems, serious ones first.

    Args:
        patients: the machines.
        here: the facts of this machine, which the others should match.
        port: the coordinator's port; 0 for any free one.
        use: the backend whose ports were tested, if any.
    """
    reached = [patient for patient in patients if patient.facts is not None]
    found = [finding for patient in patients for finding in _of_one(patient, here, port)]
    found += _of_ways(patients, port)
    if use is not None:
        found += _of_backend(patients, use)
    found += _of_rates(patients)
    found += _of_all(reached)
    return sorted(found, key=lambda finding: not finding.is_serious)


def _of_one(patient: HostReport, here: Facts, port: int) -> Iterator[Finding]:
    name, facts = patient.host.name, patient.facts
    if patient.trouble or facts is None:
        known = (advice for said, advice in SSH_ADVICE.items() if said in patient.trouble)
        yield Finding(name, patient.trouble, next(known, f"try `{login_test(patient.host)}`"))
        return
    yield from _of_versions(name, facts, here)
    yield from _of_devices(patient, facts)
    if patient.home is not None and patient.home.trouble:
        where = f"port {port}" if port else "the port of the run; set real.port to have a fixed one"
        what = f"cannot reach the coordinator, on this machine: {patient.home.detail}"
        yield Finding(name, what, _ways_out(patient.home.trouble, f"open {where} here"))
    if patient.missing:
        yield Finding(name, patient.missing, "copy the file or module there")
    if abs(patient.clock_offset) > CLOCK_SECONDS + patient.clock_error:
        how = "ahead of" if patient.clock_offset > 0 else "behind"
        what = f"its clock is {abs(patient.clock_offset):.1f} s {how} this machine's: times in logs do not fit"
        yield Finding(name, what, "let chrony or another NTP service set it", is_serious=False)


def _of_versions(name: str, facts: Facts, here: Facts) -> Iterator[Finding]:
    for library, version in here.versions.items():
        found = facts.versions.get(library)
        if found == version or (library == "Python" and found and found.split(".")[:2] == version.split(".")[:2]):
            continue
        is_serious = found is None or library == "psgdsim"
        what = f"it has no {library}" if found is None else f"it has {library} {found}, this machine {version}"
        why = "" if is_serious else ": results may differ in their last digits"
        yield Finding(name, what + why, f"install {library} {version} there", is_serious=is_serious)


def _of_devices(patient: HostReport, facts: Facts) -> Iterator[Finding]:
    name, wanted = patient.host.name, patient.host.devices
    valid = {"cpu", *(f"cuda:{each}" for each in [*range(facts.num_gpus), *facts.gpus])}
    missing = [device for device in wanted if device not in valid]
    uses_gpus = facts.num_gpus > 0 and any(device != "cpu" for device in wanted or ["auto"])
    if facts.clashing:
        yield Finding(name, describe_clash(facts.clashing), f"run `{facts.cuda_command}` there", is_serious=uses_gpus)
    if missing:
        what = f"the hosts file names {', '.join(missing)}; it has {facts.num_gpus or 'no'} GPUs"
        yield Finding(name, what, "correct `devices` in the hosts file")
    elif uses_gpus and not facts.can_use_gpus:
        what = f"jax cannot use its {facts.num_gpus} GPUs"
        advice = f"run `{facts.cuda_command}` there, or write `devices: cpu`"
        yield Finding(name, what, advice, is_serious=bool(wanted))


def _of_ways(patients: Sequence[HostReport], port: int) -> Iterator[Finding]:
    """Yield the machines that others cannot reach; one direction is enough for a pair."""
    opening = f"open ports {port} to {port + NUM_PORTS - 1} there" if port else _OPENING
    for number, patient in enumerate(patients):
        ways = {src: each.ways[number] for src, each in enumerate(patients) if number in each.ways}
        # A machine with the wrong certificate is reported once, for its connection to the coordinator.
        for trouble in sorted({way.trouble for way in ways.values() if way.trouble not in ("", "untrusted")}):
            closed = [src for src, way in ways.items() if way.trouble == trouble]
            cut_off = [src for src in closed if src in patient.ways and patient.ways[src].trouble]
            what = f"{_names(patients, closed)} cannot connect to it: {ways[closed[0]].detail}"
            if cut_off:
                what += (
                    f"; nor can it to {_names(patients, cut_off)}, so that the run would send through the coordinator"
                )
            else:
                what += "; it can connect to them, which is enough for psgdsim's own connections"
            yield Finding(patient.host.name, what, _ways_out(trouble, opening), is_serious=bool(cut_off))


def _of_backend(patients: Sequence[HostReport], use: BackendUse) -> Iterator[Finding]:
    """Yield the reasons why torch.distributed would fail."""
    subject = use.name if use.is_certain else f"a run with {use.name}"
    alternative = ", or use real.collectives: tcp" if use.store_machine is None else ""
    for where, what, advice in _backend_problems(patients):
        yield Finding(where, f"{subject} would fail: {what}", advice + alternative, is_serious=use.is_certain)


def _backend_problems(patients: Sequence[HostReport]) -> Iterator[tuple[str, str, str]]:
    """Yield the machine, the problem and the fix."""
    reports = {number: patient.backend for number, patient in enumerate(patients) if patient.backend is not None}
    if what := _closed(patients, {src: report.store for src, report in reports.items()}, "the store"):
        yield "this machine", what, "open ports {} to {} here".format(*ephemeral_ports())
    for number, report in reports.items():
        name, endpoint = patients[number].host.name, report.endpoint
        if endpoint.trouble:
            yield name, endpoint.trouble, f"correct {INTERFACE_VARIABLE} in its environment in the hosts file"
        elif what := _closed(patients, {src: other.ways.get(number) for src, other in reports.items()}, "it"):
            opening = "open ports {} to {} there".format(*endpoint.port_range)
            yield name, what, f"{opening}, or name an interface that the others reach in {INTERFACE_VARIABLE}"


def _closed(patients: Sequence[HostReport], ways: Mapping[int, Way | None], target: str) -> str:
    """Describe the machines that cannot connect to a target, if any; a backend needs no certificate."""
    closed = {src: way for src, way in ways.items() if way is not None and way.trouble not in ("", "untrusted")}
    if not closed:
        return ""
    return f"{_names(patients, list(closed))} cannot connect to {target}: {closed[min(closed)].detail}"


def _of_rates(patients: Sequence[HostReport]) -> Iterator[Finding]:
    usual = median([rate for patient in patients for rate in patient.rates.values()] or [0.0])
    for patient in patients:
        for other, rate in patient.rates.items():
            if 0 < rate * SLOW < usual:
                names = f"{patient.host.name} and {patients[other].host.name}"
                what = f"their connection is {usual / rate:.0f} times slower than most"
                yield Finding(names, what, "look for a bad cable or switch, or another load", is_serious=False)


def _names(patients: Sequence[HostReport], numbers: Sequence[int]) -> str:
    *others, last = [patients[number].host.name for number in numbers]
    return f"{', '.join(others)} and {last}" if others else last


def _ways_out(trouble: Trouble, opening: str) -> str:
    """Return the fix for a connection that failed or reached the wrong peer."""
    if trouble == "wrong host":
        return "two machines have one address, or something between them translates addresses: give each its own"
    if trouble == "untrusted":
        return "make the certificates of all machines with `psgdsim certs` in one folder"
    return opening


def _of_all(reached: Sequence[HostReport]) -> Iterator[Finding]:
    """Yield the problems found by comparing machines."""
    known: dict[str, str] = {}
    datasets = {name for patient in reached if patient.facts for name in patient.facts.datasets}
    for patient in reached:
        assert patient.facts is not None
        name, identity = patient.host.name, patient.facts.identity
        if identity in known:
            what = f"its address leads to the same machine as that of {known[identity]}"
            yield Finding(name, what, "correct the address, or write one entry with more ranks")
        known.setdefault(identity, name)
        for dataset in sorted(datasets.difference(patient.facts.datasets)):
            what = f"it has no files of data set {dataset!r}, which others have"
            yield Finding(name, what, "copy them there if a scenario needs them", is_serious=False)
