"""Choose the test samples of data that has no test split: single samples, or whole groups."""

from __future__ import annotations

from pathlib import Path
from typing import Final, Literal, NamedTuple

from psgdsim.base.errors import DatasetError, SiteError
from psgdsim.base.lazy import np
from psgdsim.data.base import DataDemand
from psgdsim.data.reading.published_splits import find_test_file
from psgdsim.data.source import DataProvenance
from psgdsim.data.splits import fixed_permutation

HoldOutUnit = Literal["rows", "groups"]

GROUPS_GUESS: Final = "groups are held out, whole (hold_out: groups)"


class HoldOut(NamedTuple):
    """The scenario's `test_share` and `hold_out`, and what the run asks of the data."""

    share: float
    unit: HoldOutUnit | None = None
    demand: DataDemand | None = None

    def looks_beside(self, path: str, test_path: str | None) -> bool:
        """Return whether a published test file beside `path` is to be tested with, if there is one.

        Raises:
            SiteError: a site has such a file. It reads only what the scenario names, which its owner may have pinned.
        """
        if test_path is not None or not self.share or self.unit is not None:
            return False
        if self.demand is not None and self.demand.is_site and (file := find_test_file(Path(path))):
            raise SiteError(
                f"data: {file.name} is beside {path}: name it as data.test_path, or write `data.hold_out: rows` to "
                "test without it"
            )
        return True

    def split(
        self, order: np.ndarray, groups: np.ndarray | None, source: DataProvenance
    ) -> tuple[np.ndarray, np.ndarray]:
        """Return the training samples and the test samples.

        Args:
            order: all samples; single samples are held out from the end.
            groups: the group of each sample, if the samples have groups.
            source: records the choice.

        Raises:
            DatasetError: groups are to be held out, but there are fewer than two.
        """
        is_test = self._choose_groups(order, groups, source)
        if is_test is None:
            is_test = np.arange(len(order)) >= len(order) - round(self.share * len(order))
        train = order[~is_test]
        keeps_order = self.demand is not None and self.demand.keeps_order
        return np.sort(train) if keeps_order else train, order[is_test]

    def _choose_groups(self, order: np.ndarray, groups: np.ndarray | None, source: DataProvenance) -> np.ndarray | None:
        """Return whether each sample is in a group to test with; None if single samples are held out."""
        if self.unit == "rows" or not self.share:
            return None
        present, sizes = np.unique([] if groups is None else groups[order], return_counts=True)
        if groups is None or len(present) < 2:
            if self.unit == "groups":
                raise DatasetError(f"data: hold_out: expected two groups or more; got {len(present)}")
            return None
        held_out = present[_groups_near(self.share * len(order), sizes)]
        if self.unit is None and (reason := self._reason_for_rows(len(present) - len(held_out))):
            source.guess(f"the test samples are of the groups that train, as {reason} (hold_out: rows)")
            return None
        if self.unit is None:
            source.guess(f"{len(held_out):,} of {len(present):,} {GROUPS_GUESS}")
        return np.isin(groups[order], held_out)

    def _reason_for_rows(self, num_left: int) -> str:
        """Return why whole groups cannot be held out; empty if they can."""
        if self.demand is None or self.demand.is_site:
            return ""
        if self.demand.scores_clients:
            return "each client is scored on its own"
        if self.demand.needs_groups and num_left < self.demand.world_size:
            return "each worker needs a group"
        return ""


def _groups_near(num_samples: float, sizes: np.ndarray) -> list[int]:
    """Return random groups with about this many samples together: at least one group, and never all."""
    chosen: list[int] = []
    missing = num_samples
    for group in fixed_permutation(len(sizes)).tolist():
        if missing <= 0 or len(chosen) == len(sizes) - 1:
            break
        if sizes[group] < 2 * missing:  # a larger group would overshoot by more than is missing
            chosen.append(group)
            missing -= sizes[group]
    return chosen or [int(sizes.argmin())]
