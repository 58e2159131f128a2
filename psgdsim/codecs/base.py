"""The codec interface.

A codec consists of three pure, jittable functions, like optax's gradient transformations:

    init(like) -> state                                  the state of one encoder or decoder
    encode(update, state, key) -> (payload, state)       at the sender; the payload is what crosses the wire
    decode(payload, state, like) -> (update, state)      at the receiver

`update`, `like` and the result of `decode` are pytrees of float arrays with the same shapes and dtypes. A payload is a
pytree of arrays whose shapes and dtypes depend only on the shapes and dtypes of `like`, so the payload size is known in
advance. Encoder and decoder each keep their own state, created by `init`. `key` is a jax random key that differs in
every call.

Packing and reduction are optional:

    pack(payload, like) -> payload                       on the host, in numpy; array sizes may vary
    unpack(payload, like) -> payload                     the inverse of `pack`; validates its input
    reduction                                            how an all-reduce sums encoded updates (`Reduction`)

`on_host` makes a codec from a class in numpy or PyTorch. Such a codec is not compiled, and its shapes may vary.

A codec only encodes and decodes. The strategy decides which ranks send, receive and wait.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, Literal, NamedTuple, TypeVar

from psgdsim.base.errors import CodecError
from psgdsim.base.lazy import flatten_util, jax, np
from psgdsim.base.parts.registry import PartRegistry
from psgdsim.base.types import Payload, PyTree
from psgdsim.base.user_code.origins import remembers_call
from psgdsim.codecs.empty import passing_empty
from psgdsim.codecs.in_numpy import ravel, takes_numpy, taking_numpy
from psgdsim.codecs.other_names import CODEC_ALIASES

State = Any

T = TypeVar("T", bound=type)

DEFAULT_MOMENTUM: Final = 0.9
"""The momentum of a codec beside an optimizer that has none."""


class Carried(NamedTuple):
    """The arguments of `carry_over`, stored in the attribute `_carried` of the state's class."""

    private: Sequence[str] = ()
    counters: Sequence[str] = ()


def carry_over(*, private: Sequence[str] = (), counters: Sequence[str] = ()) -> Callable[[T], T]:
    """Return a decorator that marks the fields of a codec state's `NamedTuple` that survive member changes.

    In an elastic run, all other state then starts again from `init`, to match a new member's state.

    Args:
        private: the fields that a remaining sender keeps, such as a residual; `decode` must not depend on private
            fields.
        counters: the scalars that all ranks set to the run's step, so that no count of messages recurs.

    Raises:
        CodecError: the class has no such field.
    """

    def decorate(state: Any) -> Any:
        if unknown := {*private, *counters}.difference(getattr(state, "_fields", ())):
            raise CodecError(f"carry_over: expected fields of the NamedTuple {state.__name__}; got {sorted(unknown)}")
        state._carried = Carried(private, counters)  # noqa: SLF001 - no field can have this name
        return state

    return decorate


def has_momentum(field: str) -> Callable[[T], T]:
    """Return a decorator that marks the momentum field of a `NamedTuple` in a codec's state.

    The algorithm `direct` encodes a mean of decoded updates again. In the states of that second encoding the field is
    None, and the codec must then apply no momentum.

    Raises:
        CodecError: the class has no such field.
    """

    def decorate(state: Any) -> Any:
        if field not in getattr(state, "_fields", ()):
            raise CodecError(f"has_momentum: expected a field of the NamedTuple {state.__name__}; got {field!r}")
        state._momentum = field  # noqa: SLF001 - no field can have this name
        return state

    return decorate


def without_momentum(state: State) -> State:
    """Return a state with None in all fields that `has_momentum` names, including in inner codecs."""

    def clear_momentum(node: Any) -> Any:
        if not hasattr(node, "_momentum"):
            return node
        return node._make(map(without_momentum, node))._replace(**{node._momentum: None})  # noqa: SLF001

    return jax.tree.map(clear_momentum, state, is_leaf=lambda node: hasattr(node, "_momentum"))


@dataclass(frozen=True)
class Reduction:
    """A codec's protocol for all-reduce: one or more rounds, each of which sums one payload from every rank.

    Args:
        rounds: one function `(update, state, totals, key) -> payload` per round. Each function returns the rank's
            contribution, given the sums of the earlier rounds: a pytree of float arrays whose shapes depend only on the
            shapes of `update`.
        finish: `(update, state, totals, world_size) -> (sum of the updates as decoded, state)`, given the sums of all
            rounds.
        largest: the 0-based rounds that compute the elementwise maximum over all ranks instead of the sum; every rank
            sends these payloads to all others.
        max_ranks: the maximum number of ranks for which the sums are correct; None for no limit.
    """

    rounds: tuple[Callable[[PyTree, State, tuple[Payload, ...], jax.Array], Payload], ...]
    finish: Callable[[PyTree, State, tuple[Payload, ...], Any], tuple[PyTree, State]]
    largest: frozenset[int] = frozenset()
    max_ranks: int | None = None


@dataclass(frozen=True, kw_only=True)
class CodecFacts:
    """The properties that a codec declares about its method, for checks, warnings and plans.

    A factory declares only the properties that it adds. psgdsim queries inner codecs, passed as parameters, separately.

    Args:
        has_feedback: whether the codec adds the compression error to the next update. A run drops an
            `error_feedback` around or inside the codec, and refuses any other second feedback.
        sends_differences: whether the codec encodes the difference from the receiver's copy, which already includes the
            compression error, so that an inner codec must have no feedback.
        needs_matrices: whether the codec compresses vectors much less than matrices. A run warns if the model has few.
        rank_key: the factory's parameter that sets the rank of a low-rank approximation; `timed_as.scale_rank`
            multiplies this parameter.
        suits_state: whether the codec keeps variances positive, or can be configured to, so that a model may have
            `state: shared`.
        momentum: whether the codec sends a decaying `sum` or a running `mean` of the updates; None for neither. A run
            refuses a second momentum. If the factory's parameter `momentum` is null, it gets the optimizer's.
        is_quantizer: whether the codec rounds every value, so that a mean of decoded updates may be encoded again. With
            many workers, `algorithm: auto` then takes `direct`.
    """

    has_feedback: bool = False
    sends_differences: bool = False
    needs_matrices: bool = False
    rank_key: str | None = None
    suits_state: bool = False
    momentum: Literal["sum", "mean"] | None = None
    is_quantizer: bool = False


@dataclass(frozen=True)
class Codec:
    """A gradient codec: three pure functions that jax can compile.

    Args:
        init: `(like) -> state`, the initial state of an encoder or decoder.
        encode: `(update, state, key) -> (payload, state)`.
        decode: `(payload, state, like) -> (update, state)`.
        is_summable: whether payloads can be added leaf by leaf, so that an all-reduce needs no decoding.
        is_identity: whether payloads are the updates themselves.
        pack: turns a payload into arrays whose sizes may depend on the values (entropy coding), in numpy; None to send
            payloads unchanged.
        unpack: the inverse of `pack`; raises a `CodecError` for invalid input.
        reduction: how an all-reduce sums payloads that cannot just be added; None if unsupported.
        is_structured: whether the codec uses names or shapes of arrays and so needs the whole update. A wrapping codec
            passes this flag on.
        is_ragged: whether `pack` leaves out or hides floats, so that no other codec can encode the floats. A wrapping
            codec passes this flag on.
        is_oriented: whether the codec treats the last axis of an array as the output axis. Arrays that a model's
            `Layout` declares otherwise then reach the codec as matrices `(inputs, outputs)`. A wrapping codec passes
            this flag on.
        facts: the declared properties of the codec's method; see `CodecFacts`.
        is_on_host: whether the codec contains a codec from `on_host`. The functions then run uncompiled, and the shapes
            of payloads and states may vary. A wrapping codec passes this flag on.
    """

    init: Callable[[PyTree], State]
    encode: Callable[[PyTree, State, jax.Array], tuple[Payload, State]]
    decode: Callable[[Payload, State, PyTree], tuple[PyTree, State]]
    is_summable: bool = False
    is_identity: bool = False
    pack: Callable[[Payload, PyTree], Payload] | None = None
    unpack: Callable[[Payload, PyTree], Payload] | None = None
    reduction: Reduction | None = None
    is_structured: bool = False
    is_ragged: bool = False
    is_oriented: bool = False
    facts: CodecFacts = CodecFacts()
    is_on_host: bool = False

    @property
    def has_fixed_size(self) -> bool:
        """Whether the size of a message follows from the shapes of the update."""
        return self.pack is None and not self.is_on_host

    def declaring(self, **facts: Any) -> Codec:
        """Return this codec with fields of `CodecFacts` replaced, as in `codec.declaring(has_feedback=True)`."""
        return replace(self, facts=replace(self.facts, **facts))

    def wrapping(self, inner: Sequence[Codec]) -> Codec:
        """Return this codec with the flags of its inner codecs that decide which arrays they must get."""
        flags = ("is_structured", "is_oriented")
        lost = [flag for flag in flags if not getattr(self, flag) and any(getattr(codec, flag) for codec in inner)]
        return replace(self, **dict.fromkeys(lost, True)) if lost else self  # type: ignore[arg-type]


codecs = PartRegistry("codec", product=Codec, names=CODEC_ALIASES)
register_codec = codecs.register


@remembers_call
def stateless(
    encode: Callable[[PyTree, jax.Array], Payload],
    decode: Callable[[Payload, PyTree], PyTree],
    *,
    is_summable: bool = False,
    pack: Callable[[Payload, PyTree], Payload] | None = None,
    unpack: Callable[[Payload, PyTree], Payload] | None = None,
) -> Codec:
    """Create a stateless codec from an encode and a decode function.

    Args:
        encode: `(update, key) -> payload`.
        decode: `(payload, like) -> update`.
        is_summable: as in `Codec`.
        pack: as in `Codec`.
        unpack: as in `Codec`.

    Returns:
        A codec whose state is the empty tuple.
    """
    return Codec(
        init=lambda _like: (),
        encode=lambda update, state, key: (encode(update, key), state),
        decode=lambda payload, state, like: (decode(payload, like), state),
        is_summable=is_summable,
        pack=pack,
        unpack=unpack,
    )


@register_codec("leafwise")
def leafwise(codec: Codec) -> Codec:
    """Apply a codec to each array separately.

    Each array has its own codec state and random key.

    Wire size: the sum over the arrays.

    Args:
        codec: a codec that takes single arrays.

    Returns:
        A codec that takes pytrees; payload and state are lists in the order of the leaves.
    """
    inner, codec = codec, passing_empty(codec)

    def init(like: PyTree) -> State:
        return [codec.init(leaf) for leaf in jax.tree.leaves(like)]

    def encode(update: PyTree, state: State, key: jax.Array) -> tuple[Payload, State]:
        leaves = jax.tree.leaves(update)
        coded = [codec.encode(leaf, state[i], jax.random.fold_in(key, i)) for i, leaf in enumerate(leaves)]
        return [payload for payload, _ in coded], [after for _, after in coded]

    def decode(payload: Payload, state: State, like: PyTree) -> tuple[PyTree, State]:
        leaves, structure = jax.tree.flatten(like)
        decoded = [codec.decode(payload[i], state[i], leaf) for i, leaf in enumerate(leaves)]
        return jax.tree.unflatten(structure, [leaf for leaf, _ in decoded]), [after for _, after in decoded]

    of_trees = Codec(
        init,
        encode,
        decode,
        codec.is_summable,
        pack=_each_leaf(codec.pack),
        unpack=_each_leaf(codec.unpack),
        reduction=None if codec.reduction is None else _leafwise_reduction(codec.reduction),
        is_structured=codec.is_structured,
        is_ragged=codec.is_ragged,
        is_oriented=codec.is_oriented,
        facts=codec.facts,
        is_on_host=codec.is_on_host,
    )
    return taking_numpy(of_trees, like=inner)


def _each_leaf(function: Callable[[Payload, PyTree], Payload] | None) -> Callable[[Payload, PyTree], Payload] | None:
    """Return `pack` or `unpack` for lists of payloads, one per leaf."""
    if function is None:
        return None

    def each_leaf(payload: Payload, like: PyTree) -> Payload:
        leaves = jax.tree.leaves(like)
        if not isinstance(payload, list | tuple) or len(payload) != len(leaves):
            raise CodecError(f"payload: expected a list of {len(leaves)}, one per array of the update; got {payload!r}")
        return [function(part, leaf) for part, leaf in zip(payload, leaves, strict=True)]

    return each_leaf


def _leafwise_reduction(reduction: Reduction) -> Reduction:
    def each_leaf(start: Callable[..., Payload]) -> Callable[..., Payload]:
        def payloads(update: PyTree, state: State, totals: tuple[Payload, ...], key: jax.Array) -> Payload:
            return [
                start(leaf, state[i], tuple(total[i] for total in totals), jax.random.fold_in(key, i))
                for i, leaf in enumerate(jax.tree.leaves(update))
            ]

        return payloads

    def finish(update: PyTree, state: State, totals: tuple[Payload, ...], world_size: Any) -> tuple[PyTree, State]:
        leaves, structure = jax.tree.flatten(update)
        results = [
            reduction.finish(leaf, state[i], tuple(total[i] for total in totals), world_size)
            for i, leaf in enumerate(leaves)
        ]
        return jax.tree.unflatten(structure, [leaf for leaf, _ in results]), [after for _, after in results]

    return replace(reduction, rounds=tuple(each_leaf(start) for start in reduction.rounds), finish=finish)


@register_codec("flat")
def flat(codec: Codec) -> Codec:
    """Apply a codec to all arrays together, concatenated to one vector.

    All arrays of the model must have the same type.

    Wire size: that of the inner codec for the vector.

    Args:
        codec: a codec that takes one 1-D array.

    Returns:
        A codec that takes pytrees whose leaves share one dtype, concatenated in the order of the leaves.
    """
    inner, codec = codec, passing_empty(codec)
    in_numpy = takes_numpy(inner)

    def init(like: PyTree) -> State:
        return codec.init(ravel(like, in_numpy=in_numpy)[0])

    def encode(update: PyTree, state: State, key: jax.Array) -> tuple[Payload, State]:
        return codec.encode(ravel(update, in_numpy=in_numpy)[0], state, key)

    def decode(payload: Payload, state: State, like: PyTree) -> tuple[PyTree, State]:
        vector, unravel = ravel(like, in_numpy=in_numpy)
        decoded, state = codec.decode(payload, state, vector)
        return unravel(decoded), state

    of_trees = Codec(
        init,
        encode,
        decode,
        codec.is_summable,
        pack=_as_vector(codec.pack),
        unpack=_as_vector(codec.unpack),
        reduction=None if codec.reduction is None else _flat_reduction(codec.reduction),
        is_ragged=codec.is_ragged,
        facts=codec.facts,
        is_on_host=codec.is_on_host,
    )
    return taking_numpy(of_trees, like=inner)


def _as_vector(function: Callable[[Payload, PyTree], Payload] | None) -> Callable[[Payload, PyTree], Payload] | None:
    """Wrap `pack` or `unpack` to receive one vector as `like` instead of a tree."""
    if function is None:
        return None

    def as_vector(payload: Payload, like: PyTree) -> Payload:
        leaves = jax.tree.leaves(like)
        # A broadcast view of one zero: only its shape and dtype are used.
        vector = np.broadcast_to(np.zeros((), leaves[0].dtype), (sum(math.prod(leaf.shape) for leaf in leaves),))
        return function(payload, vector)

    return as_vector


def _flat_reduction(reduction: Reduction) -> Reduction:
    def as_vector(start: Callable[..., Payload]) -> Callable[..., Payload]:
        def payload(update: PyTree, state: State, totals: tuple[Payload, ...], key: jax.Array) -> Payload:
            return start(flatten_util.ravel_pytree(update)[0], state, totals, key)

        return payload

    def finish(update: PyTree, state: State, totals: tuple[Payload, ...], world_size: Any) -> tuple[PyTree, State]:
        vector, unravel = flatten_util.ravel_pytree(update)
        total, state = reduction.finish(vector, state, totals, world_size)
        return unravel(total), state

    return replace(reduction, rounds=tuple(as_vector(start) for start in reduction.rounds), finish=finish)
