"""Make a short simulation move its rows and evaluations to disk, as a long one does."""

import pytest

from psgdsim.base.io import row_series
from psgdsim.sim.recovery import row_archive


def store_early(monkeypatch: pytest.MonkeyPatch, block_rows: int = 3, interval: int = 5) -> None:
    monkeypatch.setattr(row_series, "BLOCK_ROWS", block_rows)
    monkeypatch.setattr(row_archive, "NUM_RECENT_ROWS", 2)
    monkeypatch.setattr(row_archive, "ARCHIVE_INTERVAL", interval)
