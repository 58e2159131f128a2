"""A run's privacy budget: the accountant, the last affordable round, and what a real run keeps secret."""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from psgdsim.base.errors import ScenarioError, value_errors_as
from psgdsim.core.privacy import EPSILON_COLUMN, PrivacyAccountant, PrivacyBudget
from psgdsim.core.task import Task
from psgdsim.data.base import Dataset
from psgdsim.scenario.building.initial_metadata import groups_of_blocks
from psgdsim.scenario.schema import Scenario

SEEDED_CAVEAT: Final = "a simulation's noise follows from the seed, so it protects no real data"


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


def with_stated_answer_length(budget: PrivacyBudget | None, dataset: Dataset) -> Dataset:
    """Return the data with the scenario's scale of the loss; a mean would let one client change all updates."""
    if budget is None or budget.answer_length is None:
        return dataset
    return replace(dataset, answer_length=budget.answer_length)


def protected_task(scenario: Scenario, task: Task, repeated_rounds: int) -> Task:
    """Return the task of a real private run, whose budget also pays for the rounds that it has repeated."""
    budget, accountant = privacy_budget(scenario), task.measures.accountant
    assert budget is not None
    assert accountant is not None
    accountant = replace(accountant, repeated_rounds=repeated_rounds, is_seeded=False)
    last_step = task.schedule.last_step
    limit = scenario.target.value if scenario.target and ends_at_epsilon(scenario) else budget.epsilon
    if limit is not None:
        last_step = min(last_step, accountant.rounds_within(limit))
    public_columns = _test_columns(task) if "test" in budget.public else ()
    measures = replace(task.measures, accountant=accountant, public_columns=public_columns)
    return replace(task, schedule=replace(task.schedule, last_step=last_step), measures=measures)


def _test_columns(task: Task) -> tuple[str, ...]:
    """Return the columns of an evaluation that depend only on the model and the test samples."""
    of_loss = [name for name in task.measures.of_loss if name.startswith("test_")]
    scored = [name for name, metric in task.measures.metrics.items() if metric.score is not None]
    return "test_loss", "test_accuracy", *of_loss, *scored


def has_noise(scenario: Scenario) -> bool:
    """Whether a scenario's runs report a finite epsilon."""
    budget = None if scenario.script is not None else privacy_budget(scenario)
    return budget is not None and budget.noise != 0


def private_epoch(scenario: Scenario) -> float | None:
    """Return the rounds in an epoch of a private run; None for any other run.

    The run's length must not show the number of samples, so a client's `local_steps` count as one pass over its data.
    """
    budget, keys = privacy_budget(scenario), scenario.strategy.parameters
    passes = 1 if keys.get("local_steps") else keys.get("local_epochs") or 1
    return None if budget is None else 1 / (budget.sampling_rate * passes)


def ends_at_epsilon(scenario: Scenario) -> bool:
    """Whether a scenario's `target` is a privacy budget, rather than a goal for the models."""
    return (
        scenario.target is not None
        and scenario.target.metric == EPSILON_COLUMN
        and privacy_budget(scenario) is not None
    )


def noise_depends_on_rounds(scenario: Scenario) -> bool:
    """Whether the noise follows from the number of rounds, so that a shorter run is not the start of a longer one."""
    budget = privacy_budget(scenario)
    return budget is not None and budget.noise is None


def privacy_budget(scenario: Scenario) -> PrivacyBudget | None:
    """Return the budget that a scenario's strategy declares."""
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


def epsilon_unit(task: Task, world_size: int) -> str:
    """Return whose data an epsilon hides: that of one `site`, `group` or `client`."""
    if task.dataset.sites:
        return "site"
    groups = groups_of_blocks(task, world_size)
    return "group" if groups and all(len(block) <= 1 for block in groups) else "client"


def privacy_lines(task: Task, world_size: int) -> Iterator[str]:
    """Yield the epsilon that a private run will spend, and what it holds for."""
    accountant, last = task.measures.accountant, task.schedule.last_step
    if accountant is None:
        return
    rounds = 1 if math.isinf(last) else int(last)
    earlier = f", with the {accountant.earlier_epsilon:.4g} of the initial weights" if accountant.earlier else ""
    spent = (
        f"epsilon {accountant.epsilon(rounds):.4g} per {epsilon_unit(task, world_size)} at delta "
        f"{accountant.delta:g} after round {rounds}{earlier}"
    )
    if accountant.is_seeded:
        yield f"privacy: noise {accountant.noise:g} would give a real run {spent}; {SEEDED_CAVEAT}"
        return
    yield f"privacy: noise {accountant.noise:g} gives {spent}"
    can_score = not task.measures.public_columns and not task.dataset.sites
    advice = "; public: [test] in strategy.privacy scores a public data.test_path" if can_score else ""
    yield f"privacy: the run saves no losses, counts, bytes, times or messages, which have no noise{advice}"
