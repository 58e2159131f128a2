"""Byzantine workers: they run the strategy's normal program, but on wrong labels or with falsified updates."""

from __future__ import annotations

import copy
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace
from functools import cache, cached_property
from typing import Any

from psgdsim.base import rng
from psgdsim.base.lazy import flatten_util, jax, np
from psgdsim.base.types import Key, PyTree
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.codecs.base import Codec
from psgdsim.core.codec_kernels import UPLINK, Coding
from psgdsim.core.node import Kernel, Node
from psgdsim.core.task import Task
from psgdsim.strategies.base import Strategy
from psgdsim.strategies.common.attacks import Attack, Attackers


@dataclass(frozen=True)
class Falsification:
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

    def by(self, ranks: Collection[int], strategy: Strategy) -> Strategy:
        """Return a strategy in which these workers are faulty."""
        plain = replace(strategy, is_spmd=False, as_they_come=None)
        if self.attack is not None and self.attack.forge is not None:
            return _attacked(plain, Attackers(frozenset(ranks), self.attack, self.first_step))
        faulty = self._task if self.attack is None else _relabelling(self.attack)

        async def worker(node: Node, task: Task) -> None:
            program = strategy.program(node.rank, node.world_size)
            await program(node, faulty(task) if node.rank in ranks else task)

        return replace(plain, worker=worker)

    def _task(self, honest: Task) -> Task:
        @cache
        def coding(codec: Codec, purpose: str) -> Coding:
            original = honest.coding(codec, purpose)
            return _FaultyCoding.of(original, self) if purpose.startswith(UPLINK) else original

        task = copy.copy(honest)
        # The honest kernel for gradients is shared, so that the data is not copied.
        vars(task).update(coding=coding, uplink=coding(honest.codec, UPLINK), gradients=honest.gradients)
        return task


def _attacked(strategy: Strategy, group: Attackers) -> Strategy:
    """Return a strategy whose server forges the updates of one more group of workers."""
    program: Any = strategy.server

    async def server(node: Node, task: Task, attackers: Sequence[Attackers] = ()) -> None:
        await program(node, task, (*attackers, group))

    return replace(strategy, server=server)


def _relabelling(attack: Attack) -> Callable[[Task], Task]:
    """Return the function from a task to one with wrong labels; ranks share it and its copy of the data."""
    relabel: Any = attack.relabel
    made: dict[int, tuple[Task, Task]] = {}  # holds the honest task, so that its id is not reused

    def relabelled(honest: Task) -> Task:
        if id(honest) not in made:
            data = honest.dataset
            labels = np.asarray(relabel(data.train_targets[:].copy(), data.num_outputs), data.train_targets.dtype)
            task = replace(honest, dataset=replace(data, train_targets=labels))
            vars(task).update(blocks=honest.blocks, coding=honest.coding)  # the true labels decide the partition
            made[id(honest)] = honest, task
        return made[id(honest)][1]

    return relabelled


@dataclass(frozen=True, kw_only=True)
class _FaultyCoding(Coding):
    """A coding that falsifies updates before encoding them, so the payloads look normal."""

    honest: Coding
    falsification: Falsification

    @classmethod
    def of(cls, honest: Coding, falsification: Falsification) -> Coding:
        settings = honest.codec, honest.seed, honest.purpose, honest.on_nonfinite, honest.is_whole
        return cls(*settings, honest=honest, falsification=falsification)

    @cached_property
    def whole(self) -> Coding:
        return self.of(self.honest.whole, self.falsification)

    @cached_property
    def encode(self) -> Kernel:
        kernel, how = self.honest.encode, self.falsification

        def encode(update: PyTree, state: Any, rank: int, step: int) -> Any:
            key = rng.key(self.seed, "byzantine" + self.purpose.removeprefix(UPLINK), how.first_step)
            settings = how.factor, how.noise, how.first_step
            return kernel.function(_falsified(update, key, rank, step, settings), state, rank, step)

        return replace(kernel, name="falsify and encode", function=encode, forwards=None, on_host=None)


@lazy_jit
def _falsified(update: PyTree, key: Key, rank: int, step: int, settings: tuple[float, float, int]) -> Any:
    factor, noise, first_step = settings
    vector, unravel = flatten_util.ravel_pytree(update)
    drawn = jax.random.normal(jax.random.fold_in(jax.random.fold_in(key, rank), step), vector.shape)
    return unravel(jax.numpy.where(step < first_step, vector, (factor * vector + noise * drawn).astype(vector.dtype)))
