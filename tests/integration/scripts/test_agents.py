"""The agents that start a script's ranks: their check of the script's files, and the processes that they leave."""

from __future__ import annotations

import json
import signal
from contextlib import ExitStack
from pathlib import Path
from queue import SimpleQueue

import psutil
import pytest
from builders.scenarios import star
from harness.marks import needs_unix

import psgdsim
from psgdsim import scenario
from psgdsim.base.errors import PsgdsimError
from psgdsim.real import inputs
from psgdsim.real.launchers import agent
from psgdsim.real.launchers.agent_pool import await_surveys, connected_agents, local_login
from psgdsim.runs.script_runs.placement import place_ranks
from psgdsim.scenario.cluster.hosts import load_hosts
from psgdsim.scenario.reading import script_files
from psgdsim.scripts import record

pytestmark = needs_unix("scripts")

FILES = {
    "train.py": "import settings\nfrom nets import small\nexec(open('configurator.py').read())\n",
    "settings.py": "import defaults\n",
    "defaults.py": "",
    "nets/small.py": "",
    "configurator.py": "",
    "large.py": "",
    "config.yaml": "",
    "unused.py": "",
    "torch.py": "",  # the agent asks only whether PyTorch can be found
}
ARGS = ["large.py", "--config=config.yaml"]
CASE = {
    "name": "case",
    "world_size": 1,
    "script": {"path": "train.py", "args": ARGS},
    "topology": star("1 Gbit/s", "1 ms"),
}


@pytest.fixture
def there(tmp_path, monkeypatch):
    """Return the working directory of the machine in hosts.yaml, which has a copy of the files."""
    for machine in ("here", "there"):
        (tmp_path / machine / "nets").mkdir(parents=True)
        for name, text in FILES.items():
            (tmp_path / machine / name).write_text(text)
    monkeypatch.chdir(tmp_path / "here")
    Path("hosts.yaml").write_text(json.dumps([{"name": "localhost", "workdir": str(tmp_path / "there")}]))
    return tmp_path / "there"


@pytest.mark.parametrize("target", [{"path": "train.py"}, {"module": "train"}], ids=["path", "module"])
@pytest.mark.parametrize(
    "name", ["settings.py", "defaults.py", "nets/small.py", "configurator.py", "large.py", "config.yaml"]
)
@pytest.mark.parametrize("is_missing", [False, True])
def test_each_stale_or_missing_file_is_named(target, name, is_missing, there, monkeypatch):
    resolved = scenario.from_dict(CASE | {"script": target | {"args": ARGS}})
    expected = inputs.expected_script_digests(resolved)
    monkeypatch.chdir(there)
    Path("unused.py").write_text("# old")
    assert inputs.script_digests(resolved.script, expected) == expected
    Path(name).write_text("# old")
    if is_missing:
        Path(name).unlink()
    [mismatch] = inputs.find_mismatches(expected, inputs.script_digests(resolved.script, expected))
    assert name in mismatch.description
    assert mismatch.is_code == name.endswith(".py")


@pytest.mark.real
def test_a_stale_module_on_a_machine_fails_the_run(there, monkeypatch):
    monkeypatch.setattr(script_files, "check", lambda _: None)  # it asks for PyTorch
    (there / "defaults.py").write_text("RATE = 0.125")
    with pytest.raises(PsgdsimError, match=r"localhost: script train.py \(defaults.py\) differs.* add train.py to"):
        psgdsim.run(CASE, mode="real", hosts="hosts.yaml", out="run")


@pytest.mark.real
def test_a_declared_script_may_differ_and_other_settings_are_a_warning(there):
    for name in ("settings.py", "config.yaml"):
        (there / name).write_text("# old")
    resolved = scenario.from_dict(CASE | {"real": {"may_differ": ["train.py"]}})
    warnings = []
    with ExitStack() as closing:
        place_ranks(resolved, "real", load_hosts("hosts.yaml"), closing, warnings)
    [warning] = warnings
    assert str(warning).startswith("localhost: script config.yaml differs")


def test_a_record_is_an_input(tmp_path):
    script = scenario.from_dict(CASE | {"script": {"record": str(tmp_path)}}).script
    assert script_files.script_input_files(script) == {"script record": {"": tmp_path / record.FILE}}


@pytest.mark.real
@pytest.mark.parametrize("is_terminated", [False, True])
def test_an_ending_agent_kills_a_frozen_rank(is_terminated):
    events = SimpleQueue()
    with connected_agents([local_login()]) as clients:
        await_surveys(clients)
        clients["localhost"].spawn(["-c", "input('ready')"], events.put)
        rank = psutil.Process(events.get(timeout=60).pid)
        assert events.get(timeout=60).data == b"ready"
        rank.suspend()
        if is_terminated:
            rank.parent().terminate()
            assert events.get(timeout=60) == agent.ProcessEnded(0, -signal.SIGKILL)
    assert not rank.is_running()


@pytest.mark.real
def test_a_lost_agent_ends_its_ranks_and_later_ones():
    events = SimpleQueue()
    with connected_agents([local_login()]) as clients:
        await_surveys(clients)
        clients["localhost"].spawn(["-c", "input()"], events.put)
        psutil.Process(events.get(timeout=60).pid).parent().kill()
        assert "the process that starts its ranks has ended" in events.get(timeout=60).reason
        clients["localhost"].spawn(["-c", "input()"], events.put)
        assert isinstance(events.get(timeout=60), agent.ProcessEnded)
