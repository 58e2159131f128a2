"""The lost workers of a run in words."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from psgdsim.core.views.rules import named

MAX_LOSSES: Final = 4
"""The number of losses that a printed summary names."""


def describe_losses(losses: Sequence[Mapping[str, Any]]) -> str | None:
    """Return a summary's `lost_workers` as a short text; None if there are none."""
    parts = [_describe(loss) for loss in losses[:MAX_LOSSES]]
    if len(losses) > MAX_LOSSES:
        parts.append(f"{len(losses) - MAX_LOSSES} more in summary.json")
    return "; ".join(parts) or None


def _describe(loss: Mapping[str, Any]) -> str:
    before = loss["after_round"]
    match loss["missed_rounds"]:
        case 0:
            what = f"left after round {before} and missed none"
        case 1:
            what = f"missed round {before + 1}"
        case num_rounds:
            what = f"missed rounds {before + 1} to {before + num_rounds}"
    ending = "" if loss["is_back"] else " (not back)"
    return f"{named(loss['ranks'])} {what}{ending}"
