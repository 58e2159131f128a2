"""real.collecting: reports of a run that failed are waited for while they come, and what is missing is said."""

from __future__ import annotations

import asyncio
import signal
from types import SimpleNamespace

import msgspec
import pytest
from clusters import quiet_group
from harness import no_waiting

from psgdsim.base.errors import RankFailed
from psgdsim.core.trace import RankLog
from psgdsim.real.control import messages
from psgdsim.real.coordinator.members import MemberLeft, MessageReceived, SignalReceived
from psgdsim.real.coordinator.results import REPORT_TIMEOUT, ReportCollector
from psgdsim.real.net.connection import cancel_tasks

ERROR = RankFailed("rank 2", "step 3", "its process was killed")


def pieces(kind, rank):
    if kind == "models":
        head = {"outline": {"list": [{"array": 0}]}, "names": ["a"], "entries": [["a", "F64", [3], None]]}
        [part] = messages.split_into_parts(kind, msgspec.json.encode(head | {"is_enclosed": True}))
        return [part, messages.DataPart(kind, bytes(16), False), messages.DataPart(kind, bytes(8), False)]
    data = msgspec.msgpack.encode(RankLog(rank, float).report(None, "", 0))
    third = len(data) // 3
    cuts = [data[:third], data[third : 2 * third], data[2 * third :]]
    return [messages.DataPart(kind, cut, number == 2) for number, cut in enumerate(cuts)]


def collect(*tellings, heirs=(0, 1, 2), stage="training"):
    """Collect from ranks that do what functions of the group and their member say; None has gone before."""

    async def main():
        group = quiet_group.group(len(tellings))
        tasks = []
        for telling, worker in zip(tellings, group.membership.workers.values(), strict=True):
            worker.stage, worker.is_disconnected = stage, telling is None
            worker.accept_parcels(100, None, None)
            if telling is not None:
                tasks.append(asyncio.create_task(telling(group, worker)))
        training = SimpleNamespace(counting_ranks=heirs, lead_rank=heirs[0])
        missing = await ReportCollector(group.supervisor, training, heirs).collect_partial(ERROR)
        now = asyncio.get_running_loop().time()
        await cancel_tasks(*tasks)
        return group.membership.workers, missing, now

    return no_waiting.run(main())


async def report(group, worker, pause=0.0):
    while not worker.channel.said:
        await asyncio.sleep(0)
    kinds = ["models", "report"] if worker.channel.said[0].is_heir else ["report"]
    for part in [part for kind in kinds for part in pieces(kind, worker.rank)]:
        await asyncio.sleep(pause)
        group.membership.events.put_nowait(MessageReceived(worker, part))


async def report_slowly(group, worker):
    await report(group, worker, pause=0.9 * REPORT_TIMEOUT)


async def be_silent(group, worker):
    group.membership.events.put_nowait(MessageReceived(worker, messages.Heartbeat()))


async def stop_half_way(group, worker):
    group.membership.events.put_nowait(MessageReceived(worker, pieces("report", worker.rank)[0]))


async def leave(group, worker):
    worker.is_disconnected = True
    group.membership.events.put_nowait(MemberLeft(worker, "its connection ended"))


async def send_noise(group, worker):
    group.membership.events.put_nowait(MessageReceived(worker, messages.DataPart("report", b"noise", True)))


def test_reports_are_waited_for_as_long_as_they_come():
    workers, missing, now = collect(report_slowly, report, report)
    assert missing == []
    assert all(worker.report.rank == rank for rank, worker in workers.items())
    assert [worker.models is not None for worker in workers.values()] == [True, False, False]
    assert now > 5 * REPORT_TIMEOUT


@pytest.mark.parametrize("way", [be_silent, stop_half_way, leave, send_noise])
def test_missing_report_is_noted_and_the_others_are_kept(way):
    workers, missing, now = collect(report, report, way)
    assert missing == ["steps and bytes of rank 2 are missing: there was no report"]
    assert [worker.report is not None for worker in workers.values()] == [True, True, False]
    assert now == pytest.approx(REPORT_TIMEOUT) or now == 0.0


def test_final_parameters_come_from_the_first_available_rank():
    workers, missing, _ = collect(report, report, None, heirs=(2, 1, 0))
    assert [worker.models is not None for worker in workers.values()] == [False, True, False]
    assert missing[1] == "the parameters are those of rank 1, for rank 2 could not send its own"


def test_parameters_are_reported_missing_if_no_rank_can_send_them():
    _, missing, _ = collect(report, None, heirs=(1,))
    assert missing[1] == "the parameters are missing: rank 1 could not send them, nor could any other that has them"


def test_no_results_are_reported_missing_during_warm_up():
    _, missing, _ = collect(be_silent, None, stage="warm-up")
    assert missing == []


def test_a_second_signal_ends_the_waiting():
    async def interrupt(group, worker):
        await asyncio.sleep(1.0)
        group.membership.events.put_nowait(SignalReceived(signal.SIGINT))

    _, missing, now = collect(report, be_silent, interrupt)
    assert now == pytest.approx(1.0)
    assert missing == ["steps and bytes of rank 1, rank 2 are missing: there was no report"]
