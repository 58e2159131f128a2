"""What a machine tells about itself before a script's ranks start there; as a program, it prints that."""

from __future__ import annotations

import importlib.util
import os
import socket
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from psgdsim._version import __version__
from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.base.io.hashes import sha256
from psgdsim.base.sources import top_of
from psgdsim.base.system.interfaces import address_of, interface_names
from psgdsim.real.launchers.devices import environments

MODULE: Final = "psgdsim.runs.of_scripts.survey"

_KEPT: Final = ("OMP_NUM_THREADS", "GLOO_SOCKET_IFNAME", "NCCL_SOCKET_IFNAME")


class Question(msgspec.Struct):
    """What a machine must have.

    Attributes:
        version: that of psgdsim.
        target: the script's file, or its module.
        digest: the hash of that file; None for a module.
        devices: as in the hosts file.
    """

    version: str
    target: str
    digest: str | None
    devices: tuple[str, ...]


class Survey(msgspec.Struct, tag=True):
    """A machine's answer.

    Attributes:
        problem: why the script cannot run there; the rest is then empty.
        interfaces: the name of the interface that has each address, without the loopback.
        called: the address at which ssh has reached it.
        caller: the address from which ssh has come.
        named: the address of its host name.
        gpus: CUDA's names of the devices in question; empty for the CPU.
        kept: the variables for which psgdsim has defaults, and that the user has set there.
    """

    problem: str = ""
    interfaces: dict[str, str] = {}
    called: str = ""
    caller: str = ""
    named: str = ""
    gpus: list[str] = []
    kept: dict[str, str] = {}


def answer(question: Question) -> Survey:
    """Describe this machine."""
    try:
        _check(question)
        chosen = environments(question.devices, len(question.devices)) if question.devices else []
    except PsgdsimError as error:
        return Survey(problem=str(error))
    caller, _, called, *_ = [*os.environ.get("SSH_CONNECTION", "").split(), "", "", ""]
    return Survey(
        interfaces=_interfaces(),
        called=called,
        caller=caller,
        named=_named_address(),
        gpus=[each["CUDA_VISIBLE_DEVICES"] for each in chosen],
        kept={name: os.environ[name] for name in _KEPT if name in os.environ},
    )


def _check(question: Question) -> None:
    python, target = sys.executable, question.target
    if question.version != __version__:
        versions = f"{python} there has psgdsim {__version__}, this machine {question.version}"
        raise PsgdsimError(f"{versions}: install the same on both")
    if importlib.util.find_spec("torch") is None:
        raise PsgdsimError(f"{python} there has no PyTorch; install it, or name another python in the hosts file")
    is_there = Path(target).is_file() if question.digest else importlib.util.find_spec(top_of(target)) is not None
    if not is_there:
        raise PsgdsimError(f"no {target} there, seen from {Path.cwd()}: copy it, or set workdir in the hosts file")
    if question.digest and sha256(Path(target)) != question.digest:
        raise PsgdsimError(f"{Path(target).resolve()} there differs from the script on this machine: copy it again")


def _interfaces() -> dict[str, str]:
    found = {}
    for name in interface_names():
        with suppress(ScenarioError):  # it has no address
            found[address_of(name)] = name
    return {address: name for address, name in found.items() if not address.startswith("127.") and address != "::1"}


def _named_address() -> str:
    with suppress(OSError, UnicodeError):
        return socket.gethostbyname(socket.gethostname())
    return ""


if __name__ == "__main__":
    asked = msgspec.json.decode(sys.stdin.buffer.readline(), type=Question)
    sys.stdout.buffer.write(msgspec.json.encode(answer(asked)) + b"\n")
