"""Runs and states from before blocks were weighted, and before Adam counted the steps of each array."""

from __future__ import annotations

import optax

from psgdsim.runs.migrate.scenarios import upgrade_scenario
from psgdsim.runs.migrate.states import program_state


def test_the_old_default_of_quantity_skew_is_dropped_only_from_a_run(tmp_path):
    stored = {"data": {"kind": "digits", "partition": {"kind": "quantity_skew", "alpha": 1.0, "weighted": "ranks"}}}
    assert upgrade_scenario(stored, tmp_path / "scenario.yaml") == stored
    (tmp_path / "fingerprint.json").write_text("{}")
    assert "weighted" not in upgrade_scenario(stored, tmp_path / "scenario.yaml")["data"]["partition"]


def test_adams_one_count_becomes_that_of_each_array():
    moments = {"used": 0.5, "spare": 0.0}
    like = (optax.ScaleByAdamState({"used": 0, "spare": 0}, moments, moments),)
    [(count, *_)] = program_state({"state": ((7, moments, moments),), "release": "0.27.0"}, like, {})
    assert count == {"used": 7, "spare": 7}


def test_a_stored_run_keeps_its_links_between_sites_and_its_long_waits(tmp_path):
    stored = {"network": {}, "topology": {"kind": "wan"}, "faults": ["crash"], "real": {"join_timeout": "30 min"}}
    assert upgrade_scenario(stored, tmp_path / "scenario.yaml") == stored
    (tmp_path / "fingerprint.json").write_text("{}")
    upgraded = upgrade_scenario(stored, tmp_path / "scenario.yaml")
    assert (upgraded["topology"]["per_site"], upgraded["real"]["join_timeout"]) == (False, "365 d")
