"""The index of rows has each row once, wherever a kill has stopped its writer."""

from psgdsim.base.io.row_series import RowSeries
from psgdsim.core.run_checkpoints import ROW_TAIL, row_file
from psgdsim.real.coordinator.row_index import RowIndex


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
