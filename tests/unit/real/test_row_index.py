"""The index of rows has each row once, wherever a kill has stopped its writer."""

import json

import pytest

from psgdsim.base.io.row_series import RowSeries
from psgdsim.core.run_checkpoints import ROW_TAIL, row_file
from psgdsim.real import last_steps
from psgdsim.real.row_index import RowIndex, create_index
from psgdsim.runs.console import console


def test_a_kill_loses_and_doubles_no_row_that_has_arrived(tmp_path):
    index = RowIndex(tmp_path, row_file(tmp_path))
    series = [RowSeries(row_file(tmp_path)) for _ in range(2)]

    def add(rank, step):
        rows = [{"rank": rank, "step": step, "time": step / 7, "loss": float("inf")}]
        series[rank].extend(rows)
        index.append(series[rank], rows)

    def steps():
        return [[row["step"] for row in each] for each in RowIndex(tmp_path, row_file(tmp_path)).read()]

    index.write(series)
    add(0, 1)
    assert steps() == [[1]]
    index.write(series)
    add(1, 1)
    add(0, 2)
    tail = (tmp_path / ROW_TAIL).read_bytes()
    assert steps() == [[1, 2], [1]]
    (tmp_path / ROW_TAIL).write_bytes(tail[:-9])
    assert steps() == [[1], [1]]
    index.write(series)
    (tmp_path / ROW_TAIL).write_bytes(tail)
    assert steps() == [[1, 2], [1]]


@pytest.mark.parametrize(
    ("num_heard", "has_tail", "expected", "gap"), [(6, True, 8, False), (6, False, 6, False), (3, False, 8, True)]
)
def test_a_server_goes_back_to_the_rows_of_a_worker_without_the_folder(num_heard, has_tail, expected, gap, tmp_path):
    worker, server = ([{"rank": rank, "step": step, "time": step / 7} for step in range(1, 9)] for rank in (0, 1))
    create_index(tmp_path, [worker[:num_heard], server[:num_heard]])
    if has_tail:
        (tmp_path / f"{ROW_TAIL}-0").write_text(json.dumps([0, worker]))
    held = {row["step"]: {"state": {}, "log": {"rows": [row]}} for row in server[4:]}
    last_steps.write_rank_file(
        tmp_path, 1, {"run_id": "a", "rank": 1, "num_ranks": 1, "steps": held, "rows": server, "evals": []}
    )
    said = []
    with console(quiet=False, announce=said.append, progress=None):
        state, reached = last_steps.merge_into_checkpoint(tmp_path, None)
    assert (state.step, reached) == (expected, 8)
    assert any("no rows for the server's steps 4 to 8" in line for line in said) == gap
