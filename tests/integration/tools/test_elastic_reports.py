"""What summaries, comparisons and reports say about runs whose workers change."""

from __future__ import annotations

import pytest
from builders.churn import PAIRS, scenario, spec

import psgdsim
from psgdsim.report.html import answers
from psgdsim.report.summary import summary_rows

SIZED = {"model": {"kind": "sized", "parameters": 64, "layers": 1}, "data": {"kind": "none"}, "max_steps": 4}
CRASH = {"kind": "crash", "rank": 3, "at_step": 2}


def run(folder, on_peer_loss, faults, **changes):
    strategy = spec("all_reduce", **PAIRS) | {"on_peer_loss": on_peer_loss}
    return psgdsim.run(scenario(strategy, faults=faults, **SIZED, **changes), out=folder, quiet=True)


@pytest.mark.parametrize(
    ("on_peer_loss", "faults", "expected"),
    [
        ("drop", [CRASH], "2, 3; at the end: 2, 3"),
        ("wait", [CRASH | {"restart_after": "1 s"}], "2, 3; at the end: none"),
        ("drop", [], None),
    ],
)
def test_the_summary_names_the_ranks_that_were_out(tmp_path, on_peer_loss, faults, expected):
    summary = run(tmp_path / "run", on_peer_loss, faults).summary
    assert summary_rows(summary, {}).get("ranks out") == expected


def test_headlines_have_the_efficiency(tmp_path):
    calm, churned = run(tmp_path / "calm", "drop", []), run(tmp_path / "churned", "drop", [CRASH])
    assert ("100 %", "efficiency") in answers.run_headline(calm.summary)
    assert ("100 %", "efficiency") in answers.comparison_headline(psgdsim.compare(calm, churned), [0])


def test_runs_of_equal_steps_but_other_samples_rank_by_throughput(tmp_path):
    found = psgdsim.compare([run(tmp_path / str(size), "fail", [], world_size=size) for size in (2, 4)])
    assert (found.by, [row.settings["world_size"] for row in found.rows]) == ("rows/s", ["4", "2"])
