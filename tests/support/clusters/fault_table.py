"""What happens if a process of a real run is killed, frozen or cut off, at each stage: a table, cell by cell.

    python tests/support/clusters/fault_table.py [--jobs 2] [--only drop,worker,training]

A cell is a short run of a parameter server with two workers, in a session of its own. Its coordinator stops at the
stage and waits until the fault is done from here. A cell is good if the run is in a defined state in time, says which
rank it was, and leaves no process. The exit code is 1 if any is not. With `wait`, a lost worker is started again once.
The strategies without a server have three workers, of which the first, which evaluates and reports the model, is hit.
"""

from __future__ import annotations

import argparse
import asyncio
import ctypes
import itertools
import json
import os
import signal
import socket
import stat
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final, NamedTuple

from psgdsim.real.launchers.launch import JOIN_TIMEOUT

POLICIES: Final = ("fail", "drop", "wait")
RANKS: Final = {"worker": 1, "server": 2, "coordinator": None, "rank 0": 0}
ELASTIC: Final = {
    **{kind: {} for kind in ("all_reduce", "d_psgd", "sgp")},
    **{kind: {"period": 6} for kind in ("local_sgd", "slow_mo", "bmuf", "diloco", "streaming_diloco")},
}
STAGES: Final = ("joining", "warm-up", "training", "evaluation", "reporting")
FAULTS: Final = ("kill", "freeze", "cut")
BEGINS: Final = {
    "Welcome": "warm-up",
    "StartTraining": "training",
    "EvalRequest": "evaluation",
    "CollectResults": "reporting",
}
"""The message of the coordinator with which a stage begins."""

HEARTBEAT_TIMEOUT: Final = 4.0
SLACK: Final = 8.0
"""What may pass beyond the heartbeat timeout until all have ended [s]; reports that come late are waited for, too."""

START_TIMEOUT: Final = 90.0
"""What may pass until the stage is there [s]."""

_PIDFD_GETFD: Final = 438


class Cell(NamedTuple):
    """One fault: under which `on_peer_loss`, when, to whom, what, and under which strategy."""

    policy: str
    stage: str
    who: str
    fault: str
    strategy: str = "parameter_server"

    @property
    def is_survived(self) -> bool:
        """Whether the run is to go on."""
        is_worker = self.who in ("worker", "rank 0")
        return self.policy != "fail" and is_worker and STAGES.index(self.stage) >= STAGES.index("training")


class Finding(NamedTuple):
    """What came of it: the end, the seconds from the fault until then, and what is wrong with that, if anything."""

    end: str
    seconds: float
    wrong: str


# --- the run, in a process of its own -------------------------------------------------------------------------------


def carry_out(cell: Cell, folder: str, heartbeat_timeout: str) -> None:
    """Run, and tell whoever started this when the stage is there; then tell how the run has ended."""
    import psgdsim

    Stop(cell).install()
    scenario = {
        "name": "faults",
        "world_size": 3 if cell.strategy in ELASTIC else 2,
        "batch_size": 8,
        "max_steps": 10**6,
        "max_time": "2 s",
        "target_accuracy": 1.0,  # so that ranks that run freely evaluate at once
        "model": {"kind": "softmax_regression"},
        "data": {"kind": "digits"},
        "evaluate": {"every": "20 steps"},
        "optimizer": {"kind": "sgd", "learning_rate": 0.01},
        "strategy": {"kind": cell.strategy, "on_peer_loss": cell.policy, **ELASTIC.get(cell.strategy, {})},
        "topology": {"kind": "star", "bandwidth": "1 Gbit/s", "latency": "50 us"},
        "real": {"heartbeat_timeout": f"{heartbeat_timeout} s", "restarts": int(cell.policy == "wait")},
    }
    result = psgdsim.run(scenario, mode="real", out=folder, check=False)
    log = (result.folder / "log.txt").read_text(encoding="utf-8").splitlines()
    lost = [line.split("] ")[-1] for line in log if " is lost" in line]
    _say({"status": result.summary["status"], "error": str(result.error or ""), "lost": lost})


def _say(what: dict[str, Any]) -> None:
    sys.stdout.write(json.dumps(what) + "\n")
    sys.stdout.flush()


class Stop:
    """Has this process, the coordinator, wait once at a stage until the fault is done.

    Args:
        cell: says at which, and to whom.
    """

    def __init__(self, cell: Cell) -> None:
        self._rank, self._stage, self._is_over = RANKS[cell.who], cell.stage, False
        self._pids: dict[int, int] = {}

    def install(self) -> None:
        """Let the coordinator tell of its stages."""
        from psgdsim.real.coordinator.membership import Membership
        from psgdsim.real.coordinator.supervisor import Supervisor
        from psgdsim.real.launchers.launch import Child, Launcher

        start, send_all, check = Launcher.start, Membership.send_all, Supervisor.handle_event

        async def start_and_stop(launcher: Launcher, number: int, *rest: Any) -> Child:
            child = await start(launcher, number, *rest)
            self._pids[number] = child.pid
            if number == (self._rank or 0):
                self._reach("joining")
            return child

        def send_and_stop(membership: Membership, receivers: Any, message: Any) -> None:
            self._reach(BEGINS.get(type(message).__name__, ""))  # first, or a quick rank answers before the fault
            send_all(membership, receivers, message)

        async def check_and_stop(supervisor: Supervisor, event: Any) -> None:
            await check(supervisor, event)
            if type(getattr(event, "message", None)).__name__ == "EvalResult":
                self._reach("evaluation")

        replaced = {
            "start": (Launcher, start_and_stop),
            "send_all": (Membership, send_and_stop),
            "handle_event": (Supervisor, check_and_stop),
        }
        for name, (owner, function) in replaced.items():
            assert hasattr(owner, name), name
            setattr(owner, name, function)

    def _reach(self, stage: str) -> None:
        if stage != self._stage or self._is_over:
            return
        self._is_over = True
        if stage in ("warm-up", "training"):  # let it begin
            asyncio.get_running_loop().call_later(0.3, self._wait)
        else:
            self._wait()

    def _wait(self) -> None:
        _say({"pid": os.getpid() if self._rank is None else self._pids[self._rank]})
        sys.stdin.readline()


# --- the fault, and what comes of it ---------------------------------------------------------------------------------


def cut(pid: int) -> None:
    """End the TCP connections of a process that this one has started, in both directions."""
    libc = ctypes.CDLL(None, use_errno=True)
    process = os.pidfd_open(pid)
    for entry in Path(f"/proc/{pid}/fd").iterdir():
        copy = libc.syscall(_PIDFD_GETFD, process, int(entry.name), 0)
        if copy < 0:
            continue  # closed at this moment
        if not stat.S_ISSOCK(os.fstat(copy).st_mode):
            os.close(copy)
            continue
        with socket.socket(fileno=copy) as sock:
            if sock.family in (socket.AF_INET, socket.AF_INET6) and not _is_listening(sock):
                sock.shutdown(socket.SHUT_RDWR)
    os.close(process)


def _is_listening(sock: socket.socket) -> bool:
    return bool(sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN))


DO: Final[dict[str, Callable[[int], None]]] = {
    "kill": lambda pid: os.kill(pid, signal.SIGKILL),
    "freeze": lambda pid: os.kill(pid, signal.SIGSTOP),
    "cut": cut,
}


def members(session: int) -> Iterator[int]:
    """Return the processes of a session that have not ended."""
    for process in Path("/proc").glob("[0-9]*"):
        try:
            state, _, _, found, *_ = (process / "stat").read_text().rsplit(")", 1)[1].split()
        except (FileNotFoundError, ProcessLookupError):
            continue  # it ended at this moment
        if int(found) == session and state != "Z":
            yield int(process.name)


def _wait_until(is_so: Callable[[], bool], end: float) -> bool:
    while not is_so() and time.monotonic() < end:
        time.sleep(0.05)
    return is_so()


def try_out(cell: Cell, heartbeat_timeout: float = HEARTBEAT_TIMEOUT, slack: float = SLACK) -> Finding:
    """Do one fault to one run.

    Args:
        cell: which.
        heartbeat_timeout: the run's [s].
        slack: what may pass beyond that until all have ended [s].
    """
    with tempfile.TemporaryDirectory() as folder:
        command = [
            sys.executable,
            __file__,
            "--cell",
            ",".join(cell),
            str(Path(folder) / "run"),
            f"{heartbeat_timeout:g}",
        ]
        pipe = subprocess.PIPE
        with subprocess.Popen(
            command, stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL, text=True, start_new_session=True
        ) as process:
            too_late = threading.Timer(START_TIMEOUT + JOIN_TIMEOUT + 2 * (heartbeat_timeout + slack), process.kill)
            too_late.start()
            try:
                return _try_out(cell, process, heartbeat_timeout, slack)
            finally:
                too_late.cancel()
                for pid in members(process.pid):
                    os.kill(pid, signal.SIGKILL)


def _try_out(cell: Cell, process: subprocess.Popen[str], heartbeat_timeout: float, slack: float) -> Finding:
    assert process.stdin is not None
    assert process.stdout is not None
    first = json.loads(process.stdout.readline() or "{}")
    if "pid" not in first:
        return Finding(str(first), 0.0, "the run ended before the stage was there")
    DO[cell.fault](first["pid"])
    since = time.monotonic()
    # Who is frozen before it has joined cannot be told from one that takes long to start.
    end = since + (JOIN_TIMEOUT if (cell.stage, cell.fault) == ("joining", "freeze") else heartbeat_timeout) + slack
    if cell.who != "coordinator" or cell.fault == "cut":
        process.stdin.write("\n")
        process.stdin.flush()
    coordinator = process.pid
    if cell.who == "coordinator" and cell.fault == "freeze":
        # All but itself and the template, from which ranks are forked and which is not told that they are not needed.
        _wait_until(lambda: len(list(members(coordinator))) <= 2, end)
        seconds, left = time.monotonic() - since, len(list(members(coordinator))) - 2
        os.kill(coordinator, signal.SIGCONT)
        process.stdin.write("\n")
        process.stdin.flush()
        end = time.monotonic() + heartbeat_timeout + slack
        _wait_until(lambda: not list(members(coordinator)), end)
        wrong = f"{left} ranks waited for it" if left > 0 else ""
    else:
        _wait_until(lambda: not list(members(coordinator)), end)
        seconds, wrong = time.monotonic() - since, ""
    if remaining := list(members(coordinator)):
        return Finding("it does not end", seconds, f"{len(remaining)} processes are left")
    told = json.loads(process.stdout.readline() or "{}")
    return _judge(cell, told, seconds, wrong)


def _judge(cell: Cell, told: dict[str, Any], seconds: float, wrong: str) -> Finding:
    if cell.who == "coordinator" and cell.fault == "kill":
        return Finding("all processes end", seconds, wrong or ("it was not killed" if told else ""))
    if not told:
        return Finding("no result", seconds, "the coordinator did not say how the run ended")
    end = f"{told['status']}: {'; '.join([*told['lost'], *[told['error']] * bool(told['error'])])}"
    name = f"rank {'' if RANKS[cell.who] is None else RANKS[cell.who]}"
    if (cell.stage, cell.fault, told["status"]) == ("joining", "cut", "completed"):
        return Finding("completed: its connections are made anew", seconds, wrong)
    if name not in end:
        wrong = wrong or f"it does not name {name}"
    if (told["status"] == "completed") != cell.is_survived and not wrong:
        wrong = "it was to go on" if cell.is_survived else "it was to fail"
    return Finding(end.splitlines()[0], seconds, wrong)


def main(arguments: Sequence[str]) -> int:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jobs", type=int, default=2, help="how many runs at once")
    parser.add_argument("--only", default="", help="words that a cell must have, separated by commas")
    parser.add_argument("--cell", nargs=3, help=argparse.SUPPRESS)
    options = parser.parse_args(arguments)
    if options.cell:
        carry_out(Cell(*options.cell[0].split(",")), *options.cell[1:])
        return 0
    words = set(filter(None, options.only.split(",")))
    with_server = itertools.product(POLICIES, STAGES, list(RANKS)[:3], FAULTS, ["parameter_server"])
    without = itertools.product(POLICIES[1:], STAGES[2:], ["rank 0"], FAULTS, ELASTIC)
    cells = [Cell(*names) for names in itertools.chain(with_server, without) if words <= set(names)]
    is_good = True
    print("| on_peer_loss | stage | who | fault | strategy | after | what happened |\n|---|---|---|---|---|---|---|")
    with ThreadPoolExecutor(options.jobs) as executor:
        for cell, finding in zip(cells, executor.map(try_out, cells), strict=True):
            end = finding.end + f" **{finding.wrong}**" * bool(finding.wrong)
            print(f"| {' | '.join(cell)} | {finding.seconds:.1f} s | {end} |", flush=True)
            is_good = is_good and not finding.wrong
    return 0 if is_good else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
