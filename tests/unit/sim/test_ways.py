"""The manual's table of ways is the simulator's."""

from pathlib import Path

import pytest

from psgdsim.sim.fast_paths import FAST_PATHS

PAGE = (Path(__file__).parents[3] / "docs" / "details" / "time.md").read_text(encoding="utf-8")


@pytest.mark.parametrize("way", FAST_PATHS, ids=lambda way: way.name)
def test_manual_lists_each_fast_path_with_its_conditions(way):
    needs = " ".join(f"{each.text[0].upper()}{each.text[1:]}." for each in way.conditions)
    assert f"| `{way.name}` | {way.purpose} | {needs} |" in PAGE
