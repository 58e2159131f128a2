"""Byzantine workers, which run the strategy's normal program on wrong labels or with falsified updates."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from psgdsim.base.lazy import flatten_util, jax, np
from psgdsim.base.types import Key, PyTree
from psgdsim.base.user_code.repeatable import RepeatableFunction
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.core.node import Node
from psgdsim.core.postprocessors import Postprocessor, UpdateContext
from psgdsim.core.task import Task
from psgdsim.strategies.base import Strategy
from psgdsim.strategies.common.attacks import Attack, AttackerGroup
from psgdsim.strategies.common.postprocessing import with_changed_task, with_postprocessor


@dataclass(frozen=True)
class ByzantineBehaviour:
    """A fault that replaces an update u with `factor u + noise z`, where z is standard normal.

    Args:
        factor: the multiplier of the update.
        noise: the standard deviation of the noise added to each value.
        first_step: the worker is honest before this step.
        attack: the attack that takes the place of `factor` and `noise`, if any.
    """

    factor: float
    noise: float
    first_step: int
    attack: Attack | None = None

    def apply_to(self, ranks: Collection[int], strategy: Strategy) -> Strategy:
        """Return a strategy in which the given workers are faulty."""
        attack = self.attack
        if attack is None:
            return with_changed_task(
                strategy, partial(with_postprocessor, Postprocessor("falsify", self._falsify)), ranks
            )
        if attack.forge is None:
            return with_changed_task(strategy, _make_relabeller(attack), ranks)
        return _with_attackers(strategy, AttackerGroup(frozenset(ranks), attack, self.first_step))

    def _falsify(self, update: PyTree, context: UpdateContext) -> Any:
        key = context.key("byzantine", self.first_step)
        return _scale_and_add_noise(update, key, context.step, (self.factor, self.noise, self.first_step))


def _with_attackers(strategy: Strategy, group: AttackerGroup) -> Strategy:
    """Return a strategy whose server forges the updates of one more group of workers."""

    async def server(node: Node, task: Task, attackers: Sequence[AttackerGroup] = ()) -> None:
        program: Any = strategy.program(node.rank, node.world_size)
        await program(node, task, (*attackers, group))

    return replace(strategy, server=server)


def _make_relabeller(attack: Attack) -> Callable[[Task], Task]:
    """Return the function from a task to one with wrong labels; the true ones still decide the partition."""
    relabel: Any = attack.relabel
    cache: dict[int, tuple[Task, Task]] = {}  # ranks share the data's copy; holds the honest task, to reserve its id

    def relabelled(honest: Task) -> Task:
        if id(honest) not in cache:
            data = honest.dataset
            seeded = RepeatableFunction("the attack", honest.seed, relabel)

            def falsify(labels: np.ndarray) -> np.ndarray:
                return np.asarray(seeded(labels.copy(), data.num_outputs), labels.dtype)

            targets: Any = data.train_targets
            labels = targets.map_sites(falsify) if data.sites else falsify(targets[:])
            cache[id(honest)] = honest, honest.derived(dataset=replace(data, train_targets=labels))
        return cache[id(honest)][1]

    return relabelled


@lazy_jit
def _scale_and_add_noise(update: PyTree, key: Key, step: int, settings: tuple[float, float, int]) -> Any:
    factor, noise, first_step = settings
    vector, unravel = flatten_util.ravel_pytree(update)
    drawn = jax.random.normal(key, vector.shape)
    return unravel(jax.numpy.where(step < first_step, vector, (factor * vector + noise * drawn).astype(vector.dtype)))
