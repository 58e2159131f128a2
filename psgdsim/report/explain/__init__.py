"""Find the bottlenecks of a run, and predict them for other settings."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import NamedTuple

from psgdsim.models.base import Model
from psgdsim.report.explain.explanation import Bound as Bound
from psgdsim.report.explain.explanation import Explanation as Explanation
from psgdsim.report.explain.explanation import explain as explain_record
from psgdsim.report.explain.records import Clock, record_of, simulate
from psgdsim.runs.results import load_run
from psgdsim.scenario.objects import Data, given_objects


class WhatIf(NamedTuple):
    """A run with other settings, simulated.

    Attributes:
        seconds: its duration, exactly as `psgdsim.run` would report it.
        steps: its number of steps.
        seconds_before: the duration with the original settings; also simulated if the run was real.
        steps_before: the number of steps with the original settings.
        explanation: the new bottlenecks; None if there are too many ranks to record a trace.
    """

    seconds: float
    steps: int
    seconds_before: float
    steps_before: int
    explanation: Explanation | None


def explain(folder: str | os.PathLike[str]) -> Explanation:
    """Find the bottlenecks of a run.

    Args:
        folder: the run folder, of a simulated or a real run.

    Raises:
        PsgdsimError: there is no run, or it has no timeline.

    Example:
        >>> import psgdsim.explanations
        >>> for bound in psgdsim.explanations.explain("runs/ring").bounds:  # doctest: +SKIP
        ...     print(f"{bound.part:.0%} {bound.what}")
    """
    return explain_record(record_of(load_run(folder)))


def what_if(
    folder: str | os.PathLike[str],
    changes: str | Sequence[str],
    *,
    model: Model | None = None,
    data: Data | None = None,
) -> WhatIf:
    """Simulate a run again with other settings, skipping the training when timing does not depend on it.

    Args:
        folder: the run folder, of a simulated or a real run.
        changes: such as `"topology.bandwidth=1 Gbit/s"`: one or a list.
        model: the object that the run was given, if that cannot be imported.
        data: likewise.

    Raises:
        ScenarioError: a change is not valid.
        PsgdsimError: there is no run, or the simulation failed.
    """
    run, objects = load_run(folder), given_objects(model, data)
    now = simulate(run, objects, [changes] if isinstance(changes, str) else changes)
    is_known = run.summary["mode"] == "sim" and run.summary["status"] == "completed"
    before = Clock(run.summary["time_s"], run.summary["steps"], None) if is_known else simulate(run, objects)
    explanation = None if now.record is None else explain_record(now.record)
    return WhatIf(now.seconds, now.steps, before.seconds, before.steps, explanation)
