"""Check that a strategy satisfies the strategy contract: `check_strategy("my_strategy")`."""

from __future__ import annotations

import functools
import itertools
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import fields, replace
from pathlib import Path
from typing import Any, Final

from psgdsim.base import rng
from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.base.lazy import jax, np
from psgdsim.core.task import Task
from psgdsim.data.blocks.order import SampleOrder
from psgdsim.scenario import from_dict
from psgdsim.strategies.base import strategies
from psgdsim.testing.faults import churn_scenario, search_faults
from psgdsim.testing.hand_over import find_resume_problem
from psgdsim.testing.schedules import RandomSchedules, Spec, tiny_scenario
from psgdsim.testing.training import run_scenario

FLOAT32_TOLERANCE: Final = 2e-6
"""The tolerance for reordered float32 sums of a few numbers near 1: a few times 2^-23 for each."""

NUM_SCRIPTS: Final = 100

REAL_MODE_STEPS: Final = 7
"""A prime, so that the run ends in the middle of a round of most periods."""


def check_strategy(
    strategy: Spec,
    *,
    world_size: int = 4,
    num_schedules: int = 100,
    alone: Spec | None = None,
    is_symmetric: bool = False,
    has_twin: bool = False,
    faults: bool | int = False,
) -> None:
    """Check that a strategy satisfies the contract of `psgdsim.strategies`, and optional further properties.

    The basic checks use a noisy quadratic with two parameters. Under random compute times and message delays (see
    `psgdsim.testing.schedules`), the run must terminate with no message lost or unread, and with `is_replicated` all
    counting ranks must end with the same bits. A run cancelled at a random time must leave nothing running. In lock
    step, timing must not change the result. A strategy that passes a state to `Node.checkpoint` must resume from
    that state as in real mode; in lock step the resumed run must reach the same bits, also with a stateful optimizer
    or codec.

    Args:
        strategy: the strategy's name, or a spec with parameters such as `{"kind": "my_strategy", "fan_out": 2}`.
        world_size: the number of workers.
        num_schedules: the number of random schedules; a tenth as many runs are cancelled.
        alone: the strategy's name or spec for one worker, if the strategy then reduces to plain SGD.
        is_symmetric: whether the result must not depend on which worker has which samples.
        has_twin: whether to also run the strategy in real mode, as processes over TCP, and require the same bits and
            bytes. This takes a few seconds, and the module that registers the strategy must be importable.
        faults: whether to search for faults that break the strategy (see `search_faults`), or with how many scripts
            instead of 100. The error has a scenario with the smallest script that was found. This needs the extra
            `faults`.

    Raises:
        AssertionError: a check fails; the message says which, and how to reproduce the failure.
        PsgdsimError: the strategy does not exist or does not support these settings.

    Example:
        >>> from psgdsim.testing import check_strategy
        >>> check_strategy({"kind": "sgp", "tau": 1}, num_schedules=10)
        >>> check_strategy("all_reduce", alone="all_reduce", is_symmetric=True, num_schedules=10)
    """
    schedules = RandomSchedules.of(strategy, world_size)
    _check_schedules(schedules, num_schedules)
    _check_cancelling(schedules, max(1, num_schedules // 10))
    if schedules.experiment.strategy.is_lock_step:
        _check_timing_invariance(schedules)
    _check_resume(schedules)
    _check_resume_with_codec(strategy, world_size)
    if alone is not None:
        _check_single_worker(alone)
    if is_symmetric:
        _check_symmetry(strategy, world_size)
    if has_twin:
        _check_real_mode(strategy, world_size)
    if faults:
        _check_faults(strategy, world_size, NUM_SCRIPTS if faults is True else faults)


def _assert_law(holds: bool, law: str, detail: object) -> None:  # noqa: FBT001 - reads as a sentence at the call
    if not holds:
        raise AssertionError(f"the strategy breaks the law that {law}: {detail}")


# --- schedules ----------------------------------------------------------------------------------------------------


def _check_schedules(schedules: RandomSchedules, num: int) -> None:
    failure = next(iter(schedules.failures(range(num))), None)
    law = "it terminates with every message received and all replicas equal, under any timing"
    _assert_law(failure is None, law, failure)


def _check_cancelling(schedules: RandomSchedules, num: int) -> None:
    law = "a run that is cancelled leaves nothing behind"
    for seed in range(num):
        end = schedules.run(seed).time
        when = end * rng.stream(seed, "cancelling").random()
        try:
            schedules.run(seed, cancel_at=when)
        except AssertionError as failure:
            _assert_law(False, law, failure)


def _check_timing_invariance(schedules: RandomSchedules) -> None:
    stop = schedules.experiment.task.schedule
    digests = {schedules.run(seed, stop=stop).reports[0].digest for seed in range(5)}
    _assert_law(len(digests) == 1, "in lock step, times do not change what is computed", "5 schedules end differently")


def _check_resume(schedules: RandomSchedules) -> None:
    experiment = schedules.experiment
    with_momentum = replace(experiment, task=_task_with_momentum(experiment.world_size))
    flaw = find_resume_problem(with_momentum, (2, 3))
    if flaw is not None and find_resume_problem(with_momentum, ()) is not None:  # it rejects stateful optimizers
        flaw = find_resume_problem(experiment, (2, 3))
    _assert_law(flaw is None, "it resumes from the state that it saves", flaw)


def _check_resume_with_codec(strategy: Spec, world_size: int) -> None:
    codec = {"kind": "error_feedback", "codec": {"kind": "top_k", "ratio": 0.5}}
    try:
        experiment = RandomSchedules.of(strategy, world_size, codec=codec, max_steps=5).experiment
    except PsgdsimError:  # it refuses this codec
        return
    flaw = find_resume_problem(experiment, (2, 3))
    if flaw is not None and find_resume_problem(experiment, ()) is None:  # else it cannot run with this codec at all
        _assert_law(False, "it saves its codec's state", f"with error feedback and {flaw}")


@functools.cache
def _task_with_momentum(world_size: int) -> Task:
    optimizer = {"kind": "momentum", "learning_rate": 0.1}
    return RandomSchedules.of("all_reduce", world_size, optimizer=optimizer, max_steps=5).experiment.task


def _check_faults(strategy: Spec, world_size: int, num_scripts: int) -> None:
    scenarios = [churn_scenario(strategy, world_size)]
    with suppress(ScenarioError):  # fewer events bring out a flaw with two workers, if the strategy allows so few
        from_dict(smallest := churn_scenario(strategy, 2))
        if world_size > 2:
            scenarios.insert(0, smallest)
    finding = search_faults(scenarios, num_scripts)
    _assert_law(finding is None, "faults leave it consistent", finding)


# --- limits and symmetries ----------------------------------------------------------------------------------------


def _check_single_worker(strategy: Spec) -> None:
    experiment = RandomSchedules.of(strategy, 1).experiment
    task = experiment.task
    state = task.init.function(0, None)
    for step in task.steps():
        _, [gradient] = task.gradients.function([state.params], [task.blocks(1).ids(step, 0)])
        state = task.apply.function(state, gradient)
    _assert_models_close("one worker alone is plain SGD", run_scenario(experiment).models, [state.params])


def _check_symmetry(strategy: Spec, world_size: int) -> None:
    experiment = RandomSchedules.of(strategy, world_size).experiment
    task = experiment.task.derived()
    rotated = _RotatedTask(**{field.name: getattr(task, field.name) for field in fields(Task)})
    models = [run_scenario(variant).models for variant in (replace(experiment, task=rotated), experiment)]
    _assert_models_close("it does not matter which worker has which samples", *models)


class _RotatedTask(Task):
    """A task whose blocks are rotated by one position."""

    def blocks(self, num_blocks: int) -> SampleOrder:
        """Return the order with block i + 1 in the place of block i."""
        return _RotatedOrder(super().blocks(num_blocks), num_blocks)


class _RotatedOrder(SampleOrder):
    def __init__(self, order: SampleOrder, num_blocks: int) -> None:
        self._order, self._num_blocks = order, num_blocks

    @property
    def rows(self) -> tuple[int, ...]:
        return (*self._order.rows[1:], self._order.rows[0])

    def ids(self, step: int, block: Any) -> Any:
        return self._order.ids(step, (block + 1) % self._num_blocks)


def _assert_models_close(law: str, got: Sequence[Any], expected: Sequence[Any]) -> None:
    leaves: list[list[Any]] = [jax.tree.leaves(list(models)) for models in (got, expected)]
    for actual, wanted in itertools.zip_longest(*leaves):
        is_close = (
            actual is not None
            and wanted is not None
            and np.allclose(actual, wanted, rtol=FLOAT32_TOLERANCE, atol=FLOAT32_TOLERANCE)
        )
        _assert_law(is_close, law, f"expected {np.asarray(wanted).tolist()}; got {np.asarray(actual).tolist()}")


# --- twins --------------------------------------------------------------------------------------------------------


def _check_real_mode(strategy: Spec, world_size: int) -> None:
    import psgdsim

    kind = strategy if isinstance(strategy, str) else strategy["kind"]
    module = strategies[kind].module
    if module == "__main__":
        raise PsgdsimError(f"strategy {kind!r}: expected it in a module that other processes can import; got __main__")
    plugins = [] if module.startswith("psgdsim.") else [module]
    scenario: Mapping[str, Any] = {
        **tiny_scenario(strategy, world_size),
        "plugins": plugins,
        "max_steps": REAL_MODE_STEPS,
    }
    with tempfile.TemporaryDirectory() as folder:
        sim, real = (psgdsim.run(scenario, mode=mode, quiet=True, out=Path(folder) / mode) for mode in ("sim", "real"))
        law = "both modes end with the same bits and bytes"
        for name in ("params_sha256", "steps"):
            _assert_law(
                real.summary[name] == sim.summary[name], law, f"{name}: {real.summary[name]}, {sim.summary[name]}"
            )
        sent = [run.summary["bytes"]["sent"] for run in (real, sim)]
        _assert_law(sent[0] == sent[1], law, f"bytes by rank: {sent[0]} for real, {sent[1]} in simulation")
