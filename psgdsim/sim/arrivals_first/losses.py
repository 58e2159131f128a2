"""The loss and the codec's mark of every update, from which a resumed run writes its rows again."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import numpy as np

from psgdsim.base.io.row_file import RowFile
from psgdsim.base.io.row_series import RowSeries
from psgdsim.base.types import Array
from psgdsim.core.run_checkpoints import EARLIER_KEY

MAX_INLINE_UPDATES: Final = 4096
"""The maximum number of updates stored directly in a checkpoint."""

_DTYPES: Final = {"losses": "<f4", "marks": "<i4"}


class SavedLosses:
    """The updates up to the last checkpoint; a resumed run passes `saved`, the result of `state`."""

    def __init__(self, file: RowFile | None, saved: Mapping[str, Any]) -> None:
        self._earlier = RowSeries.from_state(file, saved.get(EARLIER_KEY, {"rows": []}))
        self._recent = {name: np.asarray(saved.get(name, ()), dtype) for name, dtype in _DTYPES.items()}

    def column(self, name: str) -> Array:
        """Return all `losses` or all `marks`."""
        earlier = [np.array(row[name], _DTYPES[name]) for row in self._earlier]
        return np.concatenate([*earlier, self._recent[name]])

    def add(self, **columns: Array) -> None:
        """Append the `losses` and `marks` of the next updates."""
        self._recent = {name: np.append(recent, columns[name]) for name, recent in self._recent.items()}
        if len(self._recent["losses"]) > MAX_INLINE_UPDATES:
            self._earlier.extend([{"step": 0, **self._recent}])
            self._earlier.flush()
            self._recent = {name: np.zeros(0, dtype) for name, dtype in _DTYPES.items()}

    def state(self) -> dict[str, Any]:
        """Return the latest updates, and a link to the earlier ones."""
        return {**self._recent, EARLIER_KEY: self._earlier.to_state()}
