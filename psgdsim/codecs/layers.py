"""A codec per layer."""

from __future__ import annotations

import fnmatch
from collections.abc import Callable
from typing import Annotated, Any, Final

from pydantic import Field

from psgdsim.base.arrays import trees
from psgdsim.base.errors import CodecError
from psgdsim.base.lazy import jax
from psgdsim.base.types import Payload, PyTree
from psgdsim.codecs.base import Codec, CodecFacts, register_codec

DEFAULT_PATTERN: Final = "default"
"""The pattern for arrays that match no other pattern."""


@register_codec("layers")
def layers(layers: Annotated[dict[str, Codec], Field(min_length=1)]) -> Codec:
    """Use different codecs for different arrays of the model.

    Patterns are matched against an array's whole name, such as `layers.0.weight`: `*` stands for any text, `?` for one
    letter, `[ab]` for one of these letters. The first match decides; `default` takes the rest. All arrays of one
    pattern go to the pattern's codec together: `top_k` sends the largest values across the arrays. In a scenario,
    `codec: {layers: {...}}` is short for `codec: {kind: layers, layers: {...}}`.

    Wire size: the sum over the codecs.

    Args:
        layers: a codec for each pattern.
    """
    patterns = {pattern: codec for pattern, codec in layers.items() if pattern != DEFAULT_PATTERN}
    if DEFAULT_PATTERN in layers:
        patterns[DEFAULT_PATTERN] = layers[DEFAULT_PATTERN]

    def init(like: PyTree) -> dict[str, Any]:
        parts = _split_by_pattern(like, patterns)
        unused = [pattern for pattern in patterns if pattern not in parts and pattern != DEFAULT_PATTERN]
        if unused:
            names = ", ".join(name.replace("/", ".") for name, _ in trees.named_leaves(like))
            raise CodecError(f"codec layers: no array is left for the pattern {unused[0]!r}; there are {names}")
        return {pattern: patterns[pattern].init(part) for pattern, part in parts.items()}

    def encode(update: PyTree, state: dict[str, Any], key: jax.Array) -> tuple[dict[str, Any], dict[str, Any]]:
        coded = {
            pattern: patterns[pattern].encode(part, state[pattern], jax.random.fold_in(key, i))
            for i, (pattern, part) in enumerate(_split_by_pattern(update, patterns).items())
        }
        return _firsts(coded), _seconds(coded)

    def decode(payload: dict[str, Any], state: dict[str, Any], like: PyTree) -> tuple[Any, dict[str, Any]]:
        decoded = {
            pattern: patterns[pattern].decode(payload[pattern], state[pattern], part)
            for pattern, part in _split_by_pattern(like, patterns).items()
        }
        remaining = {pattern: iter(leaves) for pattern, (leaves, _) in decoded.items()}
        leaves = [next(remaining[_matching_pattern(name, patterns)]) for name, _ in trees.named_leaves(like)]
        return jax.tree.unflatten(jax.tree.structure(like), leaves), _seconds(decoded)

    is_summable = all(codec.is_summable for codec in patterns.values())
    packs = {pattern: codec.pack for pattern, codec in patterns.items()}
    unpacks = {pattern: codec.unpack for pattern, codec in patterns.items()}
    pack, unpack = (_each_part(functions, patterns) for functions in (packs, unpacks))
    return Codec(
        init,
        encode,
        decode,
        is_summable,
        pack=pack,
        unpack=unpack,
        is_structured=True,
        is_ragged=any(codec.is_ragged for codec in patterns.values()),
        is_oriented=any(codec.is_oriented for codec in patterns.values()),
        facts=CodecFacts(suits_state=True),  # a pattern can give the state a codec of its own
        is_on_host=any(codec.is_on_host for codec in patterns.values()),
    )


def _split_by_pattern(tree: PyTree, patterns: dict[str, Codec]) -> dict[str, list[Any]]:
    """Return the leaves of each pattern."""
    parts: dict[str, list[Any]] = {}
    for name, leaf in trees.named_leaves(tree):
        parts.setdefault(_matching_pattern(name, patterns), []).append(leaf)
    return parts


def _each_part(
    functions: dict[str, Callable[[Payload, Any], Payload] | None], patterns: dict[str, Codec]
) -> Callable[[Payload, Any], Payload] | None:
    """Combine the `pack` or `unpack` functions of all patterns; return None if no codec has one."""
    if not any(functions.values()):
        return None

    def each_part(payload: Payload, like: PyTree) -> dict[str, Any]:
        parts = _split_by_pattern(like, patterns)
        if not isinstance(payload, dict) or set(payload) != set(parts):
            raise CodecError(f"payload: expected a dict of {', '.join(map(repr, parts))}; got {payload!r:.80}")
        return {
            pattern: (functions[pattern] or _pass_through)(payload[pattern], part) for pattern, part in parts.items()
        }

    return each_part


def _matching_pattern(name: str, patterns: dict[str, Codec]) -> str:
    """Return the first pattern that matches a leaf's name."""
    dotted = name.replace("/", ".")
    for pattern in patterns:
        if pattern == DEFAULT_PATTERN or fnmatch.fnmatchcase(dotted, pattern):
            return pattern
    raise CodecError(
        f"codec layers: no pattern matches the array {dotted!r}; expected one that does, or {DEFAULT_PATTERN!r}; "
        f"got {', '.join(map(repr, patterns))}"
    )


def _pass_through(payload: Payload, _like: PyTree) -> Any:
    return payload


def _firsts(pairs: dict[str, tuple[Any, Any]]) -> dict[str, Any]:
    return {name: first for name, (first, _) in pairs.items()}


def _seconds(pairs: dict[str, tuple[Any, Any]]) -> dict[str, Any]:
    return {name: second for name, (_, second) in pairs.items()}
