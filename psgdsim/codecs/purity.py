"""Find out whether a codec's results depend on more than its arguments.

In a compiled codec, Python's side effects happen only once, while jax traces it. A codec on the host would share a
global among all simulated ranks. The test is by behaviour: a second message must be computed as the first was. So a
cache passes, as does a count that nothing reads.
"""

from __future__ import annotations

from typing import Any, Final

from psgdsim.base.content import content_digest
from psgdsim.base.errors import CodecError
from psgdsim.base.lazy import jax, np
from psgdsim.base.types import PyTree
from psgdsim.codecs.base import Codec
from psgdsim.codecs.host import ON_HOST
from psgdsim.codecs.reach import Reach, Variable
from psgdsim.codecs.shapes import returned

OTHER_COUNTS: Final = (-1, 0, 10**9 + 7)
"""Values that are tried in place of a count: two around the start of every period, and one beyond any warm-up."""


def check_purity(codec: Codec, like: PyTree) -> None:
    """Raise `CodecError` if a codec draws from a generator, or changes a variable that it reads, outside its state.

    It must be called before anything else uses the codec, because a flag may change only once.
    """
    start = Reach(codec)
    if not start.has_own_code:
        return
    draws, first = start.draws(), _behaviour(codec, like)
    if first is None:  # `check_functions` reports the failure
        return
    if start.draws() != draws or any(start.changes()):
        _forget_traces()
    if (fault := _fault(codec, like, first, start)) is not None:
        start.undo()  # so that the next run is refused too
        _forget_traces()
        raise CodecError(_message(fault, is_on_host=codec.is_on_host))


def _forget_traces() -> None:
    """Make the user's own jitted functions run again."""
    jax.clear_caches()  # type: ignore[no-untyped-call]


def _fault(codec: Codec, like: PyTree, first: str, start: Reach) -> str | None:
    """Compute a second message; return a description of the codec's impurity, or None if it is pure."""

    def is_read(count: Variable, other: int) -> bool:
        with count.set_to(other):
            return _behaviour(codec, like) != first

    reach = Reach(codec)
    draws, second = reach.draws(), _behaviour(codec, like)
    if drawn := [name for name, state in reach.draws().items() if state != draws.get(name)]:
        return f"draws from {drawn[0]}"
    if second != first:
        changed = next(start.changes(), None)
    else:
        counts = [each for each in reach.changes() if type(each.value) in (int, float)]
        changed = next((count for count in counts if any(is_read(count, other) for other in OTHER_COUNTS)), None)
    if changed is not None:
        return f"changes the Python variable {changed.name!r}"
    return None if second == first else "draws unseeded random numbers, or has hidden state"


def _message(fault: str, *, is_on_host: bool) -> str:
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
    return f"it {fault}, but jax compiles it, so that happens once for all ranks and steps; {advice}; or, {ON_HOST}"


def _behaviour(codec: Codec, like: PyTree) -> str | None:
    """Hash the jaxpr of a first message, or the results of a codec on the host; return None on failure."""

    def message(update: PyTree, key: Any) -> Any:
        state = codec.init(update)
        payload, encoder = codec.encode(update, state, key)
        sums = None if codec.reduction is None else _reduced(codec, update, state, key)
        return payload, encoder, codec.decode(payload, state, update), sums

    try:
        if codec.is_on_host:
            found = returned(codec, like)
            return content_digest(_described(jax.tree.leaves((found.payload, found.update))))
        return content_digest(_described(jax.make_jaxpr(message)(like, jax.eval_shape(lambda: jax.random.key(0)))))
    except Exception:  # user code may raise anything, for example for a tracer that an earlier call has kept
        return None


def _reduced(codec: Codec, update: PyTree, state: Any, key: Any) -> Any:
    assert codec.reduction is not None
    totals: tuple[Any, ...] = ()
    for start in codec.reduction.rounds:
        totals += (start(update, state, totals, key),)
    return codec.reduction.finish(update, state, totals, 2)


def _described(value: Any) -> Any:
    """Return a jaxpr, or a part of a jaxpr, as nested tuples of text and bytes."""
    from jax.extend.core import Literal

    if hasattr(value, "eqns"):
        consts = getattr(value, "consts", ())
        value = getattr(value, "jaxpr", value)
        steps = [(each.primitive.name, each.invars, [*each.params.values()]) for each in value.eqns]
        return _described([consts, steps, value.outvars])
    if isinstance(value, list | tuple):
        return tuple(map(_described, value))
    if isinstance(value, Literal):
        return np.asarray(value.val).tobytes()
    if isinstance(value, jax.core.Tracer):
        return id(value)
    if isinstance(value, jax.Array) and jax.numpy.issubdtype(value.dtype, jax.dtypes.prng_key):
        value = jax.random.key_data(value)
    if hasattr(value, "__array__") and not isinstance(value, type):
        return np.asarray(value).tobytes()
    return repr(value) if isinstance(value, int | float | str) else str(getattr(value, "aval", ""))
