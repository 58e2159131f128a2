"""Findings for reports: the bottlenecks of runs, with numbers and advice."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from psgdsim.report.compare.groups import Group
from psgdsim.report.explain.causes import CODE_CHEAPLY, RECOVER_SOONER, SEND_LESS, SEND_LESS_OFTEN, SKIP_STRAGGLERS
from psgdsim.report.explain.limits import limit_of
from psgdsim.runs.results import RunResult

RISING: Final = 0.01
"""Test accuracy has not levelled off if it rose by more than this between the last two evaluations."""


class Finding(NamedTuple):
    """A sentence about runs, and one about what to try."""

    what: str
    advice: str = ""


class _Kind(NamedTuple):
    """A kind of finding.

    Args:
        of: returns a run's score, which orders the settings, and a description; None if the finding does not apply.
        several: the headline used when there are several settings.
        advice: what to try.
    """

    of: Callable[[RunResult], tuple[float, str] | None]
    several: str
    advice: str


def findings(found: Sequence[Group]) -> Iterator[Finding]:
    """Yield the findings and warnings of each setting, merging those that several settings share."""
    for kind in _KINDS:
        said = [(group.name, each) for group in found if (each := kind.of(group.runs[0])) is not None]
        said.sort(key=lambda pair: -pair[1][0])
        if len(found) == 1 and said:
            yield Finding(f"{said[0][1][1]}.", kind.advice)
        elif said:
            name, (_, text) = said[0]
            where = f"in {len(said)} of {len(found)} settings, most with {name}" if len(said) > 1 else f"with {name}"
            yield Finding(f"{kind.several} {where}: {text[0].lower()}{text[1:]}.", kind.advice)
    warnings: dict[str, list[str]] = {}
    for group in found:
        for warning in group.runs[0].summary.get("remarks", ()):
            warnings.setdefault(warning, []).append(group.name)
    for warning, names in warnings.items():
        yield Finding(warning if len(names) == len(found) else f"{names[0]}: {warning}")


def _diverged(run: RunResult) -> tuple[float, str] | None:
    losses = run.evals["train_loss"].tolist()
    if len(losses) < 2 or losses[-1] <= losses[0]:
        return None
    return losses[-1], f"The training loss rose from {losses[0]:.3g} to {losses[-1]:.3g}"


def _rising(run: RunResult) -> tuple[float, str] | None:
    accuracies = run.evals["test_accuracy"].tolist()
    gain = accuracies[-1] - accuracies[-2] if len(accuracies) > 1 and "models" not in run.summary else 0.0
    if not gain > RISING or run.summary.get("ended_by") in ("target_accuracy", "target", "patience"):
        return None
    return gain, f"Test accuracy still rose by {100 * gain:.1f} points in the last evaluation"


def _limited(several: str, advice: str) -> _Kind:
    """Return the kind of finding for runs to which `explain` gives this advice."""

    def of(run: RunResult) -> tuple[float, str] | None:
        limit = limit_of(run)
        if limit is None or limit.advice != advice:
            return None
        return limit.part, f"The run waits {100 * limit.part:.0f} % of its time for {limit.what}"

    return _Kind(of, several, advice)


_KINDS: Final = (
    _Kind(_diverged, "Training diverged", "Try a lower optimizer.learning_rate."),
    _limited("Bandwidth limits the speed", SEND_LESS),
    _limited("Latency limits the speed", SEND_LESS_OFTEN),
    _limited("Slow ranks limit the speed", SKIP_STRAGGLERS),
    _limited("Coding limits the speed", CODE_CHEAPLY),
    _limited("Lost workers limit the speed", RECOVER_SOONER),
    _Kind(_rising, "Test accuracy was still rising at the end", "Train longer: more epochs."),
)
