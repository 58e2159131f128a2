"""Refuse a new run whose initial weights would get another meaning, or whose running means would be spoilt."""

from __future__ import annotations

from collections.abc import Iterator

from psgdsim.base.errors import ScenarioError, format_list
from psgdsim.base.io.model_metadata import renamed_classes
from psgdsim.core.task import Task
from psgdsim.models import gpt2, weights
from psgdsim.models.base import split_state
from psgdsim.models.tuning import format_names
from psgdsim.scenario.building.personal_start import personal_start_problems
from psgdsim.scenario.schema import Scenario
from psgdsim.strategies.base import Strategy
from psgdsim.strategies.federated.sharing import ParameterSharing

_WITHOUT_METADATA = f"to begin with the arrays alone, give a copy of the run's {weights.RUN_PARAMS_FILE} as weights"


def check_weights_and_state(scenario: Scenario, strategy: Strategy, task: Task) -> None:
    """Raise `ScenarioError` for the first reason against the run."""
    for problem in _problems(scenario, strategy, task):
        raise ScenarioError(problem)


def _problems(scenario: Scenario, strategy: Strategy, task: Task) -> Iterator[str]:
    yield from _other_classes(scenario, task)
    yield from _other_inputs(task)
    yield from _unchecked_heads(scenario, task)
    yield from personal_start_problems(scenario, task)
    yield from _state_not_averaged(scenario, strategy, task)
    yield from _numbered_state_of_local_layers(scenario, task)


def _other_classes(scenario: Scenario, task: Task) -> Iterator[str]:
    """Yield the outputs whose classes have other names, unless `data.classes` gives the order."""
    names, listed = task.dataset.class_names, scenario.data.parameters.get("classes")
    changes = renamed_classes(task.inherited.classes, names)
    if listed or not changes:
        return
    advice = _WITHOUT_METADATA if listed is None else f"if that is meant, write `data.classes: {list(names)}`"
    yield f"model.weights: outputs that were trained would get other classes: {format_list(changes, 4)}; {advice}"


def _other_inputs(task: Task) -> Iterator[str]:
    expected, got = task.inherited.inputs, task.dataset.input_scale
    is_unknown = got is None and task.dataset.source is None  # the user's own loader may have scaled them
    if expected is None or is_unknown or (got and sorted(got.names) == sorted(expected.names)):
        return
    yield (
        f"model.weights: expected data with the inputs that they were trained on, {format_list(expected.names)}; got "
        f"{format_list(got.names) if got else 'no table'}; {_WITHOUT_METADATA}"
    )


def _unchecked_heads(scenario: Scenario, task: Task) -> Iterator[str]:
    source, keys = task.model.setup.tuning.weights, scenario.model.parameters
    if scenario.model.kind == "transformer" and source not in (None, weights.ZEROS):
        yield from gpt2.unchecked_heads(str(source), keys["width"], keys["heads"])


def _state_not_averaged(scenario: Scenario, strategy: Strategy, task: Task) -> Iterator[str]:
    model = task.model
    if model.has_shared_state and model.state == "shared" and not strategy.models.averages_state:
        yield (
            f"model: its state is 'shared', but strategy {scenario.strategy.kind!r} would change the state like "
            "parameters, which can make a variance negative; write `state: auto`, or use a strategy that averages it, "
            "such as all_reduce, local_sgd or fedavg"
        )


def _numbered_state_of_local_layers(scenario: Scenario, task: Task) -> Iterator[str]:
    """Yield that a local normalisation would have averaged running means, because no pattern can match its layer."""
    patterns = scenario.strategy.parameters.get("local_parameters")
    if not (patterns and task.model.has_shared_state):
        return
    state = split_state(task.backward.shapes)[1]
    are_numbered = all(name.partition("/")[2].partition("/")[0].isdecimal() for name in state)
    local, local_state = split_state(ParameterSharing(patterns).local_params(task.backward.shapes))
    gains = [name for name, array in local.items() if array.ndim == 1 and name.endswith(("scale", "weight"))]
    if are_numbered and gains and not local_state:
        yield (
            f"strategy.local_parameters: {format_names(gains, 2)} would be local, but the running means averaged, "
            f"because they are only numbered ({format_names(state, 2)}); add patterns for them, as in "
            f"`strategy.local_parameters: {[*patterns, 'state']}`"
        )
