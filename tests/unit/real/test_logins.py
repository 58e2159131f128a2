"""real.launchers.ssh: logins through busy gateways, noisy shells and other ports."""

import asyncio
import os
import sys

import pytest

from psgdsim.real.doctor.examine import Examination
from psgdsim.real.launchers import ssh
from psgdsim.scenario.cluster.hosts import Host

SSH = """#!/bin/sh
echo "$@" >> "$HOME/logins"
if mkdir "$HOME/dropped" 2>/dev/null; then echo 'kex_exchange_identification: Connection reset' >&2; exit 255; fi
for command; do :; done
printf title
exec sh -c "$command"
"""
HOST = Host(name="a", address="localhost", port=2222, python="~/my python")


@pytest.fixture
def home(tmp_path, monkeypatch):
    for name, text in {"ssh": SSH, "my python": f'#!/bin/sh\nexec "{sys.executable}" "$@"\n'}.items():
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(ssh, "LOGIN_PAUSES", [0.01])
    return tmp_path


async def as_a_run():
    started = asyncio.Event()
    options = {"is_here": False, "token": "t", "ports": range(1)}
    machine = ssh.Machine(HOST, [0], [0], [], address=str, **options)
    machine._start = lambda *_, **__: started.set()
    try:
        await asyncio.wait_for(started.wait(), 60)
    finally:
        await machine.close()


async def as_the_doctor():
    examination = Examination([HOST], ("127.0.0.1", 0), "")
    await (await examination._log_in(examination.patients[0])).close()


@pytest.mark.real
@pytest.mark.parametrize("log_in", [as_a_run, as_the_doctor])
def test_a_dropped_login_is_tried_again(home, log_in):
    asyncio.run(log_in())
    assert (home / "logins").read_text().count("-p 2222 localhost") == 2


@pytest.mark.parametrize(
    "said",
    [
        "me@a: Permission denied (publickey).",
        "channel 0: open failed: connect failed\nkex_exchange_identification: Connection closed by remote host",
        "ssh: connect to host a port 22: Connection refused",
    ],
)
def test_other_failures_are_not(said):
    assert not ssh.is_dropped(255, said)


def test_another_port_of_this_machine_is_another_machine():
    assert not ssh.is_this_machine(HOST)
    assert ssh.is_this_machine(HOST.model_copy(update={"port": None}))
