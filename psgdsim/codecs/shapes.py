"""Shapes and dtypes of a codec's outputs, found by tracing; a codec on the host encodes an example instead."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from psgdsim.base.arrays import trees
from psgdsim.base.errors import CodecError, error_location
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.types import Payload, PyTree
from psgdsim.codecs.base import Codec
from psgdsim.codecs.host import ON_HOST_ADVICE, uncompiled

_TRACING_ERROR_WORDS: Final = ("Tracer", "Concret", "JAX arrays are immutable")
"""Words in the errors of code that needs an array's values, or changes them in place."""


def payload_shapes(codec: Codec, like: PyTree) -> Any:
    """Return the shapes and dtypes of a codec's payload before `pack`, as a pytree, for updates shaped as `like`."""
    leaves, structure = jax.tree.flatten(like)
    # jax may treat two dtypes as one, depending on its configuration.
    kinds = tuple((leaf.shape, jax.dtypes.canonicalize_dtype(leaf.dtype)) for leaf in leaves)
    return _payload_shapes(codec, structure, kinds)


@functools.lru_cache(maxsize=64)
def _payload_shapes(codec: Codec, structure: Any, kinds: tuple[tuple[Any, Any], ...]) -> Any:
    """Trace the encoder; the result is cached per codec, tree structure, shapes and dtypes."""

    def encode(update: PyTree) -> Any:
        return codec.encode(update, codec.init(update), jax.random.key(0))[0]

    like = structure.unflatten(jax.ShapeDtypeStruct(*kind) for kind in kinds)  # type: ignore[no-untyped-call]
    if not codec.is_on_host:
        return jax.eval_shape(encode, like)
    with jax.ensure_compile_time_eval():
        arrays = jax.tree.map(np.asarray, encode(_example_update(like)))
        return jax.tree.map(
            lambda leaf: trees.shape_struct(leaf.shape, leaf.dtype) if leaf.dtype.kind != "U" else None, arrays
        )


def encoder_nbytes(codec: Codec, like: PyTree) -> int:
    """Return the size of the state that encoding changes [byte]; 0 for a codec on the host, which cannot be traced."""

    def changed_state(update: PyTree) -> list[Any]:
        state = codec.init(update)
        unchanged = set(map(id, jax.tree.leaves(state)))
        _, after = codec.encode(update, state, jax.random.key(0))
        return [leaf for leaf in jax.tree.leaves(after) if id(leaf) not in unchanged]

    return 0 if codec.is_on_host else trees.tree_nbytes(jax.eval_shape(changed_state, like))


def _example_update(like: PyTree) -> Any:
    """Return an update of Gaussian values."""
    generator = np.random.default_rng(0)
    return jax.tree.map(lambda leaf: jnp.asarray(generator.standard_normal(leaf.shape, np.float32), leaf.dtype), like)


def clear_shape_cache() -> None:
    """Empty the cache of `payload_shapes`, after a change of a variable that a codec reads."""
    _payload_shapes.cache_clear()


def has_only_floats(codec: Codec, like: PyTree) -> bool:
    """Return whether a codec's payloads for updates shaped as `like` contain only floats."""
    return all(
        jax.numpy.issubdtype(leaf.dtype, jax.numpy.inexact) for leaf in jax.tree.leaves(payload_shapes(codec, like))
    )


def size_ratio(codec: Codec, like: PyTree) -> float:
    """Return the payload size before `pack`, divided by the size of an update shaped as `like`."""
    sent, whole = (trees.tree_nbytes(tree) for tree in (payload_shapes(codec, like), like))
    return float(sent / whole) if whole else 0.0


class CodecOutputs(NamedTuple):
    """The shapes and dtypes that a codec's functions return for an update."""

    state: Any
    payload: Payload
    encoder: Any
    update: PyTree
    decoder: Any


def trace_codec(codec: Codec, like: PyTree) -> CodecOutputs:
    """Trace a codec's `init`, `encode` and `decode` in sequence, for updates shaped as `like`.

    A codec on the host is called with an example, and the result holds concrete values.

    Raises:
        CodecError: a function fails, or does not return a required pair; the message names the function.
    """
    call = functools.partial(_trace_or_call, is_on_host=codec.is_on_host)
    if codec.is_on_host:
        like, key = _example_update(like), jax.random.key(0)
    else:
        key = jax.eval_shape(lambda: jax.random.key(0))  # a concrete key would initialise jax's backend
    state = call("init", codec.init, like)
    payload, encoder = _check_pair("encode", "(payload, state)", call("encode", codec.encode, like, state, key))
    decoded = _check_pair("decode", "(update, state)", call("decode", codec.decode, payload, state, like))
    return CodecOutputs(state, payload, encoder, *decoded)


def check_functions(codec: Codec, like: PyTree) -> None:
    """Check with `trace_codec` that a codec supports updates shaped as `like`.

    Raises:
        CodecError: a function fails or returns the wrong structure; the message names the function.
    """
    outputs = trace_codec(codec, like)
    ends = ("encode returns a state of", outputs.encoder), ("decode returns a state of", outputs.decoder)
    states = [] if codec.is_on_host else [(*end, outputs.state) for end in ends]
    for prefix, tree, expected in (*states, ("it decodes to", outputs.update, like)):
        got, wanted = trees.shapes(tree), trees.shapes(expected)
        if got != wanted:
            raise CodecError(f"{prefix} {got}; expected the shapes and dtypes that were given, {wanted}")


def _check_pair(name: str, expected: str, pair: Any) -> tuple[Any, Any]:
    if not isinstance(pair, tuple) or len(pair) != 2:
        raise CodecError(f"{name} returns {type(pair).__name__}; expected {expected}")
    return pair


def _trace_or_call(name: str, function: Callable[..., Any], *arguments: Any, is_on_host: bool) -> Any:
    try:
        return uncompiled(function)(*arguments) if is_on_host else jax.eval_shape(function, *arguments)
    except CodecError:
        raise
    except Exception as error:  # user code may raise anything
        message = f"{type(error).__name__}: {error}".splitlines()[0]
        raise CodecError(f"{name} fails: {message}{error_location(error)}{_tracing_hint(message)}") from None


def _tracing_hint(message: str) -> str:
    """Return advice if numpy or PyTorch has refused one of the tracers with which jax compiles."""
    is_refused = "TracerArrayConversionError" in message or ("Tracer" in message and "Tensor" in message)
    if is_refused:
        return f"; jax compiles a codec, so write it with jax.numpy, not with numpy or PyTorch; or, {ON_HOST_ADVICE}"
    return f"; jax compiles a codec: {ON_HOST_ADVICE}" if any(word in message for word in _TRACING_ERROR_WORDS) else ""
