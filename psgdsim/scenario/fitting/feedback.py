"""Error feedback acts once: twice, it makes the error grow from step to step."""

from __future__ import annotations

from typing import Final

from psgdsim.base.errors import ScenarioError
from psgdsim.scenario.codec_facts import declared_facts
from psgdsim.scenario.fitting.nesting import holds_for_all_arrays, map_nested, with_parameters
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import PartSpec

FEEDBACK: Final = "error_feedback"
"""The kind of the wrapper, and the key of a codec that needs error feedback, such as `power_sgd`."""


def with_one_feedback(scenario: Scenario) -> Scenario:
    """Return a scenario without repeated error feedback, and with feedback for each codec that needs it.

    Raises:
        ScenarioError: two parts have error feedback, and neither can do without.
    """
    updates, label = scenario.strategy.build().updates, f"strategy {scenario.strategy.kind!r}"
    of_uplink = label if updates.has_feedback else None
    of_downlink = label if updates.has_downlink_feedback else None
    codec = _fit_codec(scenario.codec, "codec", of_uplink, may_add=updates.is_encoded and not updates.sends_models)
    strategy = map_nested(
        scenario.strategy, lambda path, inner: _fit_codec(inner, f"strategy.{path}", of_downlink, may_add=True)
    )
    return scenario.model_copy(update={"codec": codec, "strategy": strategy})


def _fit_codec(spec: PartSpec, path: str, outer: str | None, *, may_add: bool) -> PartSpec:
    """Fit a codec inside the part `outer` that has error feedback, if there is one."""
    if spec.kind == FEEDBACK and (outer or holds_for_all_arrays(spec.parameters["codec"], _has_fixed_feedback)):
        return _fit_codec(spec.parameters["codec"], f"{path}.codec", outer, may_add=may_add)
    if _has_feedback_key(spec):
        written = spec.parameters[FEEDBACK]
        is_wanted = may_add if written is None else written
        return with_parameters(spec, **{FEEDBACK: is_wanted and not outer})
    facts = declared_facts(spec)
    if facts.has_feedback and outer:
        raise ScenarioError(
            f"{path}: expected a codec without error feedback inside {outer}, which has it already; got "
            f"{spec.kind!r}; write one such as `{path}: {{kind: top_k}}`"
        )
    if facts.has_feedback or facts.sends_differences:
        outer = f"codec {spec.kind!r}"
    may_add &= spec.part.is_built_in  # a user's wrapper may have feedback that it does not declare
    return map_nested(spec, lambda name, inner: _fit_codec(inner, f"{path}.{name}", outer, may_add=may_add))


def _has_feedback_key(spec: PartSpec) -> bool:
    return spec.part.is_built_in and FEEDBACK in spec.parameters


def _has_fixed_feedback(spec: PartSpec) -> bool:
    """Whether error feedback is a part of a codec's method, as in `dgc`."""
    return spec.kind != FEEDBACK and not _has_feedback_key(spec) and declared_facts(spec).has_feedback
