"""The bottlenecks of a run, and predictions for other settings.

`records` reads a run's timeline, or simulates one. `critical_path` finds the events that the run waited for,
`attribution` gives the events their `causes`, such as links, and `explanation` sums the time per cause. `remedies` adds
advice that fits the scenario. Read `explanation` first.
"""

from __future__ import annotations

import math
import os
from collections.abc import Iterator
from dataclasses import replace
from typing import Final, NamedTuple

from psgdsim.base.output.display import DisplayBlock, as_html, as_text, layout_for_str
from psgdsim.base.output.log import logger
from psgdsim.base.output.terminal import TextLayout
from psgdsim.models.base import Model
from psgdsim.report.explain.explanation import Bound as Bound
from psgdsim.report.explain.explanation import Explanation as Explanation
from psgdsim.report.explain.explanation import explain as explain_record
from psgdsim.report.explain.longer_timeline import with_longer_timeline
from psgdsim.report.explain.records import SimulatedTiming, read_run_trace, simulate_timing
from psgdsim.report.explain.timeline import read_timeline
from psgdsim.report.scripts import script_waits
from psgdsim.report.units import number_text
from psgdsim.runs.results import StoredRun, load_run
from psgdsim.runs.results.progress import trained_samples
from psgdsim.runs.results.provenance import slow_emulation_warning
from psgdsim.runs.results.read import merge_user_objects
from psgdsim.runs.results.traffic import checkpoint_note
from psgdsim.scenario.keywords import explains_keywords
from psgdsim.scenario.parts.local_code import pins_digests
from psgdsim.scenario.reading.objects import Data
from psgdsim.scenario.reading.overrides import Overrides, to_assignments
from psgdsim.scenario.stored import scenario_data

SAME_SAMPLES_TOLERANCE: Final = 0.05
"""Steps whose samples differ by less than this share count as the same work; asynchronous ones vary a little."""


class WhatIf(NamedTuple):
    """A run with other settings, simulated.

    Attributes:
        seconds: the new duration, exactly as `psgdsim.run` would report.
        steps: the new number of steps.
        seconds_before: the duration with the original settings; also simulated if the run was real.
        steps_before: the number of steps with the original settings.
        explanation: the new bottlenecks; None if there are too many ranks to record a trace.
    """

    seconds: float
    steps: int
    seconds_before: float
    steps_before: int
    explanation: Explanation | None

    def _display_blocks(self) -> Iterator[DisplayBlock]:
        step, before = self.seconds / max(1, self.steps), self.seconds_before / max(1, self.steps_before)
        change = f" ({100 * (step / before - 1):+.0f} %)" if before else ""
        yield f"a step takes {step:.4g} s instead of {before:.4g} s{change}"
        whole, whole_before = (number_text(time, 4) for time in (self.seconds, self.seconds_before))
        yield f"{self.steps} steps take {whole} s; before, {self.steps_before} took {whole_before} s"
        if (explanation := self.explanation) is None:
            return
        if explanation.later_rounds:
            yield f"the timeline has only {explanation.extent()}"
        if explanation.is_representative:
            yield explanation.table()
        yield from explanation.caveats()

    def text(self, page: TextLayout) -> str:
        """Return the result as text for a terminal or a file."""
        return as_text(self._display_blocks(), page)

    def __repr__(self) -> str:
        return self.text(layout_for_str())

    def _repr_html_(self) -> str:
        return as_html(self._display_blocks())


class _UnequalWhatIf(WhatIf):
    """A `WhatIf` whose steps do other work than before. More tuple fields would break callers that unpack the tuple."""

    differences: list[str]

    def _display_blocks(self) -> Iterator[DisplayBlock]:
        yield from self.differences
        yield from super()._display_blocks()


@pins_digests
def explain(folder: str | os.PathLike[str]) -> Explanation:
    """Find the bottlenecks of a run.

    Args:
        folder: a simulated or a real run, or its folder.

    Raises:
        PsgdsimError: there is no run, or the run has no timeline.

    Example:
        >>> import psgdsim.explanations
        >>> for bound in psgdsim.explanations.explain("runs/ring").bounds:  # doctest: +SKIP
        ...     print(f"{bound.part:.0%} {bound.what}")
    """
    run = load_run(folder)
    if warning := slow_emulation_warning([run]):
        logger.warning(warning)
    mode = "simulated" if run.summary["mode"] == "sim" else "real"
    waits = script_waits(run.summary)
    if waits and not read_timeline(run.folder).events:
        explanation = Explanation(run.summary["time_s"], run.summary["steps"], (), ())
    else:
        explanation = explain_record(with_longer_timeline(run, read_run_trace(run)))
    explanation = replace(explanation, other_traffic=checkpoint_note(run.summary, scenario_data(run.folder)))
    return replace(explanation, folder=run.folder, subject=f"{run.summary['scenario']}, {mode}", waits=waits)


@explains_keywords
@pins_digests
def what_if(
    folder: str | os.PathLike[str], changes: Overrides, *, model: Model | None = None, data: Data | None = None
) -> WhatIf:
    """Simulate a run again with other settings, skipping any training that does not affect timing.

    A plugin of the run is imported only if you have run it before; import any other yourself.

    Args:
        folder: the run folder, of a simulated or a real run.
        changes: such as `{"topology.bandwidth": "1 Gbit/s"}`; see `overrides` in `psgdsim.run`.
        model: the model object passed to the run, if not importable.
        data: likewise.

    Raises:
        ScenarioError: a change is not valid.
        PsgdsimError: there is no run, or the simulation failed.
    """
    run, objects = load_run(folder), merge_user_objects(folder, model, data)
    now = simulate_timing(run, objects, to_assignments(changes))
    is_known = run.summary["mode"] == "sim" and run.summary["status"] == "completed"
    before = _stored_timing(run) if is_known else simulate_timing(run, objects)
    explanation = None if now.record is None else explain_record(now.record)
    result = WhatIf(now.seconds, now.steps, before.seconds, before.steps, explanation)
    if not (differences := list(_work_differences(now, before))):
        return result
    unequal = _UnequalWhatIf(*result)
    unequal.differences = differences
    return unequal


def _work_differences(now: SimulatedTiming, before: SimulatedTiming) -> Iterator[str]:
    """Yield the reasons why the times of a step alone would mislead."""
    if any(timing.mean_workers != timing.world_size for timing in (now, before)):
        yield f"{number_text(now.mean_workers)} workers train on average instead of {number_text(before.mean_workers)}"
    if not (now.samples and before.samples and now.seconds and before.seconds):
        return
    if not math.isclose(now.samples * before.steps, before.samples * now.steps, rel_tol=SAME_SAMPLES_TOLERANCE):
        rate, rate_before = now.samples / now.seconds, before.samples / before.seconds
        yield (
            f"it trains on {number_text(rate, 4)} samples per second instead of {number_text(rate_before, 4)} "
            f"({100 * (rate / rate_before - 1):+.0f} %)"
        )


def _stored_timing(run: StoredRun) -> SimulatedTiming:
    summary, samples = run.summary, trained_samples(run)
    return SimulatedTiming(
        summary["time_s"], summary["steps"], None, summary["world_size"], summary.get("membership"), samples
    )
