"""Signals, locks, memory and sockets behave alike on all systems, and no other package looks at the platform."""

from __future__ import annotations

import asyncio
import contextlib
import mmap
import os
import re
import socket
import subprocess
import sys
from pathlib import Path

import psutil
import pytest
from harness.marks import needs_linux

import psgdsim
from psgdsim.base.system import children, event_loop, locks, memory, pid, processes, signals

PACKAGE = Path(psgdsim.__file__).parent

WAITING = """
import os, sys, time
from psgdsim.base.system import lifetime, locks, signals
lifetime.end_with_parent()
file = open(sys.argv[1], "w+")
locks.try_lock(file)
locks.ByteLocks(os.open(sys.argv[1] + ".bytes", os.O_RDWR | os.O_CREAT)).try_lock(5)
with signals.route_interrupts(lambda signum: sys.exit(100 + signum)):
    print(os.getpid())
    for _ in range(6000):
        time.sleep(0.01)
"""

PARENT = """
import sys
from psgdsim.base.system import processes
processes.start([sys.executable, "-c", *sys.argv[1:]], env=processes.child_environment()).wait()
"""


@contextlib.contextmanager
def python(*arguments):
    command = [sys.executable, "-c", *map(str, arguments)]
    with processes.start(command, env=processes.child_environment(), stdout=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize(("signum", "code"), [(signals.TERMINATE, 115), (signals.KILL, -9)])
def test_a_child_can_be_suspended_and_ended(tmp_path, signum, code):
    async def run():
        child = children.spawn([sys.executable, "-c", WAITING, str(tmp_path / "lock")], processes.child_environment())
        assert int(await child.stdout.readline()) == child.pid
        for each in (signals.SUSPEND, signals.RESUME, signum):
            child.send_signal(each)
        return await child.wait(), await child.stdout.read()

    assert event_loop.run(run()) == (code, b"")


def test_a_child_ends_with_its_parent(tmp_path):
    with python(PARENT, WAITING, tmp_path / "lock") as parent:
        assert int(parent.stdout.readline()) != parent.pid
        parent.kill()
        assert parent.communicate(timeout=30)[0] == b""  # the child has the pipe too


def test_locks_end_with_their_process_and_leave_the_file_readable(tmp_path):
    with python(WAITING, tmp_path / "lock") as holder:
        holder.stdout.readline()
        with (tmp_path / "lock").open("r+") as whole, (tmp_path / "lock.bytes").open("r+") as other:
            single = locks.ByteLocks(other.fileno())
            assert whole.read() == ""
            assert (locks.try_lock(whole, is_shared=True), single.try_lock(5), single.try_lock(6)) == (
                False,
                False,
                True,
            )
            holder.kill()
            holder.wait()
            assert (locks.try_lock(whole), single.try_lock(5)) == (True, True)


def test_a_folder_has_many_readers_or_one_writer(tmp_path):
    with (
        locks.folder_lock(tmp_path, is_shared=True) as first,
        locks.folder_lock(tmp_path, is_shared=True) as second,
        locks.folder_lock(tmp_path) as writer,
    ):
        assert (first, second, writer) == (True, True, False)
    with locks.folder_lock(tmp_path) as writer:
        assert writer is True


def test_a_read_ends_when_its_own_side_shuts_down():
    async def run():
        own, silent = socket.socketpair()
        with own, silent, contextlib.suppress(OSError):
            own.setblocking(False)
            asyncio.get_running_loop().call_later(0.01, event_loop.shut_down, own)
            return await asyncio.get_running_loop().sock_recv(own, 1)
        return b""

    assert event_loop.run(asyncio.wait_for(run(), 30)) == b""


@pytest.mark.parametrize("is_in_libc", [True, False])
def test_memory_is_shared_without_pythons_memfd_create(monkeypatch, is_in_libc):
    monkeypatch.delattr(os, "memfd_create", raising=False)  # as in conda's Python
    if not is_in_libc:
        monkeypatch.setattr(memory.ctypes, "CDLL", lambda _: None)
    with os.fdopen(memory.shared_file(), "r+b") as file:
        file.truncate(3)
        with mmap.mmap(file.fileno(), 3) as one, mmap.mmap(file.fileno(), 3) as other:
            one[:] = b"abc"
            assert other[:] == b"abc"


@needs_linux("/proc")
def test_a_process_is_described_as_in_the_folders_of_earlier_releases():
    ticks = int(Path("/proc/self/stat").read_text().rpartition(")")[2].split()[19])
    assert pid.is_running({"id": psutil.Process().pid, "started": ticks}) is True
    assert pid.is_running({"id": psutil.Process().pid, "started": ticks + 1}) is False


def _files_with(pattern, *folders):
    files = (file for folder in folders for file in (PACKAGE / folder).rglob("*.py") if file.parent.name != "system")
    return {file.relative_to(PACKAGE).as_posix() for file in files if re.search(pattern, file.read_bytes())}


def test_only_one_package_looks_at_the_platform():
    pattern = rb"sys\.platform|os\.name\b|signal\.SIG(KILL|STOP|CONT)|os\.(kill|memfd|pidfd|sched_)|import resource"
    assert _files_with(pattern, "") == set()


def test_real_mode_uses_the_clock_and_the_loop_that_are_exact_on_windows():
    assert _files_with(rb"time\.monotonic|asyncio\.run\(", "real", "runs/emulation") == set()
