"""Real runs on machines that get notices, go bad, come late, or are all gone for a while."""

from __future__ import annotations

import re
import signal
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from builders.churn import scenario, spec, views
from builders.scenarios import HEARTBEAT_TIMEOUT
from harness.stopped_runs import even_if_stopped

import psgdsim
from psgdsim.core import run_checkpoints
from psgdsim.real.control import messages
from psgdsim.real.coordinator import rendezvous

pytestmark = pytest.mark.real

PATIENT = {"heartbeat_timeout": HEARTBEAT_TIMEOUT}
EMULATED = {**PATIENT, "emulate": "user"}
QUICK = {"evaluate": {"every": None}, "faults": [], "compute": {"kind": "constant", "time": "10 ms"}}
ENDLESS = {**QUICK, "max_steps": 10**9, "checkpoint": {"every": "1 h"}}


class Cluster:
    """Workers that are started by hand, and a script that the run's messages and progress drive.

    The script is a generator. It yields a pattern to wait for a message, or a number to wait for that many steps.
    """

    def __init__(self, command: Path, folder: Path) -> None:
        self.workers: list[subprocess.Popen[bytes]] = []
        self.said: list[str] = []
        self._command, self.folder, self._step = command, folder, 0

    def start(self, num: int) -> None:
        address = re.findall(r"--connect (\S+)", "\n".join(self.said))[0]
        self.workers += [subprocess.Popen([self._command, "worker", "--connect", address]) for _ in range(num)]

    def run(self, given: dict[str, Any], script: Iterator[str | int]) -> psgdsim.RunResult:
        self._script, self._awaited = script, "--connect"
        given = {**given, "real": {**PATIENT, "processes": "manual", "join_timeout": "60 s"}}
        callbacks = {"announce": self._hear, "stage": self._hear, "progress": self._see}
        return even_if_stopped(psgdsim.run, given, mode="real", out=self.folder, check=False, **callbacks)

    def _hear(self, line: str) -> None:
        self.said.append(line)
        if isinstance(self._awaited, str) and re.search(self._awaited, line):
            self._go_on()

    def _see(self, _time: float, step: int, *_: Any) -> None:
        self._step = step
        if isinstance(self._awaited, int) and step >= self._awaited:
            self._go_on()

    def _go_on(self) -> None:
        awaited = next(self._script, None)
        self._awaited = self._step + awaited if isinstance(awaited, int) else awaited
        if awaited is None:
            signal.raise_signal(signal.SIGINT)


@pytest.fixture
def cluster(bin_folder: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    monkeypatch.setattr(rendezvous, "LAST_CALL_TIMEOUT", 60.0)
    welcome = messages.Welcome
    monkeypatch.setattr(messages, "Welcome", lambda **entries: welcome(**entries | {"folder": None}))  # no shared disk
    made = Cluster(bin_folder / "psgdsim", tmp_path / "run")
    yield made
    for worker in made.workers:
        worker.kill()
        worker.wait()


def test_workers_leave_after_notices_until_none_is_left_and_two_new_ones_lose_no_step(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def script() -> Iterator[str | int]:
        cluster.start(4)
        yield "^training"
        yield 3
        for worker in cluster.workers[:3]:
            worker.terminate()
            yield "has left after a notice"
            yield 3
        cluster.workers[3].terminate()
        yield "paused: waiting for 1 of ranks 0, 1, 2, 3"
        assert psgdsim.load_run(cluster.folder).summary["stage"].startswith("paused")
        cluster.start(2)
        yield "waiting for 2 more"
        monkeypatch.setattr(rendezvous, "LAST_CALL_TIMEOUT", 0.0)
        yield "^training"
        yield 3
        for worker in cluster.workers[4:]:
            worker.terminate()
        yield "paused"

    run = cluster.run(scenario(spec("all_reduce"), **ENDLESS), script())
    assert [worker.wait() for worker in cluster.workers] == [0] * 6
    assert (run.summary["status"], run.summary["lost_steps"]) == ("stopped", 0)
    steps = run.steps["step"].tolist()
    assert sorted(set(steps)) == list(range(1, run.summary["steps"] + 1))
    assert [steps.count(step) for step in steps[::50]] == run.steps["members"][::50].tolist()
    assert run.summary["samples"] == 4 * len(steps)
    assert run.summary["membership"]["steps_repeated"] == 0
    sizes = [len(members) for _, members in views(run.summary["membership"])]
    assert sizes in ([4, 3, 2, 1, 0, 2], [4, 3, 2, 1, 0, 2, 1])  # a step may end between the last two notices
    assert run_checkpoints.saved_steps(run.folder)[-1] == run.summary["steps"]


def test_a_spare_takes_a_lost_rank_and_the_others_rejoin_a_run_that_needs_all(cluster: Cluster) -> None:
    def script() -> Iterator[str | int]:
        cluster.start(2)
        yield "^training"
        cluster.start(1)
        yield "waits as a spare"
        yield 20
        cluster.workers[0].kill()
        yield "the run restarts after step"
        yield "^training"
        yield 30

    given = scenario({"kind": "all_reduce"}, **ENDLESS | {"checkpoint": {"every": "10 steps"}}, world_size=2)
    run = cluster.run(given, script())
    [restart] = run.summary["restarts"]
    assert restart["after_step"] in range(10, run.summary["steps"], 10)
    assert run.steps["step"].tolist()[:60] == [step for step in range(1, 31) for _ in range(2)]
    assert sum("waits as a spare" in line for line in cluster.said) == 1


@pytest.fixture
def run_bad(tmp_path: Path) -> Callable[..., psgdsim.RunResult]:
    def run(**settings: Any) -> psgdsim.RunResult:
        more = {"world_size": 3, "max_steps": 6, "plugins": ["rank_plugins.bad_machine"], "real": PATIENT}
        return psgdsim.run(
            scenario({"kind": "bad_machine", **settings}, **QUICK, **more), mode="real", out=tmp_path, check=False
        )

    return run


def test_a_death_in_the_warm_up_and_an_error_in_one_worker_are_losses(run_bad: Callable[..., Any]) -> None:
    run = run_bad(dies=[0], raises=[1])
    assert run.error is None
    assert views(run.summary["membership"]) == [(0, [1, 2]), (3, [2])]
    assert "rank 1 is lost: step 4: RuntimeError: the device is gone" in (run.folder / "log.txt").read_text()


def test_an_error_in_all_workers_ends_the_run(run_bad: Callable[..., Any]) -> None:
    run = run_bad(raises=[0, 1, 2], min_workers=3)
    assert re.match(r"rank \d: step 4: RuntimeError: the device is gone", str(run.error))
    assert "min_workers" not in str(run.error)


@pytest.mark.parametrize("on_peer_loss", ["fail", "drop"])
def test_an_emulated_run_outlives_the_loss_of_all_workers(on_peer_loss: str, tmp_path: Path) -> None:
    faults = [{"kind": "crash", "rank": rank, "at_step": 7, "restart_after": "999 s"} for rank in (0, 1)]
    strategy = spec("all_reduce", on_peer_loss=on_peer_loss, min_workers=1 if on_peer_loss == "fail" else 2)
    given = scenario(strategy, **QUICK, world_size=2, max_steps=10, real=EMULATED)
    whole = psgdsim.run(given, out=tmp_path / "sim")
    given |= {"faults": faults[: 1 if on_peer_loss == "fail" else 2], "checkpoint": {"every": "4 steps"}}
    summary = psgdsim.run(given, mode="real", out=tmp_path / "real").summary
    assert (summary["params_sha256"], summary["samples"]) == (whole.summary["params_sha256"], 80)
    [restart] = summary["restarts"]
    assert (restart["after_step"], summary["lost_steps"], round(restart["wait_s"], -2)) == (4, 2, 1000)


def test_a_resumed_run_counts_the_samples_of_a_worker_that_was_lost_before(tmp_path: Path) -> None:
    faults = [{"kind": "crash", "rank": 1, "at_step": 3}]
    more = {"world_size": 2, "max_steps": 6, "checkpoint": {"every": "9 steps"}, "real": EMULATED}
    first = psgdsim.run(scenario(spec("all_reduce"), **QUICK | {"faults": faults}, **more), mode="real", out=tmp_path)
    again = psgdsim.resume(tmp_path, overrides="max_steps=8").summary
    assert again["samples"] == first.summary["samples"] + 2 * 4
    assert again["bytes"]["sent"] == first.summary["bytes"]["sent"]


def test_only_votes_pay_for_a_distant_coordinator_and_a_stall_cancels_no_outage(tmp_path: Path) -> None:
    faults = [
        {"kind": "freeze", "rank": 1, "at": "0 s", "for": "200 ms"},
        {"kind": "crash", "rank": 1, "at": "100 ms", "restart_after": "999 s"},
    ]
    more = {
        "world_size": 2,
        "max_steps": 10**6,
        "max_time": "1 s",
        "real": EMULATED | {"coordinator_latency": "200 ms"},
    }
    given = scenario(spec("diloco", period=10**5), **QUICK | {"faults": faults}, **more)
    run = psgdsim.run(given, mode="real", out=tmp_path)
    assert (run.summary["ended_by"], run.summary["membership"]["views"][-1]["members"]) == ("max_time", [0])
    assert run.summary["time_s"] >= 1.39  # its one vote
    assert run.steps["step"][-1] == run.summary["membership"]["steps_committed"] > 3
