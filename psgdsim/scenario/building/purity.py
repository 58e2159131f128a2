"""Refuse users' parts whose Python state or random numbers a run would freeze, lose or carry to the next run."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any, Final

from psgdsim.base import rng
from psgdsim.base.lazy import jnp, np
from psgdsim.base.randomness.factory_rng import seeded_if_imported
from psgdsim.base.types import Params
from psgdsim.base.user_code.purity import COMPILED_ONCE, PurityRule, find_impurity, traced_behaviour
from psgdsim.base.user_code.repeatable import stateless_rule
from psgdsim.core.compute_times import ComputeTime
from psgdsim.core.task import Task
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import PartSpec, iter_specs
from psgdsim.strategies.federated.selection import Candidates, ClientSelection

NUM_TRIAL_CALLS: Final = 3
"""The rounds or draws for which a part with state is tried."""

_OUTLIVES_RUN: Final = "so a run would depend on the runs before it"


def check_parts(scenario: Scenario, task: Task, params: Params) -> None:
    """Raise `ImpureFunctionError` for a user's part that is impure; `params` need only have shapes.

    Codecs have `check_codecs`. The functions that need a run's values are checked when they are first called.
    """
    for spec in iter_specs(list(dict(scenario).values())):
        if not spec.part.is_built_in and (check := _CHECKS.get(spec.part.family)) is not None:
            check(f"scenario {scenario.name!r}: {spec.part.family} {spec.kind!r}: it", spec, scenario, task, params)


def _check_compiled(rule: PurityRule, functions: object, call: Callable[..., Any], *shapes: Any) -> None:
    rule.check(functions, partial(traced_behaviour, call, *shapes), is_compiled=True)


def _check_model(subject: str, _spec: PartSpec, _scenario: Scenario, task: Task, params: Params) -> None:
    model, data = task.model, task.dataset
    if model.is_opaque or not model.facts.has_values:  # PyTorch's modules are checked when they are built
        return

    def losses(params: Params, inputs: Any, targets: Any) -> Any:
        return model.train_loss(params, inputs, targets, jnp.arange(len(inputs))), model.apply(params, inputs)

    state_advice = "return state from Model(stateful_apply=), or write the model in PyTorch, with buffers"
    rule = PurityRule(subject, COMPILED_ONCE, state_advice, "draw from the key of Model(noisy_apply=)")
    functions = model.apply, model.noisy_apply, model.stateful_apply, model.loss
    ids = data.trial_ids(np.arange(min(2, len(data.train_inputs))))
    _check_compiled(rule, functions, losses, params, data.train_inputs[ids], data.train_targets[ids])


def _check_optimizer(subject: str, spec: PartSpec, scenario: Scenario, task: Task, params: Params) -> None:
    transform = spec.build(scenario.seed).for_layout(task.model.layout)
    state_advice = "return state from init and update, as optax does; or give a PyTorch optimizer to from_torch"
    draw_advice = "keep a key in the state, and draw with jax.random, as optax.add_noise does"
    rule = PurityRule(subject, COMPILED_ONCE, state_advice, draw_advice)
    _check_compiled(rule, tuple(transform), lambda tree: transform.update(tree, transform.init(tree), tree), params)


def _check_schedule(subject: str, spec: PartSpec, scenario: Scenario, _task: Task, _params: Params) -> None:
    factor = spec.build(scenario.seed).factor
    draw_advice = "draw with jax.random.uniform(jax.random.fold_in(jax.random.key(0), step))"
    rule = PurityRule(subject, COMPILED_ONCE, "compute the factor from its argument, the step", draw_advice)
    _check_compiled(rule, factor, factor, np.int32(1))


def _check_compensation(subject: str, spec: PartSpec, scenario: Scenario, _task: Task, params: Params) -> None:
    part = spec.build(scenario.seed)
    state_advice = "keep it in the state of DelayCompensation(init, correct)"
    rule = PurityRule(subject, COMPILED_ONCE, state_advice, "keep a key in the state, and draw with jax.random")
    _check_compiled(
        rule, (part.init, part.correct), lambda tree: part.correct(tree, tree, tree, part.init(tree)), params
    )


def _check_selection(subject: str, spec: PartSpec, scenario: Scenario, _task: Task, _params: Params) -> None:
    ranks = range(scenario.world_size)

    def choices(selection: ClientSelection) -> list[list[int]]:
        state, chosen = selection.new_state(), []
        for number in range(1, 1 + NUM_TRIAL_CALLS):
            losses = dict(enumerate(rng.stream(number, "losses").random(len(ranks)).tolist()))
            candidates = Candidates(number, ranks, [1] * len(ranks), losses if selection.needs_losses else {}, state)
            chosen.append(selection.chosen(candidates, 1 + len(ranks) // 3, rng.stream(number, "clients"), seed=0))
        return chosen

    state_advice = "declare ClientSelection(choose, has_state=True), and keep it in the dict candidates.state"
    rule = PurityRule(subject, _OUTLIVES_RUN, state_advice, "draw from the generator that choose is given")
    rule.check(spec.part.factory, lambda: choices(spec.build(scenario.seed)))
    if scenario.checkpoint is not None:
        selection = spec.build(scenario.seed)
        rule._replace(harm="which a checkpoint does not save").check(selection.choose, lambda: choices(selection))


def _trial_times(model: ComputeTime) -> list[float]:
    draw = model.start(0, rng.stream(0, "compute"))
    return [draw(float(now), 1.0) for now in range(NUM_TRIAL_CALLS)]


def _check_compute(subject: str, spec: PartSpec, scenario: Scenario, _task: Task, _params: Params) -> None:
    def times() -> list[float]:
        with seeded_if_imported(0, "compute"):
            return _trial_times(spec.build(scenario.seed))

    state_advice = "keep it in a variable of start, which each rank calls once"
    PurityRule(subject, _OUTLIVES_RUN, state_advice, "draw from the generator of start").check(spec.part.factory, times)


def _check_disturbance(subject: str, spec: PartSpec, scenario: Scenario, _task: Task, _params: Params) -> None:
    stateless_rule(subject).check(spec.part.factory, partial(spec.build, scenario.seed))


_CHECKS: Final[dict[str, Callable[[str, PartSpec, Scenario, Task, Params], None]]] = {
    "model": _check_model,
    "optimizer": _check_optimizer,
    "schedule": _check_schedule,
    "delay compensation": _check_compensation,
    "client selection": _check_selection,
    "compute model": _check_compute,
    "change": _check_disturbance,
    "fault": _check_disturbance,
}
"""The check of each family, by `PartRegistry.name`."""


def seeded_compute(scenario: Scenario) -> ComputeTime:
    """Return the scenario's compute model; if it draws from a global generator, each draw is seeded."""
    spec = scenario.compute
    model: ComputeTime = spec.build(scenario.seed)
    factories = [nested.part.factory for nested in iter_specs([spec]) if not nested.part.is_built_in]
    if not factories:
        return model
    with seeded_if_imported(0, "compute"):
        impurity = find_impurity(factories, lambda: _trial_times(spec.build(scenario.seed)))
    if impurity is None or not impurity.is_draw:  # seeding takes longer than a draw
        return model

    def start(rank: int, generator: np.random.Generator) -> Callable[[float, float], float]:
        seeds = rng.stream(scenario.seed, "global draws of compute", rank)

        def seeded(function: Callable[..., Any], *arguments: Any) -> Any:
            with seeded_if_imported(int(seeds.integers(2**32)), "compute"):
                return function(*arguments)

        return partial(seeded, seeded(model.start, rank, generator))

    return replace(model, start=start, sample_many=None)
