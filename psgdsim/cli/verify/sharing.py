"""Checks of max-min fair sharing and the TCP corrections against closed forms and SimGrid's numbers."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from psgdsim.cli.verify.checks import VerifyResult, compare

SIMGRID = "SimGrid's own test"

Flow = tuple[str, str, float, float]


def _completion_times(
    hosts: str, links: Sequence[dict[str, Any]], flows: Sequence[Flow], tcp: Any = "none"
) -> list[float]:
    """Return the completion times of flows in a network whose hosts have one-letter names."""
    from psgdsim.sim.network.flows import simulate_flows

    network = {"kind": "custom", "hosts": list(hosts), "links": list(links)}
    return [float(end) for end in simulate_flows(network, flows, tcp)]


def _link_spec(src: str, dst: str, bandwidth: str, latency: str = "0 s", duplex: str = "full") -> dict[str, Any]:
    return {"src": src, "dst": dst, "bandwidth": bandwidth, "latency": latency, "duplex": duplex}


def check_fair_shares() -> Iterator[VerifyResult]:
    """Check max-min fair rates, where one unit of bandwidth is 8 kbit/s = 1 kB/s."""
    source = "max-min fairness"
    one_link = [_link_spec("a", "b", "8 kbit/s")]
    for n in (1, 7):
        ends = _completion_times("ab", one_link, [("a", "b", 1000, 0.0)] * n)
        yield compare(f"{n} equal flows of 1 kB on 1 kB/s, last end [s]", float(n), max(ends), source)
    # Rates 1/2, 3/2 and 1/2 are the only ones at which these three end together, after 1 s.
    two_links = [_link_spec("a", "b", "8 kbit/s"), _link_spec("b", "c", "16 kbit/s")]
    ends = _completion_times("abc", two_links, [("a", "b", 500, 0.0), ("b", "c", 1500, 0.0), ("a", "c", 500, 0.0)])
    for name, rate, end in zip("ABC", (0.5, 1.5, 0.5), ends, strict=True):
        yield compare(f"rate of {name}: A on L1=1, B on L2=2, C on both", rate, rate / end, source)
    ends = _completion_times("ab", one_link, [("a", "b", 3000, 0.0), ("a", "b", 5000, 0.0)])
    yield compare("3 kB beside 5 kB on 1 kB/s end [s]", 6.0, ends[0], "2 s1/B")
    yield compare("5 kB beside 3 kB on 1 kB/s end [s]", 8.0, ends[1], "(s1 + s2)/B")
    star = [_link_spec(host, "z", "1 Gbit/s", "25 us") for host in "abcdefgh"] + [
        _link_spec("z", "y", "8 Mbit/s", "225 us")
    ]
    ends = _completion_times("abcdefghyz", star, [(host, "y", 1000, 0.0) for host in "abcdefgh"])
    for when, end in (("first", min(ends)), ("last", max(ends))):
        yield compare(f"incast of 8 x 1 kB into 1 MB/s, {when} end [s]", 250e-6 + 8e-3, end, "alpha + N S/B")


def tcp() -> Iterator[VerifyResult]:
    """Compare the LV08 and CM02 corrections with SimGrid's results."""
    shared = [_link_spec("a", "b", "1 Mbit/s", "10 ms", "shared")]
    end = _completion_times("ab", shared, [("a", "b", 100_000, 0.0)], "lv08")[0]
    yield compare("LV08, 100 kB, 10 ms, 1 Mbit/s shared [s]", 0.996079, end, SIMGRID, 1e-6)
    expected = 13.01 * 10e-3 + 100_000 / (0.97 * 125_000)
    ends = _completion_times("ab", [_link_spec("a", "b", "1 Mbit/s", "10 ms")], [("a", "b", 100_000, 0.0)], "lv08")
    yield compare("LV08, the same, full duplex [s]", expected, ends[0], "13.01 alpha + m/(0.97 B)")
    no_cross = {"bandwidth_factor": 1.0, "latency_factor": 1.0, "weight_s": 0.0, "cross_traffic": False}
    for latency, seconds in {"0 s": 1.0, "10 us": 1.000010, "1 ms": 4.769372, "100 ms": 476.937158}.items():
        fast = [_link_spec("a", "b", "80 Gbit/s", latency)]
        end = _completion_times("ab", fast, [("a", "b", 1e10, 0.0)], {**no_cross, "gamma": 4194304.0})[0]
        yield compare(f"CM02, 10 GB at 80 Gbit/s, alpha {latency} [s]", seconds, end, SIMGRID, 1e-6)
    end = _completion_times(
        "ab", [_link_spec("a", "b", "80 Gbit/s", "1 ms")], [("a", "b", 1e10, 0.0)], {**no_cross, "gamma": None}
    )[0]
    yield compare("the same without gamma, alpha 1 ms [s]", 1.001, end, SIMGRID, 1e-6)
