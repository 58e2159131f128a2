"""The transfer of a program's state into the next view, or to another worker."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any, Final

from psgdsim.base.arrays.trees import shape_struct
from psgdsim.base.lazy import jax, np
from psgdsim.base.state.containers import container_base, map_children, with_types_of
from psgdsim.base.state.serialiser import from_outline, to_outline
from psgdsim.base.types import Payload
from psgdsim.codecs.base import Carried

RESET: Final = "start anew"
"""In a state, the placeholder for a part that takes its initial value."""

NUM_STATE_PARTS: Final = 8
"""Messages per state transfer, so that a state may exceed a frame; fixed, as both `timed_as` models send the state."""

_PADDING_KEY: Final = "array of padding"
_OUTLINE: Final = "outline of a container"


def fill_resets(state: Any, initial: Any) -> Any:
    """Return `state` in new containers of the types in `initial`, with initial values in place of `RESET`.

    Example:
        >>> fill_resets({"step": 7, "codec": RESET}, {"step": 0, "codec": [0.0]})
        {'step': 7, 'codec': [0.0]}
    """
    return with_types_of(_replace_resets(state, initial), initial)


def _replace_resets(state: Any, initial: Any) -> Any:
    if container_base(state):
        return map_children(_replace_resets, state, initial)
    return initial if isinstance(state, str) and state == RESET else state


def apply_carry_over(initial: Any, previous: Any, step: int) -> Any:
    """Return an initial state with the fields that the codecs declare with `carry_over`.

    Args:
        initial: a program's initial state.
        previous: this worker's state before the members changed; None for a new member.
        step: the step after which the members changed.
    """
    if not container_base(initial):
        return initial
    state = map_children(lambda child, own_child: apply_carry_over(child, own_child, step), initial, previous)
    if not hasattr(initial, "_fields"):
        return state
    private, counters = getattr(initial, "_carried", Carried())
    carried = {} if previous is None else {name: getattr(previous, name) for name in private}
    counts = {name: np.asarray(step, getattr(initial, name).dtype) for name in counters}
    return state._replace(**carried, **counts)


def pack_state(state: Any, padding: int = 0) -> list[Payload]:
    """Return a state as `NUM_STATE_PARTS` payloads. An array that occurs several times, like the model, is sent once.

    A state without values may have `padding` [byte], which only adds transfer time.
    """
    plain, arrays = to_outline(state)
    names: dict[int, str] = {}
    skeleton = from_outline(plain, [names.setdefault(id(array), f"array {len(names)}") for array in arrays])
    by_size = sorted({names[id(array)]: array for array in arrays}.items(), key=lambda pair: -math.prod(pair[1].shape))
    parts = [dict(by_size[i::NUM_STATE_PARTS]) for i in range(NUM_STATE_PARTS)]
    if padding:
        parts[-1][_PADDING_KEY] = shape_struct((padding,), np.uint8)
    return [(None if i else _to_wire_tree(skeleton), part) for i, part in enumerate(parts)]


def padding_nbytes(payloads: Sequence[Payload]) -> int:
    """Return the padding that `pack_state` was given [byte]."""
    return sum(part[_PADDING_KEY].size for _, part in payloads if _PADDING_KEY in part)


def unpack_state(payloads: Sequence[Payload]) -> Any:
    """Return the state that `pack_state` was given, with plain tuples for named ones."""
    arrays = {name: array for _, part in payloads for name, array in part.items()}
    return _from_wire_tree(jax.tree.map(lambda leaf: arrays.get(leaf, leaf), payloads[0][0]))


def _to_wire_tree(tree: Any, _: None = None) -> Any:
    """Substitute an outline for each container that a frame cannot carry."""
    has_text_keys = type(tree) is dict and all(type(key) is str for key in tree)
    if has_text_keys or type(tree) in (list, tuple):
        return map_children(_to_wire_tree, tree)
    return {_OUTLINE: to_outline(tree)[0]} if container_base(tree) else tree


def _from_wire_tree(tree: Any, _: None = None) -> Any:
    if type(tree) is dict and _OUTLINE in tree:
        return from_outline(tree[_OUTLINE], ())
    return map_children(_from_wire_tree, tree) if container_base(tree) else tree
