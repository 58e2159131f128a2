"""Run checkpoints in format 1, which releases up to 0.2 wrote. Only the keys differ from format 2.

Simulations of releases up to 0.10 also made different calls, and a checkpoint names tensors by call number.
In real elastic runs of releases up to 0.18, only `steps.csv` has the rows of workers that a checkpoint lacks.
Releases up to 0.20 saved a `Counter` or a `defaultdict` as a dict.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from typing import Any, Final

from psgdsim.base.io.row_file import Row
from psgdsim.base.state.containers import container_base, map_children, with_types_of
from psgdsim.base.types import Array

FORMER_FORMAT: Final = 1

FORMER_KEYS: Final = {
    "_average": "average",
    "_average_gradients": "average_gradients",
    "_base": "base",
    "_buffers": "buffers",
    "_channel": "channel",
    "_channels": "channels",
    "_copies": "copies",
    "_decoder": "decoder",
    "_decoder_memories": "uplink_decoders",
    "_decoders": "decoders",
    "_downlink_memory": "downlink",
    "_dropped": "dropped",
    "_encoder": "encoder",
    "_fresh": "fresh_opt_state",
    "_model": "model",
    "_momenta": "momenta",
    "_number": "number",
    "_parts": "fragments",
    "_residual": "residual",
    "_ride": "coder",
    "_roster": "workers",
    "_state": "state",
    "_synced": "synced",
    "_version": "version",
}
"""The keys that the states of built-in strategies had in format 1, and their present names."""

CURRENT_CALLS_KEY: Final = "fuses_steps"
"""The key that is true in the first rank's state if a simulation's calls have the current numbering."""


CURRENT_COLLECTIVES_KEY: Final = "has_meetings"
"""The key that marks a simulation's checkpoint from release 0.11 on."""

TIMELINE_BUDGET_KEY: Final = "has_timeline_budget"
"""The key that is true if a budget of events has chosen the collectives that sent messages, as from release 0.22 on."""


def has_former_collectives(first_rank: Mapping[str, Any]) -> bool:
    """Return whether a checkpoint is from before 0.11, when other collectives were computed without messages."""
    return CURRENT_COLLECTIVES_KEY not in first_rank


def has_former_calls(first_state: Mapping[str, Any]) -> bool:
    """Return whether the first rank's saved state is from a simulation with the old call numbering."""
    return not first_state.get(CURRENT_CALLS_KEY)


def with_present_keys(state: Any, like: Any) -> Any:
    """Return a plain state with the container types of the template `like`, and format-1 keys renamed.

    Example:
        >>> with_present_keys([{"_base": 1}, {"_base": 2}], [{"base": 0}, {"_base": 0}])
        [{'base': 1}, {'_base': 2}]
    """
    return with_types_of(_upgrade_state(state, like), like)


def _upgrade_state(state: Any, like: Any) -> Any:
    if type(state) is dict and isinstance(like, dict):
        # A user's strategy may still have a key that the built-in ones have given up.
        present = {old: new for old, new in FORMER_KEYS.items() if new in like and old not in like}
        state = {present.get(key, key): child for key, child in state.items()}
        if isinstance(like, Counter):
            state = Counter(state)
        elif isinstance(like, defaultdict):
            state = defaultdict(like.default_factory, state)
    return map_children(_upgrade_state, state, like) if container_base(state) else state


def with_wire_keys(entries: dict[str, Any]) -> dict[str, Any]:
    """Return a component's state under the keys used to copy the state to a new member.

    The keys of format 1 are used, because a frame's size and recorded checksum depend on the keys.
    """
    former = {new: old for old, new in FORMER_KEYS.items()}
    return {former.get(key, key): value for key, value in entries.items()}


def former_processes(steps: Mapping[str, Array], ranks: Mapping[int, Any]) -> list[list[Row]]:
    """Return the rows of `steps.csv` that the states of a checkpoint's ranks lack, process by process."""
    first_saved = {rank: saved["log"]["rows"][0]["step"] for rank, saved in ranks.items()}
    by_place = {(row["rank"], row["step"]): row for row in _columns_to_rows(steps)}
    processes: list[list[Row]] = []
    last = None
    for (rank, step), row in sorted(by_place.items()):
        if step < first_saved.get(rank, math.inf):
            if last is None or last["rank"] != rank or row["bytes"] < last["bytes"]:  # each process counts from 0
                processes.append([])
            processes[-1].append(row)
            last = row
    return processes


def _columns_to_rows(steps: Mapping[str, Array]) -> Iterator[Row]:
    for values in zip(*(column.tolist() for column in steps.values()), strict=True):
        yield {
            name: int(value) if name == "incarnation" else value
            for name, value in zip(steps, values, strict=True)
            if not (isinstance(value, float) and math.isnan(value))
        }
