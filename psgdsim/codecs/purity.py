"""Refuse a codec whose results depend on more than its arguments."""

from __future__ import annotations

from typing import Any, Final

from psgdsim.base.errors import CodecError
from psgdsim.base.lazy import jax
from psgdsim.base.types import PyTree
from psgdsim.base.user_code.purity import COMPILED_ONCE, PurityRule, find_impurity, traced_behaviour
from psgdsim.base.xla.jaxprs import describe_jaxpr
from psgdsim.codecs.base import Codec
from psgdsim.codecs.host import ON_HOST_ADVICE
from psgdsim.codecs.shapes import trace_codec

_KEEP_IN_ATTRIBUTES: Final = "keep state in attributes of the object that on_host creates, as in self.residual"

_HOST_RULE: Final = PurityRule(
    "it",
    "so a simulation would differ from a real run",
    _KEEP_IN_ATTRIBUTES,
    f"draw from the global generators, as in np.random.rand(), or {_KEEP_IN_ATTRIBUTES}",
)
_COMPILED_RULE: Final = PurityRule(
    "it",
    COMPILED_ONCE,
    f"keep it in the state of Codec(init, encode, decode); or, {ON_HOST_ADVICE}",
    f"draw from encode's key, as in jax.random.uniform(key, shape); or, {ON_HOST_ADVICE}",
)


def check_purity(codec: Codec, like: PyTree) -> None:
    """Raise `CodecError` if a codec uses a generator, or changes and reads a variable, outside its state.

    Call this function before anything else uses the codec, because a flag may change only once.
    """
    functions = codec.init, codec.encode, codec.decode, codec.reduction
    if (impurity := find_impurity(functions, lambda: _first_message(codec, like), is_compiled=True)) is not None:
        raise CodecError((_HOST_RULE if codec.is_on_host else _COMPILED_RULE).message(impurity))


def _first_message(codec: Codec, like: PyTree) -> Any:
    """Return the operations of a first message, or the results of a codec on the host."""

    def message(update: PyTree, key: Any) -> Any:
        state = codec.init(update)
        payload, encoder = codec.encode(update, state, key)
        sums = None if codec.reduction is None else _run_reduction(codec, update, state, key)
        return payload, encoder, codec.decode(payload, state, update), sums

    if codec.is_on_host:
        outputs = trace_codec(codec, like)
        return describe_jaxpr(jax.tree.leaves((outputs.payload, outputs.update)))
    return traced_behaviour(message, like, jax.eval_shape(lambda: jax.random.key(0)))


def _run_reduction(codec: Codec, update: PyTree, state: Any, key: Any) -> Any:
    assert codec.reduction is not None
    totals: tuple[Any, ...] = ()
    for round_fn in codec.reduction.rounds:
        totals += (round_fn(update, state, totals, key),)
    return codec.reduction.finish(update, state, totals, 2)
