"""A log of the data that steers a rank's program: the values read, and value-dependent shapes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from psgdsim.base.io.row_file import Row, RowFile
from psgdsim.base.io.row_series import RowSeries
from psgdsim.core.run_checkpoints import EARLIER_KEY

MAX_SHARED: Final = 1024
"""The number of distinct decisions that later decisions may refer to."""


class DecisionLog:
    """A rank's decisions as plain data, in order; a resumed run passes `saved`, the result of `state`."""

    def __init__(self, file: RowFile | None, saved: Mapping[str, Any] | None) -> None:
        saved = saved or {"decisions": []}
        self._rows = RowSeries.from_state(
            file, {**saved.get(EARLIER_KEY, {}), "rows": map(_decision_row, saved["decisions"])}
        )
        self._to_replay = iter(self._rows.copy())
        self._first_index: dict[str, int] = {}
        self._shared: dict[int, Any] = {}

    def add(self, note: Any) -> None:
        """Record a decision."""
        self._rows.extend([_decision_row(note)])

    def add_recurring(self, note: Any) -> None:
        """Record a decision that may recur, such as a model's shapes; a repeat stores the first one's index."""
        text = repr(note)
        self.add(self._first_index.get(text, note))
        if len(self._first_index) < MAX_SHARED:
            self._first_index.setdefault(text, len(self._rows) - 1)

    def replay_next(self) -> Any:
        """Return the next saved decision, or None after the last."""
        decision = next(self._to_replay, _decision_row(None))["note"]
        if not isinstance(decision, int):
            return decision
        if decision not in self._shared:
            self._shared[decision] = self._rows[decision]["note"]
        return self._shared[decision]

    def state(self) -> dict[str, Any]:
        """Return the latest decisions, and a link to the earlier ones."""
        saved = self._rows.to_state()
        return {"decisions": [row["note"] for row in saved["rows"]], EARLIER_KEY: saved | {"rows": []}}


def _decision_row(note: Any) -> Row:
    return {"step": 0, "note": note}
