"""The `fault` family: failures injected during a run.

A fault names ranks or links and says when it occurs; the driver decides how to make a rank crash. A fault occurs once
(`at` a time, or `at_step`, when a rank begins a step) or repeatedly at random (`mtbf` and `mttr`, the mean time between
failures and the mean time to repair). Byzantine workers do not involve the driver: they are part of the strategy, so
they behave the same in both modes.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Annotated, Final, Literal

from pydantic import Field

from psgdsim.base.lazy import np
from psgdsim.base.registry import Family
from psgdsim.base.units import TIME, Duration
from psgdsim.scenario.availability import Outages, read_outages
from psgdsim.scenario.change_kinds import Patterns, PositiveDuration, TracePath
from psgdsim.scenario.link_rows import links_matching
from psgdsim.strategies.base import Strategy
from psgdsim.strategies.common.attacks import Attack
from psgdsim.strategies.common.byzantine import Falsification
from psgdsim.topologies.base import Topology

if TYPE_CHECKING:
    from psgdsim.scenario.schema import Scenario

Rank = Annotated[int, Field(ge=0)]
Ranks = Annotated[tuple[Rank, ...], Field(min_length=1, max_length=100_000)]
Step = Annotated[int, Field(ge=1)]


@dataclass(frozen=True)
class When:
    """The start and duration of a fault.

    Args:
        at: the time at which it begins [s], or None.
        at_step: the step at which it begins, or None.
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

    def __str__(self) -> str:
        if self.at is not None:
            return f"at {TIME.format(self.at)}"
        if self.at_step is not None:
            return f"at step {self.at_step}"
        return f"every {TIME.format(self.mtbf or 0.0)} on average"


NEVER: Final = When(None, None, None, math.inf, None)
"""The timing of a fault that the driver never has to trigger."""


@dataclass(frozen=True)
class Fault:
    """A fault to inject.

    Args:
        kind: `crash`: ranks stop immediately and restart after the repair; `freeze`: ranks stop answering; `slow`:
            ranks compute more slowly; `cut`: no traffic crosses some links, or passes between some ranks and the rest;
            `join`: a worker takes no part until then; `byzantine`: workers send wrong updates.
        when: the start and duration.
        ranks: the affected ranks, or None for every rank independently, each with its own times. For a cut, the ranks
            on one side.
        links: patterns of the affected links; only for a cut.
        factor: the factor on a slow rank's compute time.
        falsification: how byzantine workers falsify their updates.
        restart_at_step: the step from which a crashed worker takes part again, or None.
        read: `(world_size) -> Outages`, for a fault whose times are in a file.
        outages: those times, once `load` has read them.
    """

    kind: Literal["crash", "freeze", "slow", "cut", "join", "byzantine"]
    when: When
    ranks: tuple[int, ...] | None = None
    links: tuple[str, ...] = ()
    factor: float = 1.0
    falsification: Falsification | None = None
    restart_at_step: int | None = None
    read: Callable[[int], Outages] | None = None
    outages: Outages | None = None

    @property
    def may_restart(self) -> bool:
        """Whether a rank may lose its memory and start again."""
        is_finite = self.when.length < math.inf or self.when.mttr is not None or self.read is not None
        return self.kind in ("crash", "freeze") and is_finite

    @property
    def begin(self) -> float:
        """The earliest time at which it may occur [s]."""
        return self.when.at or min((own[0].start for own in (self.outages or {}).values() if own), default=0.0)

    def load(self, world_size: int) -> Fault:
        """Return the fault with its file read; raise `ValueError` if that is not valid."""
        return self if self.read is None else replace(self, outages=self.read(world_size))

    def __str__(self) -> str:
        if self.read is not None:
            return "an outage in the availability trace"
        who = f"rank{'s' if len(self.ranks) > 1 else ''} {', '.join(map(str, self.ranks))}" if self.ranks else "ranks"
        if self.falsification is not None:
            return f"byzantine {who} from step {self.falsification.first_step} on"
        return f"{self.kind} of {', '.join(self.links) or who} {self.when}"

    def check(self, topology: Topology, num_ranks: int) -> None:
        """Raise `ValueError` if a rank or link does not exist; the message begins with the offending key."""
        beyond = [rank for rank in self.ranks or () if rank >= num_ranks]
        key = "ranks" if self.kind == "cut" else "rank"
        if beyond:
            raise ValueError(f"{key}: expected ranks of 0 to {num_ranks - 1}; got {beyond[0]}")
        links_matching("links", self.links, topology)
        if self.kind == "cut" and not self.links:
            self._check_sides(topology, num_ranks)

    def check_training(self, scenario: Scenario) -> None:
        """Raise `ValueError` if the strategy admits no worker, or byzantine ranks would have nothing to falsify."""
        if self.kind == "join" or self.restart_at_step is not None:
            self._check_admission(scenario)
        if self.falsification is None:
            return
        strategy, codec, last = scenario.strategy.build(), scenario.codec.build(), max(self.ranks or ())
        if last >= scenario.world_size:
            raise ValueError(f"ranks: expected workers, 0 to {scenario.world_size - 1}; got {last}")
        if self.falsification.attack is not None:
            _check_attack(self.falsification.attack, scenario)
            return
        if not strategy.is_falsifiable:
            raise ValueError(
                "byzantine workers need a strategy that passes its updates to the scenario's codec, such as "
                f"all_reduce, parameter_server, local_sgd or fedavg; got {scenario.strategy.kind!r}"
            )
        if strategy.is_summed and codec.reduction is not None and not codec.is_summable:
            raise ValueError(
                f"byzantine workers need strategy.algorithm 'broadcast' with codec {scenario.codec.kind!r}, which all "
                "ranks compute together otherwise"
            )

    def _check_admission(self, scenario: Scenario) -> None:
        if scenario.strategy.build().elasticity is None:
            raise ValueError(
                f"{'rank' if self.kind == 'join' else 'restart_at_step'}: expected a strategy without a server that "
                f"has on_peer_loss drop or wait; got {scenario.strategy.kind!r} without that"
            )
        late = {spec.parameters["rank"] for spec in scenario.faults if spec.kind == "join"}
        if len(late) >= scenario.world_size:
            raise ValueError("rank: expected a worker that is there from the start; all of them join later")

    def _check_sides(self, topology: Topology, num_ranks: int) -> None:
        inside = set(self.ranks or ())
        if len(inside) == num_ranks:
            raise ValueError("ranks: expected some of the ranks, so that there is a rest; got all of them")
        hosts = {topology.host_of(rank): rank for rank in inside}
        for rank in range(num_ranks):
            if rank not in inside and topology.host_of(rank) in hosts:
                host = topology.hosts[topology.host_of(rank)]
                raise ValueError(
                    f"ranks: expected whole hosts; got rank {hosts[topology.host_of(rank)]} without rank {rank}, which "
                    f"is on {host}, too"
                )


faults = Family("fault", product=Fault)
register_fault = faults.register


def _check_attack(attack: Attack, scenario: Scenario) -> None:
    strategy, model = scenario.strategy.build(), scenario.model.build()
    if attack.forge is not None and not strategy.is_attackable:
        raise ValueError(
            "attack: it sees the honest updates, so it needs a strategy that takes an aggregation: fedavg, "
            "bidirectional, or parameter_server with sync bsp, backup, k_sync or k_async; "
            f"got {scenario.strategy.kind!r}"
        )
    if attack.relabel is not None and (model.is_correct is None or model.is_language):
        raise ValueError(f"attack: wrong labels need a model that classifies; got {scenario.model.kind!r}")
    if attack.relabel is not None and strategy.is_bitwise:
        raise ValueError(f"attack: with wrong labels, the workers of {scenario.strategy.kind!r} could not decode")


def _when(
    at: float | None,
    at_step: int | None,
    mtbf: float | None,
    length: float | None,
    mttr: float | None,
    *,
    length_key: str = "for",
) -> When:
    given = [key for key, value in (("at", at), ("at_step", at_step), ("mtbf", mtbf)) if value is not None]
    if len(given) != 1:
        raise ValueError(f"at: expected one of at, at_step and mtbf; got {' and '.join(given) or 'none of them'}")
    if mttr is not None and mtbf is None:
        raise ValueError(f"mttr: goes with mtbf; with {given[0]}, give {length_key}")
    if mttr is not None and length is not None:
        raise ValueError(f"mttr: expected either mttr or {length_key}; got both")
    return When(at, at_step, mtbf, math.inf if length is None else length, mttr)


def _one(rank: int | None, mtbf: float | None) -> tuple[int, ...] | None:
    if rank is None and mtbf is None:
        raise ValueError("rank: required, but with mtbf, where null means each rank on its own")
    return None if rank is None else (rank,)


@register_fault("crash")
def crash(
    rank: Rank | None = None,
    at: Duration | None = None,
    at_step: Step | None = None,
    restart_after: Duration | None = None,
    mtbf: PositiveDuration | None = None,
    mttr: PositiveDuration | None = None,
    restart_at_step: Step | None = None,
) -> Fault:
    """Kill the process of a rank, with everything in its memory; ranks that wait for it get `PeerLost`.

    Args:
        rank: the rank; null, with `mtbf` only, for every rank independently.
        at: time of the crash.
        at_step: step at whose start the rank crashes, instead of `at`.
        restart_after: time until the rank's program starts again from the beginning; null for never.
        mtbf: mean time between failures, exponentially distributed, instead of `at` and `at_step`.
        mttr: mean time to repair, exponentially distributed, instead of `restart_after`.
        restart_at_step: with `at_step`, the step at which the worker returns, as with `join`, instead of
            `restart_after`.
    """
    when = _when(at, at_step, mtbf, restart_after, mttr, length_key="restart_after")
    if restart_at_step is None:
        return Fault("crash", when, _one(rank, mtbf))
    if at_step is None or restart_at_step <= at_step or restart_after is not None:
        raise ValueError(f"restart_at_step: expected a step after at_step, and no restart_after; got {restart_at_step}")
    return Fault("crash", replace(when, length=0.0), _one(rank, mtbf), restart_at_step=restart_at_step)


@register_fault("freeze")
def freeze(
    rank: Rank | None = None,
    at: Duration | None = None,
    at_step: Step | None = None,
    for_: PositiveDuration | None = None,
    mtbf: PositiveDuration | None = None,
    mttr: PositiveDuration | None = None,
) -> Fault:
    """Stop the process of a rank without a word, as when its machine hangs or vanishes; its connections stay open.

    If the freeze ends within `real.heartbeat_timeout`, the rank continues. Otherwise it is lost at that timeout, as in
    a `crash`, and starts again when the freeze ends.

    Args:
        rank: the rank; null, with `mtbf` only, for every rank independently.
        at: start of the freeze.
        at_step: step at whose start the rank freezes, instead of `at`.
        for_: duration; null for the rest of the run.
        mtbf: mean time between failures, exponentially distributed, instead of `at` and `at_step`.
        mttr: mean duration, exponentially distributed, instead of `for`.
    """
    return Fault("freeze", _when(at, at_step, mtbf, for_, mttr), _one(rank, mtbf))


@register_fault("join")
def join(rank: Rank, at: Duration | None = None, at_step: Step | None = None) -> Fault:
    """Let a worker take no part at first, and join later; `world_size` counts it.

    It needs a strategy without a server that has `on_peer_loss: drop` or `wait`. The worker copies the state of
    another one. Under local steps, it joins when the next round begins.

    Args:
        rank: the worker.
        at: time from which it may join.
        at_step: its first step, instead of `at`; the others wait for it there.
    """
    if (at is None) == (at_step is None):
        raise ValueError(f"at: expected either at or at_step; got {'neither' if at is None else 'both'}")
    return Fault("join", When(at, at_step, None, math.inf, None), (rank,))


@register_fault("availability")
def availability(path: TracePath, *, down: Literal["crash", "freeze"] = "crash", from_first_row: bool = False) -> Fault:
    """Take workers down and up again as a file says, such as a log of spot machines or of federated clients.

    Each row has a time, a worker's rank, and 1 or 0 for up or down. A worker is up until a row says otherwise.

    Args:
        path: a table with the columns `t,worker,up`; times without a unit are seconds.
        down: `crash`, the others learn of an outage at once; `freeze`, they learn of it by `real.heartbeat_timeout`,
            and a shorter one only delays the worker.
        from_first_row: whether the earliest row is time 0, for a trace with the times of a clock.
    """
    return Fault(down, NEVER, read=lambda world_size: read_outages(path, world_size, from_first_row=from_first_row))


@register_fault("slow")
def slow(
    factor: Annotated[float, Field(gt=0)],
    rank: Rank | None = None,
    at: Duration | None = None,
    at_step: Step | None = None,
    for_: PositiveDuration | None = None,
    mtbf: PositiveDuration | None = None,
    mttr: PositiveDuration | None = None,
) -> Fault:
    """Slow down a rank's computations for some time, including the current one.

    Args:
        factor: how many times longer computations take.
        rank: the rank; null, with `mtbf` only, for every rank independently.
        at: start of the slowdown.
        at_step: step at whose start the slowdown begins, instead of `at`.
        for_: duration; null for the rest of the run.
        mtbf: mean time between failures, exponentially distributed, instead of `at` and `at_step`.
        mttr: mean duration, exponentially distributed, instead of `for`.
    """
    return Fault("slow", _when(at, at_step, mtbf, for_, mttr), _one(rank, mtbf), factor=factor)


@register_fault("cut")
def cut(
    links: Patterns | None = None,
    ranks: Ranks | None = None,
    at: Duration | None = None,
    at_step: Step | None = None,
    for_: PositiveDuration | None = None,
    mtbf: PositiveDuration | None = None,
    mttr: PositiveDuration | None = None,
) -> Fault:
    """Cut links, or some ranks from all others; messages wait, as with TCP, and arrive after the cut.

    Ranks that are separated for longer than `real.heartbeat_timeout` lose each other for good (`PeerLost`), as in real
    mode.

    Args:
        links: the links, by name or pattern.
        ranks: the ranks on one side, instead of `links`; messages within each side still pass.
        at: start of the cut.
        at_step: step at whose start, by the first rank, the cut begins, instead of `at`.
        for_: duration; null for the rest of the run.
        mtbf: mean time between failures, exponentially distributed, instead of `at` and `at_step`.
        mttr: mean duration, exponentially distributed, instead of `for`.
    """
    if (links is None) == (ranks is None):
        raise ValueError(f"links: expected either links or ranks; got {'neither' if links is None else 'both'}")
    when = _when(at, at_step, mtbf, for_, mttr)
    if links is None:
        return Fault("cut", when, tuple(dict.fromkeys(ranks or ())))
    return Fault("cut", when, links=(links,) if isinstance(links, str) else tuple(links))


@register_fault("byzantine")
def byzantine(
    ranks: Ranks,
    factor: Annotated[float, Field(ge=-1e30, le=1e30)] = -1.0,
    noise: Annotated[float, Field(ge=0, le=1e30)] = 0.0,
    at_step: Annotated[int, Field(ge=1, lt=2**31)] = 1,
    attack: Attack | None = None,
) -> Fault:
    """Let workers send wrong updates, in simulations and in real mode: `factor u + noise z` instead of u.

    u is the update that a worker passes to the codec: a gradient, the change of its model, or in gossip its parameters;
    z is standard normal. The default flips the sign; `factor: 0` sends zeros, or only noise. Otherwise the workers
    follow the protocol and know nothing about the others' updates. The strategy's `aggregation` is the defence.

    An `attack` replaces this. `label_flip` changes the workers' training data. `alie`, `ipm` and `mimic` see the honest
    updates of the same step, at no cost in messages: the faulty workers compute and send as usual, and the server
    replaces their decoded updates before it aggregates. In a step without honest updates they stay as they are.

    Args:
        ranks: the faulty workers.
        factor: factor on their updates.
        noise: standard deviation of the noise added to each value.
        at_step: the first faulty step, by the worker's own count; with `fedavg`, the round; with an `attack`, the
            server's step.
        attack: the attack, instead of `factor` and `noise`.
    """
    if attack is not None and (factor, noise) != (-1, 0):
        raise ValueError("attack: expected either an attack, or factor and noise; got both")
    if attack is not None and attack.relabel is not None and at_step > 1:
        raise ValueError(f"at_step: expected 1 with wrong labels, which hold from the start; got {at_step}")
    falsification = Falsification(factor, noise, at_step, attack)
    return Fault("byzantine", NEVER, tuple(dict.fromkeys(ranks)), falsification=falsification)


def with_byzantine_workers(strategy: Strategy, among: Iterable[Fault]) -> Strategy:
    """Return a strategy whose workers apply the byzantine faults in `among`."""
    for fault in among:
        if fault.falsification is not None:
            strategy = fault.falsification.by(frozenset(fault.ranks or ()), strategy)
    return strategy
