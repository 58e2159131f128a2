"""Findings for reports: the bottlenecks of runs, with numbers and advice."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from psgdsim.base.diagnostics import Diagnostic
from psgdsim.report.compare.groups import Group
from psgdsim.report.explain.causes import (
    CODE_CHEAPLY,
    COMPUTE_LESS,
    RECOVER_SOONER,
    RELIEVE_RELAY,
    SEND_LESS,
    SEND_LESS_OFTEN,
    SKIP_STRAGGLERS,
)
from psgdsim.report.explain.limits import limit_of
from psgdsim.report.scripts import waits_of
from psgdsim.runs.results import StoredRun
from psgdsim.runs.results.remarks import read_remarks

RISING: Final = 0.01
"""Test accuracy has not levelled off if it rose by more than this between the last two evaluations."""


class Finding(NamedTuple):
    """An observation about runs, and advice, in one sentence each."""

    what: str
    advice: str = ""


class _Symptom(NamedTuple):
    """A finding about one run, with a score that orders the settings."""

    score: float
    what: str
    advice: str


class _Kind(NamedTuple):
    """A kind of finding.

    Args:
        of: returns a run's symptom; None if the finding does not apply.
        several: the headline used when there are several settings.
    """

    of: Callable[[StoredRun], _Symptom | None]
    several: str


def findings(found: Sequence[Group]) -> Iterator[Finding]:
    """Yield the findings and warnings of each setting, merging those that several settings share."""
    for kind in _KINDS:
        symptoms = [(group.name, each) for group in found if (each := kind.of(group.runs[0])) is not None]
        if len(found) == 1 and symptoms:
            _, symptom = symptoms[0]
            yield Finding(f"{symptom.what}.", symptom.advice)
        elif symptoms:
            yield _merged(kind, symptoms, len(found))
    warnings: dict[Diagnostic, list[str]] = {}
    for group in found:
        for warning in read_remarks(group.runs[0].summary):
            if not warning.is_silenced:
                warnings.setdefault(warning, []).append(group.name)
    for warning, names in warnings.items():
        yield Finding(warning if len(names) == len(found) else f"{names[0]}: {warning}")


def _merged(kind: _Kind, symptoms: Sequence[tuple[str, _Symptom]], num_settings: int) -> Finding:
    """Return the finding of the highest-scoring setting; name the setting in the advice if advice differs."""
    name, worst = max(symptoms, key=lambda pair: pair[1].score)
    where = f"in {len(symptoms)} of {num_settings} settings, most with {name}" if len(symptoms) > 1 else f"with {name}"
    fits_all = all(each.advice == worst.advice for _, each in symptoms)
    advice = worst.advice if fits_all else f"With {name}: {_continued(worst.advice)}"
    return Finding(f"{kind.several} {where}: {_continued(worst.what)}.", advice)


def _continued(sentence: str) -> str:
    return sentence[0].lower() + sentence[1:]


def _curves(run: StoredRun, metric: str) -> dict[int, list[float]]:
    """Return the values of a metric for each model; `evals.csv` has the rows of all models in turn."""
    curves: dict[int, list[float]] = {}
    for model, value in zip(run.evals["model"].tolist(), run.evals[metric].tolist(), strict=True):
        curves.setdefault(model, []).append(value)
    return curves


def _diverged(run: StoredRun) -> _Symptom | None:
    if "script" in run.summary:
        return _script_diverged(run)
    curves = _curves(run, "train_loss")
    # Written as a negation, so that a loss of NaN counts as risen.
    risen = {model: losses for model, losses in curves.items() if len(losses) > 1 and not losses[-1] <= losses[0]}
    if not risen:
        return None
    model, losses = max(risen.items(), key=lambda item: item[1][-1])
    rise = f"rose from {losses[0]:.3g} to {losses[-1]:.3g}"
    if len(curves) > 1:
        return _Symptom(losses[-1], f"The training loss of model {model} {rise}", "Try a lower learning rate for it.")
    return _Symptom(losses[-1], f"The training loss {rise}", "Try a lower optimizer.learning_rate.")


def _script_diverged(run: StoredRun) -> _Symptom | None:
    """Detect only a non-finite loss: a batch's loss may rise by chance, and a GAN's by design."""
    losses = _curves(run, "train_loss").get(0, [])
    if not any(map(math.isfinite, losses)) or math.isfinite(losses[-1]):
        return None
    return _Symptom(math.inf, f"The training loss became {losses[-1]}", "Try a lower learning rate.")


def _rising(run: StoredRun) -> _Symptom | None:
    best = max(_curves(run, "test_accuracy").values(), key=lambda accuracies: accuracies[-1], default=[])
    gain = best[-1] - max(best[:-1]) if len(best) > 1 else 0.0  # the recovery from a dip is no gain
    ended_by = run.summary.get("ended_by")
    if not gain > RISING or ended_by in ("target_accuracy", "target", "patience"):
        return None
    what = f"Test accuracy still rose by {100 * gain:.1f} points in the last evaluation"
    return _Symptom(
        gain, what, f"Train longer: raise {ended_by}." if ended_by not in (None, "script") else "Train longer."
    )


def _limited(several: str, goal: str) -> _Kind:
    """Return the kind of finding for runs to which `explain` gives advice with this goal."""

    def of(run: StoredRun) -> _Symptom | None:
        limit = limit_of(run)
        if limit is None or not limit.advice.startswith(goal):
            return None
        what = f"The run waits {100 * limit.part:.0f} % of its time for {limit.what}"
        what += "".join(f", most of all in the {wait}" for wait in waits_of(run.summary)[:1])
        return _Symptom(limit.part, what, limit.advice)

    return _Kind(of, several)


_KINDS: Final = (
    _Kind(_diverged, "Training diverged"),
    _limited("Bandwidth limits the speed", SEND_LESS),
    _limited("The relay limits the speed", RELIEVE_RELAY),
    _limited("Latency limits the speed", SEND_LESS_OFTEN),
    _limited("Slow ranks limit the speed", SKIP_STRAGGLERS),
    _limited("Coding limits the speed", CODE_CHEAPLY),
    _limited("Redundancy limits the speed", COMPUTE_LESS),
    _limited("Lost workers limit the speed", RECOVER_SOONER),
    _Kind(_rising, "Test accuracy was still rising at the end"),
)
