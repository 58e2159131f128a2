"""The simulator's fast paths, which replace plain events, and the conditions of each.

A fast path changes a run's cost, not its times, bytes or parameters; only the group clock may estimate, and then says
so. All code that chooses a fast path calls `FastPath.applies`, so this table is the only list of conditions.
`tests/property/test_ways.py` compares each fast path with plain events.
"""

from __future__ import annotations

from collections.abc import Callable, Set
from dataclasses import dataclass
from typing import Final, NamedTuple

from psgdsim.scenario.disturbances.changes import Jitter, PacketLoss
from psgdsim.scenario.disturbances.faults import DisconnectEffect, Fault, KillEffect, ThrottleEffect
from psgdsim.scenario.experiment import Experiment
from psgdsim.scenario.schema import Scenario
from psgdsim.strategies.symmetric import Symmetric, has_built_in_programs


class FastPathCondition(NamedTuple):
    """A requirement of a fast path.

    `holds` tests the requirement, and is None if only the running simulation can tell. `key` is the scenario key that
    can violate the requirement.
    """

    text: str
    holds: Callable[[Experiment], bool] | None = None
    key: str = ""


@dataclass(frozen=True, eq=False)
class FastPath:
    """A faster method of simulation, identified by `name` in `summary.json`."""

    name: str
    purpose: str
    conditions: tuple[FastPathCondition, ...]

    def applies(self, experiment: Experiment) -> bool:
        """Return whether an experiment meets all conditions that are known before the run."""
        return all(condition.holds(experiment) for condition in self.conditions if condition.holds is not None)

    def blocking_key(self, experiment: Experiment, *, ignoring: FastPathCondition | None = None) -> str:
        """Return the first scenario key that rules out this fast path; empty if no condition names one."""
        keyed = (condition for condition in self.conditions if condition.key and condition is not ignoring)
        return next((condition.key for condition in keyed if condition.holds and not condition.holds(experiment)), "")


# --- the conditions that take more than a line --------------------------------------------------------------------


def has_steady_links(experiment: Experiment) -> bool:
    """Return whether no link ever changes or is cut."""
    has_cuts = any(fault.effect(DisconnectEffect) for fault in experiment.faults)
    return not (has_cuts or experiment.changes)


def _has_no_delays(experiment: Experiment) -> bool:
    return not any(isinstance(change, Jitter | PacketLoss) for change in experiment.changes)


def has_only_streams(experiment: Experiment) -> bool:
    """Return whether chunked rings are simulated as streams even on links without other traffic."""
    return experiment.strategy.models.shard is not None or not _has_no_delays(experiment)


def is_timing_independent(scenario: Scenario) -> bool:
    """Return whether a scenario's computed values are independent of the `TIME_KEYS`."""
    follows_clock = scenario.max_time is not None or scenario.evaluate.seconds is not None
    return not (scenario.strategy.build().steps.depends_on_time or scenario.faults or follows_clock)


FEW_WORKERS: Final = 32
"""Up to this many workers, the group clock is used only where it is exact."""

FEW_STEPS: Final = 2_000
"""The most steps, summed over all workers, for which a small run keeps every message on the timeline."""


def is_symmetric(experiment: Experiment) -> bool:
    """Return whether all ranks are workers that make the same calls, in lock step."""
    strategy = experiment.strategy
    return isinstance(strategy.worker, Symmetric) and strategy.is_lock_step and not strategy.num_servers


def _has_uniform_workers(experiment: Experiment) -> bool:
    """Return whether all workers do the same in one group, and none reads a single other worker's payload."""
    strategy = experiment.strategy
    if not (experiment.engines.vectorized and strategy.is_lock_step and strategy.num_servers <= 1):
        return False
    if strategy.recovery.elasticity is not None and not is_symmetric(experiment):
        return False
    algorithm = strategy.choose(experiment.world_size, experiment.task.codec).get("algorithm")
    has_groups = max(strategy.recovery.group, strategy.updates.island, experiment.redundancy) > 1
    return not has_groups and algorithm not in ("broadcast", "hierarchical")


def _is_undisturbed(experiment: Experiment) -> bool:
    return not (experiment.faults or experiment.changes)


NEEDS_ESTIMATE: Final = "execution: batched"
"""The key that rules out the group clock where `execution: estimated` would allow it."""


def may_estimate(experiment: Experiment) -> bool:
    """Return whether the group clock may estimate times that it cannot compute exactly."""
    if experiment.scenario.execution == "batched":
        return is_symmetric(experiment) and not experiment.task.model.facts.has_values
    return experiment.scenario.execution == "estimated"


def _keeps_all_workers(experiment: Experiment) -> bool:
    if experiment.may_restart:
        return False
    timeout = experiment.scenario.real.heartbeat_timeout
    others = (fault for fault in experiment.faults if not _only_slows(fault))
    return all(fault.effects and not fault.effect(KillEffect) and fault.when.length < timeout for fault in others)


def _only_slows(fault: Fault) -> bool:
    return [type(effect) for effect in fault.effects] == [ThrottleEffect]


def _has_only_slow_workers(experiment: Experiment) -> bool:
    return all(map(_only_slows, experiment.faults))


def _has_plain_server(experiment: Experiment) -> bool:
    has_plain_messages = _has_no_delays(experiment) and experiment.network.burst is None
    return has_plain_messages and not experiment.times_checkpoints


def _is_large(experiment: Experiment) -> bool:
    if experiment.world_size > FEW_WORKERS:
        return True
    is_skipped = experiment.compute.is_steady and _has_repeating_rounds(experiment)
    is_long = not is_skipped and experiment.world_size * experiment.expected_steps > FEW_STEPS
    return _is_undisturbed(experiment) and (is_long or experiment.world_size > FEW_WORKERS // 2)


def _has_no_full_trace(experiment: Experiment) -> bool:
    return experiment.scenario.trace != "full"


def _has_repeating_rounds(experiment: Experiment) -> bool:
    strategy = experiment.strategy
    return strategy.is_lock_step and strategy.steps.repeats_from is not None


MAX_TAPED_PARAMETERS: Final = 2**17
MAX_TAPED_WORK: Final = 2**24
"""Beyond these, a gradient takes far longer than its call, and gains more from running beside others."""


def _has_jax_model(experiment: Experiment) -> bool:
    model = experiment.task.model
    return model.facts.has_values and not model.is_opaque


def _keeps_values_in_jax(experiment: Experiment) -> bool:
    codec = experiment.task.codec
    return not (experiment.strategy.needs.values or codec.is_on_host or codec.pack is not None)


# --- the table ----------------------------------------------------------------------------------------------------

KNOWN_SYMMETRY: Final = FastPathCondition(
    "a `Symmetric` program in lock step; or `Engines.vectorized`, in a built-in strategy or beside its values",
    lambda run: is_symmetric(run) or (_has_uniform_workers(run) and has_built_in_programs(run.strategy)),
    "strategy",
)
_MAY_ROUND: Final = FastPathCondition(
    "no `execution: exact` or `Models.is_bitwise`",
    lambda run: run.scenario.execution != "exact" and not run.strategy.models.is_bitwise,
)
_STEADY_LINKS: Final = FastPathCondition("no `changes`, and no fault that cuts links", has_steady_links)
_NO_QUEUES: Final = FastPathCondition(
    "no `network.model: fifo`", lambda run: run.network.model != "fifo", "network.model"
)
_NO_CPU: Final = FastPathCondition(
    "no CPU time per message", lambda run: not run.network.message_overhead.cpu, "network.message_overhead.cpu"
)
_NO_BUFFERS: Final = FastPathCondition(
    "no `network.send_buffer`", lambda run: run.network.send_buffer is None, "network.send_buffer"
)
_PAYS_OFF: Final = FastPathCondition("enough ranks, gradients or parameters to repay the compilation")

NO_VALUES: Final = FastPath(
    "no values",
    "runs the programs on shapes: for the model `sized`, and wherever only the time is wanted",
    (
        FastPathCondition("no target that ends the run", lambda run: not run.task.schedule.has_target),
        FastPathCondition("no program reads a number, and no size of a message depends on one"),
    ),
)
VECTORIZED: Final = FastPath(
    "vectorized",
    "computes the values by one program for all workers, and takes the times from a run without values",
    (
        FastPathCondition(
            "`Engines.vectorized`, in lock step with at most one server, and without `broadcast`, `hierarchical`, "
            "islands, redundancy or postprocessors",
            _has_uniform_workers,
        ),
        FastPathCondition("two or more workers", lambda run: run.world_size > 1),
        _MAY_ROUND,
        FastPathCondition("no rounds in the model's own PyTorch code", lambda run: run.task.model.own_round is None),
        FastPathCondition("no fault that loses or adds a worker", _keeps_all_workers),
        FastPathCondition("the clock needs no values"),
        _PAYS_OFF,
    ),
)
TIMED_AS: Final = FastPath(
    "timed_as",
    "runs each program twice: a large model without values for the clock, and a small one for the values",
    (FastPathCondition("`timed_as` describes another model than the scenario's", lambda run: run.large is not None),),
)
RETIMING: Final = FastPath(
    "retiming",
    "takes the values from a run of the same sweep that differs only in its clock",
    (
        FastPathCondition(
            "no `Steps.depends_on_time`, `faults`, `max_time` or evaluation by time",
            lambda run: is_timing_independent(run.scenario),
        ),
        FastPathCondition("no `checkpoint`", lambda run: run.scenario.checkpoint is None),
        FastPathCondition("the clock needs no values"),
    ),
)
SHORTCUTS: Final = FastPath(
    "shortcuts",
    "computes a ring or an all-to-all as one event, and sends its remaining messages only if something disturbs it",
    (
        FastPathCondition(
            "no `trace: full`; up to 16 members, a step after the first rounds of the timeline",
            _has_no_full_trace,
            "trace: full",
        ),
        _NO_QUEUES,
        _NO_CPU,
        _NO_BUFFERS,
        FastPathCondition("no `network.burst`", lambda run: run.network.burst is None, "network.burst"),
        FastPathCondition("no `jitter` or `loss`", _has_no_delays, "changes"),
        FastPathCondition("three or more members, whose messages share no link with each other or with other traffic"),
    ),
)
GROUP_CLOCK: Final = FastPath(
    "group clock",
    "runs the first worker's program for all, with their clocks as arrays, and prices each collective once",
    (
        FastPathCondition("`no values` or `vectorized`"),
        _NO_BUFFERS,
        KNOWN_SYMMETRY,
        FastPathCondition("`trace: full` is not written", _has_no_full_trace, "trace: full"),
        FastPathCondition("no link is down for `real.heartbeat_timeout`"),
        FastPathCondition("with `fifo`, `burst` or CPU time per message, a collective's messages meet in no queue"),
        FastPathCondition(
            "with `execution: exact`, no `faults` or `changes`",
            lambda run: run.scenario.execution != "exact" or _is_undisturbed(run),
            "execution: exact",
        ),
        FastPathCondition(
            "no estimates, except with `execution: estimated` or for a `Symmetric` program with the model `sized`"
        ),
        FastPathCondition(
            "with gossip or a server, no faults but `slow`",
            lambda run: _has_only_slow_workers(run) or is_symmetric(run),
            "faults",
        ),
        FastPathCondition(
            "the same wherever estimates are ruled out",
            lambda run: _has_only_slow_workers(run) or may_estimate(run),
            NEEDS_ESTIMATE,
        ),
        FastPathCondition(
            "with a server, no `jitter`, `loss` or `network.burst`, and checkpoints take no time",
            lambda run: not run.strategy.num_servers or _has_plain_server(run),
            "strategy",
        ),
        FastPathCondition(
            f"up to {FEW_WORKERS} workers, no estimates; unless `vectorized`, also no `faults` or `changes`, "
            f"and up to {FEW_WORKERS // 2} a long run",
            _is_large,
        ),
    ),
)
SKIPPING: Final = FastPath(
    "skipping",
    "lets steps of a run without values pass whose outcome is known",
    (
        FastPathCondition("`Steps.repeats_from`, in lock step", _has_repeating_rounds),
        FastPathCondition("the steps have no timeline", _has_no_full_trace),
        _STEADY_LINKS,
        _NO_BUFFERS,
        FastPathCondition("for whole rounds, compute times without chance"),
    ),
)
TAPE: Final = FastPath(
    "tape",
    "records the kernel calls without values, and plays them in a compiled loop; a sweep plays them for each rate",
    (
        _MAY_ROUND,
        FastPathCondition("a model that jax computes", _has_jax_model),
        FastPathCondition("no `Needs.values`, and a codec that jax computes", _keeps_values_in_jax),
        FastPathCondition("one CPU device, data in memory, and no convolutions"),
        FastPathCondition(
            f"at most {MAX_TAPED_PARAMETERS:,} parameters, and {MAX_TAPED_WORK:,} multiplications in a gradient"
        ),
        _PAYS_OFF,
    ),
)
SIDE_BY_SIDE: Final = FastPath(
    "side by side",
    "computes the gradients of several ranks at once, on threads, processes or devices",
    (FastPathCondition("several cores or devices, and a model of at least 50,000 parameters or one of PyTorch"),),
)

FAST_PATHS: Final = (
    NO_VALUES,
    VECTORIZED,
    TIMED_AS,
    RETIMING,
    SHORTCUTS,
    GROUP_CLOCK,
    SKIPPING,
    TAPE,
    SIDE_BY_SIDE,
)


def ordered_names(used: Set[FastPath]) -> list[str]:
    """Return the names of the given fast paths, in the order of the table."""
    return [path.name for path in FAST_PATHS if path in used]
