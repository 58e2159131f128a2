"""Steps of workers that hear only later what became of their gradients."""

from __future__ import annotations

import numpy as np
import pytest
from builders.fault_cases import BASE
from builders.scenarios import star

from psgdsim.testing.training import run_scenario

FREE = star(None, "0 s")


@pytest.mark.parametrize(
    ("settings", "num_rows"),
    [
        ({"sync": "ssp", "staleness_bound": 3, "cached_reads": True}, 8),
        ({"sync": "ssp", "staleness_bound": 3}, 8),
        ({"sync": "k_batch_sync", "k": 2}, 8),
        ({"sync": "k_sync", "k": 2}, 8),
    ],
    ids=str,
)
def test_a_step_ends_when_the_next_begins(settings, num_rows):
    changes = {"world_size": 2, "topology": FREE, "max_steps": num_rows}
    outcome = run_scenario({**BASE, **changes, "strategy": {"kind": "parameter_server", **settings}})
    for report in outcome.reports[:2]:
        rows = report.rows[: num_rows - 1]
        np.testing.assert_allclose([row["time"] for row in rows], 0.1 * np.arange(1, num_rows), rtol=1e-9)
        np.testing.assert_allclose([row["compute_s"] for row in rows], 0.1, rtol=1e-9)


def test_a_worker_within_its_bound_computes_on_while_it_sends():
    topology = star("1 Mbit/s", "1 ms")
    strategy = {"kind": "parameter_server", "sync": "ssp", "staleness_bound": 3, "cached_reads": True}
    outcome = run_scenario({**BASE, "world_size": 2, "topology": topology, "max_steps": 5, "strategy": strategy})
    for report in outcome.reports[:2]:
        times = [row["time"] for row in report.rows]
        np.testing.assert_allclose(np.diff(times[:3]), 0.1, rtol=1e-9)
        assert times[3] - times[2] > 0.101  # it has to read again
