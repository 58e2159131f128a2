"""The `fault` family: failures injected during a run.

A fault occurs once (`at` a time, or `at_step`, when a rank begins a step) or repeatedly at random (`mtbf` and `mttr`,
the mean time between failures and the mean time to repair).

Each kind is a subclass of `Fault` in `fault_kinds`. A fault lists its primitive effects, which are all that the drivers
know. Byzantine workers are part of the strategy, not of the driver, and so behave the same in both modes.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any, ClassVar, Final, NamedTuple, Protocol, TypeVar

from psgdsim.base.errors import plural
from psgdsim.base.lazy import np
from psgdsim.base.parts.registry import PartRegistry
from psgdsim.base.rng import stream
from psgdsim.base.units import TIME
from psgdsim.scenario.disturbances.availability import Outage, Outages
from psgdsim.scenario.disturbances.link_rows import links_matching
from psgdsim.scenario.disturbances.other_names import FAULT_NAMES
from psgdsim.strategies.base import Strategy
from psgdsim.topologies.base import Topology


class _NamedPart(Protocol):
    @property
    def kind(self) -> str: ...
    def build(self) -> Any: ...


class TrainingSettings(Protocol):
    """The keys of a scenario that a fault is checked against."""

    @property
    def world_size(self) -> int:
        """The number of workers."""

    @property
    def execution(self) -> str:
        """`exact` or `batched`."""

    @property
    def model(self) -> _NamedPart:
        """The model."""

    @property
    def strategy(self) -> _NamedPart:
        """The strategy."""

    @property
    def codec(self) -> _NamedPart:
        """The codec."""

    @property
    def faults(self) -> Iterable[_NamedPart]:
        """All faults of the scenario."""


@dataclass(frozen=True)
class FaultTiming:
    """The start and duration of a fault.

    Args:
        at: the start time [s], or None.
        at_step: the step at which the fault begins, or None.
        mtbf: the mean of the exponential time from the start, or the last repair, to the next fault [s]; or None.
        length: the duration [s]; infinite for a permanent fault.
        mttr: the mean of an exponential duration [s], instead of `length`; or None.
    """

    at: float | None
    at_step: int | None
    mtbf: float | None
    length: float
    mttr: float | None

    def draw_wait(self, rng: np.random.Generator) -> float:
        """Draw the time until the next occurrence [s]."""
        return math.inf if self.mtbf is None else float(rng.exponential(self.mtbf))

    def draw_length(self, rng: np.random.Generator) -> float:
        """Draw the duration of one occurrence [s]."""
        return self.length if self.mttr is None else float(rng.exponential(self.mttr))

    def random_outages(self, rng: np.random.Generator) -> Iterator[Outage]:
        """Draw one occurrence after the other."""
        end = 0.0
        while end < math.inf:
            outage = Outage(end + self.draw_wait(rng), self.draw_length(rng))
            yield outage
            end = outage.start + outage.length

    def __str__(self) -> str:
        if self.at is not None:
            text = TIME.format(self.at)  # messages give the clock beside it in seconds
            return f"at {self.at:.9g} s" if text.endswith(("ms", "us", "ns")) else f"at {text}"
        if self.at_step is not None:
            return f"at step {self.at_step}"
        return f"every {TIME.format(self.mtbf or 0.0)} on average"


NEVER: Final = FaultTiming(None, None, None, math.inf, None)
"""The timing of a fault that the driver never has to trigger."""


@dataclass(frozen=True)
class KillEffect:
    """A rank loses its memory, restarts when the fault ends, and takes part from `restart_at_step` if given."""

    restart_at_step: int | None = None


@dataclass(frozen=True)
class SuspendEffect:
    """A rank stops answering, and is lost if that outlasts `real.heartbeat_timeout`."""


@dataclass(frozen=True)
class ThrottleEffect:
    """A rank's computations take `factor` times as long."""

    factor: float


@dataclass(frozen=True)
class DisconnectEffect:
    """No traffic crosses the links that match `links`; without any, none passes between the ranks and the rest."""

    links: tuple[str, ...] = ()


FaultEffect = KillEffect | SuspendEffect | ThrottleEffect | DisconnectEffect
_P = TypeVar("_P", bound=FaultEffect)


class RandomFaultValues(NamedTuple):
    """Random values from which each fault kind builds a fault for `search_faults`; times include a unit.

    Attributes:
        ranks: one or two workers.
        at: the start.
        length: a duration, or None for the rest of the run.
        silence: the same, but half of the draws outlast `real.heartbeat_timeout`, however short the run is.
        whole: the duration of the run without faults.
        is_elastic: whether the strategy admits workers later.
    """

    ranks: list[int]
    at: str
    length: str | None
    silence: str | None
    whole: str
    is_elastic: bool


@dataclass(frozen=True)
class Fault:
    """A fault to inject.

    Attributes:
        kind: the name of the factory.
        rank_key: the factory's parameter that names the ranks.
        search_weight: how often `search_faults` draws this kind, relative to the other direct subclasses.
        is_honest: whether all workers still send their true updates; see `applied_to`.
        when: the start and duration.
        ranks: the affected ranks, or None for all. Each rank has separate times, unless the fault is a disconnection.
    """

    kind: ClassVar[str]
    rank_key: ClassVar[str] = "rank"
    search_weight: ClassVar[int] = 0
    is_honest: ClassVar[bool] = True

    when: FaultTiming
    ranks: tuple[int, ...] | None

    @property
    def effects(self) -> tuple[FaultEffect, ...]:
        """The primitive effects, at most one of each type. All effects begin and end together."""
        return ()

    def effect(self, primitive: type[_P]) -> _P | None:
        """Return the effect of this type, if there is one."""
        return next((effect for effect in self.effects if isinstance(effect, primitive)), None)

    @property
    def links(self) -> tuple[str, ...]:
        """The patterns of the links that go down."""
        return (self.effect(DisconnectEffect) or DisconnectEffect()).links

    @property
    def is_partition(self) -> bool:
        """Whether the fault separates `ranks` from the rest."""
        return DisconnectEffect() in self.effects

    @property
    def may_lose_ranks(self) -> bool:
        """Whether a rank may lose its memory."""
        return bool(self.effect(KillEffect) or self.effect(SuspendEffect))

    @property
    def latecomers(self) -> tuple[int, ...]:
        """The workers that take no part before `when`."""
        return ()

    @property
    def needs_driver(self) -> bool:
        """Whether only a simulated or emulated run can inject the fault."""
        return bool(self.effects or self.latecomers)

    @property
    def outages(self) -> Outages | None:
        """Each worker's outages, which replace `when`; or None."""
        return None

    @property
    def lacks_workers_at_start(self) -> bool:
        """Whether the fault is a trace that has a worker down at time 0."""
        return any(outages and outages[0].start <= 0 for outages in (self.outages or {}).values())

    @property
    def is_temporary(self) -> bool:
        """Whether the fault may end."""
        return self.when.length < math.inf or self.when.mttr is not None or self.outages is not None

    @property
    def begin(self) -> float:
        """The earliest time at which the fault may occur [s]."""
        return self.when.at or min(
            (outages[0].start for outages in (self.outages or {}).values() if outages), default=0.0
        )

    def timed_outages(self, targets: Iterable[int], seed: int, index: int) -> dict[int, Iterator[Outage]]:
        """Return each target's occurrences, unless a step triggers them; `index` is the fault's place in `faults`."""
        if self.outages is not None:
            return {rank: iter(outages) for rank, outages in self.outages.items()}
        if self.when.at is not None:
            return {target: iter([Outage(self.when.at, self.when.length)]) for target in targets}
        return {target: self.when.random_outages(stream(seed, "faults", index, target)) for target in targets}

    def load(self, _world_size: int, /) -> Fault:
        """Read the fault's file and return the loaded fault; raise `ValueError` if the file is invalid."""
        return self

    def lines(self) -> list[str]:
        """Return notes for the user on how the fault's file was read."""
        return []

    @property
    def falsifies_updates(self) -> bool:
        """Whether the fault changes what workers send, rather than what they train on."""
        return False

    @property
    def sees_honest_updates(self) -> bool:
        """Whether faulty workers know the updates of the others, which a privacy budget does not cover."""
        return False

    def applied_to(self, strategy: Strategy) -> Strategy:
        """Return the strategy that the workers run under this fault."""
        return strategy

    @staticmethod
    def drawn(_draw: RandomFaultValues, /) -> dict[str, Any] | None:
        """Return the factory's parameters for a random fault, or None if the kind does not suit the run."""
        return None

    @property
    def _ranks_text(self) -> str:
        if not self.ranks:
            return "ranks"
        return f"{plural('rank', len(self.ranks))} {', '.join(map(str, self.ranks))}"

    def __str__(self) -> str:
        return f"{self.kind} of {', '.join(self.links) or self._ranks_text} {self.when}"

    def check(self, topology: Topology, num_ranks: int) -> None:
        """Raise `ValueError` if a rank or link does not exist; the message begins with the offending key."""
        if beyond := [rank for rank in self.ranks or () if rank >= num_ranks]:
            raise ValueError(f"{self.rank_key}: expected ranks of 0 to {num_ranks - 1}; got {beyond[0]}")
        links_matching("links", self.links, topology)
        if self.is_partition:
            _check_partition(self.rank_key, set(self.ranks or ()), topology.by_host, num_ranks)

    def check_training(self, scenario: TrainingSettings) -> None:
        """Raise `ValueError` if the scenario's training does not allow this fault; the message is as in `check`."""
        if self.latecomers:
            _check_admission(self.rank_key, scenario)
        elif (kill := self.effect(KillEffect)) and kill.restart_at_step is not None:
            _check_admission("restart_at_step", scenario)


faults = PartRegistry("fault", product=Fault, names=FAULT_NAMES)
register_fault = faults.register


def with_faults(strategy: Strategy, among: Iterable[Fault]) -> Strategy:
    """Return the strategy that the workers run under the given faults."""
    for fault in among:
        strategy = fault.applied_to(strategy)
    return strategy


def _check_admission(key: str, scenario: TrainingSettings) -> None:
    elasticity = scenario.strategy.build().recovery.elasticity
    if elasticity is None:
        raise ValueError(
            f"{key}: expected a strategy without a server that has on_peer_loss drop or wait; "
            f"got {scenario.strategy.kind!r} without that"
        )
    late = {rank for spec in scenario.faults for rank in spec.build().latecomers}
    if len(late) >= scenario.world_size:
        raise ValueError("rank: expected a worker that is there from the start; all of them join later")
    if len(elasticity.groups.expand_to_groups(late)) >= scenario.world_size:
        raise ValueError(
            f"rank: expected a whole group of {elasticity.groups.size} ranks that is there from the start; "
            "each has a rank that joins later"
        )


def _check_partition(key: str, inside: set[int], topology: Topology, num_ranks: int) -> None:
    if len(inside) == num_ranks:
        raise ValueError(f"{key}: expected some of the ranks, so that there is a rest; got all of them")
    hosts = {topology.host_of(rank): rank for rank in inside}
    for rank in range(num_ranks):
        if rank not in inside and (host := topology.host_of(rank)) in hosts:
            raise ValueError(
                f"{key}: expected whole hosts; got rank {hosts[host]} without rank {rank}, which is on "
                f"{topology.hosts[host]}, too"
            )
