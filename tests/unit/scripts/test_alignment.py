"""Ranks with unequal numbers of steps, against times and bytes that are worked out by hand."""

from __future__ import annotations

import pytest
from builders.script_records import MB, call, rank_record, record_of, run_record, work

from psgdsim.scripts import rounds, servers
from psgdsim.scripts.record import LoggedMetrics, RecordedStep, Wait

LOCAL = [work(1)]
AVERAGE = [work(1), call("all_reduce", MB), Wait(1)]


def test_clients_with_unequal_data_end_each_round_together(tmp_path):
    few = rank_record(0, [AVERAGE] * 2, [[0, 1]], logged=[LoggedMetrics(step, {"round": step}) for step in (1, 2)])
    many = rank_record(1, [LOCAL, LOCAL, AVERAGE] * 2, [[0, 1]])
    rounds.align([few, many])
    run = run_record(record_of(few, many), tmp_path / "run", compute={"kind": "constant", "time": "1 s"})
    assert (run.evals["step"].tolist(), run.evals["round"].tolist()) == ([3, 6], [1, 2])
    assert run.evals["time"].tolist() == pytest.approx([4, 8], rel=1e-3)
    assert run.summary["samples"] == pytest.approx(8 * (2 + 6), rel=0.05)


@pytest.mark.parametrize(
    "other", [[LOCAL, AVERAGE, LOCAL], [AVERAGE] * 5], ids=["stopped a little later", "with other peers"]
)
def test_steps_that_are_no_unequal_rounds_stay(other):
    ranks = [rank_record(0, [LOCAL, AVERAGE], [[0, 1]]), rank_record(1, other, [[0, 1]])]
    rounds.align(ranks)
    assert [len(own.steps) for own in ranks] == [2, len(other)]


def test_a_server_takes_the_steps_of_its_client(tmp_path):
    def exchange(first, second, peer):
        return [call(first, MB, peer=peer), Wait(1), *[work(0.5)] * peer, call(second, MB, peer=peer), Wait(1)]

    client = rank_record(1, [LOCAL, [*LOCAL, *exchange("send", "recv", 0)]] * 2, [[0, 1]])
    entries = [work(100), *exchange("recv", "send", 1) * 2, work(100)]
    server = rank_record(0, [entries], [[0, 1]], logged=[LoggedMetrics(0, {"calls": num}, num) for num in (0, 2, 4)])
    server.rest = RecordedStep(0, 0.0, server.steps.pop().seconds)
    servers.align_with_workers([server, client])
    run = run_record(record_of(server, client), tmp_path / "run")
    assert run.evals["step"].tolist() == run.evals["calls"].tolist() == [0, 2, 4]
    assert run.evals["time"].tolist() == pytest.approx([0, 4.5, 9], rel=1e-3)
    assert run.steps["samples"][:2].tolist() == [0, 8]
