"""The totals that a resumed run takes over from its earlier commands, because no checkpoint has them."""

from __future__ import annotations

import itertools
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from psgdsim.core.trace import Restart
from psgdsim.core.views.downtimes import Downtime
from psgdsim.core.views.history import Change
from psgdsim.runs.results import lost_workers

STATUS_KEY: Final = "totals"
"""The entry of `live/status.json` with the totals of a real run, for the case that its coordinator is killed."""


class Totals(NamedTuple):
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
    restarts: Sequence[Restart] = ()
    views: Sequence[Change] = ()
    downtimes: Sequence[Downtime] = ()

    @classmethod
    def of(cls, summary: Mapping[str, Any]) -> Totals:
        """Return the totals in a run's summary, or in the status of a killed run."""
        found = summary.get(STATUS_KEY, summary)
        views = found.get("membership", {}).get("views", ())
        return cls(
            wall=summary.get("wall_s") or 0.0,
            compiling=found.get("compile_s") or 0.0,
            control_nbytes=found.get("bytes", {}).get("control_total", 0),
            restarts=[Restart(**each) for each in found.get("restarts", ())],
            views=[_change(view) for view in views],
            downtimes=lost_workers.downtimes_of(found),
        )

    def until(self, step: int) -> Totals:
        """Return the totals for a run whose clock goes back to the end of a step."""
        kept = itertools.dropwhile(lambda view: view.step >= step, reversed(self.views))
        restarts = [each for each in self.restarts if each.after_step < step]
        return self._replace(restarts=restarts, views=list(kept)[::-1])

    def status(self) -> dict[str, Any]:
        """Return the entry `STATUS_KEY`, whose keys are those of a summary."""
        return {
            "compile_s": self.compiling,
            "bytes": {"control_total": self.control_nbytes},
            "restarts": [each._asdict() for each in self.restarts],
            "membership": {"views": [dict(vars(view)) for view in self.views]},
            lost_workers.KEY: [lost_workers.times_entry(downtime) for downtime in self.downtimes],
        }


def _change(view: Mapping[str, Any]) -> Change:
    ranks = {name: tuple(view.get(name, ())) for name in ("members", "lost")}
    return Change(**{**view, **ranks})
