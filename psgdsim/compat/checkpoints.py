"""Run checkpoints in format 1, which releases up to 0.2 wrote. They differ from format 2 only in their keys."""

from __future__ import annotations

from typing import Any, Final

from psgdsim.base.io.treedef import named_like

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


def with_present_keys(state: Any, like: Any) -> Any:
    """Return a plain state with the types of the template `like`, and with its keys where the state has former ones."""
    return named_like(state, like, FORMER_KEYS)


def with_wire_keys(entries: dict[str, Any]) -> dict[str, Any]:
    """Return a component's state under the keys with which it is copied to a new member.

    They are its former keys, because the size of a frame and its checksum in a record depend on them.
    """
    former = {new: old for old, new in FORMER_KEYS.items()}
    return {former.get(key, key): value for key, value in entries.items()}
