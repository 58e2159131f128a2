"""A run says how others join it, and which of its ports are open."""

from __future__ import annotations

import asyncio
import contextlib
from unittest import mock

import pytest
import yaml
from builders.scenarios import small_scenario

from psgdsim.base.output.log import messages_to
from psgdsim.cli import distributed
from psgdsim.real.coordinator.group import OWN_TOKEN_NOTE, ProcessGroup
from psgdsim.real.coordinator.membership import ProcessLayout
from psgdsim.real.coordinator.rendezvous import Rendezvous
from psgdsim.real.coordinator.setup import default_commands
from psgdsim.real.launchers.external import LauncherGroup
from psgdsim.real.net.token import new_token
from psgdsim.scenario.fields import RealMode


@pytest.mark.parametrize(
    ("host", "token", "is_said"),
    [("0.0.0.0", "", True), ("127.0.0.1", "", False), ("0.0.0.0", new_token(), False)],
    ids=["open", "loopback", "with a token"],
)
def test_a_run_for_other_machines_says_where_its_token_is(monkeypatch, host, token, is_said):
    monkeypatch.setenv("PSGDSIM_TOKEN", token)

    async def start():
        layout = ProcessLayout(2, RealMode(processes="manual", host=host))
        group = ProcessGroup(layout, token=new_token(), on_heartbeat=print)
        await group.start(default_commands())
        await group.stop(timeout=0.0)

    monkeypatch.setattr(Rendezvous, "wait", mock.AsyncMock())
    lines = []
    with messages_to(lines.append):
        asyncio.run(start())
    assert (OWN_TOKEN_NOTE in lines) == is_said


@pytest.mark.parametrize(("local_size", "is_warned"), [(1, True), (2, False)])
def test_a_simulation_on_several_machines_warns_of_its_ports(monkeypatch, tmp_path, local_size, is_warned):
    group = LauncherGroup("srun", 0, 2, 0, local_size, "127.0.0.1", 1)
    monkeypatch.setattr("psgdsim.real.launchers.external.find_group", lambda _: group)
    monkeypatch.setattr("psgdsim.real.launchers.devices.prepare", mock.Mock())
    monkeypatch.setattr("psgdsim.sim.values.processes.process_group", lambda *_: contextlib.nullcontext())
    (tmp_path / "small.yaml").write_text(yaml.safe_dump(small_scenario()))
    lines = []
    with messages_to(lines.append), contextlib.ExitStack() as stack:
        distributed.join(tmp_path / "small.yaml", "sim", [], None, stack)
    assert (distributed.OPEN_PORTS_WARNING in lines) == is_warned
