"""The laws that a run must keep under faults, checked against the same run without faults."""

from __future__ import annotations

import itertools
import math
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from psgdsim.base.errors import Deadlock, Interrupted, PeerLost, RankFailed, format_error
from psgdsim.base.lazy import jax, np
from psgdsim.core.node import Kernel
from psgdsim.core.task import TrainState
from psgdsim.core.trace import Outcome
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.node.sim_node import SimNode
from psgdsim.sim.recovery.saving import TimedAsState
from psgdsim.sim.simulation import Simulation
from psgdsim.sim.values import DigestCache, to_numpy
from psgdsim.strategies import Recovery, Strategy
from psgdsim.testing.watched import set_time_limit

LOSS_JUMP_FRACTION: Final = 0.5
"""The share of the progress so far that the loss must give up at once to count as a jump."""

LOSS_NOISE_FACTOR: Final = 3.0
"""A jump also exceeds the largest rise of the run without faults this many times."""

TIME_LIMIT_FACTOR: Final = 1000.0
"""A run never ends if it takes this many times the time without faults, beyond `real.join_timeout`."""

RankStep = tuple[int, int]
"""A rank and a step."""


@dataclass
class ObservedRun:
    """A simulated run, and the facts that the ranks have passed to `checkpoint`.

    Attributes:
        outcome: the outcome of the run.
        finished_steps: the steps that ranks have ended, in order.
        models: by rank and step, a digest of the rank's models.
        update_counts: by rank and step, the number of updates that the rank's optimizers have counted.
        batches: by rank and step, the sample ids of the rank's last gradient.
        states: by step and members, the states so far, until all members have ended the step.
        violations: the violations of the strategy's invariant.
    """

    outcome: Outcome = field(init=False)
    finished_steps: list[RankStep] = field(default_factory=list)
    models: dict[RankStep, str] = field(default_factory=dict)
    update_counts: dict[RankStep, tuple[int, ...]] = field(default_factory=dict)
    batches: dict[RankStep, list[list[int]]] = field(default_factory=dict)
    states: dict[tuple[int, tuple[int, ...]], dict[int, Any]] = field(default_factory=dict)
    violations: list[str] = field(default_factory=list)

    @property
    def losses(self) -> list[float]:
        """The training loss of each evaluation."""
        return [row["train_loss"] for row in self.outcome.evals if row["model"] == 0]


class _ObservedNode(SimNode):
    def __init__(self, simulation: Simulation, rank: int, observed: ObservedRun, strategy: Strategy) -> None:
        super().__init__(simulation, rank)
        self._observed, self._batch = observed, list[list[int]]()
        self._recovery = strategy.recovery if strategy.is_lock_step and not strategy.num_servers else Recovery()

    async def compute(self, kernel: Kernel, *arguments: Any) -> Any:
        if kernel.rows is not None:
            leaves = jax.tree.leaves(arguments)
            self._batch = [leaf.tolist() for leaf in leaves if type(leaf) is np.ndarray and leaf.dtype.kind == "i"]
        return await super().compute(kernel, *arguments)

    async def checkpoint(self, step: int, models: Sequence[Any], state: Any = None) -> bool:
        observed, key = self._observed, (self.rank, step)
        rank_state = state.small if isinstance(state, TimedAsState) else state  # the large model has no values
        parts = jax.tree.leaves(rank_state, is_leaf=lambda part: isinstance(part, TrainState))
        observed.finished_steps.append(key)
        observed.models[key], observed.batches[key] = DigestCache().digest(models), self._batch
        observed.update_counts[key] = tuple(int(to_numpy(part.step)) for part in parts if isinstance(part, TrainState))
        if self._recovery.invariant is not None and rank_state is not None and not observed.violations:
            self._check_invariant(self._recovery.invariant, step, rank_state)
        return await super().checkpoint(step, models, state)

    def _check_invariant(self, invariant: Callable[[Sequence[Any]], str | None], step: int, state: Any) -> None:
        """Check the invariant once all members have ended a step, so that the states need not be kept."""
        members, rank_state = (tuple(range(self.world_size)), state) if self._recovery.elasticity is None else state
        states = self._observed.states.setdefault((step, members), {})
        states[self.rank] = to_numpy(rank_state)
        if len(states) < len(members):
            return
        del self._observed.states[step, members]
        try:
            violation = invariant([states[rank] for rank in members])
        except Exception as error:  # it would otherwise pass for the loss of this rank
            violation = f"it raises {format_error(error)}"
        if violation is not None:
            self._observed.violations.append(f"the strategy's invariant fails after step {step}: {violation}")


def observe_run(experiment: Experiment, fault_free: ObservedRun | None = None) -> ObservedRun:
    """Simulate an experiment; with `fault_free` as a reference, fail a run that seems endless."""
    observed = ObservedRun()
    make_node = partial(_ObservedNode, observed=observed, strategy=experiment.strategy)
    simulation = Simulation(experiment, has_shortcuts=False, make_node=make_node)
    if fault_free is not None:
        set_time_limit(simulation, TIME_LIMIT_FACTOR * fault_free.outcome.time + experiment.scenario.real.join_timeout)
    observed.outcome = simulation.run(keeps_series=False)
    if isinstance(observed.outcome.error, Interrupted):
        raise KeyboardInterrupt  # Hypothesis would shrink any other exception
    return observed


def find_violations(experiment: Experiment, run: ObservedRun, fault_free: ObservedRun) -> Iterator[str]:
    """Yield the laws that a run with faults has broken; a failure that names a lost rank breaks none."""
    error, strategy = run.outcome.error, experiment.strategy
    if isinstance(error, Deadlock):
        yield str(error)
    elif error is not None and not isinstance(error, RankFailed | PeerLost):
        yield f"an error: {error}"
    if strategy.is_lock_step and not strategy.num_servers:
        yield from _step_violations(run, fault_free)
        yield from _rank_mismatches(
            "have counted different numbers of updates for their learning rates", run.update_counts
        )
        yield from _rank_mismatches("have unequal replicas", run.models if strategy.models.is_replicated else {})
    yield from run.violations
    yield from _loss_jumps(run, fault_free)


def _step_violations(run: ObservedRun, fault_free: ObservedRun) -> Iterator[str]:
    last: dict[int, int] = {}
    for rank, step in run.finished_steps:
        if step <= last.get(rank, 0):
            yield f"a step is applied twice: rank {rank} ends step {step} after step {last[rank]}"
        elif run.batches[rank, step] != fault_free.batches.get((rank, step), run.batches[rank, step]):
            yield f"rank {rank} uses other samples in step {step} than it does without faults"
        last[rank] = step


def _rank_mismatches(problem: str, values: dict[RankStep, Any]) -> Iterator[str]:
    first_ranks: dict[int, dict[Any, int]] = defaultdict(dict)
    for (rank, step), value in values.items():
        first_ranks[step].setdefault(value, rank)
    for step, ranks in sorted(first_ranks.items()):
        if len(ranks) > 1:
            yield f"ranks {' and '.join(map(str, sorted(ranks.values())[:2]))} {problem} after step {step}"


def _loss_jumps(run: ObservedRun, fault_free: ObservedRun) -> Iterator[str]:
    noise = max([0.0, *(after - before for before, after in itertools.pairwise(fault_free.losses))])
    rows = [row for row in run.outcome.evals if row["model"] == 0]
    for (before, after), row in zip(itertools.pairwise(run.losses), rows[1:], strict=True):
        progress = fault_free.losses[0] - before
        is_visible = progress > LOSS_JUMP_FRACTION * (fault_free.losses[0] - min(fault_free.losses))
        if not math.isfinite(after) or (
            is_visible and after - before > max(LOSS_JUMP_FRACTION * progress, LOSS_NOISE_FACTOR * noise)
        ):
            yield f"the loss jumps from {before:.4g} to {after:.4g} in step {row['step']}"
