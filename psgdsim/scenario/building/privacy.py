"""A run's privacy budget: the accountant, the last affordable round, and warnings on epsilon's limits."""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import replace

from psgdsim.base.errors import ScenarioError, join_with_and, value_errors_as
from psgdsim.base.lazy import np
from psgdsim.core.privacy import EPSILON_COLUMN, PrivacyAccountant, PrivacyBudget
from psgdsim.core.task import Task
from psgdsim.scenario.building.initial_metadata import are_groups_unsplit, groups_of_blocks
from psgdsim.scenario.schema import Scenario


def with_accountant(scenario: Scenario, budget: PrivacyBudget | None, task: Task) -> Task:
    """Return a task whose evaluations report epsilon, and that ends before an epsilon `target` is exceeded."""
    if budget is None:
        return task
    schedule = task.schedule
    with value_errors_as(ScenarioError, f"scenario {scenario.name!r}: strategy.privacy: "):
        accountant = budget.accountant(schedule.last_step, task.inherited.stages)
    if ends_at_epsilon(scenario):
        rounds = _rounds_within_target(scenario, budget, accountant)
        schedule = replace(schedule, last_step=min(schedule.last_step, rounds), target=None)
    return replace(task, schedule=schedule, measures=replace(task.measures, accountant=accountant))


def ends_at_epsilon(scenario: Scenario) -> bool:
    """Whether a scenario's `target` is a privacy budget, rather than a goal for the models."""
    return (
        scenario.target is not None
        and scenario.target.metric == EPSILON_COLUMN
        and _privacy_budget(scenario) is not None
    )


def noise_depends_on_rounds(scenario: Scenario) -> bool:
    """Whether the noise follows from the number of rounds, so that a shorter run is not the start of a longer one."""
    budget = _privacy_budget(scenario)
    return budget is not None and budget.noise is None


def _privacy_budget(scenario: Scenario) -> PrivacyBudget | None:
    return scenario.strategy.build().updates.privacy  # type: ignore[no-any-return]


def _rounds_within_target(scenario: Scenario, budget: PrivacyBudget, accountant: PrivacyAccountant) -> int:
    assert scenario.target is not None
    start, value = f"scenario {scenario.name!r}: target", scenario.target.value
    if value is None or scenario.target.patience is not None:
        raise ScenarioError(f"{start}: expected a value for epsilon and no patience, because epsilon only grows")
    if budget.noise is None:
        raise ScenarioError(
            f"{start}: expected no target for epsilon with strategy.privacy.epsilon; give noise instead"
        )
    if not (rounds := accountant.rounds_within(value)):
        least = accountant.epsilon(1)
        raise ScenarioError(f"{start}.value: expected at least the epsilon of one round, {least:.4g}; got {value:g}")
    return rounds


def privacy_lines(task: Task) -> Iterator[str]:
    """Yield a line with the epsilon that a private run will spend."""
    accountant, last = task.measures.accountant, task.schedule.last_step
    if accountant is not None:
        rounds = 1 if math.isinf(last) else int(last)
        earlier = f", with the {accountant.epsilon(0):.4g} of the initial weights" if accountant.earlier else ""
        yield (
            f"privacy: noise {accountant.noise:g} gives epsilon {accountant.epsilon(rounds):.4g} at delta "
            f"{accountant.delta:g} after round {rounds}{earlier}; the noise is seeded, so it protects no real data"
        )


def privacy_warnings(scenario: Scenario, task: Task) -> Iterator[str]:
    """Yield the settings of a private run that epsilon does not cover."""
    accountant = task.measures.accountant
    if accountant is None:
        return
    if accountant.delta * scenario.world_size >= 1:
        yield (
            f"strategy.privacy.delta: {accountant.delta:g} allows a method to publish one of {scenario.world_size:,} "
            f"clients' data; choose well below {1 / scenario.world_size:.2g}"
        )
    if not all(stage.noise for stage in task.inherited.stages):
        yield (
            "model: epsilon leaves out the initial weights, which a run has trained without noise; it holds only if "
            "that run had none of these clients' data"
        )
    yield from _group_warnings(scenario, task)
    yield from _data_warnings(task)
    if task.model.stateful_apply is not None and not task.model.has_shared_state:
        yield (
            "model: epsilon does not cover its running means, which evaluations and exports recompute from all "
            "clients' samples; use group or layer normalisation"
        )
    if any(spec.build().sees_honest_updates for spec in scenario.faults):
        yield "faults: epsilon does not hold against attackers that see the honest updates, as those of `attack` do"


def _data_warnings(task: Task) -> Iterator[str]:
    """Yield what the samples give away without noise."""
    data = task.dataset
    if data.source is not None and (derived := data.source.derived):
        keys = join_with_and([f"data.{key}" for key in derived])
        yield f"data: epsilon leaves out {'; '.join(derived.values())}, which are taken from the samples; write {keys}"
    if data.sites:
        yield (
            "data.sites: epsilon holds for the models alone; the coordinator and the server also see each site's "
            "counts, scores, losses and updates without noise"
        )


def _group_warnings(scenario: Scenario, task: Task) -> Iterator[str]:
    """Yield a warning if a client's epsilon does not hold for each group in the data."""
    groups = groups_of_blocks(task, scenario.world_size)
    if groups and not are_groups_unsplit(groups):
        yield (
            "data.partition: epsilon holds for a client, but not for a group that is on several; use by_group, with "
            f"world_size: {len({*np.concatenate(groups)})}"
        )
    elif any(len(block) > 1 for block in groups):
        yield (
            "world_size: epsilon holds for a client as a whole, but not for one of several groups on it, which can "
            f"move its update by twice the clip; world_size: {sum(map(len, groups))} gives each its own"
        )
