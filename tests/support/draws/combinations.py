"""Small scenarios that combine drawn parts with drawn values of all other keys."""

from __future__ import annotations

import contextlib
import random
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

from builders.site_files import ISLANDS, NUMBERS, SEXES, SITES, SPECIES

from draws.drawn_parts import LEARNING_RATE, OPTIONAL, QUANTITIES, PartDrawer, UndrawableError, schema_of
from psgdsim.base.errors import PsgdsimError
from psgdsim.runs import dry_run
from psgdsim.scenario import from_dict
from psgdsim.scenario.refusals import check_new_scenario

Settings = dict[str, Any]
"""Values by dotted key; None removes a key."""

LARGE = {"parameters": 100_003, "layers": 3, "width": 32}
UNTIDY_TABLE = Path(__file__).with_name("untidy.csv")

MANY_WORKERS = 66
"""Beyond 64 ranks the default trace changes, and rings are computed as a whole."""

COMMON = {"bucket_size": 0.45, "shard": 0.3, "chunk": 0.35, "channels": 0.2}
"""The share of the strategies with such a parameter that get it. Each selects another way of simulating."""

COMPANIONS = {
    "channels": "chunk",
    "graph_seed": "degree",
    "outer_learning_rate": "period",
    "outer_momentum": "period",
    "selection": "client_fraction",
    "timeout": "quorum",
    "weights": "edges",
}
"""Parameters of strategies that need another one which is no mode."""

SECTIONS: list[tuple[float, dict[str, list[Any]]]] = [
    (0.3, {"codec_rate": ["1 MB/s", "100 MB/s"], "server_rate": ["1 MB/s"], "on_nonfinite": ["fail", "skip"]}),
    (
        0.4,
        {
            "hosts.ranks_per_host": [2, 3],
            "hosts.servers": ["beside"],
            "hosts.loopback.bandwidth": ["10 MB/s", "1 GB/s"],
            "hosts.loopback.latency": ["10 us"],
            "hosts.loopback.per_rank": [False],
            "hosts.kinds": [
                [{"count": 1, "speed": 0.5}],
                [{"count": 1, "uplink": "1 Mbit/s"}, {"count": None, "downlink": "5 Mbit/s", "ranks": 2}],
                [{"count": 1, "role": ["server", "relay"]}],
                [{"count": 1, "role": ["worker", "relay"]}],
            ],
        },
    ),
    (
        0.4,
        {
            "network.tcp": ["none", "warm", "linux", "nccl", "gloo", "cm02", "lv08"],
            "network.replies": ["together"],
            "network.model": ["fifo", "ideal"],
            "network.message_overhead.nbytes": ["66 B"],
            "network.message_overhead.cpu": ["50 us"],
            "network.burst": ["1 kB"],
            "network.send_buffer": ["64 kB"],
        },
    ),
    (
        0.15,
        {
            "network.tcp.window": ["4 KiB"],
            "network.tcp.slow_start": [True],
            "network.tcp.mtu": [1500, 9000],
            "network.tcp.streams": [2],
            "network.tcp.bandwidth_factor": [0.9],
            "network.tcp.latency_factor": [2.0],
            "network.tcp.gamma": [8192],
            "network.tcp.weight_s": [20537],
            "network.tcp.cross_traffic": [True],
            "network.tcp.pause_every": ["4 KiB"],
            "network.tcp.chunks_in_flight": [2],
            "network.tcp.fair": [True],
        },
    ),
    (
        0.5,
        {
            "evaluate.every": ["3 steps", *QUANTITIES["time"]],
            "evaluate.max_rows": [16],
            "evaluate.per_worker": [True],
            "evaluate.at_start": [True],
            "evaluate.keep_best": ["train_loss"],
        },
    ),
    (
        0.3,
        {
            "real.heartbeat_timeout": ["10 ms", "100 ms"],
            "real.join_timeout": ["1 min"],
            "real.startup_time": ["5 ms", "30 ms"],
            "real.coordinator_latency": ["2 ms"],
        },
    ),
]
"""Groups of plain keys, each with the share of the scenarios that draw from it. These set half of its keys."""

TIMED_AS = {"timed_as.dtype": ["bfloat16"], "timed_as.scale_rank": [True]}
CHECKPOINT = {
    "checkpoint.keep": [1, 3],
    "checkpoint.restart": [True, True, False],
    "checkpoint.write_rate": ["1 MB/s"],
    "checkpoint.read_rate": ["1 MB/s"],
}
STOP_RULES: list[Settings] = [
    {"max_time": "30 ms"},
    {"max_time": "1 s"},
    {"epochs": 1},
    {"target_accuracy": 0.2, "evaluate.every": "2 steps"},
    {"target": {"metric": "train_loss", "value": 2.0}, "evaluate.every": "auto"},
    {"target": {"metric": "train_loss", "patience": 1}, "evaluate.every": "2 steps"},
]
FINE_TUNINGS: list[Settings] = [
    {"model.weights": "zeros"},
    {"model.trainable": ["*bias"]},
    {"model.lora": {"rank": 1}},
    {"model.lora": {"rank": 1, "freeze_a": True}},
]
LARGE_JOBS: list[Settings] = [
    {"strategy.accumulation": 2, "strategy.bucket_size": "200 B"},
    {"strategy.accumulation": 2, "strategy.shard": {"stage": 1, "group": 2}, "timed_as": LARGE},
    {"strategy.algorithm": "hierarchical", "strategy.group_size": 2, "codec": {"kind": "block_quantize"}},
    {"strategy.shard": {"stage": 3}, "codec": {"kind": "cast"}, "timed_as": LARGE},
    {"strategy.shard": {"group": 2}, "strategy.double_buffer": True, "timed_as": LARGE},
    {"strategy.shard": {"stage": 2}, "strategy.double_buffer": True, "timed_as": LARGE},
    {"model.lora": {"rank": 1}, "timed_as": LARGE},
]

_OF_REAL_MODE = ("processes", "servers", "host", "port", "replicas", "adopt_every", "restarts", "emulate", "record")
_OF_REAL_MODE += ("collectives", "encrypt", "max_message", "may_differ", "congestion_control")
NOT_DRAWN = {
    "real.relay": "it only matters between machines",
    "execution": "the laws run each scenario with exact, and with one of the other values",
    "script": "a law of its own times a record on each drawn clock",
    "sweep": "a run ignores it",
    "include": "the reader resolves it, before there is a scenario",
    **{f"real.{key}": "only real mode reads it" for key in _OF_REAL_MODE},
}
"""The keys of a scenario that no draw sets, each with the reason."""


def with_value(settings: dict[str, Any], key: str, value: Any) -> dict[str, Any]:
    """Return a copy of nested settings with a value at a dotted key; None removes the key."""
    first, _, rest = key.partition(".")
    if rest:
        inner = settings.get(first)
        value = with_value(inner if isinstance(inner, dict) else {}, rest, value)
    if value is None:
        return {name: each for name, each in settings.items() if name != first}
    return settings | {first: value}


def is_valid(scenario: dict[str, Any]) -> bool:
    """Return whether a scenario loads; unlike `is_accepted`, this reads no data and traces no model."""
    try:
        check_new_scenario(from_dict(scenario))
    except PsgdsimError:
        return False
    return True


def is_accepted(scenario: dict[str, Any]) -> bool:
    """Return whether `psgdsim check` accepts a scenario."""
    try:
        resolved = from_dict(scenario)
        check_new_scenario(resolved)
        from_dict(scenario | {"execution": "exact"})  # the laws compare each run with that one
        if dry_run.is_needed(resolved):
            dry_run.dry_run(resolved)
    except PsgdsimError:
        return False
    return True


def plain_scenario(world_size: int) -> dict[str, Any]:
    """Return the scenario from which every draw starts."""
    return {
        "name": "combination",
        "world_size": world_size,
        "batch_size": 2,
        "model": {"kind": "quadratic", "dim": 6, "noise": 0.1},
        "data": {"kind": "none", "num_samples": 600},
        "optimizer": {"kind": "sgd", "learning_rate": LEARNING_RATE},
        "strategy": {"kind": "all_reduce"},
        "topology": {"kind": "star", "bandwidth": "100 Mbit/s", "latency": "1 ms"},
        "compute": {"kind": "shifted_exponential", "shift": "2 ms", "mean": "1 ms"},
        "max_steps": 5,
        "trace": None,
    }


class Draw:
    """A scenario that grows step by step. Each step takes the first of its proposals that fits all earlier ones."""

    def __init__(self, seed: int, fits: Callable[[dict[str, Any]], bool], world_size: int | None = None) -> None:
        self._random = random.Random(seed)
        self._fits = fits
        self._world_size = world_size or self._draw_world_size()
        self._parts = PartDrawer(self._random, self._world_size)
        self.scenario = plain_scenario(self._world_size) | {"name": f"combination-{seed}", "seed": seed}

    def _draw_world_size(self) -> int:
        if self._happens(0.03):
            return MANY_WORKERS
        return self._random.choice([2, 3, 4, 4, 6])

    def _happens(self, share: float) -> bool:
        return self._random.random() < share

    def _shuffled(self, values: list[Any]) -> list[Any]:
        return self._random.sample(values, len(values))

    def _grow(self, proposals: Iterable[Settings]) -> bool:
        """Apply the first proposal that fits, and return whether there was one."""
        for proposal in proposals:
            scenario = self.scenario
            for key, value in proposal.items():
                scenario = with_value(scenario, key, value)
            if self._fits(scenario):
                self.scenario = scenario
                return True
        return False

    def _grow_half_of(self, choices: dict[str, list[Any]]) -> None:
        for key, values in choices.items():
            if self._happens(0.5):
                self._grow([{key: self._random.choice(values)}])

    def _specs(self, family: str) -> Iterator[dict[str, Any]]:
        """Yield specs of a family; each kind gets several tries, or choosy parts would be rare."""
        for _ in range(6):
            kind = self._parts.kind(family)
            for optional in [OPTIONAL] * 16 + [OPTIONAL / 3] * 8:
                with contextlib.suppress(UndrawableError):
                    yield self._parts.part(family, kind, optional=optional)

    def _add_part(self, key: str, family: str) -> None:
        self._grow({key: spec} for spec in self._specs(family))

    def _add_event(self, key: str, family: str) -> None:
        earlier = self.scenario.get(key, [])
        self._grow({key: [*earlier, spec]} for spec in self._specs(family))

    def add_strategy_parameter(self, kind: str, name: str) -> bool:
        """Set a parameter of a strategy, and return whether that was possible."""
        return self._grow({"strategy": spec} for spec in self._strategies_with(kind, name))

    def _strategies_with(self, kind: str, name: str) -> Iterator[dict[str, Any]]:
        """Yield the present strategy with a parameter in each of its modes, and then the plainest ones."""
        fields = schema_of("strategy", kind)["properties"]
        modes = [{key: value} for key, field in fields.items() for value in field.get("enum", ())]
        names = [each for each in fields if each in (name, COMPANIONS.get(name))]
        for attempt in range(8):
            with contextlib.suppress(UndrawableError):
                base = self.scenario["strategy"]
                if attempt > 1 or base["kind"] != kind:
                    base = self._parts.part("strategy", kind, optional=0.0)
                wanted = {each: self._parts.parameter("strategy", kind, each) for each in names}
                yield from (base | mode | wanted for mode in [{}, *self._shuffled(modes)])

    def _vary_strategy(self) -> None:
        kind = self.scenario["strategy"]["kind"]
        names = list(schema_of("strategy", kind)["properties"])
        self.add_strategy_parameter(kind, self._random.choice(names))
        for name in self._shuffled([name for name in COMMON if name in names]):
            if self._happens(COMMON[name]):
                self.add_strategy_parameter(kind, name)

    def _problems(self) -> Iterator[Settings]:
        for _ in range(20):
            kind = self._parts.kind("model")
            for _ in range(30):
                with contextlib.suppress(UndrawableError):
                    yield {"model": self._parts.part("model", kind), "data": self._parts.part("dataset")}

    def _add_basics(self) -> None:
        choice = self._random.choice
        self.scenario["batch_size"] = choice([1, 2, 4])
        self.scenario["max_steps"] = choice([5, 7])
        self.scenario["trace"] = choice([None, "off", "steps", "full"])
        self._add_part("strategy", "strategy")
        if self._world_size < MANY_WORKERS:  # so many copies of a drawn model would take minutes
            self._grow(self._problems())
        self._vary_strategy()

    def _add_global_batch(self) -> None:
        samples = 2 * self._world_size + self._random.choice([0, 1])
        self._grow([{"batch_size": None, "global_batch_size": samples}])

    def _add_timed_as(self) -> None:
        if self._world_size == MANY_WORKERS and "bucket_size" in self.scenario["strategy"]:
            return  # a collective for each array of the large model would take minutes
        if self._grow([{"timed_as": LARGE}]):
            self._grow_half_of(TIMED_AS)

    def _add_topology(self) -> None:
        # A large mesh takes long, and only a plain ring gets the shortcut.
        if self._world_size < MANY_WORKERS:
            self._add_part("topology", "topology")

    def _add_uplink(self) -> None:
        star = {"kind": "star", "bandwidth": "100 Mbit/s", "uplink": "10 Mbit/s", "latency": "1 ms"}
        self._grow([{"topology": star}])

    def _add_direct_codec(self) -> None:
        """Combine `direct` with any codec, which one algorithm in ten would rarely draw."""
        if self._grow([{"strategy.algorithm": "direct"}]):
            self._add_part("codec", "codec")

    def _add_large_job(self) -> None:
        """Set keys that large jobs have together, and that separate draws would rarely combine."""
        self._grow(self._shuffled(LARGE_JOBS))

    def _add_federation(self) -> None:
        clip = self._random.choice([0.1, {"quantile": 0.5}])
        private = {"strategy.privacy": {"clip": clip, self._random.choice(["noise", "epsilon"]): 2}}
        personal = {"strategy.local_parameters": ["*bias"]}
        self._grow(self._shuffled([private, personal, private | personal]))

    def _crashes(self, ranks: Iterable[int], restart_after: str) -> list[dict[str, Any]]:
        """Return the faults so far and a crash of some ranks. One at a time may hit a collective halfway."""
        when = self._random.choice([{"at_step": 4}, {"at": "12 ms"}, {"at": "150 ms"}])
        crashes = [{"kind": "crash", "rank": rank, "restart_after": restart_after} | when for rank in ranks]
        return [*self.scenario.get("faults", []), *crashes]

    def _add_churn(self) -> None:
        faults = self._crashes([0], "1 ms")
        late = {"kind": "join", "rank": self._world_size - 1, "at_step": 3}
        dropping = {"strategy.on_peer_loss": "drop", "faults": faults}
        waiting = {"strategy.on_peer_loss": "wait", "faults": faults}
        self._grow(self._shuffled([dropping | {"faults": [*faults, late]}, dropping, waiting]))

    def _add_group_churn(self) -> None:
        """Lose one of several groups, which the separate draws of `shard` and of churn would rarely give."""
        size = self._random.choice([2, self._world_size // 2])
        groups: list[Settings] = [{"strategy.shard": {"group": size}}, {"strategy.replicas": size}]
        if self._world_size >= 4 and self._grow(self._shuffled(groups)):
            self._grow([{"strategy.fragments": 1}])  # with faults, both models of `timed_as` need an array for each
            self._add_churn()

    def _add_checkpoint(self) -> None:
        every = self._random.choice(["2 steps", "8 ms", "1 epoch"])
        startup_time = self._random.choice(["0 s", "0 s", "5 ms", "30 ms"])  # the default would outlast these runs
        if self._grow([{"checkpoint.every": every, "real.startup_time": startup_time}]):
            self._grow_half_of(CHECKPOINT)

    def _add_restart(self) -> None:
        ranks = self._random.choice([[0], [self._world_size - 1], range(self._world_size)])
        if self._grow([{"faults": self._crashes(ranks, "50 ms")}]):
            self._add_checkpoint()

    def _add_own_code(self) -> None:
        """Use a codec in numpy, or a PyTorch model that brings its rounds or its optimizer, also on a stream."""
        plugins = {"plugins": ["draws.drawn_own_code", "own_parts.host_codecs"]}
        codec = {"kind": "numpy_sparse"}
        train, optimizer = (
            {"model": {"kind": "own_code", "brings": each}, "data": {"kind": "digits"}}
            for each in ("train", "optimizer")
        )
        if self._happens(0.7) and self._grow([plugins | train]):  # few strategies take it
            self._grow_half_of({"codec": [codec]})
            if self._happens(0.5):
                self._grow([{"model.width": 4, "data": {"kind": "own_stream", "width": 4}}])
        elif self._happens(0.2):
            self._grow(plugins | each for each in self._shuffled([{"codec": codec}, optimizer]))

    def add_sites(self) -> bool:
        """Let each worker keep a table of its own; beyond three workers, all have copies of one."""
        has_islands = self._world_size <= len(SITES)
        names = SITES[: self._world_size] if has_islands else [f"site{rank}" for rank in range(self._world_size)]
        path = str(ISLANDS / ("${site}.csv" if has_islands else "dream.csv"))
        written = {"classes": list(SPECIES), "categories": {"sex": list(SEXES)}, "scales": {"body_mass_g": [4200, 800]}}
        if is_private := bool(self.scenario["strategy"].get("privacy")):  # nothing may come from the samples then
            written["scales"] = dict(zip(NUMBERS, ([44, 5], [17, 2], [200, 14], [4200, 800]), strict=True))
        data = {"kind": "table", "path": path, "target": "species", "sites": list(names)}
        data |= written if self._happens(0.3) or is_private else {}
        return self._grow([{"data": data}, {"data": data, "model": {"kind": "mlp", "hidden": [4]}}])

    def _add_untidy_table(self) -> None:
        """Read a table with row numbers, patients, unsorted dates and several spellings of its words."""
        data = {"kind": "table", "path": str(UNTIDY_TABLE), "group": "PATIENT"}
        data |= self._random.choice([{}, {"hold_out": "rows"}, {"in_order": True}, {"partition": "by_group"}])
        self._grow([{"data": data}, {"data": data, "model": {"kind": "mlp", "hidden": [4]}}])
        if self._happens(0.3):
            plugins = list(dict.fromkeys([*self.scenario.get("plugins", []), "draws.drawn_own_code"]))
            pulses = data | {"target": "pulse", "leave_out": ["Label"]}
            self._grow([{"plugins": plugins, "data": pulses, "model": {"kind": "one_output"}}])

    def whole(self) -> dict[str, Any]:
        """Take each step with its probability, and return the scenario."""
        self._add_basics()
        steps: list[tuple[float, Callable[[], object]]] = [
            (0.4, self._add_timed_as),
            (0.15, self._add_global_batch),
            (0.2, lambda: self._add_part("data.partition", "partition")),
            (0.6, lambda: self._add_part("codec", "codec")),
            (0.6, lambda: self._add_part("optimizer", "optimizer")),
            (0.3, self._add_uplink),
            (0.5, self._add_topology),
            (0.5, lambda: self._add_part("compute", "compute model")),
            (0.35, lambda: self._add_event("faults", "fault")),
            (0.2, lambda: self._add_event("changes", "change")),
            (0.3, lambda: self._grow({"evaluate.metrics": [self._parts.kind("metric")]} for _ in range(4))),
            (0.25, lambda: self._grow(self._shuffled(FINE_TUNINGS))),
            (0.15, self._add_direct_codec),
            (0.6, self._add_federation),
            (0.3, self._add_churn),
            (0.35, self._add_restart),
            (0.15, self._add_checkpoint),
            (0.5, lambda: self._grow([self._random.choice(STOP_RULES)])),
        ]
        for share, step in steps:
            if self._happens(share):
                step()
        for share, choices in SECTIONS:
            if self._happens(share):
                self._grow_half_of(choices)
        if self._happens(0.4):
            self._add_group_churn()
        if self._world_size < MANY_WORKERS:
            self._add_own_code()
        if self._happens(0.25):
            self._add_large_job()
        if self._happens(0.15):
            self.add_sites()
        elif self._happens(0.1):
            self._add_untidy_table()
        return self.scenario


def has_many_workers(seed: int) -> bool:
    """Return whether a seed's scenario has `MANY_WORKERS`, without drawing its other keys."""
    return Draw(seed, is_valid).scenario["world_size"] == MANY_WORKERS


def draw(seed: int, fits: Callable[[dict[str, Any]], bool] = is_accepted) -> dict[str, Any]:
    """Return a scenario with two workers or more, by default one that `psgdsim check` accepts."""
    return Draw(seed, fits).whole()
