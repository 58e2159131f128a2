"""Find out whether a codec's results depend on more than its arguments.

In a compiled codec, Python's side effects happen only once, during tracing. A codec on the host would share a
global among all simulated ranks. The test is by behaviour: a second message must be computed as the first was. So a
cache passes, as does a count that nothing reads.
"""

from __future__ import annotations

from typing import Any, Final

from psgdsim.base.errors import CodecError
from psgdsim.base.lazy import jax, np
from psgdsim.base.types import PyTree
from psgdsim.base.user_code.content_hash import content_digest
from psgdsim.codecs.base import Codec
from psgdsim.codecs.host import ON_HOST_ADVICE
from psgdsim.codecs.reach import ReachableState, ReachableVariable
from psgdsim.codecs.shapes import trace_codec

PROBE_COUNTS: Final = (-1, 0, 10**9 + 7)
"""Values that are tried in place of a count: two around the start of every period, and one beyond any warm-up."""


def check_purity(codec: Codec, like: PyTree) -> None:
    """Raise `CodecError` if a codec uses a generator, or changes and reads a variable, outside its state.

    Call this function before anything else uses the codec, because a flag may change only once.
    """
    start = ReachableState(codec)
    if not start.has_user_code:
        return
    draws, first = start.generator_digests(), _behaviour_digest(codec, like)
    if first is None:  # `check_functions` reports the failure
        return
    if start.generator_digests() != draws or any(start.changed_variables()):
        _clear_jit_caches()
    if (fault := _find_impurity(codec, like, first, start)) is not None:
        start.undo()  # so that the next run is refused too
        _clear_jit_caches()
        raise CodecError(_impurity_message(fault, is_on_host=codec.is_on_host))


def _clear_jit_caches() -> None:
    """Make the user's own jitted functions run again."""
    jax.clear_caches()  # type: ignore[no-untyped-call]


def _find_impurity(codec: Codec, like: PyTree, first: str, start: ReachableState) -> str | None:
    """Compute a second message; return a description of the codec's impurity, or None for a pure codec."""

    def is_read(count: ReachableVariable, probe: int) -> bool:
        with count.set_to(probe):
            return _behaviour_digest(codec, like) != first

    current = ReachableState(codec)
    draws, second = current.generator_digests(), _behaviour_digest(codec, like)
    if drawn := [name for name, state in current.generator_digests().items() if state != draws.get(name)]:
        return f"draws from {drawn[0]}"
    if second != first:
        changed = next(start.changed_variables(), None)
    else:
        counts = [variable for variable in current.changed_variables() if type(variable.value) in (int, float)]
        changed = next((count for count in counts if any(is_read(count, probe) for probe in PROBE_COUNTS)), None)
    if changed is not None:
        return f"changes the Python variable {changed.name!r}"
    return None if second == first else "draws unseeded random numbers, or has hidden state"


def _impurity_message(fault: str, *, is_on_host: bool) -> str:
    is_draw = fault.startswith("draws")
    if is_on_host:
        advice = "draw from the global generators, as in np.random.rand(), or " if is_draw else ""
        return (
            f"it {fault}, so a simulation would differ from a real run; {advice}keep state in attributes of the "
            "object that on_host creates, as in self.residual"
        )
    advice = "keep it in the state of Codec(init, encode, decode)"
    if is_draw:
        advice = "draw from encode's key, as in jax.random.uniform(key, shape)"
    return (
        f"it {fault}, but jax compiles it, so that happens once for all ranks and steps; {advice}; or, {ON_HOST_ADVICE}"
    )


def _behaviour_digest(codec: Codec, like: PyTree) -> str | None:
    """Hash the jaxpr of a first message, or the results of a codec on the host; return None on failure."""

    def message(update: PyTree, key: Any) -> Any:
        state = codec.init(update)
        payload, encoder = codec.encode(update, state, key)
        sums = None if codec.reduction is None else _run_reduction(codec, update, state, key)
        return payload, encoder, codec.decode(payload, state, update), sums

    try:
        if codec.is_on_host:
            outputs = trace_codec(codec, like)
            return content_digest(_describe_jaxpr(jax.tree.leaves((outputs.payload, outputs.update))))
        return content_digest(_describe_jaxpr(jax.make_jaxpr(message)(like, jax.eval_shape(lambda: jax.random.key(0)))))
    except Exception:  # user code may raise anything, for example for a tracer that an earlier call has kept
        return None


def _run_reduction(codec: Codec, update: PyTree, state: Any, key: Any) -> Any:
    assert codec.reduction is not None
    totals: tuple[Any, ...] = ()
    for round_fn in codec.reduction.rounds:
        totals += (round_fn(update, state, totals, key),)
    return codec.reduction.finish(update, state, totals, 2)


def _describe_jaxpr(value: Any) -> Any:
    """Return a jaxpr, or a part of a jaxpr, as nested tuples of text and bytes."""
    from jax.extend.core import Literal

    if hasattr(value, "eqns"):
        consts = getattr(value, "consts", ())
        value = getattr(value, "jaxpr", value)
        steps = [(eqn.primitive.name, eqn.invars, [*eqn.params.values()]) for eqn in value.eqns]
        return _describe_jaxpr([consts, steps, value.outvars])
    if isinstance(value, list | tuple):
        return tuple(map(_describe_jaxpr, value))
    if isinstance(value, Literal):
        return np.asarray(value.val).tobytes()
    if isinstance(value, jax.core.Tracer):
        return id(value)
    if isinstance(value, jax.Array) and jax.numpy.issubdtype(value.dtype, jax.dtypes.prng_key):
        value = jax.random.key_data(value)
    if hasattr(value, "__array__") and not isinstance(value, type):
        return np.asarray(value).tobytes()
    return repr(value) if isinstance(value, int | float | str) else str(getattr(value, "aval", ""))
