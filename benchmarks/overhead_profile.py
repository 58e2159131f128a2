"""Find out where the time of a simulated round goes beyond its gradients.

Synchronous SGD of 512 workers with a parameter server and with a ring all-reduce, and a model so small that its
arithmetic takes no time to speak of. Three runs of each, all without their first quarter, in which much is compiled:
one for the time of a worker's round, one that counts what happens in it, and one in which a timer looks every
millisecond of CPU time where the main thread is: in which subpackage of psgdsim, by the innermost function.

    python benchmarks/overhead_profile.py [--workers 512] [--rounds 60]

Prints JSON: microseconds and counts per worker and round. Workers run as one program: a burst is a message of each,
and an event or a call is mostly one for all. A ring is simulated as a whole, so that it has no messages.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from types import FrameType
from typing import Any
from unittest import mock

from sync_sgd import STRATEGIES, scenario_of

TINY: dict[str, Any] = {"model": {"kind": "mlp", "hidden": [2], "activation": "tanh"}, "batch_size": 1}
PERIOD = 0.001
"""The sampling interval [s of CPU time]."""


def run(strategy: dict[str, Any], num_workers: int, rounds: int, at_mark: Callable[[int], None]) -> float:
    """Run a scenario; return the time of a worker's round after the first quarter [s].

    Args:
        strategy: the strategy.
        num_workers: the number of workers.
        rounds: how many rounds.
        at_mark: called with 1 when the first quarter is over, and with 0 at the end.
    """
    from psgdsim import scenario
    from psgdsim.scenario.experiment import build
    from psgdsim.sim.run import run_sim

    small = scenario_of(num_workers, strategy, rounds) | TINY
    small["data"] = {**small["data"], "num_features": 4}
    first, ends = rounds // 4, list[float]()

    def note(*_: Any) -> None:
        ends.append(time.perf_counter())
        if len(ends) in (first, rounds):
            at_mark(int(len(ends) == first))

    outcome = run_sim(build(scenario.from_dict(small)), note)
    if outcome.error is not None:
        raise outcome.error
    return (ends[-1] - ends[first - 1]) / (rounds - first) / num_workers


# --- counting ---------------------------------------------------------------------------------------------------------


@contextmanager
def counting(counts: Counter[str]) -> Iterator[None]:
    """Count what happens while a block runs."""
    from psgdsim.sim.clock import Clock
    from psgdsim.sim.network.network import Network
    from psgdsim.sim.network.transport import Transport
    from psgdsim.sim.values.row_by_row import RowByRow

    def counted(name: str, method: Callable[..., Any], rows: str = "") -> Callable[..., Any]:
        def call(owner: Any, *arguments: Any, **keywords: Any) -> Any:
            counts[name] += 1
            if rows:
                counts[rows] += len(arguments[0])
            return method(owner, *arguments, **keywords)

        return call

    whats = [
        (Clock, "step", "events", ""),
        (Transport, "send", "messages", ""),
        (Network, "send_many", "bursts", "messages"),
        (RowByRow, "call", "kernel calls", ""),
        (RowByRow, "run", "flushes", ""),
    ]
    with ExitStack() as stack:
        for owner, method, name, rows in whats:
            stack.enter_context(mock.patch.object(owner, method, counted(name, getattr(owner, method), rows)))
        yield


def count(strategy: dict[str, Any], num_workers: int, rounds: int) -> dict[str, float]:
    """Return how often things happen in a worker's round."""
    counts, before = Counter[str](), Counter[str]()

    def at_mark(begins: int) -> None:
        if begins:
            before.update(counts)
        else:
            counts.subtract(before)

    with counting(counts):
        run(strategy, num_workers, rounds, at_mark)
    return {name: number / num_workers / (rounds - rounds // 4) for name, number in counts.items()}


# --- looking where the time goes --------------------------------------------------------------------------------------


def room_of(frame: FrameType | None) -> str:
    """Return the room of psgdsim that a frame belongs to, such as `sim/network`."""
    while frame is not None:
        _, found, file = frame.f_code.co_filename.replace(os.sep, "/").rpartition("/psgdsim/")
        if found:
            return "/".join(file.split("/")[:-1]) or file
        frame = frame.f_back
    return "others"


class Sampler:
    """Look where the main thread is, time and again.

    Attributes:
        seconds: how long it was in each room; each look counts for the time since the one before, for while compiled
            code runs no sample can be taken.
    """

    def __init__(self) -> None:
        self.seconds: Counter[str] = Counter()
        self._last = 0.0

    def at_mark(self, begins: int) -> None:
        """Begin or end."""
        self._last = time.perf_counter()
        if begins:
            signal.signal(signal.SIGPROF, self._look)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGPROF])
        signal.setitimer(signal.ITIMER_PROF, *(2 * [PERIOD * begins]))

    def _look(self, _signum: int, frame: FrameType | None) -> None:
        now = time.perf_counter()
        self.seconds[room_of(frame)] += now - self._last  # type: ignore[assignment]
        self._last = time.perf_counter()


def profile(strategy: dict[str, Any], num_workers: int, rounds: int) -> dict[str, float]:
    """Return the share of each room in the main thread's time."""
    sampler = Sampler()
    run(strategy, num_workers, rounds, sampler.at_mark)
    total = sum(sampler.seconds.values())
    return {name: seconds / total for name, seconds in sampler.seconds.most_common()}


def measure(name: str, num_workers: int, rounds: int) -> dict[str, Any]:
    """Return where the time of one strategy goes."""
    strategy = STRATEGIES[name]
    counts = count(strategy, num_workers, rounds)  # the first run also compiles
    total = 1e6 * run(strategy, num_workers, rounds, lambda _: None)
    rooms = {room: total * share for room, share in profile(strategy, num_workers, rounds).items()}
    return {
        "strategy": name,
        "workers": num_workers,
        "rounds": rounds,
        "worker_round_us": total,
        "counts": counts,
        "rooms_us": rooms,
    }


def main() -> None:
    """Measure and print JSON."""
    # Threads that are started from here on do not take the timer's signal: the main thread is to look.
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGPROF])
    from psgdsim.base.xla.jit import use_cache_on_disk
    from psgdsim.runs.results import versions

    parser = argparse.ArgumentParser(description="Find out where the time of a simulated round goes.")
    parser.add_argument("--workers", type=int, default=512)
    parser.add_argument("--rounds", type=int, default=60)
    arguments = parser.parse_args()
    use_cache_on_disk()
    rows = [measure(name, arguments.workers, arguments.rounds) for name in STRATEGIES]
    print(json.dumps({"cores": os.cpu_count(), "versions": versions(), "results": rows}, indent=2))


if __name__ == "__main__":
    main()
