"""A script's ranks on several machines: one login for each rank, whose pipes carry its output and its record."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from psgdsim._version import __version__
from psgdsim.base.errors import PsgdsimError
from psgdsim.base.io.hashes import sha256
from psgdsim.real.launchers import ssh
from psgdsim.runs.of_scripts import survey
from psgdsim.runs.of_scripts.survey import Question, Survey
from psgdsim.scenario.cluster.hosts import Host
from psgdsim.scenario.fields import Script
from psgdsim.scripts.processes import LOOPBACK, MAX_LOGINS, place_variables

GUARD: Final = "psgdsim.runs.of_scripts.guard"

SURVEY_TIMEOUT: Final = 120
"""How long a machine may take to describe itself, the login included [s]."""

Login = Callable[[Host, str], Sequence[str]]
"""Returns the command that runs a module on a machine, after reading `ssh.preamble`."""


def by_ssh(host: Host, module: str) -> list[str]:
    """Log in as real mode does; the connection ends if the machine is silent for a minute."""
    return ssh.login_command(host, module, is_here=ssh.is_this_machine(host), options=["ServerAliveInterval=15"])


class OnMachines:
    """Starts each rank on its machine, after asking all machines whether they can run the script.

    Args:
        places: the machine of each rank.
        script: the script.
        network: the interface that the ranks are to use, or the address of rank 0; empty to find out.
        login: reaches a machine.

    Raises:
        PsgdsimError: a machine cannot be reached, or lacks something.
    """

    is_remote = True

    def __init__(self, places: Sequence[Host], script: Script, network: str, login: Login) -> None:
        self._places = places
        self._login = login
        self._residents: dict[str, list[int]] = {}
        for rank, host in enumerate(places):
            self._residents.setdefault(host.name, []).append(rank)
        hosts = [places[ranks[0]] for ranks in self._residents.values()]
        self._surveys = _survey_all(hosts, script, login)
        self._networks = network_variables(self._surveys, network)

    def command(self, rank: int, /) -> Sequence[str]:
        """Return the login."""
        return self._login(self._places[rank], GUARD)

    def preamble(self, rank: int, /) -> bytes:
        """Return the machine's `environment`, which may hold secrets and is therefore no argument."""
        return ssh.preamble(self._places[rank].environment)

    def variables(self, rank: int, /) -> Mapping[str, str]:
        """Return those that `torchrun` sets, the interface and the devices."""
        name = self._places[rank].name
        residents, found = self._residents[name], self._surveys[name]
        node, local_rank = list(self._residents).index(name), residents.index(rank)
        place = place_variables(node, len(self._residents), local_rank, len(residents), found.kept)
        return place | self._networks[name] | _devices(found.gpus, local_rank) | found.kept


def _devices(gpus: Sequence[str], local_rank: int) -> dict[str, str]:
    """Show a rank all GPUs of its machine's list, because a script picks its own by `LOCAL_RANK`."""
    if not gpus:
        return {}
    visible = dict.fromkeys(filter(None, gpus)) if gpus[local_rank % len(gpus)] else {}
    return {"CUDA_VISIBLE_DEVICES": ",".join(visible)}


# --- the network --------------------------------------------------------------------------------------------------


def network_variables(surveys: Mapping[str, Survey], network: str) -> dict[str, dict[str, str]]:
    """Return by machine the address of the rendezvous, which is on the first, and the interface for gloo."""
    if len(surveys) == 1:
        return {name: dict(LOOPBACK) for name in surveys}
    callers = [each.caller for each in surveys.values()]
    addresses = {name: _address(name, each, network, callers) for name, each in surveys.items()}
    first = next(iter(surveys))
    if network and network not in (addresses[first], surveys[first].interfaces[addresses[first]]):
        raise PsgdsimError(f"real.host: expected {_choices(first, surveys[first])}, or its address; got {network!r}")
    return {
        name: {"MASTER_ADDR": addresses[first], "GLOO_SOCKET_IFNAME": each.interfaces[addresses[name]]}
        for name, each in surveys.items()
    }


def _address(name: str, own: Survey, network: str, callers: Sequence[str]) -> str:
    """Return a machine's address: the user's choice, one that ssh has used, that of its name, or its only one."""
    by_interface = {interface: address for address, interface in own.interfaces.items()}
    chosen = [network, own.kept.get("GLOO_SOCKET_IFNAME", "").partition(",")[0]]
    only = list(own.interfaces) if len(own.interfaces) == 1 else []
    for address in [*(by_interface.get(each, each) for each in chosen), own.called, *callers, own.named, *only]:
        if address in own.interfaces:
            return address
    raise PsgdsimError(f"real.host: required, to tell how the machines reach each other: {_choices(name, own)}")


def _choices(name: str, own: Survey) -> str:
    return f"an interface of {name} ({', '.join(own.interfaces.values()) or 'it has only the loopback'})"


# --- asking the machines ------------------------------------------------------------------------------------------


def _survey_all(hosts: Sequence[Host], script: Script, login: Login) -> dict[str, Survey]:
    digest = None if script.path is None else sha256(Path(script.path))

    def ask(host: Host) -> Survey:
        return _survey(host, Question(__version__, script.name, digest, host.devices), login)

    with ThreadPoolExecutor(MAX_LOGINS) as pool:
        surveys = dict(zip((host.name for host in hosts), pool.map(ask, hosts), strict=True))
    if problems := [f"{name}: {each.problem}" for name, each in surveys.items() if each.problem]:
        raise PsgdsimError("\n".join(problems))
    return surveys


def _survey(host: Host, question: Question, login: Login) -> Survey:
    command = login(host, survey.MODULE)
    try:
        ended = _ask(command, ssh.preamble(host.environment) + msgspec.json.encode(question) + b"\n")
    except OSError as error:
        return Survey(problem=f"{command[0]} cannot be started here: {error.strerror}")
    except subprocess.TimeoutExpired:
        return Survey(problem=f"no answer in {SURVEY_TIMEOUT} s")
    for line in ended.stdout.splitlines():
        with suppress(msgspec.MsgspecError):  # what a login shell prints
            return msgspec.json.decode(line, type=Survey)
    complaints = ended.stderr.decode(errors="replace")
    last_words = complaints.strip().rpartition("\n")[2]
    return Survey(problem=ssh.why_not_started(host, ended.returncode, last_words, complaints))


def _ask(command: Sequence[str], question: bytes) -> subprocess.CompletedProcess[bytes]:
    """Run a command, and again if a busy server has dropped the login."""
    pauses = ssh.login_pauses()
    while True:
        ended = subprocess.run(command, input=question, capture_output=True, timeout=SURVEY_TIMEOUT, check=False)  # noqa: S603 - the user's own ssh
        pause = next(pauses, None)
        if pause is None or not ssh.is_dropped(ended.returncode, ended.stderr.decode(errors="replace")):
            return ended
        time.sleep(pause)
