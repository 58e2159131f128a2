"""The kinds of faults: for each, a subclass of `Fault` and a registered factory."""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from typing import Annotated, Any, Literal

from pydantic import Field
from typing_extensions import override

from psgdsim.base.parts.aliases import RejectedAlias, also_called
from psgdsim.base.parts.settings import Positive, Rank
from psgdsim.base.units import Duration
from psgdsim.core.views.groups import RankGroups
from psgdsim.scenario.disturbances.availability import (
    AvailabilityOptions,
    ColumnRole,
    Outages,
    TraceSelection,
    read_outages,
)
from psgdsim.scenario.disturbances.change_kinds import Patterns, PositiveDuration, TracePath
from psgdsim.scenario.disturbances.faults import (
    NEVER,
    DisconnectEffect,
    Fault,
    FaultEffect,
    FaultTiming,
    KillEffect,
    RandomFaultValues,
    SuspendEffect,
    ThrottleEffect,
    TrainingSettings,
    register_fault,
)
from psgdsim.scenario.disturbances.other_names import RANKS_ALIASES
from psgdsim.strategies.base import Strategy
from psgdsim.strategies.common.attacks import Attack
from psgdsim.strategies.common.averaging import can_sum_payloads
from psgdsim.strategies.common.byzantine import ByzantineBehaviour

Ranks = Annotated[tuple[Rank, ...], Field(min_length=1, max_length=100_000)]
Step = Annotated[int, Field(ge=1)]


def _fault_timing(
    at: float | None,
    at_step: int | None,
    mtbf: float | None,
    length: float | None,
    mttr: float | None,
    *,
    length_key: str = "for",
) -> FaultTiming:
    triggers = [key for key, value in (("at", at), ("at_step", at_step), ("mtbf", mtbf)) if value is not None]
    if len(triggers) != 1:
        got = " and ".join(triggers) or "none of them; for the start of the run, write `at: 0 s`"
        raise ValueError(f"at: expected one of at, at_step and mtbf; got {got}")
    if mttr is not None and mtbf is None:
        raise ValueError(f"mttr: goes with mtbf; with {triggers[0]}, give {length_key}")
    if mttr is not None and length is not None:
        raise ValueError(f"mttr: expected either mttr or {length_key}; got both")
    return FaultTiming(at, at_step, mtbf, math.inf if length is None else length, mttr)


def _affected_ranks(rank: int | None, mtbf: float | None) -> tuple[int, ...] | None:
    if rank is None and mtbf is None:
        raise ValueError("rank: required, but with mtbf, where null means each rank on its own")
    return None if rank is None else (rank,)


@dataclass(frozen=True)
class CrashFault(Fault):
    """A rank stops immediately, and restarts after the repair."""

    kind, search_weight = "crash", 3
    restart_at_step: int | None = None

    @property
    @override
    def effects(self) -> tuple[FaultEffect, ...]:
        return (KillEffect(self.restart_at_step),)

    @staticmethod
    @override
    def drawn(draw: RandomFaultValues) -> dict[str, Any]:
        return {"rank": draw.ranks[0], "at": draw.at, "restart_after": draw.length}


@register_fault(CrashFault.kind)
@also_called(
    "kill preemption fail failure node_failure", {"recover_after rejoin_after downtime duration for": "restart_after"}
)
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
    when = _fault_timing(at, at_step, mtbf, restart_after, mttr, length_key="restart_after")
    if restart_at_step is None:
        return CrashFault(when, _affected_ranks(rank, mtbf))
    if at_step is None or restart_at_step <= at_step or restart_after is not None:
        raise ValueError(f"restart_at_step: expected a step after at_step, and no restart_after; got {restart_at_step}")
    return CrashFault(replace(when, length=0.0), _affected_ranks(rank, mtbf), restart_at_step)


@dataclass(frozen=True)
class FreezeFault(Fault):
    """A rank stops answering."""

    kind, search_weight = "freeze", 1
    effects = (SuspendEffect(),)

    @staticmethod
    @override
    def drawn(draw: RandomFaultValues) -> dict[str, Any]:
        return {"rank": draw.ranks[0], "at": draw.at, "for": draw.silence}


@register_fault(FreezeFault.kind)
@also_called("hang pause stall")
def freeze(
    rank: Rank | None = None,
    at: Duration | None = None,
    at_step: Step | None = None,
    for_: PositiveDuration | None = None,
    mtbf: PositiveDuration | None = None,
    mttr: PositiveDuration | None = None,
) -> Fault:
    """Stop the process of a rank without a word, as when its machine hangs or vanishes; its connections stay open.

    If the freeze ends within `real.heartbeat_timeout`, the rank continues. Otherwise the rank is lost at that timeout,
    as in a `crash`, and starts again when the freeze ends.

    Args:
        rank: the rank; null, with `mtbf` only, for every rank independently.
        at: start of the freeze.
        at_step: step at whose start the rank freezes, instead of `at`.
        for_: duration; null for the rest of the run.
        mtbf: mean time between failures, exponentially distributed, instead of `at` and `at_step`.
        mttr: mean duration, exponentially distributed, instead of `for`.
    """
    return FreezeFault(_fault_timing(at, at_step, mtbf, for_, mttr), _affected_ranks(rank, mtbf))


@dataclass(frozen=True)
class CutFault(Fault):
    """Links go down, or ranks are separated from the rest."""

    kind = "cut"
    rank_key = "ranks"
    search_weight = 1
    patterns: tuple[str, ...] = ()

    @property
    @override
    def effects(self) -> tuple[FaultEffect, ...]:
        return (DisconnectEffect(self.patterns),)

    @staticmethod
    @override
    def drawn(draw: RandomFaultValues) -> dict[str, Any]:
        return {"ranks": draw.ranks, "at": draw.at, "for": draw.silence}


@register_fault(CutFault.kind)
@also_called("partition network_partition", {"groups": RejectedAlias("name the ranks on one side", "ranks: [0, 1]")})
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

    Ranks that are separated for longer than `real.heartbeat_timeout` lose each other (`PeerLost`), as in real mode.
    That is permanent unless the strategy drops or awaits workers. A rank that cannot reach the relay of multicasts
    loses all its peers.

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
    when = _fault_timing(at, at_step, mtbf, for_, mttr)
    if links is None:
        return CutFault(when, tuple(dict.fromkeys(ranks or ())))
    return CutFault(when, None, (links,) if isinstance(links, str) else tuple(links))


@dataclass(frozen=True)
class SlowFault(Fault):
    """A rank computes more slowly."""

    kind, search_weight = "slow", 1
    factor: float

    @property
    @override
    def effects(self) -> tuple[FaultEffect, ...]:
        return (ThrottleEffect(self.factor),)

    @staticmethod
    @override
    def drawn(draw: RandomFaultValues) -> dict[str, Any]:
        # Lasting slowdowns would multiply without bound.
        return {"rank": draw.ranks[0], "at": draw.at, "factor": 8, "for": draw.length or draw.whole}


@register_fault(SlowFault.kind)
@also_called("straggler slowdown", {"slowdown": "factor"})
def slow(
    factor: Positive,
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
    return SlowFault(_fault_timing(at, at_step, mtbf, for_, mttr), _affected_ranks(rank, mtbf), factor)


@dataclass(frozen=True)
class JoinFault(Fault):
    """A worker takes no part at first."""

    kind, search_weight = "join", 1

    @property
    @override
    def latecomers(self) -> tuple[int, ...]:
        return self.ranks or ()

    @staticmethod
    @override
    def drawn(draw: RandomFaultValues) -> dict[str, Any] | None:
        return {"rank": draw.ranks[0], "at": draw.at} if draw.is_elastic else None


@register_fault(JoinFault.kind)
def join(rank: Rank, at: Duration | None = None, at_step: Step | None = None) -> Fault:
    """Let a worker take no part at first, and join later; `world_size` counts it.

    Joining needs a strategy without a server that has `on_peer_loss: drop` or `wait`. The worker copies the state of
    another worker. Under local steps, the worker joins when the next round begins.

    Args:
        rank: the worker.
        at: time from which it may join.
        at_step: its first step, instead of `at`; the others wait for it there.
    """
    if (at is None) == (at_step is None):
        raise ValueError(f"at: expected either at or at_step; got {'neither' if at is None else 'both'}")
    return JoinFault(FaultTiming(at, at_step, None, math.inf, None), (rank,))


@dataclass(frozen=True)
class AvailabilityFault(Fault):
    """Workers go down at the times in a file; `load` reads the times into `rows`, and the trace's `end` [s]."""

    kind = "availability"
    down: FaultEffect
    reading: AvailabilityOptions
    rows: Outages | None = None
    report: tuple[str, ...] = ()
    end: float = math.inf
    ends_run: bool = False

    @property
    @override
    def effects(self) -> tuple[FaultEffect, ...]:
        return (self.down,)

    @property
    @override
    def outages(self) -> Outages:
        return self.rows or {}

    @override
    def load(self, world_size: int) -> Fault:
        trace = read_outages(self.reading, world_size)
        return replace(self, rows=trace.outages, report=tuple(trace.notes), end=trace.end, ends_run=trace.ends_run)

    @override
    def lines(self) -> list[str]:
        return list(self.report)

    def __str__(self) -> str:
        return "an outage in the availability trace"


@register_fault(AvailabilityFault.kind)
def availability(
    path: TracePath,
    *,
    down: Literal["crash", "freeze"] = "crash",
    from_first_row: bool = False,
    offset: Duration = 0.0,
    time_unit: Literal["ns", "us", "ms", "s", "min", "h", "d"] | None = None,
    replace_after: Duration | Literal["never"] | None = None,
    workers_per_machine: Annotated[int, Field(ge=1)] = 1,
    columns: dict[ColumnRole, str | list[str]] | None = None,
    where: dict[str, str | int | bool] | None = None,
) -> Fault:
    """Take workers down and up again as a file says, such as a log of spot machines or of federated clients.

    The file has counts of machines over time, or the events or outages of single machines. With counts, the highest
    ranks leave first. A recording in a published format ends the run with its own end, like `max_time`. After a
    table of your own, the last state holds, and a run that lasts much longer warns.
    The run prints how the file was read. With `columns`, a table or a JSON list of objects has one of three sets of
    columns: `node`, `start` and `end`; `time`, `node` and `state`; or `time` and `count`.

    Args:
        path: a table with the columns `t,worker,up`, `time,event,node`, `node,start,end` or `time,count`; or a trace
            of SkyPilot, Bamboo, InfiniteHBD, Sailor or LANL.
        down: `crash`, the others learn of an outage at once; `freeze`, they learn of it by `real.heartbeat_timeout`,
            and a shorter one only delays the worker.
        from_first_row: whether the earliest row is time 0, for times such as seconds since 1970; always so with dates.
        offset: the time in the trace at which the run starts.
        time_unit: the unit of times that have none in the file; null for `ms` in Bamboo's format, `d` in
            InfiniteHBD's, and `s` otherwise.
        replace_after: with named machines, the time until a worker that lost its machine may take a free one; `never`
            keeps each worker on one machine. Null for 1 min with `add` and `remove`, and `never` otherwise.
        workers_per_machine: how many consecutive ranks share a machine of the trace, and so fail together. It does not
            change the topology.
        columns: the file's own titles for `time`, `count`, `node`, `state`, `start` or `end`, such as
            `{start: failed at}`. A list of columns for `count` is summed. Other columns are ignored.
        where: only read the rows with these values in these columns, such as `{System: 20}`.
    """
    if replace_after == 0:
        raise ValueError("replace_after: expected more than 0 s, or never; got 0 s")
    delay = math.inf if replace_after == "never" else replace_after
    reading = AvailabilityOptions(
        path,
        from_first_row,
        offset,
        time_unit,
        delay,
        workers_per_machine,
        TraceSelection.from_settings(columns or {}, where or {}),
    )
    return AvailabilityFault(NEVER, None, KillEffect() if down == "crash" else SuspendEffect(), reading)


@dataclass(frozen=True)
class ByzantineFault(Fault):
    """Workers send wrong updates."""

    kind = "byzantine"
    rank_key = "ranks"
    is_honest = False
    falsification: ByzantineBehaviour

    @property
    @override
    def sees_honest_updates(self) -> bool:
        attack = self.falsification.attack
        return attack is not None and attack.forge is not None

    @property
    @override
    def falsifies_updates(self) -> bool:
        attack = self.falsification.attack
        return attack is None or attack.forge is not None

    @override
    def applied_to(self, strategy: Strategy) -> Strategy:
        return self.falsification.apply_to(frozenset(self.ranks or ()), strategy)

    def __str__(self) -> str:
        return f"byzantine {self._ranks_text} from step {self.falsification.first_step} on"

    @override
    def check_training(self, scenario: TrainingSettings) -> None:
        strategy = scenario.strategy.build()
        codec = scenario.codec.build()
        last = max(self.ranks or ())
        if last >= scenario.world_size:
            raise ValueError(f"ranks: expected workers, 0 to {scenario.world_size - 1}; got {last}")
        if self.falsification.attack is not None:
            _check_attack(self.falsification.attack, scenario)
        elif not strategy.updates.is_encoded:
            raise ValueError(
                "byzantine workers need a strategy that passes its updates to the scenario's codec, such as "
                f"all_reduce, parameter_server, local_sgd or fedavg; got {scenario.strategy.kind!r}"
            )
        elif strategy.updates.is_summed and can_sum_payloads(codec, scenario.world_size) and not codec.is_summable:
            raise ValueError(
                f"byzantine workers need strategy.algorithm 'broadcast' with codec {scenario.codec.kind!r}, which all "
                "ranks compute together otherwise"
            )
        elif scenario.execution == "exact" and (problem := self.divided_island(scenario)):
            raise ValueError(problem)

    def divided_island(self, scenario: TrainingSettings) -> str | None:
        """Describe an island whose ranks falsify updates differently, so that their full model copies diverge."""
        islands = RankGroups(scenario.strategy.build().updates.island)
        if islands.size == 1 or not scenario.model.build().facts.has_values:
            return None
        liars = [fault for spec in scenario.faults if isinstance(fault := spec.build(), ByzantineFault)]

        def lies(rank: int) -> list[ByzantineBehaviour]:
            falsifications = [fault.falsification for fault in liars if rank in (fault.ranks or ())]
            return [lie for lie in falsifications if lie.attack is None]

        for rank in self.ranks or ():
            island = islands.group_of(rank)
            if others := [other for other in island if lies(other) != lies(rank)]:
                return (
                    f"ranks: expected whole islands of strategy.shard, such as ranks {island[0]} to {island[-1]}, "
                    f"because an island sends one update; got rank {rank} without rank {others[0]}"
                )
        return None


@register_fault(ByzantineFault.kind)
@also_called("malicious", RANKS_ALIASES)
def byzantine(
    ranks: Ranks,
    factor: Annotated[float, Field(ge=-1e30, le=1e30)] = -1.0,
    noise: Annotated[float, Field(ge=0, le=1e30)] = 0.0,
    at_step: Annotated[int, Field(ge=1, lt=2**31)] = 1,
    attack: Attack | None = None,
) -> Fault:
    """Let workers send wrong updates, in simulations and in real mode: `factor u + noise z` instead of u.

    u is the update that a worker passes to the codec: a gradient, the change of the model, or in gossip the parameters;
    z is standard normal. The default flips the sign; `factor: 0` sends zeros, or only noise. Otherwise the workers
    follow the protocol and know nothing about the others' updates. The strategy's `aggregation` is the defence.

    An `attack` replaces this. `label_flip` changes the workers' training data. `alie`, `ipm` and `mimic` see the honest
    updates of the same step, at no cost in messages: the faulty workers compute and send as usual, and the server
    replaces the faulty workers' decoded updates before aggregating. In a step without honest updates, nothing is
    replaced. The attackers' samples are then never used; to divide all samples among n honest workers, make these the
    first ranks, and set `data.partition: {kind: repeated, distinct: n}`.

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
    return ByzantineFault(NEVER, tuple(dict.fromkeys(ranks)), ByzantineBehaviour(factor, noise, at_step, attack))


def _check_attack(attack: Attack, scenario: TrainingSettings) -> None:
    strategy, model = scenario.strategy.build(), scenario.model.build()
    if attack.forge is not None and not strategy.updates.is_attackable:
        raise ValueError(
            "attack: it sees the honest updates, so it needs a strategy that takes an aggregation: fedavg, "
            "bidirectional, or parameter_server with sync bsp, backup, k_sync or k_async; "
            f"got {scenario.strategy.kind!r}"
        )
    if attack.relabel is not None and (model.is_correct is None or model.facts.is_language):
        raise ValueError(f"attack: wrong labels need a model that classifies; got {scenario.model.kind!r}")
    if attack.relabel is not None and model.facts.of_optimizer is not None:
        raise ValueError(
            "attack: expected a model without train= or optimizer=, whose steps would read the true labels"
        )
    if attack.relabel is not None and strategy.models.is_bitwise:
        raise ValueError(f"attack: with wrong labels, the workers of {scenario.strategy.kind!r} could not decode")
