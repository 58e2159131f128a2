"""The conversions of saved arrays that need today's arrays as a template, and so wait until a model is built."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

from psgdsim._version import is_older_version
from psgdsim.base.arrays.layout import matrix_shape, to_matrix
from psgdsim.base.lazy import jax, np
from psgdsim.base.output.log import warn
from psgdsim.base.state.containers import container_base, map_children
from psgdsim.runs.migrate.releases import first_release

RELEASE_KEY: Final = "release"
"""In a rank's saved entries, the release that began the run, if the state may not fit today's program."""

_RENAMED_KEYS: Final = {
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
"""The keys in the states of built-in strategies in format 1, up to 0.2, and their present names."""


def program_state(saved: Mapping[str, Any], like: Any, origins: Mapping[str, Any]) -> Any:
    """Return the program's state in a real rank's saved entries.

    Args:
        saved: the entries.
        like: the program's initial state.
        origins: as in `PreparedModelInfo`.
    """
    if RELEASE_KEY not in saved:
        return saved["state"]
    state = _with_positions(saved.get("step", 0), saved["state"], like)
    state = _with_adam_counts(state, like)
    state = _with_one_feedback(state, like)
    state = _counted_from(origins, state)
    return _fit(saved[RELEASE_KEY], state, like)


def _with_one_feedback(state: Any, like: Any) -> Any:
    """Drop the residual of an `error_feedback` that repeats another; up to 0.27, both acted."""
    if not container_base(state):
        return state
    is_feedback = isinstance(state, tuple) and len(state) == 3  # the residual, and the inner codec's two states
    if is_feedback and like is not None and _leaf_shapes(state) != _leaf_shapes(like):
        inner = _with_one_feedback(state[1], like)
        if _leaf_shapes(inner) == _leaf_shapes(like):
            return inner
    return map_children(_with_one_feedback, state, like)


def _leaf_shapes(state: Any) -> list[tuple[int, ...]]:
    return [np.shape(leaf) for leaf in jax.tree.leaves(state)]


def _counted_from(origins: Mapping[str, Any], state: Any) -> Any:
    """Replace each large integer buffer by its change; up to 0.27, the state had the buffer's value."""
    if not (origins and container_base(state)):
        return state
    state = map_children(lambda child, _like: _counted_from(origins, child), state)
    for name, origin in origins.items():
        old_name = name.rpartition(".")[0]
        if isinstance(state, dict) and old_name in state:
            state[name] = np.asarray(state.pop(old_name) - origin.astype(np.float32))
    return state


def _with_adam_counts(state: Any, like: Any) -> Any:
    """Give each array Adam's count of steps; up to 0.27, a PyTorch model with unused parameters had one for all."""
    if not container_base(state):
        return state
    if getattr(like, "_fields", None) != ("count", "mu", "nu"):
        return map_children(_with_adam_counts, state, like)
    count, *moments = state
    is_shared = isinstance(like.count, dict) and not isinstance(count, dict)
    return (dict.fromkeys(like.count, count), *moments) if is_shared else state


def _with_positions(step: int, state: Any, like: Any) -> Any:
    """Add the workers' positions in their data, which no server saved up to 0.27; the run's step is their mean."""
    if type(state) is tuple and type(like) is tuple and state and like:  # an aggregation rule's state may follow
        return _with_positions(step, state[0], like[0]), *state[1:]
    if _has_positions(like) and not _has_positions(state):
        return {"server": state, "positions": [step] * len(like["positions"])}
    return state


def _has_positions(state: Any) -> bool:
    return type(state) is dict and state.keys() == {"server", "positions"}


def _fit(release: str, state: Any, like: Any) -> Any:
    if not container_base(state):
        return _widened(state, like) if is_older_version(release, "0.5") else state
    if type(state) is dict and is_older_version(release, "0.3"):
        state = _with_renamed_keys(state, like if isinstance(like, dict) else {})
    if type(state) is dict and isinstance(like, dict) and is_older_version(release, "0.23"):
        state = _with_model_state_of(state, like)
    if is_older_version(release, "0.4"):
        state = _with_todays_layout(state, like)
    return map_children(partial(_fit, release), state, like)


def _with_renamed_keys(state: dict[Any, Any], like: dict[Any, Any]) -> dict[Any, Any]:
    """Rename the keys of format 1, except those that a user's strategy or model still has."""
    return {key if key in like else _RENAMED_KEYS.get(key, key): child for key, child in state.items()}


def _with_model_state_of(arrays: dict[Any, Any], like: dict[Any, Any]) -> dict[Any, Any]:
    """Return named arrays with the running means that `like` has, and no others.

    Up to 0.22, a server that must not average running means kept none. Up to 0.3, it kept those of local layers too.
    """
    initial = {name: array for name, array in like.items() if _is_model_state(name)}
    kept = {name: array for name, array in arrays.items() if name in initial or not _is_model_state(name)}
    completed = initial | kept
    return completed if completed.keys() == like.keys() else arrays  # otherwise these are not a model's arrays


def _is_model_state(name: object) -> bool:
    return isinstance(name, str) and name.startswith("state/")


def _with_todays_layout(state: Any, like: Any) -> Any:
    """Convert a container with an array for each of a PyTorch model's; up to 0.3, the last axis counted as outputs."""
    if type(state) not in (dict, list) or type(like) is not type(state) or len(state) != len(like):
        return state
    pairs = zip(state, like, strict=True) if type(state) is list else ((state[key], like.get(key)) for key in state)
    if any(_is_unoriented(array, wanted) and array.shape != wanted.shape for array, wanted in pairs):
        # Then the square matrices have the other layout too.
        return map_children(_oriented, state, like)
    return map_children(_with_todays_factor, state, like) if type(state) is list else state


def _is_unoriented(array: Any, wanted: Any) -> bool:
    """Whether an array, such as Muon's momentum, has its outputs first, and is wanted as a matrix with them last."""
    return getattr(array, "ndim", 0) > 1 and matrix_shape(array.shape, 0) == getattr(wanted, "shape", None)


def _oriented(array: Any, wanted: Any) -> Any:
    return to_matrix(array, 0) if _is_unoriented(array, wanted) else array


def _with_todays_factor(factor: Any, initial: Any) -> Any:
    """Start PowerSGD's iteration again for a matrix that has other sides today."""
    has_other_sides = _is_factor(factor) and _is_factor(initial) and np.shape(factor) != np.shape(initial)
    return initial if has_other_sides else factor


def _is_factor(state: Any) -> bool:
    """Whether a state is a matrix, or the empty one of an array that PowerSGD sends whole."""
    return not state if isinstance(state, tuple) else getattr(state, "ndim", None) == 2


def _widened(array: Any, like: Any) -> Any:
    """Convert a new head to float32; up to 0.4, it had the 16 bits of the pretrained model."""
    is_narrow = str(getattr(array, "dtype", "")) in ("bfloat16", "float16")
    return array.astype(like.dtype) if is_narrow and getattr(like, "dtype", None) == "float32" else array


def upgrade_params(
    folder: Path, params: dict[str, Any], like: Any, origins: Mapping[str, Any]
) -> tuple[dict[str, Any], Any]:
    """Return a run's final parameters by name, and the part of the model's arrays `like` that they must match."""
    release, params = first_release(folder), _counted_from(origins, params)
    if not (is_older_version(release, "0.23") and isinstance(like, dict)):
        return params, like
    if any(map(_is_model_state, like)) and not any(map(_is_model_state, params)):
        warn("personal-models", f"{folder}: psgdsim {release} kept no running means of this run; they are recomputed")
        like = {name: array for name, array in like.items() if not _is_model_state(name)}
    if is_older_version(release, "0.5"):
        params = {name: _widened(array, like.get(name)) for name, array in params.items()}
    return params, like
