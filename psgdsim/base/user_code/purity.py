"""Find out whether a user's function depends on more than its arguments.

In a compiled function, Python's side effects happen only once, during tracing. State in Python is also lost when a run
resumes, and is shared by all simulated ranks. The test is by behaviour: a second call must do what the first did. So a
cache passes, as does a count that nothing reads.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import ImpureFunctionError
from psgdsim.base.lazy import jax
from psgdsim.base.user_code.content_hash import content_digest
from psgdsim.base.user_code.reach import ReachableState, ReachableVariable
from psgdsim.base.xla.jaxprs import describe_jaxpr

PROBE_COUNTS: Final = (-1, 0, 10**9 + 7)
"""Values that are tried in place of a count: two around the start of every period, and one beyond any warm-up."""

PROBE_LENGTH: Final = 10_007
"""The entries that are added to a growing list, to see whether its length matters in later calls."""

COMPILED_ONCE: Final = "but jax compiles it, so that happens once for all ranks and steps"

Behaviour = Callable[[], Any]
"""Calls the user's code, each time with equal arguments, and returns a result that `content_digest` can hash."""


class CodeImpurity(NamedTuple):
    """The way in which a function depends on more than its arguments; `text` continues a sentence about it."""

    text: str
    is_draw: bool


class PurityRule(NamedTuple):
    """The error message for one kind of function, in parts.

    Attributes:
        subject: the function, as the user knows it.
        harm: what an impurity would do.
        state_advice: the line to write in place of Python state.
        draw_advice: the line to write in place of a random generator.
    """

    subject: str
    harm: str
    state_advice: str
    draw_advice: str

    def message(self, impurity: CodeImpurity) -> str:
        """Return the error message for an impurity."""
        advice = self.draw_advice if impurity.is_draw else self.state_advice
        return f"{self.subject} {impurity.text}, {self.harm}; {advice}"

    def check(self, root: object, behaviour: Behaviour, *, is_compiled: bool = False) -> None:
        """Raise `ImpureFunctionError` if `find_impurity` finds one."""
        if (impurity := find_impurity(root, behaviour, is_compiled=is_compiled)) is not None:
            raise ImpureFunctionError(self.message(impurity))


def traced_behaviour(call: Callable[..., Any], *arguments: Any) -> Any:
    """Return the operations of a call as plain data; the arguments need only have shapes."""
    # A new function each time, because jax caches traces by function.
    return describe_jaxpr(jax.make_jaxpr(lambda *traced: call(*traced))(*arguments))  # noqa: PLW0108


def find_impurity(root: object, behaviour: Behaviour, *, is_compiled: bool = False) -> CodeImpurity | None:
    """Call the user's code several times, and then undo its assignments to variables.

    Call this function before anything else uses the code, because a flag may change only once.

    Args:
        root: the user's functions, or objects that refer to them.
        behaviour: makes the call.
        is_compiled: whether the code may contain jitted functions, which hide their effects after the first call.

    Returns:
        None if the code is pure, is psgdsim's own, or fails at once; its real call reports that failure.
    """
    start = ReachableState(root)
    if not start.has_user_code:
        return None
    draws, first = start.generator_digests(), _digest_or_none(behaviour)
    has_effects = start.generator_digests() != draws or any(start.changed_variables())
    if is_compiled and has_effects:
        _clear_jit_caches()
    impurity = None if first is None else _compare_with_first(root, behaviour, first, start)
    start.undo()
    if is_compiled and impurity is not None:  # so that the next run is refused too
        _clear_jit_caches()
    return impurity


def _clear_jit_caches() -> None:
    """Make the user's own jitted functions run again."""
    jax.clear_caches()  # type: ignore[no-untyped-call]


def _compare_with_first(root: object, behaviour: Behaviour, first: str, start: ReachableState) -> CodeImpurity | None:
    def is_read(variable: ReachableVariable) -> bool:
        changes = [variable.set_to(probe) for probe in PROBE_COUNTS if type(variable.value) in (int, float)]
        for change in [*changes, *([variable.repeated(PROBE_LENGTH)] if variable.is_in_list else [])]:
            with change:
                if _digest_or_none(behaviour) != first:
                    return True
        return False

    current = ReachableState(root)
    draws, second = current.generator_digests(), _digest_or_none(behaviour)
    if drawn := [name for name, state in current.generator_digests().items() if state != draws.get(name)]:
        return CodeImpurity(f"draws from {drawn[0]}", is_draw=True)
    if second != first:
        changed = next(start.changed_variables(), None)
    else:
        changed = next(filter(is_read, list(current.changed_variables())), None)
    if changed is not None:
        return CodeImpurity(f"changes the Python variable {changed.name!r}", is_draw=False)
    if second != first and (name := start.changed_array()) is not None:
        return CodeImpurity(f"changes the Python variable {name!r}", is_draw=False)
    return None if second == first else CodeImpurity("draws unseeded random numbers, or has hidden state", is_draw=True)


def _digest_or_none(behaviour: Behaviour) -> str | None:
    try:
        return content_digest(behaviour())
    except Exception:  # user code may raise anything, for example for a tracer that an earlier call has kept
        return None
