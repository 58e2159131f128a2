"""Real runs: processes over TCP, their bytes, their failures, and that nothing of them is left."""

from __future__ import annotations

import asyncio
import logging
import os
import re
import runpy
import signal
import subprocess
import sys
import time
from pathlib import Path

import numpy as np
import pytest
from harness.marks import needs_ipv6

from psgdsim.base.errors import Deadlock, Interrupted, RankFailed, ScenarioError, StrategyError
from psgdsim.base.output.log import messages_to
from psgdsim.core import wire
from psgdsim.real.coordinator import stall
from psgdsim.real.coordinator.run import run_real
from psgdsim.real.launchers.launch import Launcher

pytestmark = pytest.mark.real

SCRIPT = str(Path(__file__).with_name("real_programs.py"))
PROGRAMS = runpy.run_path(SCRIPT)
TOKEN = "canary-5f1c9e07b2d84a63"
COMMANDS = {
    "forked": ([sys.executable, SCRIPT, "worker"], [sys.executable, SCRIPT, "relay"]),
    "alone": ([sys.executable, "-u", SCRIPT, "worker"], [sys.executable, "-u", SCRIPT, "relay"]),
}
"""How processes start: as forks of the template, and, with an option of the interpreter, each by itself."""


def start(program, world_size=2, multicast="unicast", way="forked", announce=None, log=None, **options):
    text = f"{program} {world_size} {multicast}"
    experiment = PROGRAMS["build"](text)
    for name in ("processes", "relay", "host", "heartbeat_timeout"):
        if name in options:
            setattr(experiment.scenario.real, name, options.pop(name))
    with messages_to(announce), messages_to(log, logging.DEBUG):
        return run_real(experiment, text, commands=COMMANDS[way], **options)


def descendants(ancestor):
    """Return the processes that a process has started, and those that they have, as far as they still exist."""
    parents = {}
    for process in Path("/proc").glob("[0-9]*"):
        try:
            parents[int(process.name)] = int((process / "stat").read_text().rsplit(")", 1)[1].split()[1])
        except (FileNotFoundError, ProcessLookupError):
            continue  # it ended at this moment
    found, new = set(), {ancestor}
    while new:
        new = {pid for pid, parent in parents.items() if parent in new}
        found |= new
    return found


@pytest.fixture(autouse=True)
def _nothing_is_left(template):
    before = descendants(os.getpid())
    yield
    assert descendants(os.getpid()) <= before  # what earlier tests have started may end meanwhile


@pytest.mark.parametrize(("multicast", "way"), [("unicast", "forked"), ("relay", "forked"), ("relay", "alone")])
def test_completed_run_reports_steps_bytes_evaluations_and_model(multicast, way):
    outcome = start("exchange", 3, multicast, way)
    assert outcome.error is None
    frame, copies = wire.nbytes(PROGRAMS["PAYLOAD"]), 2 if multicast == "unicast" else 1
    for rank, report in enumerate(outcome.reports):
        assert report.rank == rank
        assert [row["step"] for row in report.rows] == [1, 2, 3, 4, 5, 6]
        assert [row["loss"] for row in report.rows] == [1 / step for step in range(1, 7)]
        assert report.sent_nbytes == report.rows[-1]["bytes"] == 6 * copies * frame
        assert report.payload_nbytes == 6 * copies * 200_000
        assert report.relay_nbytes == (0 if multicast == "unicast" else 12 * frame)
        assert report.unread == 0
        results = PROGRAMS["PAYLOAD"].nbytes if rank == 0 else 0
        assert results < report.control_nbytes < results + 200_000
        assert {event.kind for event in report.events} == {"compute", "send", "receive"}
        # Each moment counts once. A row's time is read just after its seconds, and the report is made later still.
        in_rows = sum(row[f"{activity}_s"] for row in report.rows for activity in report.seconds)
        assert report.rows[-2]["time"] < in_rows <= report.rows[-1]["time"] <= sum(report.seconds.values())
    assert [(row["step"], row["model"], row["test_accuracy"]) for row in outcome.evals] == [
        (2, 0, 0.5),
        (4, 0, 0.5),
        (6, 0, 0.5),
    ]
    np.testing.assert_array_equal(outcome.models[0]["w"], PROGRAMS["PAYLOAD"] * 5 * 6)
    assert outcome.time >= max(report.rows[-1]["time"] for report in outcome.reports)
    assert len({report.digest for report in outcome.reports}) == 3


@pytest.mark.parametrize(
    ("program", "message"),
    [
        ("fails", r"rank 1: step 3: ValueError: the loss is a walrus \(.*real_programs.py:\d+\)"),
        ("disagrees", "rank 1: step 3: rank 0 sent another checksum"),
        ("dies", r"rank 1: training.*: its process was killed by signal 9 \(SIGKILL\)"),
        ("unbuildable", "rank [01]: start-up: there is no such data set"),
    ],
)
def test_a_rank_that_fails_is_named_with_its_cause_and_ends_the_run(program, message):
    experiment_of = "exchange" if program == "unbuildable" else program
    experiment = PROGRAMS["build"](f"{experiment_of} 2 unicast")
    log = []
    with messages_to(log.append, logging.DEBUG):
        outcome = run_real(experiment, f"{program} 2 unicast", commands=COMMANDS["forked"])
    assert isinstance(outcome.error, RankFailed)
    assert re.match(message, str(outcome.error)), str(outcome.error)
    if program != "unbuildable":
        assert [row["step"] for row in outcome.reports[0].rows][:2] == [1, 2]
        assert [row["step"] for row in outcome.evals] == [2]
    if program == "fails":
        assert any(line.startswith("[rank 1] ") and "walrus" in line for line in log)


def test_a_rank_that_was_started_by_itself_and_dies_is_named_too():
    outcome = start("dies", way="alone")
    assert re.match(r"rank 1: training.*: its process was killed by signal 9 \(SIGKILL\)", str(outcome.error))


def test_a_frozen_rank_is_lost_by_its_silence():
    outcome = start("freezes", heartbeat_timeout=6.0)
    assert str(outcome.error).startswith("rank 1: training")
    assert "it sent no heartbeat for 6 s" in str(outcome.error)
    assert outcome.time > 4  # until it was given up, not until the last step


def test_a_deadlock_says_who_waits_for_what():
    outcome = start("strands")
    assert isinstance(outcome.error, Deadlock)
    assert "rank 0 (step 4) waits for recv(tag='s4') from rank 1" in str(outcome.error)
    assert "rank 1 (step 3) waits for recv(tag='never sent') from rank 0" in str(outcome.error)


def test_a_job_that_still_sleeps_is_no_deadlock(monkeypatch):
    monkeypatch.setattr(stall, "STALL_SECONDS", 0.6)
    outcome = start("ponders")
    assert outcome.error is None
    assert [len(report.rows) for report in outcome.reports] == [6, 6]


def test_ranks_ending_at_different_steps_are_an_error():
    outcome = start("leaves")
    assert isinstance(outcome.error, StrategyError)
    assert str(outcome.error) == ("the ranks do not end the same steps: rank 0 at the end of step 2, rank 1 has ended")


def test_target_reached_by_one_async_worker_stops_all():
    outcome = start("roams", 3)
    assert outcome.error is None
    rows = outcome.reports[0].rows
    assert all(1 <= len(report.rows) < 10**6 for report in outcome.reports)
    first, last = outcome.evals[0], outcome.evals[-1]
    assert (first["step"], first["time"]) == (2, pytest.approx(rows[1]["time"], abs=0.05))
    assert last["step"] == rows[-1]["step"]
    np.testing.assert_array_equal(outcome.models[0]["w"], PROGRAMS["PAYLOAD"] * last["step"])


@pytest.mark.parametrize("is_in_a_loop", [False, True])
@pytest.mark.parametrize(("signum", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_a_signal_ends_the_run_in_order(signum, code, is_in_a_loop):
    async def start_in_a_loop(**options):
        return start("hangs", **options)

    def stop_when_it_hangs(line):
        if "rank 1 hangs now" in line:
            os.kill(os.getpid(), signum)

    handler = signal.getsignal(signum)
    options = {"log": stop_when_it_hangs}
    outcome = asyncio.run(start_in_a_loop(**options)) if is_in_a_loop else start("hangs", **options)
    assert isinstance(outcome.error, Interrupted)
    assert outcome.error.exit_code == code
    assert [row["step"] for row in outcome.reports[0].rows][:2] == [1, 2]
    assert signal.getsignal(signum) is handler


def test_a_signal_ends_a_run_whose_processes_are_not_started_yet(monkeypatch):
    async def never_started(launcher, *_):
        os.kill(os.getpid(), signal.SIGTERM)
        await asyncio.sleep(3600)

    monkeypatch.setattr(Launcher, "start", never_started)
    outcome = start("exchange")
    assert isinstance(outcome.error, Interrupted)


@pytest.mark.parametrize(("way", "num_processes"), [("forked", 3), ("alone", 2)])
def test_workers_end_when_the_coordinator_is_killed(way, num_processes):
    code = (
        "import runpy, sys; from psgdsim.real.coordinator.run import run_real\n"
        f"build = runpy.run_path({SCRIPT!r})['build']\n"
        "from psgdsim.base.output.log import messages_to\n"
        "with messages_to(lambda line: print(line, flush=True), level=0):\n"
        f"    run_real(build('hangs 2 unicast'), 'hangs 2 unicast', commands={COMMANDS[way]!r})"
    )
    coordinator = subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE, text=True)
    assert any("rank 1 hangs now" in line for line in coordinator.stdout)
    processes = descendants(coordinator.pid)
    assert len(processes) == num_processes  # two workers, and the template
    coordinator.kill()
    coordinator.wait()
    coordinator.stdout.close()
    deadline = time.monotonic() + 30
    while any(_is_alive(pid) for pid in processes):
        assert time.monotonic() < deadline, "processes outlived their coordinator"
        time.sleep(0.05)


def _is_alive(pid):
    try:
        state = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0]
    except (FileNotFoundError, ProcessLookupError):
        return False
    return state != "Z"


def test_a_run_with_a_guessable_token_does_not_listen(monkeypatch):
    monkeypatch.setenv("PSGDSIM_TOKEN", "1")
    with pytest.raises(ScenarioError, match="PSGDSIM_TOKEN: expected at least 20 random characters; got 1 character"):
        start("exchange", processes="manual")


def test_workers_join_by_hand_and_those_without_the_token_do_not(monkeypatch):
    monkeypatch.setenv("PSGDSIM_TOKEN", TOKEN)
    processes, log, addresses, said = [], [], [], []

    def start_worker(token):
        options = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        environment = {**os.environ, "PSGDSIM_TOKEN": token}
        processes.append(subprocess.Popen([*COMMANDS["forked"][0], *addresses], env=environment, **options))

    def join(line):
        said.append(line)
        found = re.fullmatch(r"waiting for 2 workers: psgdsim client --ip (\S+) --port (\d+), or .* (\S+)", line)
        if found is not None:
            addresses.append(found[3])
            assert addresses == [f"{found[1]}:{found[2]}"]
            start_worker(TOKEN[::-1])

    def let_the_next_come(line):
        """One after the other: the run must not end before the stranger has tried, nor two join at the same moment."""
        log.append(line)
        if line.endswith("wrong token") or line.startswith("rank 0 is at"):
            start_worker(TOKEN)

    outcome = start("exchange", processes="manual", announce=join, log=let_the_next_come)
    assert outcome.error is None
    assert len(outcome.reports) == 2
    machines = outcome.machines
    assert said[1:] == [f"rank 0 is at {machines[0]}; waiting for 1 more", f"rank 1 is at {machines[1]}"]
    results = [(*process.communicate(), process.returncode) for process in processes]
    assert "wrong token: set PSGDSIM_TOKEN to the same text on both sides" in results[0][1]
    assert [code for *_, code in results] == [1, 0, 0]
    for rank, machine in enumerate(machines):
        process = next(process for process in processes if f"process {process.pid})" in machine)
        first, *_, last = results[processes.index(process)][0].splitlines()
        assert re.fullmatch(rf"rank {rank} of 2 in run 'exchange' of 127.0.0.1:\d+", first)
        assert last == "the run has ended, after step 6 here"
    assert any("wrong token" in line for line in log)
    assert TOKEN not in "".join([*log, *(text for *texts, _ in results for text in texts)])


@pytest.mark.parametrize(
    ("host", "callers"),
    [("0.0.0.0", ["127.0.0.1", "127.0.0.1"]), pytest.param("::", ["127.0.0.1", "[::1]"], marks=needs_ipv6)],
)
def test_workers_find_each_other_and_the_relay_by_whatever_address_they_came(host, callers, monkeypatch):
    monkeypatch.setenv("PSGDSIM_TOKEN", TOKEN)
    processes = []

    def join(line):
        if port := re.match(r"waiting for 2 workers: .* --port (\d+),", line):
            for caller in callers:
                command = [*COMMANDS["forked"][0], f"{caller}:{port[1]}"]
                processes.append(subprocess.Popen(command, stdout=subprocess.DEVNULL))

    outcome = start("exchange", 2, "relay", processes="manual", relay="local", host=host, announce=join)
    assert outcome.error is None
    assert outcome.warnings == []
    assert {machine.split()[0] for machine in outcome.machines} == {caller.strip("[]") for caller in callers}
    assert [process.wait() for process in processes] == [0, 0]
