"""Arrays too small to benefit from a codec, whose scales, seeds or tables would outweigh the values."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from psgdsim.base.errors import CodecError
from psgdsim.base.types import Key, Payload, PyTree
from psgdsim.codecs.base import Codec, Reduction, leafwise, register_codec
from psgdsim.codecs.shapes import size_ratio


@register_codec("unless_larger")
def unless_larger(codec: Codec) -> Codec:
    """Apply a codec to each array separately, but send arrays that it would enlarge unchanged.

    Both ends can tell from the shapes which arrays are sent unchanged, so no flag is sent. If a codec's size depends on
    the values, the size before entropy coding is used.

    Wire size: for each array the smaller of the raw size and the encoded size.

    Args:
        codec: encodes the other arrays.
    """

    def either(coded: Callable[..., Any] | None, plain: Callable[..., Any], place: int) -> Any:
        """Return a function that calls `plain` or `coded`, depending on the size of the argument at index `place`."""

        def call(*arguments: Any) -> Any:
            like = arguments[place]
            chosen: Any = plain if size_ratio(codec, like) > 1 else coded
            return chosen(*arguments)

        return coded and call

    return leafwise(
        replace(
            codec,
            init=either(codec.init, lambda _like: (), 0),
            encode=either(codec.encode, lambda update, state, _key: (update, state), 0),
            decode=either(codec.decode, lambda payload, state, like: (_checked(payload, like), state), 2),
            pack=either(codec.pack, _checked, 1),
            unpack=either(codec.unpack, _checked, 1),
            reduction=codec.reduction and _reduction(codec.reduction, either),
        )
    )


def _reduction(reduction: Reduction, either: Callable[..., Any]) -> Reduction:
    """Return a reduction that sends small arrays unchanged in the first summing round."""
    first = min(set(range(len(reduction.rounds))) - reduction.largest)

    def addend(update: PyTree, _state: Any, totals: tuple[Any, ...], _key: Key) -> Any:
        return update if len(totals) == first else update.reshape(-1)[:0]

    finish = either(reduction.finish, lambda _update, state, totals, _world_size: (totals[first], state), 0)
    return replace(reduction, rounds=tuple(either(round_fn, addend, 0) for round_fn in reduction.rounds), finish=finish)


def _checked(payload: Payload, like: PyTree) -> Any:
    if getattr(payload, "shape", None) != like.shape:
        raise CodecError(f"a payload is truncated or damaged: expected shape {list(like.shape)}; got {payload!r:.60}")
    return payload
