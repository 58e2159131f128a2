"""Some cells of the fault table: real runs whose processes are killed, frozen or cut off end in a defined state."""

from __future__ import annotations

import pytest
from clusters.fault_table import Cell, try_out


@pytest.mark.real
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    "cell",
    [
        Cell("drop", "training", "worker", "cut"),
        Cell("drop", "evaluation", "worker", "freeze"),
        Cell("drop", "evaluation", "rank 0", "kill", "diloco"),
        Cell("drop", "reporting", "rank 0", "kill", "all_reduce"),
        Cell("fail", "warm-up", "server", "kill"),
        Cell("fail", "training", "coordinator", "freeze"),
    ],
    ids=" ".join,
)
def test_a_fault_ends_in_a_defined_state_and_leaves_no_process(cell: Cell) -> None:
    assert try_out(cell, heartbeat_timeout=15.0, slack=60.0).wrong == ""
