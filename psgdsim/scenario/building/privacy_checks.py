"""Refuse a private run whose epsilon would not hold for everything that it saves.

A simulation refuses what would void the model's epsilon, so that it rehearses a real run. Its measurements are not
secret, so only a real run refuses the settings that would save them, or that depend on the clients' times.
"""

from __future__ import annotations

from collections.abc import Iterator

from psgdsim.base.errors import ScenarioError, format_list
from psgdsim.base.lazy import np
from psgdsim.core.privacy import PrivacyBudget
from psgdsim.core.task import Task
from psgdsim.data.base import Dataset
from psgdsim.scenario.building.initial_metadata import are_groups_unsplit, groups_of_blocks
from psgdsim.scenario.building.privacy import has_noise, privacy_budget
from psgdsim.scenario.schema import Scenario


def check_privacy(scenario: Scenario, task: Task) -> None:
    """Raise `ScenarioError` with all settings that a private run's epsilon does not cover."""
    budget, accountant = privacy_budget(scenario), task.measures.accountant
    if budget is None or accountant is None or not has_noise(scenario):
        return
    problems = [
        *_mechanism_problems(scenario, budget, task),
        *_weights_problems(budget, task, is_seeded=accountant.is_seeded),
        *_data_problems(scenario, budget, task.dataset),
        *_group_problems(task, scenario.world_size),
        *(() if accountant.is_seeded else _real_mode_problems(scenario, task)),
    ]
    if problems:
        start = f"scenario {scenario.name!r}: strategy.privacy: epsilon would not hold for all that the run saves:"
        raise ScenarioError("\n  ".join([start, *problems]))


def _mechanism_problems(scenario: Scenario, budget: PrivacyBudget, task: Task) -> Iterator[str]:
    if budget.delta * scenario.world_size >= 1:
        yield (
            f"strategy.privacy.delta: expected well below 1 / world_size, {1 / scenario.world_size:.2g}; got "
            f"{budget.delta:g}, which allows a method to publish one client's data"
        )
    if task.model.stateful_apply is not None and not task.model.has_shared_state:
        yield "model: its running means would be recomputed from all clients' samples; use group or layer normalisation"
    for i, spec in enumerate(scenario.faults):
        if spec.build().sees_honest_updates:
            yield f"faults.{i}: its attackers see the honest updates before the noise; remove its attack"


def _weights_problems(budget: PrivacyBudget, task: Task, *, is_seeded: bool) -> Iterator[str]:
    if "weights" in budget.public:
        return
    advice = "if it had none of these clients' data, write strategy.privacy.public: [weights]"
    if not all(stage.noise for stage in task.inherited.stages):
        yield f"model: a run without privacy has trained the initial weights; {advice}"
    elif not is_seeded and any(stage.is_seeded for stage in task.inherited.stages):
        yield f"model: a run with seeded noise, such as a simulation, has trained the initial weights; {advice}"


def _data_problems(scenario: Scenario, budget: PrivacyBudget, data: Dataset) -> Iterator[str]:
    """Yield the facts that the model or its metadata would take from the samples."""
    for key, (facts, example) in (data.source.derived if data.source else {}).items():
        yield f"data: {facts} come from the samples; write data.{key}: {example}"
    if (data.has_masks or data.answer_length) and budget.answer_length is None:
        yield (
            "data: the mean number of tokens to learn would scale every client's loss; write a typical number, such "
            "as strategy.privacy.answer_length: 50"
        )
    if data.has_masks and (longest := _longest_sample(data)) < (scenario.data.parameters.get("length") or 0):
        yield f"data: the longest sample would set the shape of all samples; write a data.length of at most {longest}"
    if "test" in budget.public and (data.sites or _has_cut_test_split(data)):
        yield (
            "strategy.privacy.public: the test samples are the clients' own; remove test, or give data without sites "
            "a public data.test_path"
        )


def _longest_sample(data: Dataset) -> int:
    """Return the tokens of the longest conversation; for an encoder and a decoder, those of the longest answer."""
    width: int = data.train_targets.shape[1]
    is_text_to_text = len(data.input_shape) > 1
    return width if is_text_to_text else width + 1  # the first token is no target


def _has_cut_test_split(data: Dataset) -> bool:
    files = {} if data.source is None else data.source.files
    return bool(files.get("train")) and set(files.get("test", ())) <= set(files["train"])


def _group_problems(task: Task, world_size: int) -> Iterator[str]:
    groups = groups_of_blocks(task, world_size)
    if groups and not are_groups_unsplit(groups):
        yield (
            "data.partition: a group is on several clients; write partition: by_group, and a world_size of at most "
            f"{len({*np.concatenate(groups)})}"
        )


def _real_mode_problems(scenario: Scenario, task: Task) -> Iterator[str]:
    schedule, public = task.schedule, task.measures.public_columns or ()
    settings = {
        "strategy.timeout": (scenario.strategy.parameters.get("timeout"), "one client can make the others late"),
        "strategy.local_parameters": (scenario.strategy.parameters.get("local_parameters"), "they get no noise"),
        "evaluate.per_worker": (scenario.evaluate.per_worker, "a client's scores get no noise"),
        "real.record": (scenario.real.record, "a record shows which clients were drawn"),
    }
    for key, (value, reason) in settings.items():
        if value:
            yield f"{key}: expected none in real mode, because {reason}; remove it"
    in_seconds = {
        "max_time": (schedule.max_time, "max_steps"),
        "evaluate.every": (schedule.evaluate_seconds, "a number of steps"),
        "checkpoint.every": (schedule.checkpoint_seconds, "a number of steps"),
    }
    for key, (seconds, advice) in in_seconds.items():
        if seconds is not None:
            yield f"{key}: the rounds in {seconds:g} s would show how many samples the clients have; write {advice}"
    criteria = [schedule.keep_best, schedule.target and schedule.target.criterion]
    watched = {criterion.metric for criterion in criteria if criterion}
    watched |= set() if scenario.target_accuracy is None else {"test_accuracy"}
    if secret := sorted(watched.difference(public)):
        yield (
            f"{format_list(secret)}: the clients' samples would choose the model; remove the target or keep_best, or "
            "score public test samples with strategy.privacy.public: [test]"
        )
