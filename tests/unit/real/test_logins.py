"""real.launchers.ssh: logins through busy gateways, noisy shells and other ports."""

import asyncio
import itertools
import os
import sys

import pytest

from psgdsim import __version__
from psgdsim.real.doctor.examine import ClusterExamination
from psgdsim.real.launchers import agent, launch, reboots, ssh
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
    machine = ssh.MachineConnection(HOST, [0], [0], [], address=str, **options)
    machine._send_start = lambda *_, **__: started.set()
    try:
        await asyncio.wait_for(started.wait(), 60)
    finally:
        await machine.close()


async def as_the_doctor():
    examination = ClusterExamination([HOST], ("127.0.0.1", 0), "")
    await (await examination._start_probe(examination.reports[0])).close()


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
def test_other_ssh_failures_do_not_count_as_dropped_logins(said):
    assert not ssh.is_login_dropped(255, said)


def test_another_port_of_this_machine_is_another_machine():
    assert not ssh.is_this_machine(HOST)
    assert ssh.is_this_machine(HOST.model_copy(update={"port": None}))


@pytest.mark.parametrize(
    "said",
    [
        "ssh: connect to host a port 22: Connection refused",
        "ssh: connect to host a port 22: No route to host",
        "ssh: connect to host a port 22: Operation timed out",
        "Connection timed out during banner exchange",
        "ssh: Could not resolve hostname a: Name or service not known",
        "channel 0: open failed: connect failed: No route to host",
        '"System is booting up. Unprivileged users are not permitted to log in yet."',
    ],
)
def test_ssh_says_that_a_machine_is_down(said):
    assert reboots.down_reason(f"Welcome\n{said}\r\nConnection closed by ::1 port 22\n") == said.removeprefix("ssh: ")


@pytest.mark.parametrize("said", ["me@a: Permission denied (publickey).", "Host key verification failed."])
def test_a_machine_that_refuses_the_user_is_not_down(said):
    assert reboots.down_reason(said) is None


def test_pauses_grow_up_to_a_limit():
    pauses = list(itertools.islice(reboots.retry_intervals(), 100))
    assert pauses[0] <= 1.5 < 2.5 <= min(pauses[3:]) <= max(pauses) <= 7.5


def known_machine():
    known = reboots.KnownMachines(600.0)
    known.mark_up(HOST.name)
    return ssh.MachineConnection(HOST, [0], [0], [], address=str, is_here=False, token="", ports=range(1), known=known)


@pytest.mark.real
def test_a_known_machine_that_refuses_the_user_gets_a_few_more_logins(home):
    (home / "ssh").write_text('#!/bin/sh\necho x >> "$HOME/logins"; echo "Permission denied" >&2; exit 255')

    async def log_in():
        machine = known_machine()
        await asyncio.wait_for(machine.forks[0].wait(), 60)
        await machine.close()
        return machine

    assert asyncio.run(log_in()).is_given_up
    assert (home / "logins").read_text().split() == ["x", "x"]


@pytest.mark.real
def test_the_end_of_a_run_does_not_wait_for_a_login(home):
    (home / "ssh").write_text("#!/bin/sh\nexec sleep 60")

    async def stop():
        machine = known_machine()
        await asyncio.sleep(0.1)
        machine.stop_waiting()
        assert machine.forks[0].returncode == -9
        await asyncio.wait_for(machine.close(), 2.5)
        return machine

    assert not asyncio.run(stop()).is_given_up


@pytest.mark.parametrize(("exit_code", "is_cut_off"), [(None, True), (launch.CUT_OFF, True), (1, False)])
def test_a_lost_rank_on_a_node_of_ray_is_cut_off_unless_it_has_crashed(exit_code, is_cut_off, monkeypatch):
    monkeypatch.setattr(ssh.MachineConnection, "_run_connection", lambda _: asyncio.sleep(0))

    async def main():
        host = HOST.model_copy(update={"ray_node": "1"})
        machine = ssh.MachineConnection(host, [0], [0], [], address=str, is_here=False, token="", ports=range(1))
        assert not machine.is_cut_off(0)
        machine._accept_agent(agent.AgentReady(__version__, "python", ""))
        if exit_code is not None:
            machine.forks[0].end(exit_code, "")
        assert machine.is_cut_off(0) == is_cut_off
        await machine.close()

    asyncio.run(main())
