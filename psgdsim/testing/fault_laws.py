"""The laws that a run must keep under faults, checked against the same run without them."""

from __future__ import annotations

import itertools
import math
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from psgdsim.base.errors import Deadlock, Interrupted, PeerLost, RankFailed, told
from psgdsim.base.lazy import jax, np
from psgdsim.core.node import Kernel
from psgdsim.core.task import TrainState
from psgdsim.core.trace import Outcome
from psgdsim.scenario.experiment import Experiment
from psgdsim.sim.node.sim_node import SimNode
from psgdsim.sim.recovery.saving import Both
from psgdsim.sim.simulation import Simulation
from psgdsim.sim.values import Digests, numbers
from psgdsim.strategies import Recovery, Strategy
from psgdsim.testing.watched import end_if_endless

JUMP: Final = 0.5
"""The share of its progress that the loss must give up at once to count as a jump."""

NOISE: Final = 3.0
"""A jump also exceeds the largest rise of the run without faults this many times."""

ENDLESS: Final = 1000.0
"""A run never ends if it takes this many times the time without faults, beyond `real.join_timeout`."""

Place = tuple[int, int]
"""A rank and a step."""


@dataclass
class Observed:
    """A simulated run, and the facts that its ranks have passed to `checkpoint`.

    Attributes:
        outcome: the outcome of the run.
        ends: the steps that ranks have ended, in order.
        models: by rank and step, a digest of the rank's models.
        updates: by rank and step, the number of updates that the rank's optimizers have counted.
        batches: by rank and step, the sample ids of the rank's last gradient.
        states: by step and members, the states so far, until all members have ended the step.
        breaches: the violations of the strategy's invariant.
    """

    outcome: Outcome = field(init=False)
    ends: list[Place] = field(default_factory=list)
    models: dict[Place, str] = field(default_factory=dict)
    updates: dict[Place, tuple[int, ...]] = field(default_factory=dict)
    batches: dict[Place, list[list[int]]] = field(default_factory=dict)
    states: dict[tuple[int, tuple[int, ...]], dict[int, Any]] = field(default_factory=dict)
    breaches: list[str] = field(default_factory=list)

    @property
    def losses(self) -> list[float]:
        """The training loss of each evaluation."""
        return [row["train_loss"] for row in self.outcome.evals if row["model"] == 0]


class _ObservedNode(SimNode):
    def __init__(self, simulation: Simulation, rank: int, observed: Observed, strategy: Strategy) -> None:
        super().__init__(simulation, rank)
        self._observed, self._batch = observed, list[list[int]]()
        self._recovery = strategy.recovery if strategy.is_lock_step and not strategy.num_servers else Recovery()

    async def compute(self, kernel: Kernel, *arguments: Any) -> Any:
        if kernel.rows is not None:
            leaves = jax.tree.leaves(arguments)
            self._batch = [leaf.tolist() for leaf in leaves if type(leaf) is np.ndarray and leaf.dtype.kind == "i"]
        return await super().compute(kernel, *arguments)

    async def checkpoint(self, step: int, models: Sequence[Any], state: Any = None) -> bool:
        seen, place = self._observed, (self.rank, step)
        own = state.small if isinstance(state, Both) else state  # the large model of `timed_as` has no values
        parts = jax.tree.leaves(own, is_leaf=lambda part: isinstance(part, TrainState))
        seen.ends.append(place)
        seen.models[place], seen.batches[place] = Digests().of(models), self._batch
        seen.updates[place] = tuple(int(numbers(part.step)) for part in parts if isinstance(part, TrainState))
        if self._recovery.invariant is not None and own is not None and not seen.breaches:
            self._hold(self._recovery.invariant, step, own)
        return await super().checkpoint(step, models, state)

    def _hold(self, invariant: Callable[[Sequence[Any]], str | None], step: int, state: Any) -> None:
        """Check the invariant once all members have ended a step, so that their states need not be kept."""
        members, own = (tuple(range(self.world_size)), state) if self._recovery.elasticity is None else state
        states = self._observed.states.setdefault((step, members), {})
        states[self.rank] = numbers(own)
        if len(states) < len(members):
            return
        del self._observed.states[step, members]
        try:
            flaw = invariant([states[rank] for rank in members])
        except Exception as error:  # it would otherwise pass for the loss of this rank
            flaw = f"it raises {told(error)}"
        if flaw is not None:
            self._observed.breaches.append(f"the strategy's invariant fails after step {step}: {flaw}")


def observe(experiment: Experiment, calm: Observed | None = None) -> Observed:
    """Simulate an experiment; given the run without faults, end it with an error if it seems endless."""
    observed = Observed()
    make_node = partial(_ObservedNode, observed=observed, strategy=experiment.strategy)
    simulation = Simulation(experiment, has_shortcuts=False, make_node=make_node)
    simulation.cluster.link_stats.series.edge = math.inf  # the links' time series is unused and costs a third of a run
    if calm is not None:
        end_if_endless(simulation, ENDLESS * calm.outcome.time + experiment.scenario.real.join_timeout)
    observed.outcome = simulation.run()
    if isinstance(observed.outcome.error, Interrupted):
        raise KeyboardInterrupt  # Hypothesis would shrink any other exception
    return observed


def flaws(experiment: Experiment, run: Observed, calm: Observed) -> Iterator[str]:
    """Yield the laws that a run with faults has broken; a failure that names a lost rank breaks none."""
    error, strategy = run.outcome.error, experiment.strategy
    if isinstance(error, Deadlock):
        yield str(error)
    elif error is not None and not isinstance(error, RankFailed | PeerLost):
        yield f"an error: {error}"
    if strategy.is_lock_step and not strategy.num_servers:
        yield from _repeats(run, calm)
        yield from _differences("have counted different numbers of updates for their learning rates", run.updates)
        yield from _differences("have unequal replicas", run.models if strategy.models.is_replicated else {})
    yield from run.breaches
    yield from _jumps(run, calm)


def _repeats(run: Observed, calm: Observed) -> Iterator[str]:
    last: dict[int, int] = {}
    for rank, step in run.ends:
        if step <= last.get(rank, 0):
            yield f"a step is applied twice: rank {rank} ends step {step} after step {last[rank]}"
        elif run.batches[rank, step] != calm.batches.get((rank, step), run.batches[rank, step]):
            yield f"rank {rank} uses other samples in step {step} than it does without faults"
        last[rank] = step


def _differences(what: str, found: dict[Place, Any]) -> Iterator[str]:
    firsts: dict[int, dict[Any, int]] = defaultdict(dict)
    for (rank, step), value in found.items():
        firsts[step].setdefault(value, rank)
    for step, ranks in sorted(firsts.items()):
        if len(ranks) > 1:
            yield f"ranks {' and '.join(map(str, sorted(ranks.values())[:2]))} {what} after step {step}"


def _jumps(run: Observed, calm: Observed) -> Iterator[str]:
    noise = max([0.0, *(after - before for before, after in itertools.pairwise(calm.losses))])
    rows = [row for row in run.outcome.evals if row["model"] == 0]
    for (before, after), row in zip(itertools.pairwise(run.losses), rows[1:], strict=True):
        progress = calm.losses[0] - before
        is_visible = progress > JUMP * (calm.losses[0] - min(calm.losses))
        if not math.isfinite(after) or (is_visible and after - before > max(JUMP * progress, NOISE * noise)):
            yield f"the loss jumps from {before:.4g} to {after:.4g} in step {row['step']}"
