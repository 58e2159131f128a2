"""The facts that an agent reports about its machine before a script's ranks start there."""

from __future__ import annotations

import importlib.util
import os
import socket
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import msgspec

from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.base.system.interfaces import interface_names, resolve_interface
from psgdsim.real.launchers.devices import device_environments

_USER_VARIABLES: Final = ("OMP_NUM_THREADS", "GLOO_SOCKET_IFNAME", "NCCL_SOCKET_IFNAME")


class SurveyRequest(msgspec.Struct, tag=True):
    """Asks whether a machine can run a script.

    Attributes:
        script: the scenario's section `script`, as plain data.
        inputs: the names of the inputs whose digests are wanted.
        devices: as in the hosts file.
    """

    script: dict[str, Any]
    inputs: list[str]
    devices: tuple[str, ...]


class MachineSurvey(msgspec.Struct, tag="Survey"):
    """A machine's answer.

    Attributes:
        problem: why the script cannot run there; the rest is then empty.
        interfaces: the name of the interface that has each address, without the loopback.
        called: the address at which ssh has reached the machine.
        caller: the address from which ssh has come.
        named: the address of the machine's host name.
        gpus: CUDA's names of the devices in question; empty for the CPU.
        kept: the variables for which psgdsim has defaults, and that the user has set there.
        digests: the digests of the requested inputs (see `real.inputs`).
    """

    problem: str = ""
    interfaces: dict[str, str] = {}
    called: str = ""
    caller: str = ""
    named: str = ""
    gpus: list[str] = []
    kept: dict[str, str] = {}
    digests: dict[str, dict[str, str]] = {}


def survey_machine(request: SurveyRequest) -> MachineSurvey:
    """Describe this machine."""
    try:
        digests = _script_digests(request)
        chosen = device_environments(request.devices, len(request.devices)) if request.devices else []
    except PsgdsimError as error:
        return MachineSurvey(problem=str(error))
    caller, _, called, *_ = [*os.environ.get("SSH_CONNECTION", "").split(), "", "", ""]
    return MachineSurvey(
        interfaces=_interface_by_address(),
        called=called,
        caller=caller,
        named=_hostname_address(),
        gpus=[variables["CUDA_VISIBLE_DEVICES"] for variables in chosen],
        kept={name: os.environ[name] for name in _USER_VARIABLES if name in os.environ},
        digests=digests,
    )


def _script_digests(request: SurveyRequest) -> dict[str, dict[str, str]]:
    """Return the digests of the script's files; raise `PsgdsimError` if the script or PyTorch is missing."""
    # These imports are slow, and most agents get no such request.
    from psgdsim.real import inputs
    from psgdsim.scenario.fields import Script
    from psgdsim.scenario.reading import script_files

    script = Script.model_construct(**request.script)
    if importlib.util.find_spec("torch") is None:
        advice = "install it, or name another python in the hosts file"
        raise PsgdsimError(f"{sys.executable} there has no PyTorch; {advice}")
    if script_files.locate_script(script) is None:
        raise PsgdsimError(f"no {script.name} there, seen from {Path.cwd()}: copy it, or set workdir in the hosts file")
    return inputs.script_digests(script, request.inputs)


def _interface_by_address() -> dict[str, str]:
    names = {}
    for name in interface_names():
        with suppress(ScenarioError):  # it has no address
            names[resolve_interface(name)] = name
    return {address: name for address, name in names.items() if not address.startswith("127.") and address != "::1"}


def _hostname_address() -> str:
    with suppress(OSError, UnicodeError):
        return socket.gethostbyname(socket.gethostname())
    return ""
