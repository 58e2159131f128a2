"""Models with custom training code: when that code can run, and which optimizer settings still apply."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NoReturn

from psgdsim.base.errors import ScenarioError, StrategyError
from psgdsim.base.lazy import jnp, optax
from psgdsim.core.optimizers import Optimizer
from psgdsim.core.optimizers.pytorch import translate_optimizer
from psgdsim.core.optimizers.unused import skipping_unused
from psgdsim.core.task import Task
from psgdsim.data.base import Dataset
from psgdsim.models.base import Model, split_state
from psgdsim.scenario.checks import optimizer_conflicts
from psgdsim.scenario.schema import DEFAULT_OPTIMIZER, Scenario
from psgdsim.scenario.spec import parameters_model
from psgdsim.strategies.base import Strategy
from psgdsim.strategies.federated.sharing import ParameterSharing


def custom_round_obstacle(scenario: Scenario, dataset: Dataset) -> str | None:
    """Return why a worker's round cannot be one call of the model's own code; None if there is no obstacle."""
    strategy = scenario.strategy.build()
    if (action := strategy.steps.between_steps) is not None:
        other = "use plain fedavg or diloco"
        if not scenario.strategy.part.is_built_in:
            other = "let it call strategies.OwnRounds, and declare Steps(between_steps=None)"
        return f"strategy {scenario.strategy.kind!r} {action}; give loss= instead, or {other}"
    reasons = {
        "strategy.accumulation divides single gradients; accumulate in train": strategy.steps.accumulation > 1,
        "strategy.shard sums each gradient over an island; remove it": strategy.models.shard is not None,
        "timed_as must know each step without computing it; set compute instead": scenario.timed_as is not None,
        "jax augments this data in each step; use the transforms of a Dataset": dataset.augment is not None,
    }
    return next((reason for reason, holds in reasons.items() if holds), None)


def check_own_code(scenario: Scenario, model: Model, strategy: Strategy) -> None:
    """Raise `ScenarioError` if the strategy cannot serve the model's `aggregate`, or an `evaluate` with a worker."""
    start, kind = f"scenario {scenario.name!r}: model:", scenario.strategy.kind
    if model.server_rule is not None and (reason := strategy.updates.no_rule_reason) is not None:
        raise ScenarioError(f"{start} aggregate= replaces a server's mean, but strategy {kind!r} {reason}")
    if model.server_rule is not None and scenario.timed_as is not None:
        raise ScenarioError(f"{start} aggregate= has messages of any size, which timed_as cannot know; remove timed_as")
    if model.scores_clients and not strategy.models.shares_worker_state:
        raise ScenarioError(
            f"{start} evaluate= takes a worker, which needs a federated strategy, such as fedavg; got {kind!r}"
        )


def check_attackable(scenario: Scenario, task: Task) -> None:
    """Raise `ScenarioError` if byzantine clients would have no update to falsify."""
    faults = [spec.build(scenario.seed) for spec in scenario.faults]
    patterns = scenario.strategy.parameters.get("local_parameters")
    if task.model.server_rule is None or not patterns or not any(fault.falsifies_updates for fault in faults):
        return
    if not split_state(ParameterSharing(patterns).shared_params(task.backward.shapes))[0]:
        raise ScenarioError(
            f"scenario {scenario.name!r}: faults: byzantine clients falsify their updates, but local_parameters leaves "
            "none; let train return wrong values for some values of worker.rank instead"
        )


def build_optimizer(scenario: Scenario, model: Model, dataset: Dataset) -> Optimizer:
    """Return the scenario's optimizer, the model's translated one, or a holder for custom training state."""
    written: Optimizer = scenario.optimizer.build(scenario.seed)
    prepared, clip_norm = model.setup.prepared, scenario.optimizer.parameters.get("clip_norm")
    if model.own_round is not None and model.own_round.is_optimizer:
        return Optimizer(written.learning_rate, _state_holder, clip_norm=clip_norm)
    if model.own_round is not None:
        return Optimizer(written.learning_rate, _state_holder, written.schedule)
    if prepared is None:
        return written
    if prepared.optimizer is None:
        return skipping_unused(written, prepared.optional_parameters)
    try:
        optimizer = translate_optimizer(*prepared.optimizer(written.learning_rate), clip_norm)
        for _, message in optimizer_conflicts(scenario, optimizer, "the model's"):
            raise ValueError(message)
    except ValueError as error:
        reason = (custom_round_obstacle(scenario, dataset) or "").partition(";")[0]
        why = f"it is translated, because {reason}. The scenario's `optimizer` has more kinds, such as lion and muon"
        raise ScenarioError(f"scenario {scenario.name!r}: model: optimizer: {error}; {why}") from None
    return skipping_unused(optimizer, prepared.optional_parameters)


def _state_holder() -> optax.GradientTransformation:
    def update(*_: Any) -> NoReturn:
        raise StrategyError("task.apply: the model has its own training code; call that with strategies.OwnRounds")

    return optax.GradientTransformation(lambda _params: jnp.zeros(0, jnp.uint8), update)


def unused_optimizer_keys(scenario: Scenario, model: Model) -> Iterator[str]:
    """Yield a message if the scenario's optimizer has settings that the model's own code does not get."""
    used, spec = model.facts.of_optimizer, scenario.optimizer
    if used is None:
        return
    defaults = {name: field.default for name, field in parameters_model(spec.part).model_fields.items()}
    written = {"kind": spec.kind, **spec.parameters}
    idle = [key for key, value in written.items() if key not in used and value != (defaults | DEFAULT_OPTIMIZER)[key]]
    if idle:
        keys = " and ".join(f"optimizer.{key}" for key in idle)
        advice = (
            "" if "learning_rate" in used else ". For the learning rate, give that a second argument without a default"
        )
        yield (
            f"{keys} {'has' if len(idle) == 1 else 'have'} no effect, because the model brings its own optimizer, "
            f"which gets only {' and '.join(used)}; remove {'it' if len(idle) == 1 else 'them'}{advice}"
        )


def custom_training_lines(scenario: Scenario, model: Model) -> Iterator[str]:
    """Yield how a model's own code and its state are used."""
    yield from _client_lines(scenario, model)
    if model.stateful_apply is not None and not model.has_shared_state and scenario.strategy.build().steps.has_epochs:
        yield "model: its running means are not sent; evaluations recompute them from all clients' samples"
    if model.server_rule is not None:
        buffers = "; buffers that it leaves unchanged get the mean" if model.has_shared_state else ""
        yield f"model: its aggregate function replaces the server's mean and the weights in it{buffers}"
        if model.own_round is not None and any(spec.build().falsifies_updates for spec in scenario.faults):
            yield "faults: a byzantine client falsifies reply.update, but not reply.result"
    if model.scores_clients:
        yield "model: evaluate scores each client on its own test samples, and test scores are the clients' means"


def _client_lines(scenario: Scenario, model: Model) -> Iterator[str]:
    if model.facts.of_optimizer is None:
        return
    if model.own_round is None:
        yield "model: its optimizer is translated, and jax makes the steps"
    elif model.own_round.is_optimizer:
        yield "model: its optimizer makes the local steps"
    else:
        rate = scenario.optimizer.build().learning_rate
        yield f"model: its train function makes each round; worker.learning_rate is optimizer.learning_rate, {rate:g}"
        settings = scenario.strategy.parameters
        if settings.get("local_epochs", 1) > 1 and not settings.get("local_steps"):
            yield f"model: a round's batches contain {settings['local_epochs']} epochs (strategy.local_epochs)"
