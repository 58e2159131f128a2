"""Checks of collectives against the alpha-beta model, in which a message of m bytes takes alpha + m/B.

In the formulas, `a` is the latency alpha [s], `t` is the transmission time m/B of the whole message [s], and `p` is the
number of ranks (a power of 2 in formulas with a logarithm). Traffic is summed over all ranks, in units of m bytes.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterator
from math import log2
from typing import Any, Final, NamedTuple

from psgdsim.cli.verify.checks import VerifyResult, compare
from psgdsim.core import collectives
from psgdsim.core.node import Node
from psgdsim.testing.programs import ProgramRun, sized, time_program

THAKUR = "Thakur et al., IJHPCA 19(1), 2005"
RABENSEIFNER = "Rabenseifner, ICCS 2004"
PATARASUK = "Patarasuk and Yuan, JPDC 69(2), 2009"

Program = Callable[..., Coroutine[Any, Any, Any]]


class CollectiveLaw(NamedTuple):
    """A collective and its cost formulas.

    Attributes:
        program: the program `(node, vector, tag=)` that every rank runs.
        time: maps `(p, a, t)` to the completion time [s].
        copies: maps `p` to the total traffic of all ranks, in units of the message size.
        source: the source of the formulas.
    """

    program: Program
    time: Callable[[int, float, float], float]
    copies: Callable[[int], float]
    source: str


async def parameter_server(node: Node, vector: Any, *, tag: str) -> None:
    """Push a vector from every rank to the last one, the server, and pull one back."""
    server = node.world_size - 1
    if node.rank == server:
        await node.gather(*(node.recv(worker, tag=tag) for worker in range(server)))
        await node.gather(*(node.send(worker, vector, tag=tag) for worker in range(server)))
    else:
        await node.send(server, vector, tag=tag)
        await node.recv(server, tag=tag)


async def _run_barrier(node: Node, _vector: Any, *, tag: str) -> None:
    await collectives.barrier(node, tag=tag)


LAWS: dict[str, CollectiveLaw] = {
    "ring all-reduce": CollectiveLaw(
        collectives.ring_all_reduce,
        lambda p, a, t: 2 * (p - 1) * a + 2 * (p - 1) / p * t,
        lambda p: 2 * (p - 1),
        PATARASUK,
    ),
    "direct all-reduce": CollectiveLaw(
        collectives.direct_all_reduce,
        lambda p, a, t: 2 * a + 2 * (p - 1) / p * t,
        lambda p: 2 * (p - 1),
        "Ryabinin et al., NeurIPS 2021",
    ),
    "recursive doubling": CollectiveLaw(
        collectives.recursive_doubling_all_reduce, lambda p, a, t: log2(p) * (a + t), lambda p: p * log2(p), THAKUR
    ),
    "halving and doubling": CollectiveLaw(
        collectives.halving_doubling_all_reduce,
        lambda p, a, t: 2 * log2(p) * a + 2 * (p - 1) / p * t,
        lambda p: 2 * (p - 1),
        RABENSEIFNER,
    ),
    "tree all-reduce": CollectiveLaw(
        collectives.tree_all_reduce, lambda p, a, t: 2 * log2(p) * (a + t), lambda p: 2 * (p - 1), THAKUR
    ),
    "parameter server": CollectiveLaw(
        parameter_server, lambda p, a, t: 2 * (a + p * t), lambda p: 2 * p, "2 (alpha + N m/B)"
    ),
    "all to all": CollectiveLaw(collectives.all_gather, lambda p, a, t: a + (p - 1) * t, lambda p: p * (p - 1), THAKUR),
    "ring all-gather": CollectiveLaw(
        collectives.ring_all_gather, lambda p, a, t: (p - 1) * (a + t), lambda p: p * (p - 1), THAKUR
    ),
    "ring reduce-scatter": CollectiveLaw(
        collectives.ring_reduce_scatter, lambda p, a, t: (p - 1) * a + (p - 1) / p * t, lambda p: p - 1, THAKUR
    ),
    "halving reduce-scatter": CollectiveLaw(
        collectives.halving_reduce_scatter, lambda p, a, t: log2(p) * a + (p - 1) / p * t, lambda p: p - 1, THAKUR
    ),
    "reduce": CollectiveLaw(collectives.reduce, lambda p, a, t: log2(p) * (a + t), lambda p: p - 1, THAKUR),
    "broadcast": CollectiveLaw(collectives.broadcast, lambda p, a, t: log2(p) * (a + t), lambda p: p - 1, THAKUR),
    "scatter broadcast": CollectiveLaw(
        collectives.scatter_broadcast,
        lambda p, a, t: (log2(p) + p - 1) * a + 2 * (p - 1) / p * t,
        lambda p: p - 1 + log2(p) / 2,
        THAKUR,
    ),
    "barrier": CollectiveLaw(
        _run_barrier, lambda p, a, _t: log2(p) * a, lambda _p: 0, "Hensgen et al., IJPP 17(1), 1988"
    ),
}
"""The cost formulas by name; `parameter server` runs on `p` workers plus one server."""

NUM_SERVERS = {"parameter server": 1}
"""The number of ranks that a collective uses in addition to `p`."""


ALPHA: Final = 50e-6
BANDWIDTH: Final = 1.25e9
"""The setting of the published numbers: 50 us, and 1.25e9 B/s or 10 Gbit/s."""

ALL_REDUCES: Final = list(LAWS)[:6]
"""The collectives whose times are published for three message sizes."""

SIZES: Final = {"4 kB": 4_000, "400 kB": 400_000, "100 MB": 100_000_000}


def run_law(name: str, num_ranks: int, nbytes: int) -> ProgramRun:
    """Run a collective of `LAWS` on a star with the published latency and bandwidth, without message headers."""
    from psgdsim.topologies import star

    vector, network = sized(nbytes), star(bandwidth=8 * BANDWIDTH, latency=ALPHA)
    program = LAWS[name].program
    return time_program(lambda node: program(node, vector, tag="x"), num_ranks + NUM_SERVERS.get(name, 0), network)


def times_and_bytes() -> Iterator[VerifyResult]:
    """Run every collective with 16 ranks."""
    for name, law in LAWS.items():
        for size in SIZES if name in ALL_REDUCES else ["400 kB"]:
            run, expected = run_law(name, 16, SIZES[size]), law.time(16, ALPHA, SIZES[size] / BANDWIDTH)
            yield compare(f"{name} N=16 {size} [s]", expected, run.time, law.source)
            if size == "400 kB":
                sent = f"{law.copies(16) * SIZES[size]:.0f}"
                yield VerifyResult(f"{name} N=16 {size} [byte]", sent, str(sum(run.sent)), law.source)


def crossovers() -> Iterator[VerifyResult]:
    """Find the sizes at which two collectives are equally fast."""
    alpha_bytes, source = ALPHA * BANDWIDTH, "equal times"
    for n in (4, 8, 16):
        expected = alpha_bytes * n * (n - 2) / (n * n - n + 1)
        got = _crossover_nbytes("parameter server", "ring all-reduce", n)
        yield compare(f"parameter server = ring N={n} at m [byte]", expected, got, source, 1e-9)
    for n, expected_name in ((26, "ring all-reduce"), (27, "parameter server")):
        times = {name: run_law(name, n, 60_000).time for name in ("ring all-reduce", "parameter server")}
        fastest = min(times, key=lambda name: times[name])
        yield VerifyResult(f"faster at N={n}, m=60 kB, alpha B=62.5 kB", expected_name, fastest, source)
    for n in (8, 16):
        expected = alpha_bytes * (2 * (n - 1) - log2(n)) / (log2(n) - 2 * (n - 1) / n)
        got = _crossover_nbytes("recursive doubling", "ring all-reduce", n)
        yield compare(f"recursive doubling = ring N={n} at m [byte]", expected, got, source, 1e-9)


def _crossover_nbytes(first: str, second: str, num_ranks: int) -> float:
    """Return the size at which two collectives take the same simulated time [byte]; times are linear in the size."""
    small, large = 1_000 * num_ranks, 1_000_000 * num_ranks  # divisible by the number of ranks
    ahead = [run_law(first, num_ranks, m).time - run_law(second, num_ranks, m).time for m in (small, large)]
    return small + (large - small) * ahead[0] / (ahead[0] - ahead[1])
