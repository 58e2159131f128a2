"""Warnings about the user's models, data, codecs and strategies."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from psgdsim.base.errors import format_list
from psgdsim.base.output.diagnostics import Diagnostic, no_effect
from psgdsim.base.user_code.sources import is_built_in
from psgdsim.codecs.base import Codec
from psgdsim.scenario.experiment import Experiment
from psgdsim.scenario.spec import iter_specs


def _lost_codec_properties(experiment: Experiment) -> str | None:
    """Warn if a user's codec contains another, and drops a property of it that changes bytes or values."""
    scenario = experiment.scenario
    for spec in iter_specs([scenario.codec, scenario.strategy]):
        if spec.part.family != "codec" or spec.part.is_built_in:
            continue
        nested = [*iter_specs([*spec.parameters.values()])]
        deeper = {id(inner) for each in nested for inner in iter_specs([*each.parameters.values()])}
        for inner in (each for each in nested if each.part.family == "codec" and id(each) not in deeper):
            if lost := _dropped_properties(spec.build(), inner.build()):
                passed = ", ".join(f"{name}=inner.{name}" for name in lost)
                return Diagnostic(
                    "replaced-setting",
                    f"codec: {spec.kind} drops {format_list(lost)} of {inner.kind}, which then has other bytes or "
                    f"values than alone; return Codec(..., {passed})",
                    "codec",
                )
    return None


def _dropped_properties(outer: Codec, inner: Codec) -> list[str]:
    names = [] if outer.is_on_host else ["pack", "unpack"]  # on the host, a payload may have any size
    if not is_built_in(outer.encode):  # `flat` drops these on purpose
        names += ["is_structured", "is_oriented"]
    return [name for name in names if getattr(inner, name) and not getattr(outer, name)]


def _shuffled_periods(experiment: Experiment) -> str | None:
    source = experiment.task.dataset.source
    if experiment.scenario.data.partition.kind != "contiguous" or source is None or not source.is_shuffled:
        return None
    return no_effect("data.partition", "as contiguous, because the table's rows are shuffled; set data.in_order: true")


CHECKS_BEFORE: Final[dict[Callable[[Experiment], str | None], str]] = {
    _lost_codec_properties: "replaced-setting",
    _shuffled_periods: "no-effect",
}
