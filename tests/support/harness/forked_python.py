"""A process that has imported psgdsim and its libraries, and forks for each `python` or `psgdsim` that a test starts.

Importing takes longer than most commands of the manual. A fork gets its caller's arguments, folder, environment,
standard streams and signals, and ends with it. It differs from a new interpreter in its process id and its parent, and
shares the template's hash seed: a test of those starts `sys.executable`.
"""

from __future__ import annotations

import contextlib
import gc
import importlib
import json
import os
import runpy
import select
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[3]
PRELOADED = ("jax", "optax", "scipy.special", "matplotlib.figure", "psgdsim.cli", "psgdsim.runs.run")
READ_AT_IMPORT = ("JAX_", "PYTHON", "PSGDSIM_SEARCH_PATH")


@contextlib.contextmanager
def programs(folder: Path) -> Iterator[Path]:
    """Write `python` and `psgdsim` into a folder, as in the `bin` of an environment; they work within the block."""
    with contextlib.ExitStack() as stack:
        python = [sys.executable]
        if sys.platform == "linux":
            address = stack.enter_context(_serving())
            python += ["-I", "-S", str(Path(__file__).with_name("forked_python_client.py")), address]
        for name, command in (("python", python), ("psgdsim", [*python, "-m", "psgdsim"])):
            script = f'#!/bin/sh\nPYTHONPATH={shlex.quote(str(ROOT))} exec {shlex.join(command)} "$@"\n'
            (folder / name).write_text(script, encoding="utf-8")
            (folder / name).chmod(0o755)
        yield folder


@contextlib.contextmanager
def _serving() -> Iterator[str]:
    """Run the server, and yield its address. It ends when its standard input closes, so also if this process dies."""
    with tempfile.TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(address := f"{folder}/socket")
        listener.listen()
        command = [sys.executable, __file__, str(listener.fileno())]
        environment = {**os.environ, "PYTHONPATH": str(ROOT)}
        with subprocess.Popen(command, stdin=subprocess.PIPE, pass_fds=[listener.fileno()], env=environment) as server:
            listener.close()
            try:
                yield address
            finally:
                server.kill()  # a fork of this process, such as a DataLoader's worker, may hold the pipe open


def _serve(listener: socket.socket) -> socket.socket:
    """Fork for each caller; return the caller's connection in the fork."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    while listener in select.select([listener, sys.stdin], [], [])[0]:
        caller, _ = listener.accept()
        if os.fork() == 0:
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            listener.close()
            return caller
        caller.close()
    os._exit(0)


def _is_fit(request: dict[str, Any]) -> bool:
    def read(environment: Any) -> dict[str, str]:
        return {name: value for name, value in environment.items() if name.startswith(READ_AT_IMPORT)}

    return request["arguments"][:1] in (["-m"], ["-c"]) and read(request["environment"]) == read(os.environ)


def _supervise(pid: int, caller: socket.socket, lifeline: int) -> None:
    """Pass the caller's signals to a process, kill it if the caller dies, and send the caller its exit code."""
    while lifeline not in select.select([caller, lifeline], [], [])[0]:
        os.kill(pid, int(caller.recv(16) or signal.SIGKILL))
    with contextlib.suppress(OSError):
        caller.send(b"%d" % os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))


def _become(request: dict[str, Any], streams: list[int]) -> None:
    for number, (name, stream) in enumerate(zip(("stdin", "stdout", "stderr"), streams, strict=True)):
        os.dup2(stream, number)
        os.close(stream)
        file = os.fdopen(number, "w" if number else "r", buffering=1, encoding="utf-8", closefd=False)
        setattr(sys, name, file)
        setattr(sys, f"__{name}__", file)
    os.chdir(request["folder"])
    os.environ.clear()
    os.environ.update(request["environment"])
    sys.path[0] = "" if request["arguments"][0] == "-c" else request["folder"]
    if backend := os.environ.get("MPLBACKEND"):
        sys.modules["matplotlib"].rcParams["backend"] = backend


def _run(option: str, target: str, *arguments: str) -> None:
    sys.argv = [option, *arguments]
    if (option, target) != ("-m", "psgdsim"):  # an example that lacks an import must fail
        for name in [name for name in sys.modules if name.partition(".")[0] == "psgdsim"]:
            del sys.modules[name]
    if option == "-m":
        runpy.run_module(target, run_name="__main__", alter_sys=True)
    else:
        sys.modules["__main__"] = module = type(sys)("__main__")
        exec(compile(target, "<string>", "exec"), vars(module))


def main() -> None:
    gc.disable()
    for module in PRELOADED:
        importlib.import_module(module)
    gc.freeze()
    gc.enable()
    caller = _serve(socket.socket(fileno=int(sys.argv[1])))
    message, streams, _, _ = socket.recv_fds(caller, 2**20, 3)
    request = json.loads(message)
    if not _is_fit(request):
        caller.send(b"unfit")
        os._exit(0)
    lifeline, held = os.pipe()  # conda's Python has no `pidfd_open`
    if pid := os.fork():
        for stream in (*streams, held):
            os.close(stream)
        _supervise(pid, caller, lifeline)
    else:
        caller.close()
        _become(request, streams)
        _run(*request["arguments"])
        return
    os._exit(0)


if __name__ == "__main__":
    main()
