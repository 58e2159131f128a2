"""The warning for a run that completed without learning, with the likely cause."""

from __future__ import annotations

import math
from typing import Final

from psgdsim.base.arrays import trees
from psgdsim.base.lazy import jax
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.codecs.shapes import payload_shapes
from psgdsim.core.trace import Outcome
from psgdsim.scenario.experiment import Experiment

LOSS_RISE_FACTOR: Final = 3.0
"""A final loss this many times the first counts as a rise; a smaller ratio may be noise in the first batches."""

CLASSIFIER_RISE_FACTOR: Final = 1.5
"""The same for a classifier after `MIN_STEPS`, whose first loss is near chance level, with little noise."""

MIN_STEPS: Final = 30
"""A shorter run may be at chance level only because it is short."""

NEAR_CHANCE: Final = 0.97
"""A loss above this share of the loss of guessing counts as chance level."""

MANY_SUMMANDS: Final = 64
"""From about this many terms on, a sum in bfloat16 (8 significant bits) loses most of each term."""

ADAM_RATE: Final = 0.005
"""The largest learning rate that usually suits steps of a fixed size per parameter."""


def no_learning_warning(experiment: Experiment, outcome: Outcome) -> str | None:
    """Return a warning if the training loss ends far above the first loss, or at chance level."""
    if experiment.strategy.models.is_personal:  # the loss is that of the server's model, which is not meant to learn
        return None
    last = [row for row in outcome.evals if row["step"] == outcome.evals[-1]["step"] and row["train_loss"] is not None]
    if not last or not all(math.isfinite(row["train_loss"]) for row in last):
        return None  # NaN has its own message
    best = min(last, key=lambda row: row["train_loss"])
    loss, first, chance = best["train_loss"], _first_loss(experiment, outcome), _loss_of_guessing(experiment)
    factor = CLASSIFIER_RISE_FACTOR if chance and best["step"] >= MIN_STEPS else LOSS_RISE_FACTOR
    if first is not None and first > 0 and loss > factor * max(first, chance or 0.0):
        code = "diverged"
        symptom = f"the training loss rose from {first:.3g} to {loss:.3g}"
    elif (
        chance and best["step"] >= MIN_STEPS and loss > NEAR_CHANCE * chance and _has_chance_accuracy(experiment, best)
    ):
        code = "not-learning"
        symptom = f"the model is at chance level (training loss {loss:.3g}, guessing gives {chance:.3g})"
    else:
        return None
    if experiment.has_stand_ins:
        return Diagnostic(code, symptom)
    has_risen = loss > 1.2 * (first or 0.0)
    cause = _privacy_noise_cause(experiment) or _likely_cause(experiment, outcome, has_risen=has_risen)
    return Diagnostic(code, f"{symptom}; likely cause: {cause}")


def _privacy_noise_cause(experiment: Experiment) -> str | None:
    accountant = experiment.task.measures.accountant
    if accountant is None or not accountant.noise:
        return None
    return (
        f"the noise of strategy.privacy, with only {accountant.sampling_rate * experiment.world_size:.3g} clients per "
        "round to hide it; use more clients or a smaller model, or adapt clip to the updates"
    )


def _first_loss(experiment: Experiment, outcome: Outcome) -> float | None:
    """Return the largest loss of a first batch, or else the loss of guessing."""
    firsts = [report.rows[0] for report in outcome.reports if report.rows]
    losses = [row["loss"] for row in firsts if row["step"] == 1 and row.get("loss") is not None]
    return max(losses, default=_loss_of_guessing(experiment))


def _loss_of_guessing(experiment: Experiment) -> float | None:
    task = experiment.task
    return None if task.model.is_correct is None else math.log(task.dataset.num_outputs)


def _has_chance_accuracy(experiment: Experiment, evaluation: dict[str, float | None]) -> bool:
    """Whether the test accuracy, if there is one, is no better than guessing would be."""
    accuracy, share = evaluation["test_accuracy"], 1 / experiment.task.dataset.num_outputs
    return accuracy is None or accuracy < share + 0.15 * (1 - share)


def _likely_cause(experiment: Experiment, outcome: Outcome, *, has_risen: bool) -> str:
    scenario, strategy, task = experiment.scenario, experiment.strategy, experiment.task
    kind, rate = scenario.strategy.kind, task.optimizer.learning_rate
    if not all(fault.is_honest for fault in experiment.faults):
        return "the byzantine workers; strategy.aggregation can resist them"
    if strategy.updates.takes_signed_steps and rate > ADAM_RATE:
        return (
            f"{kind} moves every parameter by about the learning rate in each step, as Adam does, and "
            f"optimizer.learning_rate is {rate:g}; try 0.001"
        )
    if strategy.updates.sends_models and not task.codec.is_identity:
        return (
            f"{kind} applies codec {scenario.codec.kind!r} to the parameters themselves, so that what it drops is lost "
            "from the model; choco_sgd compresses their changes instead"
        )
    if strategy.updates.is_summed and experiment.world_size >= MANY_SUMMANDS and _adds_in_bfloat16(experiment, outcome):
        return (
            f"a sum over {experiment.world_size} workers in bfloat16 rounds most of each term away; use float32 or "
            "float16, or strategy.algorithm=halving_doubling"
        )
    codec = "" if task.codec.is_identity else f", or codec {scenario.codec.kind!r} drops too much"
    return f"optimizer.learning_rate ({rate:g}) is too {'high' if has_risen else 'low or too high'}{codec}"


def _adds_in_bfloat16(experiment: Experiment, outcome: Outcome) -> bool:
    codec = experiment.task.codec
    if not (outcome.models and codec.is_summable):
        return False
    like = jax.eval_shape(lambda model: model, outcome.models[0])
    return any(leaf.dtype.name == "bfloat16" for _, leaf in trees.named_leaves(payload_shapes(codec, like)))
