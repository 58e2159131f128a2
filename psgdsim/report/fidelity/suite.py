"""The fidelity suite: the simulator's timing error on this machine, across strategies, sizes and networks."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple

from psgdsim.base.system.limits import num_cores
from psgdsim.real.launchers.launch import ensure_fork_server
from psgdsim.report.explain import what_if
from psgdsim.report.fidelity.calibration import calibrate
from psgdsim.report.fidelity.pairs import Comparison, Emulation, Quantity, claim_for_pairs, compare, folder_for, pair
from psgdsim.runs.emulation.kernel_links import MTU
from psgdsim.runs.results import write_listed
from psgdsim.runs.run import run

STRATEGIES: Final[dict[str, dict[str, Any]]] = {
    "ring": {"kind": "all_reduce", "algorithm": "ring"},
    "broadcast": {"kind": "all_reduce", "algorithm": "broadcast"},
    "server-sync": {"kind": "parameter_server", "sync": "bsp"},
    "server-async": {"kind": "parameter_server", "sync": "async"},
    "server-ssp": {"kind": "parameter_server", "sync": "ssp", "staleness_bound": 2},
    "local-sgd": {"kind": "local_sgd", "period": 2},
    "gossip": {"kind": "d_psgd", "graph": "ring"},
    "ccdc": {"kind": "coded_shuffle", "code": "ccdc"},
}
SIZES: Final = (2, 4, 8)

STEADY: Final = {"kind": "constant", "time": "200 ms"}
STRAGGLING: Final = {"kind": "shifted_exponential", "shift": "150 ms", "mean": "50 ms"}

WHAT_IF: Final = "topology.bandwidth=20 Mbit/s"


class Cell(NamedTuple):
    """One scenario of the suite; `loopback` is this machine, calibrated; the other networks are emulated."""

    strategy: str
    workers: int
    network: Literal["star", "wan", "loopback"]
    has_stragglers: bool = False

    @property
    def name(self) -> str:
        """The name of the cell's scenario and folder."""
        name = f"{self.strategy}-{self.workers}-{self.network}"
        return f"{name}-stragglers" if self.has_stragglers else name

    @property
    def group(self) -> str:
        """The name of the group of cells whose errors are aggregated."""
        if self.network != "loopback":
            return "emulated networks"
        num_ranks = self.workers + self.strategy.startswith("server")
        return "loopback, more ranks than cores" if num_ranks > num_cores() else "loopback, a core for each rank"

    def scenario(self, emulate: Emulation = "user") -> dict[str, Any]:
        """Return the cell's scenario as plain data."""
        is_raw, is_coded = self.network == "loopback", self.strategy == "ccdc"
        rows = 128 if is_raw else 16
        redundancy = self.workers - 1 if is_coded else 1
        return {
            "name": self.name,
            "seed": 1,
            "world_size": self.workers,
            "model": {"kind": "mlp", "hidden": [512, 512] if is_raw else [256, 256]},
            "data": {"kind": "digits"},
            "batch_size": rows,
            "optimizer": {"kind": "sgd", "learning_rate": 0.05},
            "strategy": STRATEGIES[self.strategy] | ({"redundancy": redundancy} if is_coded else {}),
            "topology": self._topology_keys() | {"multicast": "relay" if is_coded else "unicast"},
            "network": {"tcp": {"mtu": MTU} if emulate == "kernel" else "none"},
            "compute": {**(STRAGGLING if self.has_stragglers else STEADY), "rows": rows * redundancy},
            "max_steps": 200 // self.workers if is_raw else 10,
            "evaluate": {"every": None},
            "execution": "exact",
            "trace": "steps" if is_raw else "full",
        }

    def _topology_keys(self) -> dict[str, Any]:
        if self.network != "wan":
            return {"kind": "star", "bandwidth": "100 Mbit/s", "latency": "200 us"}
        return {
            "kind": "wan",
            "sites": ["west", "east"],
            "hosts_per_site": [self.workers // 2, self.workers // 2 + 1],  # the last is for a server
            "bandwidth": [[None, "50 Mbit/s"], ["200 Mbit/s", None]],
            "latency": [[None, "10 ms"], ["10 ms", None]],
            "local_bandwidth": "200 Mbit/s",
            "local_latency": "100 us",
        }


def cells(emulate: Emulation | None = None) -> list[Cell]:
    """Return each strategy on each network, with sizes and stragglers in turn; `emulate` selects a subset."""
    star = [Cell(name, SIZES[(i + 2) % 3], "star", i % 2 == 0) for i, name in enumerate(STRATEGIES)]
    wan = [Cell(name, SIZES[i % 3], "wan", i % 2 == 1) for i, name in enumerate(STRATEGIES)]
    raw = [
        *(Cell(name, SIZES[0], "loopback") for name in STRATEGIES),
        *(Cell("ring", num, "loopback") for num in SIZES[1:]),
    ]
    if emulate is None:
        return star + wan + raw
    return raw if emulate == "none" else star + wan


def compare_cells(
    chosen: Iterable[Cell], emulate: Emulation, repeat: int, out: str | os.PathLike[str] | None = None
) -> Iterator[tuple[Cell, Comparison]]:
    """Compare one cell after the other; see `compare` for the arguments."""
    with folder_for(out) as folder, ensure_fork_server():
        for cell in chosen:
            yield cell, _compare_cell(cell, emulate, repeat, folder / cell.name)


def _compare_cell(cell: Cell, emulate: Emulation, repeat: int, folder: Path) -> Comparison:
    if cell.network != "loopback":
        return compare(cell.scenario(emulate), emulate=emulate, repeat=repeat, out=folder)
    with claim_for_pairs(folder, repeat, ["machine.yaml"]):
        return _compare_on_loopback(cell, repeat, folder)


def _compare_on_loopback(cell: Cell, repeat: int, folder: Path) -> Comparison:
    # A machine's speed drifts, so calibrations and runs alternate, and the median of each is used.
    calibrations, real = [], []
    for turn in range(repeat):
        calibrations.append(calibrate(cell.scenario()))
        real.append(run(cell.scenario(), mode="real", quiet=True, out=folder / f"real-{turn + 1}"))
    calibrations.sort(key=lambda calibration: calibration.batch.median)
    write_listed(folder / "machine.yaml", str(calibrations[repeat // 2]))
    return pair(run(cell.scenario() | {"include": str(folder / "machine.yaml")}, quiet=True, out=folder / "sim"), real)


def check_what_if(emulate: Emulation) -> Quantity:
    """Return the time that `explain --what-if` predicts for a real ring with `WHAT_IF`, and the measured time."""
    ring = Cell("ring", 4, "star").scenario(emulate) | {"real": {"emulate": emulate}}
    with folder_for(None) as folder, ensure_fork_server():
        predicted = what_if(run(ring, mode="real", quiet=True, out=folder / "before").folder, WHAT_IF).seconds
        after = run(ring, mode="real", quiet=True, out=folder / "after", overrides=WHAT_IF)
        return Quantity("s", predicted, (after.summary["time_s"],))
