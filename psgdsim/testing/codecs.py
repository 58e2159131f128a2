"""Check that a codec satisfies the codec contract: `check_codec(my_codec())`."""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import Any, Final

from psgdsim.base.arrays import trees
from psgdsim.base.io.checkpoint import load, save
from psgdsim.base.lazy import jax, np
from psgdsim.codecs.base import Codec
from psgdsim.codecs.host import uncompiled
from psgdsim.codecs.purity import check_purity
from psgdsim.codecs.shapes import trace_codec
from psgdsim.core import wire

SUM_TOLERANCE: Final = 2**-6
"""The tolerance for sums of payloads, relative to the largest addends: a few bfloat16 rounding errors."""


def example_updates() -> list[Any]:
    """Return updates with edge-case shapes: a nested tree, a single value, an odd size."""
    generator = np.random.default_rng(0)
    tree = {
        "layers": [
            {"bias": generator.standard_normal(7), "weight": generator.standard_normal((5, 7))},
            {"bias": generator.standard_normal(()), "weight": generator.standard_normal((1, 1, 3))},
        ]
    }
    updates = [tree, generator.standard_normal(1), generator.standard_normal(1001)]

    return [jax.tree.map(lambda leaf: np.asarray(leaf, np.float32), update) for update in updates]


def check_codec(codec: Codec, updates: list[Any] | None = None, *, keeps_zero: bool = True) -> None:
    """Check that a codec satisfies the contract of `psgdsim.codecs.base`.

    For each update, the decoded update must have the same structure, shapes and dtypes. The payload's frame must have
    exactly the length that `wire.nbytes` computes from shapes, and both the payload and the output of `pack` must
    survive a round trip. The same key must give the same bits. States loaded from a checkpoint (`psgdsim.checkpoint`)
    must resume bit for bit. Zeros must decode to zeros, and each function must compile only once. With `is_summable`,
    the sum of two payloads must equal the payload of the sum, up to rounding.

    For the last update, jitted and eager calls must also give the same payload bits, and the same decoded values up to
    rounding. A codec on the host is not compiled, and the shapes of its payloads and states may vary.

    Args:
        codec: the codec.
        updates: pytrees of float32 arrays to try; `example_updates()` by default.
        keeps_zero: whether zeros must decode to zeros.

    Raises:
        AssertionError: a check fails; the message names the check and the update.
        CodecError: `init`, `encode` or `decode` fails, or does not return the expected pair; or the codec draws from
            a generator, or changes a Python variable, outside its state.
        TypeError: the argument is not a codec.

    Example:
        >>> from psgdsim.codecs import top_k
        >>> check_codec(top_k(ratio=0.1))
    """
    if not isinstance(codec, Codec):
        raise TypeError(f"expected a codec, as its factory returns it, such as top_k(ratio=0.1); got {codec!r}")
    examples = example_updates() if updates is None else updates
    check_purity(codec, examples[0])
    for update in examples:
        trace_codec(codec, update)
        jitted = _JittedCodec(codec, update)
        _check_steps(jitted)
        _check_wire(jitted)
        if codec.pack is not None or codec.unpack is not None:
            _check_pack(jitted)
        _check_resume(jitted)
        if keeps_zero:
            _check_zero(jitted)
        if codec.is_summable:
            _check_sum(jitted)
        _assert_law(jitted.num_traces <= 2, "what is called many times with the same shapes compiles once", update)
    if not codec.is_on_host:
        _check_eager(_JittedCodec(codec, examples[-1]))


class _JittedCodec:
    """A codec's functions, compiled for one update, with a trace counter.

    Attributes:
        codec: the codec.
        update: the update.
        initial_state: the initial state of an encoder or decoder.
        num_traces: how often `encode` and `decode` have been traced.
    """

    def __init__(self, codec: Codec, update: Any) -> None:
        self.codec, self.update, self.num_traces = codec, update, 0
        if codec.is_on_host:
            self._encode, self._decode = uncompiled(codec.encode), uncompiled(codec.decode)
        else:
            self._encode, self._decode = (
                jax.jit(self._count_traces(codec.encode)),
                jax.jit(self._count_traces(codec.decode)),
            )
        self.initial_state = jax.jit(codec.init)(update)

    def _count_traces(self, function: Any) -> Any:
        def call(*arguments: Any) -> Any:
            self.num_traces += 1
            return function(*arguments)

        return call

    def encode(self, update: Any = None, state: Any = None, seed: int = 0) -> tuple[Any, Any]:
        """Encode the update, or another with the same shapes; the state defaults to the initial one."""
        update = self.update if update is None else update
        state = self.initial_state if state is None else state
        return self._encode(update, state, jax.random.key(seed))  # type: ignore[no-any-return]

    def decode(self, payload: Any, state: Any = None) -> tuple[Any, Any]:
        """Decode a payload; the state defaults to the initial one."""
        return self._decode(payload, self.initial_state if state is None else state, self.update)  # type: ignore[no-any-return]


def _same_bits(a: Any, b: Any) -> bool:
    structures: list[Any] = [jax.tree.structure(a), jax.tree.structure(b)]
    if structures[0] != structures[1]:
        return False
    pairs = zip(map(np.asarray, jax.tree.leaves(a)), map(np.asarray, jax.tree.leaves(b)), strict=True)
    return all(x.dtype == y.dtype and x.shape == y.shape and x.tobytes() == y.tobytes() for x, y in pairs)


def _shapes_and_dtypes(tree: Any) -> Any:
    return jax.tree.map(lambda leaf: (np.shape(leaf), str(getattr(leaf, "dtype", type(leaf).__name__))), tree)


def _assert_law(holds: bool, law: str, update: Any) -> None:  # noqa: FBT001 - reads as a sentence at the call
    if not holds:
        raise AssertionError(f"codec breaks the law that {law}, for an update of shapes {_shapes_and_dtypes(update)}")


def _check_steps(jitted: _JittedCodec) -> None:
    """Encode and decode three times, carrying the states forward."""
    update, start = jitted.update, jitted.initial_state
    encoder = decoder = start
    for seed in range(3):
        payload, encoder = jitted.encode(state=encoder, seed=seed)
        decoded, decoder = jitted.decode(payload, decoder)
        if not jitted.codec.is_on_host:
            _assert_law(
                _shapes_and_dtypes(encoder) == _shapes_and_dtypes(start), "the encoder's state keeps its shapes", update
            )
            _assert_law(
                _shapes_and_dtypes(decoder) == _shapes_and_dtypes(start), "the decoder's state keeps its shapes", update
            )
        is_like = _shapes_and_dtypes(decoded) == _shapes_and_dtypes(update)
        _assert_law(is_like, "what is decoded has the tree, shapes and dtypes of the update", update)
    first, again = (jitted.encode()[0] for _ in range(2))
    _assert_law(_same_bits(first, again), "the same update, state and key give the same payload", update)


def _check_wire(jitted: _JittedCodec) -> None:
    codec, update = jitted.codec, jitted.update
    sent = trees.to_host(jitted.encode()[0])
    expected = (
        sent if codec.is_on_host else jax.eval_shape(codec.encode, update, jitted.initial_state, jax.random.key(0))[0]
    )
    frame = wire.pack(sent)
    _assert_law(wire.nbytes(expected) == len(frame), "the size of a frame is known from shapes alone", update)
    _, received = wire.unpack_frame(frame)
    _assert_law(_same_bits(sent, received), "a payload crosses the wire bit for bit", update)
    local, remote = (jitted.decode(payload)[0] for payload in (sent, received))
    _assert_law(_same_bits(local, remote), "what crossed the wire decodes as what did not", update)


def _check_pack(jitted: _JittedCodec) -> None:
    codec, update = jitted.codec, jitted.update
    _assert_law(codec.pack is not None and codec.unpack is not None, "`pack` and `unpack` come together", update)
    payload = trees.to_host(jitted.encode()[0])
    packed: Any = codec.pack and codec.pack(payload, update)
    _, received = wire.unpack_frame(wire.pack(packed))
    unpacked = codec.unpack and codec.unpack(received, update)
    _assert_law(_same_bits(payload, unpacked), "`unpack` gives back what was packed", update)


def _check_resume(jitted: _JittedCodec) -> None:
    """Save both states after two steps, and compare resuming from the file with an uninterrupted run."""
    states, _ = _run_two_steps(jitted, (jitted.initial_state, jitted.initial_state), 0)
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / "states.safetensors"
        save(file, states)
        loaded = load(file, states if jitted.codec.is_on_host else (jitted.initial_state, jitted.initial_state)).tree
    _assert_law(_same_bits(states, loaded), "states come back from a checkpoint bit for bit", jitted.update)
    continued, outputs = _run_two_steps(jitted, states, 2)
    resumed, resumed_outputs = _run_two_steps(jitted, loaded, 2)
    is_same = _same_bits((continued, outputs), (resumed, resumed_outputs))
    _assert_law(is_same, "resuming from a checkpoint gives the same bits as an uninterrupted run", jitted.update)


def _run_two_steps(jitted: _JittedCodec, states: tuple[Any, Any], first_seed: int) -> tuple[tuple[Any, Any], list[Any]]:
    """Run two more steps; return the encoder and decoder states, and each packed payload and decoded update."""
    codec, outputs = jitted.codec, []
    for seed in (first_seed, first_seed + 1):
        payload, encoder = jitted.encode(state=states[0], seed=seed)
        sent = trees.to_host(payload)
        packed = sent if codec.pack is None else codec.pack(sent, jitted.update)
        received = packed if codec.unpack is None else codec.unpack(packed, jitted.update)
        decoded, decoder = jitted.decode(received, states[1])
        states = encoder, decoder
        outputs.append((packed, decoded))
    return states, outputs


def _check_zero(jitted: _JittedCodec) -> None:
    payload, _ = jitted.encode(jax.tree.map(np.zeros_like, jitted.update))
    decoded, _ = jitted.decode(payload)
    is_zero = all(not np.any(leaf) for leaf in jax.tree.leaves(decoded))
    _assert_law(is_zero, "zeros decode to zeros", jitted.update)


def _check_eager(jitted: _JittedCodec) -> None:
    """Compare jitted with eager execution."""
    codec, update = jitted.codec, jitted.update
    plain, _ = codec.encode(update, jitted.initial_state, jax.random.key(0))
    _assert_law(_same_bits(plain, jitted.encode()[0]), "jitted and plain encode give the same bits", update)
    decoded = codec.decode(plain, jitted.initial_state, update)[0], jitted.decode(plain)[0]
    pairs = zip(*map(jax.tree.leaves, decoded), strict=True)
    is_close = all(np.allclose(a, b, rtol=1e-6, atol=1e-6 * np.max(np.abs(a), initial=0)) for a, b in pairs)
    _assert_law(is_close, "jitted and plain decode give the same values", update)


def _check_sum(jitted: _JittedCodec) -> None:
    generator = np.random.default_rng(1)
    other = jax.tree.map(lambda leaf: generator.standard_normal(leaf.shape).astype(leaf.dtype), jitted.update)
    both = jax.tree.map(lambda a, b: a + b, jitted.update, other)
    payloads = [jitted.encode(update)[0] for update in (jitted.update, other, both)]
    coded = [[np.asarray(leaf, np.float64) for leaf in jax.tree.leaves(payload)] for payload in payloads]
    holds = all(
        np.abs(a + b - total).max(initial=0.0) <= SUM_TOLERANCE * (np.abs(a) + np.abs(b)).max(initial=0.0)
        for a, b, total in zip(*coded, strict=True)
    )
    _assert_law(holds, "payloads may be added (is_summable): the sum of two is the payload of the sum", jitted.update)
