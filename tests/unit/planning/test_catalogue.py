"""The catalogue of methods agrees with the registries, and an entry is all that a method needs."""

from __future__ import annotations

import pytest

from psgdsim.planning import shortlist
from psgdsim.report.plots.colours import curve_style, method_styles
from psgdsim.scenario import read
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.strategies.catalogue.entry import MethodEntry, PlanSettings
from psgdsim.strategies.catalogue.methods import METHODS
from psgdsim.strategies.catalogue.variants import streaming_keys, vary_period


@pytest.mark.parametrize(
    "values",
    [
        [method.title for method in METHODS],
        [method.kind for method in METHODS if method.kind],
        [name for method in METHODS for names in method.presets for name in names.split()],
        [method.colour.priority for method in METHODS if method.colour],
    ],
)
def test_no_entry_hides_another(values):
    assert len(values) == len(set(values))


def test_every_kind_is_registered():
    kinds = {method.kind for method in METHODS if method.kind} | {method.strategy["kind"] for method in METHODS}
    assert kinds <= {part.name for family in ("strategies", "codecs") for part in FAMILIES[family]}


def test_a_title_is_drawn_in_its_own_colour():
    for method in METHODS:
        if method.colour:
            assert method_styles([method.title]) == {method.title: curve_style(method.colour.place)}


def test_a_new_entry_joins_the_shortlist(monkeypatch):
    entry = MethodEntry("BMUF", strategy={"kind": "bmuf"}, plan=PlanSettings(vary_period(8)))
    monkeypatch.setattr(shortlist, "METHODS", (*METHODS, entry))
    tried_first = [
        candidate for candidate in shortlist.shortlist_entries(read("ring_8nodes")) if not candidate.is_reserve
    ]
    assert tried_first[-1].strategy == {"kind": "bmuf", "period": 8}


def test_an_estimate_limits_the_delay_of_streaming_diloco():
    (method,) = (method for method in METHODS if method.kind == "streaming_diloco")
    assert streaming_keys(100) == {"fragments": 4, "delay": 24}
    assert method.estimate.period_keys(100) == {"fragments": 4, "delay": 2}
