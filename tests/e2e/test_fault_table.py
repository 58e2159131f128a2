"""The table of strategies against faults in docs/faults.md says what scenarios accept."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from psgdsim import scenario
from psgdsim.errors import ScenarioError
from psgdsim.strategies.base import strategies

PAGE = (Path(__file__).parents[2] / "docs" / "faults.md").read_text(encoding="utf-8")
ROWS = {
    name: cells
    for names, *cells in re.findall(r"^\| (`.*`) \| (.*) \| (yes|no) \| (.*) \|$", PAGE, re.MULTILINE)
    for name in re.findall(r"`(\w+)`", names)
}
SCENARIO = """
name: faults
world_size: 4
model: {kind: mlp}
data: {kind: digits}
batch_size: 8
optimizer: {kind: sgd, learning_rate: 0.1}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 1 ms}
max_steps: 4
"""
REQUIRED = {"coded_shuffle": "redundancy: 3", "gradient_coding": "stragglers: 1", "halos": "region_size: 2"}
LIES = {"factor": "factor: -5", "label_flip": "attack: {kind: label_flip}", "alie": "attack: {kind: alie}"}


def is_accepted(name: str, on_peer_loss: str | None = None, fault: str = "") -> bool:
    keys = [f"kind: {name}", REQUIRED.get(name)]
    if on_peer_loss is not None:
        keys += [f"on_peer_loss: {on_peer_loss}", "quorum: 0.5" if name == "fedavg" else None]
    try:
        scenario.loads(f"{SCENARIO}strategy: {{{', '.join(filter(None, keys))}}}\nfaults: [{fault}]")
    except ScenarioError:
        return False
    return True


def test_every_built_in_strategy_has_a_row():
    assert set(ROWS) == {part.name for part in strategies if part.module.startswith("psgdsim.strategies.")}


@pytest.mark.parametrize("name", ROWS)
def test_documented_faults_match_those_the_strategy_accepts(name):
    lost, joins, lies = ROWS[name]
    assert is_accepted(name)
    for response in ("drop", "wait"):
        assert is_accepted(name, response) == (f"`{response}`" in lost), response
    assert is_accepted(name, "drop", "{kind: join, rank: 3, at: 1 s}") == (joins == "yes")
    for lie, keys in LIES.items():
        assert is_accepted(name, fault=f"{{kind: byzantine, ranks: [1], {keys}}}") == (f"`{lie}`" in lies), lie
