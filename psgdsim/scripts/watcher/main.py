"""The entry point of a rank's process: it installs the watcher, and runs the script as `python` would."""

from __future__ import annotations

import os
import re
import runpy
import socket
import sys
import traceback
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Final

from psgdsim.scripts.messages import Ending, Job
from psgdsim.scripts.watcher.lines import is_watchers
from psgdsim.scripts.watcher.reporter import Refusal, Reporter

if TYPE_CHECKING:
    from psgdsim.scripts.watcher.loop import Loop

ON_THE_CPU: Final = {"CUDA_VISIBLE_DEVICES": "", "ACCELERATE_USE_CPU": "true"}
"""Without `ACCELERATE_USE_CPU`, accelerate would let each rank train alone."""

NEEDS_GPUS: Final = "PyTorch finds no GPU there; only a simulation computes on the CPU in its place"

REACH_TIMEOUT: Final = 20.0
"""How long the machine of rank 0 may take to accept a connection [s]."""


def main() -> int:
    """Run the job from standard input, and return the exit code."""
    reporter = Reporter()
    try:
        if reporter.job.engine != "own":
            os.environ |= ON_THE_CPU
        # PyTorch is imported last: it reads the variables, and meanwhile the other ranks can start.
        loop = _install(reporter, _listen(reporter))
    except ConnectionError as error:
        reporter.send(Ending("failed", str(error)))
        return 1
    except Exception as error:
        reporter.send(Ending("failed", _with_headline(error, traceback.format_exception(error))))
        return 1
    ending = _run(reporter.job)
    if ending.message:
        os.write(2, f"{ending.message}\n".encode(errors="replace"))  # the script may have closed `sys.stderr`
    if reporter.job.engine == "own" and _has_missed_gpu(ending):
        reporter.note(NEEDS_GPUS)
    loop.finish(is_complete=ending.how == "finished")
    reporter.send(ending)
    return int(bool(ending.message))


def _listen(reporter: Reporter) -> socket.socket | None:
    """Open the rendezvous port, unless the job names an existing one.

    The socket listens only on `MASTER_ADDR`; PyTorch would listen on all addresses.
    """
    if "MASTER_PORT" in reporter.job.variables:
        _reach(os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"]))
        return None
    family, _, _, _, address = socket.getaddrinfo(os.environ["MASTER_ADDR"], 0, type=socket.SOCK_STREAM)[0]
    listening = socket.create_server(address, family=family, backlog=socket.SOMAXCONN)
    os.environ["MASTER_PORT"] = str(listening.getsockname()[1])
    reporter.send(port=listening.getsockname()[1])
    return listening


def _reach(host: str, port: int) -> None:
    """Raise `ConnectionError` if the rendezvous on another machine is out of reach; PyTorch would try for long."""
    if os.environ["GROUP_RANK"] == "0":
        return
    try:
        socket.create_connection((host, port), REACH_TIMEOUT).close()
    except OSError as error:
        raise ConnectionError(
            f"cannot reach rank 0 at {host}, port {port}: {error.strerror or error}; the machines must reach each "
            "other on all ports, and real.host chooses the interface"
        ) from None


def _install(reporter: Reporter, listening: socket.socket | None) -> Loop:
    import torch

    from psgdsim.scripts.watcher import accelerators, old_releases, surroundings, without_cuda
    from psgdsim.scripts.watcher.dispatch import Watch
    from psgdsim.scripts.watcher.loop import Loop
    from psgdsim.scripts.watcher.streams import Streams
    from psgdsim.scripts.watcher.waits import watch_waits

    engine = reporter.job.engine
    old_releases.install()
    surroundings.install(reporter, listening)
    if engine == "own":
        accelerators.hide_unusable()
    else:
        accelerators.hide_all()
        without_cuda.install(reporter)
    if engine == "fake":
        from psgdsim.scripts.watcher.fake import mode

        mode.install(reporter)
    watch = Watch(reporter)
    watch_waits(watch, is_ordered=engine != "own")
    Streams(watch, has_cuda=engine == "own" and torch.cuda.is_available())
    loop = Loop(watch, reporter)
    watch.install()
    return loop


def _run(job: Job) -> Ending:
    from psgdsim.scripts.watcher.steps import Stop

    sys.argv = [job.target, *map(_with_variables, job.args)]
    sys.path.insert(0, str(Path.cwd() if job.is_module else Path(job.target).resolve().parent))
    try:
        if job.is_module:
            runpy.run_module(job.target, run_name="__main__", alter_sys=True)
        else:
            runpy.run_path(job.target, run_name="__main__")
    except Stop:
        return Ending("stopped")
    except SystemExit as stop:
        if stop.code not in (None, 0):
            return Ending("failed", f"sys.exit({stop.code!r})")
    except Refusal as refusal:
        return Ending("refused", str(refusal))
    except BaseException as error:
        return Ending("failed", _traceback(error))
    return Ending("finished")


def _with_variables(argument: str) -> str:
    """Fill in `${rank}` and the like; `torchrun` does so with `${local_rank}`."""
    return re.sub(r"\$\{(rank|local_rank|world_size)\}", lambda found: os.environ[found[1].upper()], argument)


def _has_missed_gpu(ending: Ending) -> bool:
    import torch

    headline = ending.message.partition("\n")[0].lower()
    return any(word in headline for word in ("cuda", "nccl", "gpu")) and not torch.cuda.is_available()


def _traceback(error: BaseException) -> str:
    """Return an error's traceback without the watcher's frames."""
    whole = traceback.TracebackException.from_exception(error)
    part: traceback.TracebackException | None = whole
    while part is not None:
        part.stack[:] = [frame for frame in part.stack if not is_watchers(frame.filename)]
        part = part.__cause__ or part.__context__
    return _with_headline(error, whole.format())


def _with_headline(error: BaseException, lines: Iterable[str]) -> str:
    """Put an error in one line before its traceback; tables show only that."""
    headline = f"{type(error).__name__}: {error}".splitlines()[0].removesuffix(": ")
    return f"{headline}\n{''.join(lines)}".rstrip()


if __name__ == "__main__":
    sys.exit(main())
