"""No barrier of a real run makes a leading server wait for a straggler."""

from __future__ import annotations

import pytest
from own_parts.paired_code import with_straggler
from rank_plugins import slow_score

import psgdsim

pytestmark = pytest.mark.real


@pytest.mark.parametrize(
    "changes", [{}, {"target_accuracy": 1.0, "checkpoint": {"every": "2 steps"}}], ids=["deferred", "judged"]
)
def test_the_times_are_those_of_the_server(changes, tmp_path):
    scenario = with_straggler() | changes | {"max_steps": 4}
    overrides = ["real.emulate=user", "compute.delay=400 ms"]
    run = psgdsim.run(scenario, mode="real", out=tmp_path / "real", overrides=overrides)
    straggler_ends, server_ends = (run.steps["time"][run.steps["rank"] == rank] for rank in (0, 4))
    assert run.summary["time_s"] == pytest.approx(server_ends[-1])
    assert run.evals["time"][run.evals["step"] > 0] == pytest.approx(server_ends[1::2])
    assert server_ends[2] < straggler_ends[1]  # a barrier at the first evaluation would reverse this order
    assert run.summary["final"] == pytest.approx(psgdsim.run(scenario, out=tmp_path / "sim").summary["final"])


def test_the_clock_pauses_while_the_server_evaluates(tmp_path):
    scenario = with_straggler() | {"max_steps": 4, "target_accuracy": 1.0}
    scenario["evaluate"] = {"every": "1 step", "metrics": ["slow_score"]}
    scenario["plugins"] = [*scenario.get("plugins", []), "rank_plugins.slow_score"]
    run = psgdsim.run(scenario, mode="real", out=tmp_path)
    assert run.summary["leading_server"] == 4
    assert run.summary["time_s"] < 2 * slow_score.SECONDS  # three evaluations come before the end
