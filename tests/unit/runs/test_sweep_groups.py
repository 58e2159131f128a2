"""runs.sweeps.groups: as many real runs at once as fit on the machines, and no machine in two of them."""

import json
import threading
from functools import partial
from types import SimpleNamespace

import pytest

import psgdsim
from psgdsim import scenario
from psgdsim.base.errors import ScenarioError
from psgdsim.runs.sweeps.host_groups import next_job
from psgdsim.runs.sweeps.plan import plan
from psgdsim.runs.sweeps.table import SweepRecord, SweepTableWriter
from psgdsim.runs.sweeps.workers import run_all
from psgdsim.scenario.cluster.hosts import Host, HostsFile

HOSTS = HostsFile("hosts", tuple(Host(name=name, ranks=2) for name in "abcd"))


def planned(tiny, sizes, hosts=HOSTS):
    return plan(tiny, {"world_size": list(sizes)}, None, "real", hosts)


def test_small_runs_start_concurrently_ahead_of_one_that_does_not_fit(tiny, tmp_path):
    together, ended = threading.Barrier(3, timeout=100), {}

    def run(job, mode, out):
        if job.num_ranks < 7:
            together.wait()

    def done(job, error, seconds):
        ended[job.num_ranks] = error or "".join(host.name for host in job.hosts.hosts)

    workers = [SimpleNamespace(run=run, stop=lambda: None)] * 4
    run_all(planned(tiny, "3712")[0], "real", tmp_path, workers, done, partial(next_job, HOSTS))
    assert ended == {3: "ab", 1: "c", 2: "d", 7: "abcd"}
    assert list(ended)[-1] == 7


def test_an_interrupted_sweep_also_stops_a_run_that_begins_late(tiny, tmp_path):
    stops, were_stopped = threading.Semaphore(0), []

    def run(job, mode, out):
        stops.acquire(timeout=100)  # the first comes before the run has begun
        were_stopped.append(stops.acquire(timeout=100))

    def choose(waiting, running):
        if running:
            raise KeyboardInterrupt
        return next(iter(waiting))

    workers = [SimpleNamespace(run=None, stop=lambda: None), SimpleNamespace(run=run, stop=stops.release)]
    with pytest.raises(KeyboardInterrupt):
        run_all(planned(tiny, "12")[0], "real", tmp_path, workers, None, choose)
    assert were_stopped == [True]


def test_a_run_that_is_too_large_is_left_out_and_none_is_taken_for_a_local_one(tiny):
    [job], [refused] = planned(tiny, "89")
    assert "expected room for 9 ranks, servers included; there is room for 8" in refused.why
    assert job.key != planned(tiny, "8", None)[0][0].key


def test_runs_take_turns_where_the_file_names_ranks(tiny):
    hosts = HostsFile("hosts", (*HOSTS.hosts, Host(name="e", ranks=[0], devices="cpu", environment={"A": 1})))
    jobs, _ = planned(tiny, "12", hosts)
    first = next_job(hosts, jobs, [])
    assert HostsFile.from_document(json.loads(json.dumps(first.hosts.document()))) == hosts
    assert next_job(hosts, jobs[1:], [first]) is None


@pytest.mark.parametrize(("port", "ports"), [(0, range(1)), (5600, range(5600, 5664)), ("56..58", range(56, 59))])
def test_each_group_finds_a_port(tiny, port, ports):
    jobs, _ = planned({**tiny, "real": {"port": port}}, "2")
    assert scenario.loads(next_job(HOSTS, jobs, []).text).real.ports == ports


def test_hosts_are_for_real_runs_that_are_started_here(tiny):
    with pytest.raises(ScenarioError, match='add mode="real"'):
        psgdsim.sweep(tiny, hosts="hosts")
    with pytest.raises(ScenarioError, match="expected either hosts= or executor='slurm'"):
        psgdsim.sweep(tiny, hosts="hosts", mode="real", executor="slurm")


def test_the_table_gets_a_short_run_while_a_long_one_is_running(tiny, tmp_path, monkeypatch):
    jobs, is_written = planned(tiny, "12")[0], threading.Event()
    table = SweepTableWriter(tmp_path, [job.name for job in jobs], [])
    now = [0.0]
    monkeypatch.setattr("psgdsim.runs.sweeps.table.time", SimpleNamespace(monotonic=lambda: now[0]))
    table.write()

    def on_idle():
        now[0] += 10
        table.write_if_due()
        if jobs[0].name in (tmp_path / "sweep.csv").read_text():
            is_written.set()

    def run(job, *_):
        return None if job is jobs[0] or is_written.wait(60) else "the table was never written"

    def done(job, error, _):
        assert error is None
        table.add(SweepRecord(tmp_path / job.name, job.key, {}, None))

    workers = [SimpleNamespace(run=run, stop=is_written.set)]
    run_all(jobs, "real", tmp_path, workers, done, lambda waiting, _: next(iter(waiting), None), on_idle)
