"""`psgdsim doctor`: how machines reach each other, and what is said of it."""

from __future__ import annotations

import asyncio
import json
import socket
import subprocess
import sys
from collections.abc import Awaitable, Callable
from itertools import combinations
from typing import Any

import msgspec
import pytest

from psgdsim.cli.doctor import _pair_rows
from psgdsim.real.doctor import reachability
from psgdsim.real.doctor.examine import ClusterExamination, HostReport, HostUnreachable, round_robin
from psgdsim.real.doctor.facts import Facts, collect_facts
from psgdsim.real.doctor.findings import diagnose
from psgdsim.real.doctor.reachability import ConnectResult, ReachabilityClient, ReachabilityServer
from psgdsim.real.net.tcp import TcpListener
from psgdsim.scenario.cluster.hosts import Host

HERE = collect_facts()


# --- how machines reach each other ------------------------------------------------------------------------------------


def visit(
    number: int, address: tuple[str, int], then: Callable[[ReachabilityClient], Awaitable[Any]] | None = None
) -> Any:
    """Go from machine 0 to an address where another machine should be; `node2` and `node3` are there."""

    async def run() -> Any:
        receptions = [ReachabilityServer(TcpListener("127.0.0.1", 0), i, b"secret") for i in (2, 3)]
        visitor = ReachabilityClient(0, b"secret", {2: "node2", 3: "node3"})
        try:
            way = await visitor.check_host(number, address if address[1] else ("127.0.0.1", receptions[0].port))
            return way if then is None else (way, await then(visitor))
        finally:
            await visitor.close()
            for reception in receptions:
                await reception.close()

    return asyncio.run(run())


def test_reachable_host_reports_latency_and_bandwidth() -> None:
    way, rate = visit(2, ("127.0.0.1", 0), lambda visitor: visitor.measure_bandwidth(2))
    assert (way.trouble, way.detail) == ("", "")
    assert way.seconds > 0
    assert rate > 0


def test_wrong_host_silent_listener_and_refusal_are_distinguished(monkeypatch: pytest.MonkeyPatch) -> None:
    assert visit(3, ("127.0.0.1", 0)).trouble == "wrong host"  # it is node2
    with socket.create_server(("127.0.0.1", 0)) as silent, monkeypatch.context() as patch:
        patch.setattr(reachability, "CHECK_TIMEOUT", 0.2)  # only here: the other visits must not run out of time
        port = silent.getsockname()[1]
        way = visit(2, ("127.0.0.1", port))
        assert way == ConnectResult("wrong host", f"the listener at 127.0.0.1:{port} says nothing")
    assert visit(2, ("127.0.0.1", port)).trouble == "refused"


def test_a_machine_that_stops_to_answer_does_not_end_the_examination() -> None:
    class Gone:
        async def ask(self, *_: object) -> None:
            raise HostUnreachable("Connection to b closed by remote host.")

    examination = ClusterExamination([Host(name="a", address="a"), Host(name="b", address="b")], ("127.0.0.1", 0), "")
    examination._channels[1] = Gone()  # type: ignore[assignment]
    asyncio.run(examination._check_peers(1, {0: ("10.0.0.1", 1), 1: ("10.0.0.2", 1)}))
    assert examination.reports[1].ways == {}
    assert examination.reports[1].trouble == "it has stopped to answer: Connection to b closed by remote host."


@pytest.mark.parametrize("num", [0, 1, 2, 5, 6])
def test_probe_rounds_pair_every_two_hosts_once(num: int) -> None:
    found = round_robin(range(num))
    pairs = [pair for pairs in found for pair in pairs]
    assert {frozenset(pair) for pair in pairs} == set(map(frozenset, combinations(range(num), 2)))
    assert len(pairs) == num * (num - 1) // 2
    for pairs in found:
        assert len({each for pair in pairs for each in pair}) == 2 * len(pairs)


# --- what is said of it -----------------------------------------------------------------------------------------------


def patient(name: str, *, changes: dict[str, Any] | None = None, **options: Any) -> HostReport:
    facts: Facts = msgspec.structs.replace(HERE, **{"identity": name, **(changes or {})})
    host = Host(name=name, devices=options.pop("devices", "auto"))
    return HostReport(host, **{"facts": facts, "home": ConnectResult(), **options})


def said(*patients: HostReport, port: int = 0) -> list[tuple[str, str, bool]]:
    return [(each.where, each.what, each.is_serious) for each in diagnose(patients, HERE, port)]


def test_healthy_hosts_give_no_findings() -> None:
    ways = {1: ConnectResult(seconds=0.1)}
    assert (
        said(patient("a", ways=ways, rates={1: 1e9}), patient("b", ways={0: ConnectResult()}, clock_offset=0.9)) == []
    )


@pytest.mark.parametrize(
    ("sick", "what", "is_serious"),
    [
        (
            patient("b", trouble="ssh: Could not resolve hostname b: Name or service not known", facts=None),
            "ssh: Could not resolve hostname b: Name or service not known",
            True,
        ),
        (
            patient("b", changes={"versions": {**HERE.versions, "psgdsim": "0.0.1"}}),
            f"it has psgdsim 0.0.1, this machine {HERE.versions['psgdsim']}",
            True,
        ),
        (
            patient("b", changes={"versions": {**HERE.versions, "jax": "0.1"}}),
            f"it has jax 0.1, this machine {HERE.versions['jax']}: results may differ in their last digits",
            False,
        ),
        (
            patient("b", changes={"num_gpus": 1, "can_use_gpus": True}, devices=["cuda:0", "cuda:1"]),
            "the hosts file names cuda:1; it has 1 GPUs",
            True,
        ),
        (
            patient("b", clock_offset=-90.0, clock_error=0.1),
            "its clock is 90.0 s behind this machine's: times in logs do not fit",
            False,
        ),
        (patient("b", missing="no file x"), "no file x", True),
        (
            patient("b", home=ConnectResult("refused", "10.0.0.1:5 refuses")),
            "cannot reach the coordinator, on this machine: 10.0.0.1:5 refuses",
            True,
        ),
        (
            patient("b", changes={"identity": "a"}),
            "its address leads to the same machine as that of a",
            True,
        ),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_one_host_problem_gives_one_finding(sick: HostReport, what: str, is_serious: bool) -> None:  # noqa: FBT001 - a row of the table
    assert said(patient("a"), sick) == [("b", what, is_serious)]


def test_mutually_firewalled_hosts_get_advice_to_open_ports() -> None:
    closed = ConnectResult("filtered", "it does not answer")
    first = patient("a", ways={1: closed, 2: closed})
    second = patient("b", ways={0: ConnectResult(), 2: closed})
    third = patient("c", ways={0: ConnectResult(), 1: closed})
    no_way = ", so that the run would send through the coordinator"
    assert said(first, second, third, port=5000) == [
        ("b", f"a and c cannot connect to it: it does not answer; nor can it to c{no_way}", True),
        ("c", f"a and b cannot connect to it: it does not answer; nor can it to b{no_way}", True),
    ]
    assert {finding.advice for finding in diagnose([first, second, third], HERE, 5000)} == {
        "open ports 5000 to 5063 there"
    }


ENDLESS = """
import sys, time
from psgdsim.data import DatasetPart, register_dataset
from psgdsim.real.doctor import facts

register_dataset("endless")(lambda: DatasetPart(lambda seed: time.sleep(3600)))
facts.LOAD_SECONDS = 0.1
print(repr(facts.scenario_load_error(sys.argv[1])))
"""


def test_data_that_takes_long_to_read_is_there(tiny: dict[str, Any]) -> None:
    text = json.dumps({**tiny, "data": {"kind": "endless"}})
    assert subprocess.check_output([sys.executable, "-c", ENDLESS, text], text=True, timeout=120) == "''\n"


def test_the_table_of_connections_has_round_trips_rates_and_troubles() -> None:
    first = patient("a", home=ConnectResult(seconds=0.002), ways={1: ConnectResult(seconds=0.0101)}, rates={1: 1e9})
    second = patient("b", home=None, ways={0: ConnectResult("refused")})
    assert list(_pair_rows([first, second])) == [
        ("a", "here", "2.00 ms", ""),
        ("a", "b", "10.10 ms", "1 Gbit/s"),
        ("b", "a", "refused", ""),
    ]
