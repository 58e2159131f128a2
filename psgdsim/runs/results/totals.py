"""The totals that no checkpoint stores, and that a resumed run carries over from earlier commands."""

from __future__ import annotations

import itertools
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from psgdsim.core.trace import RestartRecord
from psgdsim.core.views.downtimes import WorkerDowntime
from psgdsim.core.views.history import ViewChange
from psgdsim.runs.results import lost_workers

STATUS_KEY: Final = "totals"
"""The entry of `live/status.json` that holds a real run's totals, in case the coordinator is killed."""


class RunTotals(NamedTuple):
    """The totals of a run so far.

    Attributes:
        wall: the wall time [s].
        compiling: the part of the wall time spent compiling [s].
        control_nbytes: a real run's control traffic [byte].
        restarts: a real run's restarts.
        views: the views of a real elastic run.
        downtimes: the absences of lost workers in any other real run.
    """

    wall: float = 0.0
    compiling: float = 0.0
    control_nbytes: int = 0
    restarts: Sequence[RestartRecord] = ()
    views: Sequence[ViewChange] = ()
    downtimes: Sequence[WorkerDowntime] = ()

    @classmethod
    def from_summary(cls, summary: Mapping[str, Any]) -> RunTotals:
        """Return the totals in a run's summary, or in the status of a killed run."""
        entries = summary.get(STATUS_KEY, summary)
        views = entries.get("membership", {}).get("views", ())
        return cls(
            wall=summary.get("wall_s") or 0.0,
            compiling=entries.get("compile_s") or 0.0,
            control_nbytes=entries.get("bytes", {}).get("control_total", 0),
            restarts=[RestartRecord(**restart) for restart in entries.get("restarts", ())],
            views=[_parse_view(view) for view in views],
            downtimes=lost_workers.read_downtimes(entries),
        )

    def up_to_step(self, step: int) -> RunTotals:
        """Return the totals for a run whose clock goes back to the end of a step."""
        earlier = itertools.dropwhile(lambda view: view.step >= step, reversed(self.views))
        restarts = [restart for restart in self.restarts if restart.after_step < step]
        return self._replace(restarts=restarts, views=list(earlier)[::-1])

    def status_entry(self) -> dict[str, Any]:
        """Return the entry `STATUS_KEY`, which uses the same keys as a summary."""
        return {
            "compile_s": self.compiling,
            "bytes": {"control_total": self.control_nbytes},
            "restarts": [restart._asdict() for restart in self.restarts],
            "membership": {"views": [dict(vars(view)) for view in self.views]},
            lost_workers.SUMMARY_KEY: [lost_workers.times_entry(downtime) for downtime in self.downtimes],
        }


def _parse_view(view: Mapping[str, Any]) -> ViewChange:
    ranks = {name: tuple(view.get(name, ())) for name in ("members", "lost")}
    return ViewChange(**{**view, **ranks})
