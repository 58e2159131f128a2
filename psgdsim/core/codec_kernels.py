"""The kernels with which a program applies a codec at both ends of one direction, uplink or downlink."""

from __future__ import annotations

import functools
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, Final, Literal

from psgdsim.base import rng
from psgdsim.base.arrays import trees
from psgdsim.base.errors import CodecError
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.types import Key, Payload, PyTree
from psgdsim.base.xla.host_arrays import fetch
from psgdsim.base.xla.jit import cached_jit, lazy_jit
from psgdsim.codecs.base import Codec
from psgdsim.codecs.host import uncompiled
from psgdsim.codecs.in_numpy import takes_numpy
from psgdsim.codecs.shapes import payload_shapes
from psgdsim.core.codec_times import TimedFunction
from psgdsim.core.node import Kernel
from psgdsim.core.postprocessors import Postprocessor, UpdateContext

TOO_LARGE: Final = -1
"""The mark of a finite update whose encoded payload is not finite."""

OnNonfinite = Literal["fail", "skip"] | None

SKIP_ADVICE: Final = ", or leave out such updates with on_nonfinite: skip"
"""The end of an error message that suggests `on_nonfinite: skip`."""

TIMED_DECODE_ARGS: Final = (0, 2)
"""The `decode` arguments whose bytes take time: the payload and the update. The state is mostly the sender's."""

UPLINK: Final = "codec"
"""The name of the random stream for encoding gradients."""

DOWNLINK: Final = "downlink codec"
"""The name of the random stream for encoding a server's replies."""

_NUM_KEYS_AHEAD: Final = 64
"""A codec in numpy gets its keys for this many steps from one call of jax."""


@dataclass(frozen=True)
class CodecKernels:
    """The kernels that encode and decode the updates of one direction, uplink or downlink.

    Args:
        purpose: the name of the random stream that supplies the codec's keys.
        on_nonfinite: how to handle an update that contains NaN or infinity, or that overflows the codec. `fail` ends
            the run; `skip` encodes zeros instead; None ends the run unless the codec is the identity.
        postprocessors: applied in this order to each update before encoding.
        is_whole: whether whole models are encoded. A model cannot be skipped, because zeros would be a different model.
    """

    codec: Codec
    seed: int
    purpose: str
    on_nonfinite: OnNonfinite = None
    postprocessors: tuple[Postprocessor, ...] = ()
    is_whole: bool = False

    @cached_property
    def whole(self) -> CodecKernels:
        """The same kernels for encoding whole models."""
        return replace(self, is_whole=True)

    @property
    def has_guard(self) -> bool:
        """Whether updates are checked for non-finite values."""
        return not self.codec.is_identity or self.on_nonfinite == "fail" or self._skips_nonfinite

    @property
    def _skips_nonfinite(self) -> bool:
        return self.on_nonfinite == "skip" and not self.is_whole

    def _timed_arguments(self) -> tuple[int, ...] | None:
        return () if self.codec.is_identity else None

    def _timed(
        self, function: Callable[..., Any], proxy: Callable[..., Any] | None = None, first: int = 0
    ) -> Callable[..., Any]:
        """Return a kernel's function with what `codec_seconds` needs to know of it."""
        if proxy is None and not self.codec.is_on_host:
            return function
        return TimedFunction(function, proxy or function, first, is_traceable=not self.codec.is_on_host)

    @cached_property
    def init(self) -> Kernel:
        """`(like) -> state`: the initial state of an encoder or decoder."""
        init = TimedFunction(cached_jit(self.codec, self.codec.init), lambda _like: ())  # it is no part of a step
        return Kernel("init_codec", init, "codec", timed=self._timed_arguments())

    @cached_property
    def encode(self) -> Kernel:
        """`(update, state, rank, step) -> (payload, state)`; the random key is derived from rank and step."""
        kernel = self._encode_kernel()
        if not self.postprocessors:
            return kernel

        def postprocess_and(encode: Callable[..., Any], update: PyTree, state: Any, rank: int, step: int) -> Any:
            def key(purpose: str, *numbers: int) -> Any:
                base = rng.key(self.seed, purpose + self.purpose.removeprefix(UPLINK), *numbers)
                return jax.random.fold_in(jax.random.fold_in(base, rank), step)

            for postprocessor in self.postprocessors:
                update = postprocessor(update, UpdateContext(key, step, self.is_whole))
            return encode(update, state, rank, step)

        def postprocessed(function: Callable[..., Any]) -> Callable[..., Any]:
            return lambda update, state, rank, step: postprocess_and(function, update, state, rank, step)

        encode = postprocessed(kernel.function)
        if isinstance(kernel.function, TimedFunction):  # packing cannot be traced, so a proxy is timed
            encode = replace(kernel.function, function=encode, timing_proxy=postprocessed(kernel.function.timing_proxy))
        name = " and ".join([*dict.fromkeys(hook.name for hook in self.postprocessors), "encode"])
        return replace(kernel, name=name, function=encode, forwards=None, on_host=None, is_postprocessing=True)

    def _encode_kernel(self) -> Kernel:
        @functools.cache
        def base() -> Any:
            with jax.ensure_compile_time_eval():
                return rng.key(self.seed, self.purpose)

        encode = self._host_encoder() if self.codec.is_on_host else self._compiled_encoder()
        pack = self.codec.pack

        def encode_at(update: PyTree, state: Any, rank: int, step: int) -> Any:
            payload, new_state, mark = encode(update, state, base(), rank, step)
            return (payload, new_state), mark

        def encode_packed(update: PyTree, state: Any, rank: int, step: int) -> Any:
            assert pack is not None  # it needs concrete values, so a simulation calls this without tracing it
            (payload, new_state), mark = encode_at(update, state, rank, step)
            return (pack(trees.to_host(payload), update), new_state), mark

        def forward(update: PyTree, state: Any, _rank: int, _step: int) -> Any:
            return update, state

        if not self.has_guard:
            return Kernel("encode", forward, "codec", forwards=(0, 1), on_host=forward, timed=())
        function = self._timed(encode_at) if pack is None else self._timed(encode_packed, encode_at)
        return Kernel("encode", function, "codec", judge=self._deferred_check, timed=self._timed_arguments())

    def _compiled_encoder(self) -> Callable[..., Any]:
        def encode(update: PyTree, state: Any, key: Key, rank: int, step: int) -> tuple[Any, Any, Any]:
            key = _message_key(key, rank, step)
            update, mark = self._mark_nonfinite(update)
            payload, new_state = self.codec.encode(update, state, key)
            too_large = _has_nonfinite(payload) & (mark == 0)
            if self._skips_nonfinite:
                blank = self.codec.encode(jax.tree.map(lambda leaf: 0 * leaf, update), state, key)
                payload, new_state = _select_tree(too_large, blank, (payload, new_state))
            return payload, new_state, jax.numpy.where(too_large, TOO_LARGE, mark)

        return cached_jit(self.codec, encode, self._skips_nonfinite)

    def _host_encoder(self) -> Callable[..., Any]:
        in_numpy = takes_numpy(self.codec)
        key_of = _KeyData() if in_numpy else _MESSAGE_KEY
        marked = cached_jit(self.codec, self._mark_nonfinite, self._skips_nonfinite)

        def encode(key: Key, update: PyTree, state: Any, rank: int, step: int) -> tuple[Any, Any, Any]:
            key, mark = key_of(key, rank, step), 0
            if not _is_finite(update):
                update, mark = marked(update)
                if not self._skips_nonfinite:  # the run ends, and must not blame the user's code for failing at NaN
                    update = jax.tree.map(jnp.ones_like, update)
            payload, new_state = self.codec.encode(update, state, key)
            if not mark and not _is_finite(payload):
                mark = TOO_LARGE
                if self._skips_nonfinite:
                    payload, new_state = self.codec.encode(jax.tree.map(jnp.zeros_like, update), state, key)
            return payload, new_state, np.array(mark, np.int32)

        def converting(update: PyTree, state: Any, key: Key, rank: int, step: int) -> Any:
            return uncompiled(functools.partial(encode, key), in_numpy=in_numpy)(update, state, rank, step)

        return converting

    @cached_property
    def guard(self) -> Kernel:
        """`(update, rank, step) -> update`: check an update as `encode` does, for updates encoded another way."""
        marked = cached_jit(self.codec, self._mark_nonfinite, self._skips_nonfinite)

        def judge(update: PyTree, rank: int, step: int) -> Callable[[Any], bool]:
            return self._deferred_check(update, None, rank, step)

        return Kernel("guard", lambda update, _rank, _step: marked(update), judge=judge)

    def _mark_nonfinite(self, update: PyTree) -> tuple[Any, Any]:
        """Return the update to encode, and the 1-based index of the first non-finite leaf (0: none)."""
        is_nonfinite = jnp.stack([~jnp.isfinite(leaf).all() for leaf in jax.tree.leaves(update)])
        mark = jnp.where(is_nonfinite.any(), 1 + jnp.argmax(is_nonfinite), 0)
        if self._skips_nonfinite:
            update = jax.tree.map(lambda leaf: jnp.where(mark == 0, leaf, 0), update)
        return update, mark

    def _deferred_check(self, update: PyTree, _state: Any, rank: int, step: int) -> Callable[[Any], bool]:
        """Return the deferred check of an update's mark, which raises if the update must not be used."""
        structure: Any = jax.tree.structure(update)

        def check(mark: Any) -> bool:
            code = int(mark)
            if code and not self._skips_nonfinite:
                names = [name for name, _ in trees.named_leaves(structure.unflatten(range(structure.num_leaves)))]
                fault = self._overflow_message() if code == TOO_LARGE else self._nonfinite_message(names[code - 1])
                raise CodecError(f"rank {rank}, step {step}: {fault}")
            return code != 0

        return check

    def _overflow_message(self) -> str:
        return (
            f"the {'model' if self.is_whole else 'update'} has values that are too large for the codec, which makes "
            f"NaN or infinity of them; choose another codec{'' if self.is_whole else SKIP_ADVICE}"
        )

    def _nonfinite_message(self, leaf: str) -> str:
        return (
            f"the {'model' if self.is_whole else 'update'} of {leaf} has NaN or infinity in it; lower "
            f"optimizer.learning_rate{'' if self.on_nonfinite == 'skip' else SKIP_ADVICE}"
        )

    @cached_property
    def decode(self) -> Kernel:
        """`(payload, state, like) -> (update, state)`.

        Raises `CodecError` if the payload's shapes differ from the codec's output shapes.
        """

        def decode(payload: Payload, state: Any, like: PyTree) -> tuple[Any, Any]:
            if not self.codec.is_on_host:
                self._check_payload(payload, like)
            update, new_state = self.codec.decode(payload, state, like)
            _check_decoded(update, like)
            return update, new_state

        if self.codec.is_on_host:
            decode = _with_zero_template(uncompiled(decode, in_numpy=takes_numpy(self.codec)))
        else:
            decode = cached_jit(self.codec, decode)
        unpack = self.codec.unpack
        if unpack is None:
            if not self.codec.is_identity:
                template: Any = "unread" if self.codec.is_on_host else True
                return Kernel("decode", self._timed(decode), "codec", timed=TIMED_DECODE_ARGS, has_template=template)

            def forward(payload: Payload, state: Any, like: PyTree) -> Any:
                return (payload, state) if _have_same_types(payload, like) else NotImplemented

            return Kernel("decode", decode, "codec", forwards=(0, 1), on_host=forward, timed=())

        def decode_packed(payload: Payload, state: Any, like: PyTree) -> tuple[Any, Any]:
            return decode(unpack(trees.to_host(payload), like), state, like)

        def decode_blank(state: Any, like: PyTree) -> tuple[Any, Any]:
            blank = jax.tree.map(lambda leaf: jnp.zeros(leaf.shape, leaf.dtype), payload_shapes(self.codec, like))
            return decode(blank, state, like), like  # with `like`, the result is not taken for a constant

        return Kernel("decode", self._timed(decode_packed, decode_blank, first=1), "codec", timed=TIMED_DECODE_ARGS)

    def _check_payload(self, payload: Payload, like: PyTree) -> None:
        """Raise unless a payload has this codec's structure and shapes; free after compilation."""
        expected = payload_shapes(self.codec, like)
        structures = [str(jax.tree.structure(tree)) for tree in (payload, expected)]
        if structures[0] != structures[1]:
            raise CodecError(f"a payload has the structure {structures[0]}; expected {structures[1]}")
        if trees.shapes(payload) != trees.shapes(expected):
            raise CodecError(f"a payload has {trees.shapes(payload)}; expected {trees.shapes(expected)}")


def _message_key(key: Key, rank: Any, step: Any) -> Any:
    return jax.random.fold_in(jax.random.fold_in(key, rank), step)


_MESSAGE_KEY: Final = lazy_jit(_message_key)


@lazy_jit
def _key_data_of_steps(key: Key, rank: int, steps: Any) -> Any:
    return jax.random.key_data(jax.vmap(_message_key, (None, None, 0))(key, rank, steps))


class _KeyData:
    """`_message_key` of one base key, as numpy's array of the key's data."""

    def __init__(self) -> None:
        self._latest: dict[int, tuple[int, Any]] = {}  # by rank: a first step, and the keys from there on

    def __call__(self, key: Key, rank: int, step: int) -> Any:
        rank, place = int(rank), int(step) % _NUM_KEYS_AHEAD
        first = int(step) - place
        if rank not in self._latest or self._latest[rank][0] != first:
            steps = (first + np.arange(_NUM_KEYS_AHEAD)).astype(np.uint32)
            self._latest[rank] = first, fetch(_key_data_of_steps(key, rank, steps))
        return self._latest[rank][1][place]


def _check_decoded(update: PyTree, like: PyTree) -> None:
    if trees.type_signature(update) == trees.type_signature(like):  # quicker than by names
        return
    got, expected = trees.shapes(update), trees.shapes(like)
    if got != expected:
        raise CodecError(f"the codec decodes to {got}; expected the shapes and dtypes of the update, {expected}")


def _have_same_types(tree: Any, other: Any) -> bool:
    """Return whether two pytrees have the same structure, shapes and dtypes."""
    leaves, others = jax.tree.leaves(tree), jax.tree.leaves(other)
    structure: Any = jax.tree.structure(tree)
    return bool(structure == jax.tree.structure(other)) and all(
        (leaf.shape, leaf.dtype) == (like.shape, like.dtype) for leaf, like in zip(leaves, others, strict=True)
    )


def _has_nonfinite(payload: Payload) -> Any:
    """Return whether a payload contains a non-finite float."""
    floats = [leaf for leaf in jax.tree.leaves(payload) if jnp.issubdtype(leaf.dtype, jnp.floating)]
    return jnp.any(jnp.stack([~jnp.isfinite(leaf).all() for leaf in floats])) if floats else jnp.bool_(False)


def _with_zero_template(decode: Callable[..., Any]) -> Callable[..., Any]:
    """Return a decoder that cannot read the template, so that all receivers of a message get the same result."""

    def zeros(leaf: Any) -> Any:
        return np.zeros(leaf.shape, leaf.dtype)

    return lambda payload, state, like: decode(payload, state, jax.tree.map(zeros, like))


def _is_finite(payload: Payload) -> bool:
    """Return whether a payload has only finite floats; jax would compile this for each new shape."""
    arrays = map(fetch, jax.tree.leaves(payload))
    return all(np.isfinite(array).all() for array in arrays if _is_float(array.dtype))


@functools.cache
def _is_float(dtype: Any) -> bool:
    return bool(jnp.issubdtype(dtype, jnp.floating))


def _select_tree(is_first: Any, first: Any, second: Any) -> Any:
    """Select one of two pytrees with the same shapes."""
    return jax.tree.map(lambda a, b: jax.numpy.where(is_first, a, b), first, second)
