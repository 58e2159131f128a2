"""Seconds per step with a coordinator that is 100 ms away, there and back: real against simulated.

    python benchmarks/real/distant_coordinator.py

The workers reach the coordinator through a relay that delays every byte, and each other directly over the loopback.
A step computes for 50 ms: the workers sleep, so that they do not compete for cores.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import re
import subprocess
import sys
import tempfile
import threading
import time
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import psgdsim
from psgdsim.strategies import Strategy, register_strategy
from psgdsim.strategies.base import strategies

LATENCY: Final = 0.05
COMPUTE: Final = 0.05
SCENARIO: Final = {
    "name": "distant",
    "world_size": 3,
    "model": {"kind": "softmax_regression"},
    "data": {"kind": "digits"},
    "batch_size": 16,
    "optimizer": {"kind": "sgd", "learning_rate": 0.1},
    "topology": {"kind": "star", "bandwidth": "10 Gbit/s", "latency": "50 us"},
    "compute": {"kind": "constant", "time": f"{COMPUTE} s"},
    "evaluate": {"every": None},
    "real": {"processes": "manual", "coordinator_latency": f"{LATENCY} s"},
}
CASES: Final[dict[str, tuple[dict[str, Any], dict[str, Any]]]] = {
    "all_reduce, fail": ({"kind": "all_reduce"}, {}),
    "all_reduce, fail, max_time": ({"kind": "all_reduce"}, {"max_time": "5 s"}),
    "all_reduce, drop": ({"kind": "all_reduce", "on_peer_loss": "drop"}, {}),
    "diloco (period 20), drop, max_time": (
        {"kind": "diloco", "period": 20, "on_peer_loss": "drop"},
        {"max_time": "5 s"},
    ),
}


@register_strategy("sleeping")
def sleeping(case: str) -> Strategy:
    """The strategy of a case, with gradients that take `COMPUTE` in real mode."""
    settings = dict(CASES[case][0])
    inner = strategies[settings.pop("kind")].build(**settings)

    async def worker(node: Any, task: Any) -> None:
        compute = node.compute

        async def slowly(kernel: Any, *arguments: Any) -> Any:
            end = time.monotonic() + COMPUTE * (kernel.rows is not None)
            result = await compute(kernel, *arguments)
            await node.sleep(end - time.monotonic())
            return result

        node.compute = slowly
        await inner.worker(node, task)

    return replace(inner, worker=worker)


async def pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copy a stream, `LATENCY` later."""
    loop = asyncio.get_running_loop()
    with contextlib.suppress(ConnectionError):
        while data := await reader.read(2**16):
            loop.call_later(LATENCY, lambda data=data: writer.is_closing() or writer.write(data))
    loop.call_later(2 * LATENCY, writer.close)


def start_relay(loop: asyncio.AbstractEventLoop, port: int) -> int:
    """Forward connections to a port of this machine; return the port to connect to."""

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(pass_on(reader, far_writer), pass_on(far_reader, writer))

    server = asyncio.run_coroutine_threadsafe(asyncio.start_server(forward, "127.0.0.1", 0), loop).result()
    return int(server.sockets[0].getsockname()[1])


def run_real(loop: asyncio.AbstractEventLoop, scenario: dict[str, Any], out: Path) -> psgdsim.RunResult:
    """Run a scenario with workers behind a relay."""
    workers: list[subprocess.Popen[bytes]] = []

    def start_workers(line: str) -> None:
        if found := re.search(r"--connect \S+:(\d+)", line):
            address = f"127.0.0.1:{start_relay(loop, int(found[1]))}"
            command = [sys.executable, "-m", "psgdsim", "worker", "--connect", address]
            here = {"cwd": Path(__file__).parent, "stdout": subprocess.DEVNULL}
            workers.extend(subprocess.Popen(command, **here) for _ in range(scenario["world_size"]))

    try:
        return psgdsim.run(scenario, mode="real", out=out, announce=start_workers)
    finally:
        for worker in workers:
            worker.kill()
            worker.wait()


def main() -> None:
    """Print a row per case."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cases", nargs="+", choices=CASES, default=CASES)
    parser.add_argument("--steps", type=int, default=60, help="of the cases without max_time")
    arguments = parser.parse_args()
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    print("| case | real [ms per step] | simulated | emulated |\n|---|---|---|---|")
    for name in arguments.cases:
        strategy, limit = CASES[name]
        scenario = {**SCENARIO, "strategy": strategy, **(limit or {"max_steps": arguments.steps})}
        slowed = {"strategy": {"kind": "sleeping", "case": name}, "plugins": [Path(__file__).stem]}
        emulated = ["real.processes=local", "real.emulate=user"]
        with tempfile.TemporaryDirectory() as folder:
            runs = [
                run_real(loop, scenario | slowed, Path(folder, "real")),
                psgdsim.run(scenario, out=Path(folder, "sim")),
                psgdsim.run(scenario, mode="real", overrides=emulated, out=Path(folder, "emulated")),
            ]
        cells = (f"{1000 * run.summary['time_s'] / run.summary['steps']:.1f}" for run in runs)
        print(f"| {name} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    sys.modules[Path(__file__).stem] = sys.modules[__name__]  # the plugin, which must not be registered twice
    main()
