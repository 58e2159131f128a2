"""Findings for reports: the bottlenecks of runs, with numbers and advice."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from psgdsim.base.grouping import group_pairs
from psgdsim.base.io.model_metadata import is_protected
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.report.compare.groups import SeedGroup
from psgdsim.report.explain import causes
from psgdsim.report.explain.limits import main_bottleneck
from psgdsim.report.scripts import script_waits
from psgdsim.runs.results import StoredRun
from psgdsim.runs.results.progress import evals_with
from psgdsim.runs.results.remarks import read_remarks

RISING_SHARE: Final = 0.1
"""The share of the steps at the end of a run in which a rise of the accuracy counts."""

RISING_THRESHOLD: Final = 0.01
"""A larger rise between the last two evaluations means that test accuracy has not levelled off."""


class ReportFinding(NamedTuple):
    """An observation about runs, and advice, in one sentence each."""

    text: str
    advice: str = ""


class _RunSymptom(NamedTuple):
    """A finding about one run, with a score that orders the settings."""

    score: float
    text: str
    advice: str


class _FindingKind(NamedTuple):
    """A kind of finding.

    Args:
        detect: returns a run's symptom; None if the finding does not apply.
        headline: the headline used when there are several settings.
    """

    detect: Callable[[StoredRun], _RunSymptom | None]
    headline: str


def collect_findings(groups: Sequence[SeedGroup]) -> Iterator[ReportFinding]:
    """Yield the findings and warnings of each setting, merging duplicates across settings."""
    measured = [group for group in groups if not is_protected(group.runs[0].summary)]
    for kind in _KINDS:
        symptoms = [(group.name, found) for group in measured if (found := kind.detect(group.runs[0])) is not None]
        if len(groups) == 1 and symptoms:
            _, symptom = symptoms[0]
            yield ReportFinding(f"{symptom.text}.", symptom.advice)
        elif symptoms:
            yield _merge_symptoms(kind, symptoms, len(groups))
    warnings: dict[Diagnostic, list[str]] = {}
    for group in groups:
        for warning in read_remarks(group.runs[0].summary):
            if not warning.is_silenced:
                warnings.setdefault(warning, []).append(group.name)
    for warning, names in warnings.items():
        yield ReportFinding(warning if len(names) == len(groups) else f"{names[0]}: {warning}")


def _merge_symptoms(
    kind: _FindingKind, symptoms: Sequence[tuple[str, _RunSymptom]], num_settings: int
) -> ReportFinding:
    """Return the finding of the highest-scoring setting; name the setting in the advice if advice differs."""
    name, worst = max(symptoms, key=lambda pair: pair[1].score)
    where = f"in {len(symptoms)} of {num_settings} settings, most with {name}" if len(symptoms) > 1 else f"with {name}"
    fits_all = all(symptom.advice == worst.advice for _, symptom in symptoms)
    advice = worst.advice if fits_all else f"With {name}: {_lower_first(worst.advice)}"
    return ReportFinding(f"{kind.headline} {where}: {_lower_first(worst.text)}.", advice)


def _lower_first(sentence: str) -> str:
    return sentence[0].lower() + sentence[1:]


def _curves_by_model(run: StoredRun, metric: str) -> dict[int, list[float]]:
    """Return the values of a metric for each model; `evals.csv` has the rows of all models in turn."""
    evals = evals_with(run, metric)
    return group_pairs(zip(evals["model"].tolist(), evals[metric].tolist(), strict=True))


def _detect_divergence(run: StoredRun) -> _RunSymptom | None:
    if "script" in run.summary:
        return _detect_script_divergence(run)
    curves = _curves_by_model(run, "train_loss")
    # Written as a negation, so that a loss of NaN counts as risen.
    risen = {model: losses for model, losses in curves.items() if len(losses) > 1 and not losses[-1] <= losses[0]}
    if not risen:
        return None
    model, losses = max(risen.items(), key=lambda item: item[1][-1])
    rise = f"rose from {losses[0]:.3g} to {losses[-1]:.3g}"
    if len(curves) > 1:
        return _RunSymptom(
            losses[-1], f"The training loss of model {model} {rise}", "Try a lower learning rate for it."
        )
    return _RunSymptom(losses[-1], f"The training loss {rise}", "Try a lower optimizer.learning_rate.")


def _detect_script_divergence(run: StoredRun) -> _RunSymptom | None:
    """Detect only a non-finite loss: a batch's loss may rise by chance, and a GAN's by design."""
    losses = _curves_by_model(run, "train_loss").get(0, [])
    if not any(map(math.isfinite, losses)) or math.isfinite(losses[-1]):
        return None
    return _RunSymptom(math.inf, f"The training loss became {losses[-1]}", "Try a lower learning rate.")


def _detect_rising_accuracy(run: StoredRun) -> _RunSymptom | None:
    best = max(_curves_by_model(run, "test_accuracy").values(), key=lambda accuracies: accuracies[-1], default=[])
    steps = sorted({*run.evals["step"].tolist()})
    num_early = bisect_right(steps, (1 - RISING_SHARE) * steps[-1]) if steps else 0
    gain = best[-1] - max(best[:num_early]) if num_early else 0.0  # the recovery from a dip is no gain
    ended_by = run.summary.get("ended_by")
    if not gain > RISING_THRESHOLD or ended_by in ("target_accuracy", "target", "patience"):
        return None
    text = f"Test accuracy still rose by {100 * gain:.1f} points after step {steps[num_early - 1]:,}"
    return _RunSymptom(
        gain,
        text,
        f"Train longer: raise {ended_by}." if ended_by not in (None, "script", "availability") else "Train longer.",
    )


def _bottleneck_kind(headline: str, goal: str) -> _FindingKind:
    """Return the kind of finding for runs to which `explain` gives advice with this goal."""

    def detect(run: StoredRun) -> _RunSymptom | None:
        limit_goal, limit = main_bottleneck(run) or (None, None)
        if limit is None or limit_goal != goal:
            return None
        text = f"The run waits {100 * limit.part:.0f} % of its time for {limit.what}"
        text += "".join(f", most of all in the {wait}" for wait in script_waits(run.summary)[:1])
        return _RunSymptom(limit.part, text, limit.advice)

    return _FindingKind(detect, headline)


_KINDS: Final = (
    _FindingKind(_detect_divergence, "Training diverged"),
    _bottleneck_kind("The data loader limits the speed", causes.LOAD_FASTER),
    _bottleneck_kind("Bandwidth limits the speed", causes.SEND_LESS),
    _bottleneck_kind("The relay limits the speed", causes.RELIEVE_RELAY),
    _bottleneck_kind("Latency limits the speed", causes.SEND_LESS_OFTEN),
    _bottleneck_kind("TCP limits the speed", causes.RELIEVE_TCP),
    _bottleneck_kind("Jitter or loss limits the speed", causes.AVOID_DELAYS),
    _bottleneck_kind("Slow ranks limit the speed", causes.SKIP_STRAGGLERS),
    _bottleneck_kind("Coding limits the speed", causes.CODE_CHEAPLY),
    _bottleneck_kind("Redundancy limits the speed", causes.COMPUTE_LESS),
    _bottleneck_kind("Lost workers limit the speed", causes.RECOVER_SOONER),
    _FindingKind(_detect_rising_accuracy, "Test accuracy was still rising at the end"),
)
