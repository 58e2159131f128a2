"""Random schedules: run a strategy many times, each with different compute times and message delays.

If a program assumes which rank is faster, which message arrives first or when a run ends, some schedule will break the
program. A schedule depends only on its seed, so a failure can be reproduced.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from psgdsim.base import rng
from psgdsim.base.errors import Interrupted
from psgdsim.base.lazy import np
from psgdsim.core.compute_times import ComputeTime
from psgdsim.core.stop_rules import Schedule
from psgdsim.core.task import Task
from psgdsim.core.trace import Outcome
from psgdsim.scenario import from_dict
from psgdsim.scenario.disturbances.changes import Jitter
from psgdsim.scenario.experiment import Experiment, build
from psgdsim.testing.watched import CancelledRunError, WatchedSimulation
from psgdsim.topologies.base import Link, Multicast, Topology, TopologyPart

__all__ = ["RandomSchedules"]


Spec = str | Mapping[str, Any]
"""A strategy as written in a scenario, such as `{"kind": "sgp", "tau": 1}`; a bare name uses all defaults."""

Draw = Callable[["np.random.Generator"], float]

MULTICASTS: Final[tuple[Multicast, ...]] = ("unicast", "native", "relay")
MAX_STEPS: Final = 4
LONGEST: Final = 1000.0
"""The upper bound on every compute time and delay [s]."""


@dataclass(frozen=True)
class RandomSchedules:
    """A strategy at a tiny scale, ready to be run with random schedules.

    A schedule randomizes the compute times (constant, exponential or heavy-tailed, with ranks of very different
    speeds), the independent delay of each message (none, constant, exponential, or rare and very long), the multicast
    mode, the number of steps, and whether a time limit ends the run.

    Args:
        experiment: the experiment to run; its network, compute times and stopping rule are ignored.

    Example:
        >>> schedules = RandomSchedules.of("all_reduce", world_size=2)
        >>> schedules.run(seed=1).error is None
        True
    """

    experiment: Experiment

    @classmethod
    def of(cls, strategy: Spec, world_size: int = 4, **changes: Any) -> RandomSchedules:
        """Return the schedules of a strategy on a noisy quadratic with two parameters.

        Args:
            strategy: as in a scenario.
            world_size: the number of workers.
            changes: other keys of the scenario.

        Raises:
            ScenarioError: the strategy does not exist or does not support these settings.
        """
        experiment = build(from_dict({**tiny_scenario(strategy, world_size), **changes}))
        task = experiment.task if changes else _tiny_task(world_size)
        return cls(replace(experiment, task=task))

    def draw(self, seed: int, stop: Schedule | None = None) -> Experiment:
        """Return the experiment with the schedule of a seed.

        Args:
            seed: the seed of the schedule.
            stop: a fixed stopping rule; random by default.
        """
        generator = rng.stream(seed, "random schedule")
        times, delays = _draw_compute_times(generator, self.experiment.num_ranks), _draw_delays(generator)
        multicast = MULTICASTS[generator.integers(len(MULTICASTS))]
        steps = int(generator.integers(1, MAX_STEPS + 1))
        end = float(generator.exponential(5.0)) if generator.random() < 1 / 4 else None
        changes = () if delays is None else (Jitter(("net",), delays),)
        drawn = replace(self.experiment.task.schedule, last_step=steps, max_time=end)
        scenario = self.experiment.scenario.model_copy(update={"seed": seed})
        task = self.experiment.task.derived(schedule=stop or drawn)
        network = TopologyPart(functools.partial(_build_topology, multicast=multicast), multicast)
        return replace(self.experiment, scenario=scenario, task=task, topology=network, compute=times, changes=changes)

    def run(self, seed: int, *, cancel_at: float = math.inf, stop: Schedule | None = None) -> Outcome:
        """Run one schedule, and check that the run terminates cleanly.

        Args:
            seed: the seed of the schedule.
            cancel_at: the time at which to cancel programs that are still running [s of virtual time].
            stop: a fixed stopping rule; random by default.

        Returns:
            The outcome.

        Raises:
            Interrupted: the user interrupts the run.
            AssertionError: a program failed or waits for a message that no rank sends, a message was not received, a
                coroutine outlived the run, or replicas differ. The message names the seed.
        """
        simulation = WatchedSimulation(self.draw(seed, stop), cancel_at)
        outcome = simulation.run(keeps_series=False)
        if isinstance(outcome.error, Interrupted):
            raise outcome.error
        problems = simulation.unfinished()
        if outcome.error is not None and not isinstance(outcome.error, CancelledRunError):
            problems = [str(outcome.error)]
        elif not simulation.was_cancelled:
            problems += self._replica_mismatches(outcome)
            problems += [f"rank {rank}: {', '.join(messages)}" for rank, messages in simulation.unreceived().items()]
        if problems:
            when = "" if cancel_at == math.inf else f", cancelled at {cancel_at!r} s"
            raise AssertionError(f"schedule of seed {seed}{when}: " + "; ".join(problems))
        return outcome

    def _replica_mismatches(self, outcome: Outcome) -> list[str]:
        replicas = self.experiment.strategy.replicas(self.experiment.world_size)
        differing = [rank for rank in replicas if outcome.reports[rank].digest != outcome.reports[replicas[0]].digest]
        if not differing:
            return []
        return [
            f"rank {differing[0]} ends with other parameters than rank {replicas[0]}, which `is_replicated` rules out"
        ]

    def failures(self, seeds: Iterable[int]) -> Iterator[str]:
        """Run many schedules; yield the error message of each one that fails."""
        for seed in seeds:
            try:
                self.run(seed)
            except AssertionError as error:
                yield str(error)


def tiny_scenario(strategy: Spec, world_size: int) -> dict[str, Any]:
    """Return a minimal scenario: a noisy quadratic on a network without delays."""
    return {
        "name": "tiny",
        "seed": 1,
        "world_size": world_size,
        "model": {"kind": "quadratic", "dim": 2, "noise": 0.5},
        "data": {"kind": "none", "num_samples": 64},
        "batch_size": 2,
        "optimizer": {"kind": "sgd", "learning_rate": 0.1},
        "strategy": {"kind": strategy} if isinstance(strategy, str) else dict(strategy),
        "topology": {"kind": "star", "bandwidth": None, "latency": "0 s"},
        "compute": {"kind": "constant", "time": "1 s"},
        "codec_rate": None,
        "server_rate": None,
        "max_steps": MAX_STEPS,
        "evaluate": {"every": None},
        "execution": "exact",
        "trace": "off",
    }


@functools.cache
def _tiny_task(world_size: int) -> Task:
    """Return the tiny scenario's task, shared among strategies so that the kernels compile only once."""
    return build(from_dict(tiny_scenario("all_reduce", world_size))).task


def _build_topology(num_hosts: int, multicast: Multicast) -> Topology:
    """Build a network of one link with infinite bandwidth, so that only message delays take time."""
    hosts = tuple(f"host{i}" for i in range(num_hosts))
    links = (Link("net", math.inf, 0.0),)
    return Topology(hosts, links, lambda src, dst: () if src == dst else (0,), multicast, lambda _host, _up: (0,))


def _draw_compute_times(generator: np.random.Generator, num_ranks: int) -> ComputeTime:
    """Draw a model of compute times."""
    draws: tuple[Draw, ...] = (
        lambda _: 1.0,
        lambda stream: float(stream.exponential()),
        lambda stream: 0.1 * float(stream.pareto(1.1)),
    )
    draw = draws[generator.integers(len(draws))]
    scales = [float(scale) for scale in generator.choice([1.0, 1.0, 1.0, 0.1, 10.0], num_ranks)]
    return ComputeTime(
        lambda rank, stream: lambda _now, _load: min(LONGEST, scales[rank] * draw(stream)), mean=math.nan
    )


def _draw_delays(generator: np.random.Generator) -> Draw | None:
    """Draw a distribution of message delays, or None for no delays."""
    scale = float(generator.choice([0.01, 1.0, 10.0]))
    draws: tuple[Draw | None, ...] = (
        None,
        lambda _: scale,
        lambda stream: scale * float(stream.exponential()),
        lambda stream: 100.0 if stream.random() < 1 / 8 else 0.0,
    )
    return draws[generator.integers(len(draws))]
