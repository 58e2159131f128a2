"""A log of the data that steers a rank's program: the values that it read, and value-dependent shapes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from psgdsim.base.io.row_file import Row, RowFile
from psgdsim.base.io.row_series import RowSeries
from psgdsim.core.run_checkpoints import EARLIER

MAX_SHARED: Final = 1024
"""The number of distinct decisions that later decisions may refer to."""


class DecisionLog:
    """A rank's decisions as plain data, in order; a resumed run passes `saved`, the result of `state`."""

    def __init__(self, file: RowFile | None, saved: Mapping[str, Any] | None) -> None:
        saved = saved or {"decisions": []}
        self._rows = RowSeries.restored(file, {**saved.get(EARLIER, {}), "rows": map(_row, saved["decisions"])})
        self._to_recall = iter(self._rows.copy())
        self._places: dict[str, int] = {}
        self._shared: dict[int, Any] = {}

    def add(self, note: Any) -> None:
        """Record a decision."""
        self._rows.extend([_row(note)])

    def add_recurring(self, note: Any) -> None:
        """Record a decision that may recur, such as a model's shapes; a repeat stores the first one's index."""
        text = repr(note)
        self.add(self._places.get(text, note))
        if len(self._places) < MAX_SHARED:
            self._places.setdefault(text, len(self._rows) - 1)

    def recall(self) -> Any:
        """Return the next saved decision, or None after the last."""
        note = next(self._to_recall, _row(None))["note"]
        if not isinstance(note, int):
            return note
        if note not in self._shared:
            self._shared[note] = self._rows[note]["note"]
        return self._shared[note]

    def state(self) -> dict[str, Any]:
        """Return the latest decisions, and a link to the earlier ones."""
        saved = self._rows.saved()
        return {"decisions": [row["note"] for row in saved["rows"]], EARLIER: saved | {"rows": []}}


def _row(note: Any) -> Row:
    return {"step": 0, "note": note}
