"""Refuse a user's codec that would send an inner codec's payloads without packing them."""

from __future__ import annotations

from psgdsim.base.errors import ScenarioError
from psgdsim.codecs.base import codecs
from psgdsim.scenario.fitting.nesting import nested_specs
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import iter_specs


def check_wrappers(scenario: Scenario) -> None:
    """Raise `ScenarioError` for such a codec; only its author knows where the inner payload is in its own."""
    for spec in iter_specs([scenario.codec, scenario.strategy]):
        if spec.part.family != codecs.name or spec.part.is_built_in or not spec.build().has_fixed_size:
            continue
        for _, inner in nested_specs(spec):
            if inner.part.family == codecs.name and inner.build().pack is not None:
                raise ScenarioError(
                    f"codec: {spec.kind} drops pack and unpack of {inner.kind}, which would then send other bytes "
                    "than alone; return `Codec(..., pack=inner.pack, unpack=inner.unpack)`"
                )
