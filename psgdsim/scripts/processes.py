"""The processes of a script's ranks: start them, gather their reports, and leave none behind."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Callable, Container, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from queue import Empty, SimpleQueue
from threading import Event, Thread
from typing import Final, Protocol

import msgspec

from psgdsim.base.errors import RankFailed, ScenarioError
from psgdsim.base.system import signals
from psgdsim.base.system.interfaces import LOOPBACK_INTERFACE
from psgdsim.base.system.processes import PARENT_VARIABLE, child_environment, kill_group, start
from psgdsim.scripts.messages import Ending, Job, Report
from psgdsim.scripts.record import RankRecord

WATCHER: Final = (sys.executable, "-P", "-m", "psgdsim.scripts.watcher.main")
"""The command of a rank; with `-P`, a file of the working directory cannot hide one of the watcher's imports."""

LOOPBACK: Final = {
    "MASTER_ADDR": "127.0.0.1",
    "GLOO_SOCKET_IFNAME": LOOPBACK_INTERFACE,
    "NCCL_SOCKET_IFNAME": LOOPBACK_INTERFACE,
}
"""The variables that keep all connections within one machine."""

MAX_LOGINS: Final = 8
"""The most logins in progress; by default, an ssh server drops some from the tenth on."""

PERIOD: Final = 0.2
"""The longest time between two looks at the processes [s]."""

GRACE: Final = 10.0
"""How long the other ranks may take to stop once one has, and how long a rank may take to exit [s]."""

LOGOUT: Final = 3.0
"""How long a login may take to end the processes on its machine, and to pass on their last output [s]."""

ECHO: Final = 1.0
"""How long to wait after an error for the others' reports: their last steps, and perhaps the error's cause [s]."""

_PEER_IS_GONE: Final = ("closed by peer", "reset by peer", "Broken pipe", "Connection was likely closed")

MAX_SHOWN: Final = 40
"""The most lines of a traceback or of a rank's output in an error; the rest is in its file."""


class Launcher(Protocol):
    """Starts the process of a rank, on this machine or on another."""

    @property
    def is_remote(self) -> bool:
        """Whether the command is a login, which prints a line once it is in, and ends with its standard input."""

    def command(self, rank: int, /) -> Sequence[str]:
        """Return the command that becomes the watcher, with the standard streams that it is given."""

    def preamble(self, rank: int, /) -> bytes:
        """Return what that command reads before the job."""

    def variables(self, rank: int, /) -> Mapping[str, str]:
        """Return the environment variables that tell a rank its machine, and the address of the rendezvous."""


@dataclass(frozen=True)
class OnThisMachine:
    """Starts all ranks here, on loopback; the script is told of `per_node` ranks on each machine."""

    world_size: int
    per_node: int

    is_remote = False

    def command(self, _rank: int, /) -> Sequence[str]:
        """Return the watcher itself."""
        return WATCHER

    def preamble(self, _rank: int, /) -> bytes:
        """Return nothing."""
        return b""

    def variables(self, rank: int, /) -> Mapping[str, str]:
        """Return those that `torchrun` sets."""
        node, local_rank = divmod(rank, self.per_node)
        return place_variables(node, self.world_size // self.per_node, local_rank, self.per_node, os.environ) | LOOPBACK


def place_variables(node: int, num_nodes: int, local_rank: int, per_node: int, given: Container[str]) -> dict[str, str]:
    """Return the variables with which `torchrun` tells a process its machine, on which the `given` ones are set."""
    found = {"GROUP_RANK": node, "GROUP_WORLD_SIZE": num_nodes, "LOCAL_RANK": local_rank, "LOCAL_WORLD_SIZE": per_node}
    if per_node > 1 and "OMP_NUM_THREADS" not in given:
        found["OMP_NUM_THREADS"] = 1
    return {name: str(value) for name, value in found.items()}


def _rank_variables(rank: int, world_size: int) -> dict[str, str]:
    numbers = {"RANK": rank, "ROLE_RANK": rank, "WORLD_SIZE": world_size, "ROLE_WORLD_SIZE": world_size}
    return {
        **{name: str(value) for name, value in numbers.items()},
        "ROLE_NAME": "default",
        "TORCHELASTIC_RUN_ID": "psgdsim",
        "TORCHELASTIC_RESTART_COUNT": "0",
        "TORCHELASTIC_MAX_RESTARTS": "0",
        "TORCHELASTIC_USE_AGENT_STORE": "True",  # no rank of the script then opens the rendezvous itself
    }


@dataclass
class Rank:
    """A rank's process, the file of its output, and what it has reported."""

    process: subprocess.Popen[bytes]
    output: Path
    record: RankRecord
    ending: Ending | None = None
    has_answered: Event = field(default_factory=Event)

    def tell(self, line: bytes) -> None:
        """Write to its standard input, unless it has ended."""
        assert self.process.stdin is not None
        with suppress(OSError):
            self.process.stdin.write(line)
            self.process.stdin.flush()

    def hang_up(self) -> None:
        """Close its standard input, which ends it on any machine."""
        assert self.process.stdin is not None
        with suppress(OSError):
            self.process.stdin.close()


class Processes:
    """Runs a job on some ranks; use it in a `with` block.

    Args:
        job: the script.
        world_size: the number of ranks that it is told of.
        launcher: starts the processes.
        output: the folder for their output.

    Attributes:
        ranks: those that were started.
    """

    def __init__(self, job: Job, world_size: int, launcher: Launcher, output: Path) -> None:
        self.ranks: dict[int, Rank] = {}
        self._job = job
        self._world_size = world_size
        self._launcher = launcher
        self._output = output
        self._reports = SimpleQueue[tuple[int, Report]]()
        self._failures: list[tuple[int, Ending]] = []
        self._deadline = float("inf")
        self._must_stop = False

    def __enter__(self) -> Processes:
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        deadline = time.monotonic() + GRACE
        for rank in self.ranks.values():
            if rank.ending is not None and error_type is None:  # its exit handlers may still write files
                with suppress(subprocess.TimeoutExpired):
                    rank.process.wait(max(0.0, deadline - time.monotonic()))
        for rank in self.ranks.values():
            rank.hang_up()
        deadline = time.monotonic() + LOGOUT * self._launcher.is_remote
        for rank in self.ranks.values():
            _end(rank, deadline)

    # --- starting ---------------------------------------------------------------------------------------------

    def start(self, numbers: Sequence[int]) -> None:
        """Start some ranks. The first hosts the rendezvous of all; a rank without values has its own."""
        self._output.mkdir(exist_ok=True)
        for index, number in enumerate(numbers):
            if self._launcher.is_remote and index >= MAX_LOGINS:
                self.ranks[numbers[index - MAX_LOGINS]].has_answered.wait(GRACE)
            self._spawn(number)
        for number in numbers if self._job.engine == "fake" else numbers[:1]:
            self._give_job(number, {})

    def _spawn(self, number: int) -> None:
        environment = child_environment()
        del environment[PARENT_VARIABLE]
        file = self._output / f"rank_{number}.txt"
        with file.open("wb") as output:
            process = start(
                self._launcher.command(number),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=output,
                env=environment,
                is_detached=True,  # Ctrl-C is for this process, and the rank's children can be found
            )
        rank = self.ranks[number] = Rank(process, file, RankRecord(number))
        rank.tell(self._launcher.preamble(number))
        Thread(target=self._read, args=(number, process), daemon=True).start()

    def _give_job(self, number: int, more: Mapping[str, str]) -> None:
        own = {**_rank_variables(number, self._world_size), **self._launcher.variables(number), **more}
        job = msgspec.structs.replace(self._job, variables=self._job.variables | own)
        self.ranks[number].tell(msgspec.json.encode(job) + b"\n")

    def _read(self, number: int, process: subprocess.Popen[bytes]) -> None:
        assert process.stdout is not None
        lines = Thread(target=self._read_lines, args=(number, process), daemon=True)
        lines.start()
        code = process.wait()
        lines.join(ECHO)  # a child of the rank may hold the pipe open
        self.ranks[number].has_answered.set()
        self._reports.put((number, Report(RankRecord(number), Ending("lost", f"its process {how_ended(code)}"))))

    def _read_lines(self, number: int, process: subprocess.Popen[bytes]) -> None:
        assert process.stdout is not None
        with process.stdout:
            for line in process.stdout:
                self.ranks[number].has_answered.set()
                with suppress(msgspec.MsgspecError):  # what a login shell prints
                    self._reports.put((number, msgspec.json.decode(line, type=Report)))

    # --- running ----------------------------------------------------------------------------------------------

    def stop(self) -> None:
        """Ask all ranks to stop after their current step."""
        if not self._must_stop:
            self._must_stop = True
            for rank in self.ranks.values():
                rank.tell(b"stop\n")

    def wait(self, look: Callable[[], None]) -> None:
        """Gather the reports until all ranks have ended; `look` is called after each, and at least every `PERIOD`.

        Raises:
            RankFailed: the script has failed.
            ScenarioError: it does something that cannot be timed.
        """
        while any(rank.ending is None for rank in self.ranks.values()) and time.monotonic() < self._deadline:
            with suppress(Empty):
                self._take(*self._reports.get(timeout=PERIOD))
            look()
        self._raise_failure()

    def _take(self, number: int, report: Report) -> None:
        rank = self.ranks[number]
        rank.record.extend(report.news)
        if report.port is not None and self._job.engine != "fake":
            for other in self.ranks.keys() - {number}:
                self._give_job(other, {"MASTER_PORT": str(report.port)})
        if rank.ending is None and report.ending is not None:
            rank.ending = report.ending
            if report.ending.message:
                self._failures.append((number, report.ending))
        if rank.ending is not None and rank.ending.message and not self._has_stopped:
            self._deadline = min(self._deadline, time.monotonic() + ECHO)
        elif self._has_stopped and self._has_all_steps:
            self._deadline = min(self._deadline, time.monotonic() + GRACE)

    @property
    def _has_all_steps(self) -> bool:
        """Whether all steps are reported that the run needs; a slow rank may take long to end its last one."""
        return self._must_stop or all(len(rank.record.steps) == self._job.max_steps for rank in self.ranks.values())

    @property
    def _has_stopped(self) -> bool:
        """Whether a rank has stopped on request, which the others may notice as an error."""
        return any(rank.ending is not None and rank.ending.how == "stopped" for rank in self.ranks.values())

    def _raise_failure(self) -> None:
        """Raise the first failure that does not merely say that a peer is gone, or else the first of all."""
        causes = [(number, ending) for number, ending in self._failures if not _is_echo(ending)]
        failed = causes if causes or self._has_stopped else self._failures
        if not failed:
            return
        number, ending = failed[0]
        if ending.how == "refused":
            raise ScenarioError(f"script: rank {number}: {ending.message}")
        raise RankFailed(f"rank {number}", f"script {self._job.target}", _cause(self.ranks[number], ending))


def how_ended(code: int) -> str:
    """Return an exit code in words."""
    return f"was killed by {signals.name_of(-code)}" if code < 0 else f"exited with code {code}"


def _is_echo(ending: Ending) -> bool:
    return any(words in ending.message for words in _PEER_IS_GONE)


def _cause(rank: Rank, ending: Ending) -> str:
    """Return a rank's traceback, or else how it has ended, with the end of its output."""
    lines = ending.message.splitlines()
    if len(lines) == 1:
        printed = rank.output.read_text(encoding="utf-8", errors="replace").splitlines()[-MAX_SHOWN // 4 :]
        lines += [f"  {line}" for line in printed if line != ending.message]
    elif len(lines) > MAX_SHOWN:
        lines[MAX_SHOWN // 2 : -MAX_SHOWN // 2] = ["  ..."]
    return "\n".join([*lines, f"its output is in {rank.output}"])


def _end(rank: Rank, deadline: float) -> None:
    """Kill a rank with all that it has started, once it has exited or a time has come [s]."""
    with suppress(subprocess.TimeoutExpired):
        rank.process.wait(max(0.0, deadline - time.monotonic()))
    kill_group(rank.process.pid)
    rank.process.wait()
