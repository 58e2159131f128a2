"""Call a user's plain Python so that it gives the same result in every process, run and resume."""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from typing import Any, Final

from psgdsim.base.lazy import np
from psgdsim.base.randomness.factory_rng import seeded_if_imported
from psgdsim.base.randomness.generators import generator_state, set_generator_state
from psgdsim.base.user_code.purity import PurityRule
from psgdsim.base.user_code.reach import ReachableState
from psgdsim.base.user_code.sources import is_built_in

_HARM: Final = "so the result would depend on earlier calls and on the mode"
_STATE_ADVICE: Final = "compute the result from the arguments alone"
_DRAW_ADVICE: Final = "draw from the global generators, as in np.random.rand(), which follow the scenario's seed"

_KEPT_LOADS: Final = ContextVar[list[Any] | None]("kept_loads", default=None)
_GIVEN_LOADS: Final = ContextVar[list[Any] | None]("given_loads", default=None)


@contextlib.contextmanager
def repeatable_draws(function: object, seed: int, purpose: str) -> Iterator[None]:
    """Seed the global generators for a block; afterwards, rewind them and the generators that a function refers to."""
    states = [(generator, generator_state(generator)) for generator in ReachableState(function).generators]
    try:
        with seeded_if_imported(seed, purpose):
            yield
    finally:
        for generator, state in states:
            set_generator_state(generator, state)


def stateless_rule(subject: str) -> PurityRule:
    """Return the rule for a function that has `repeatable_draws`."""
    return PurityRule(subject, _HARM, _STATE_ADVICE, _DRAW_ADVICE)


def call_loader(subject: str, root: object, load: Callable[[], Any]) -> Any:
    """Return the result of a slow call; check its purity only if it has changed a number that `root` refers to."""
    if given := _GIVEN_LOADS.get():
        return given.pop(0)
    before = ReachableState(root)
    result = load()
    if any(type(variable.value) in (int, float) for variable in before.changed_variables()):
        stateless_rule(subject).check(root, load)
    if (kept := _KEPT_LOADS.get()) is not None:
        kept.append(result)
    return result


def keeping_loads(results: list[Any]) -> contextlib.AbstractContextManager[None]:
    """Within a block, append each result of `call_loader` to a list."""
    return _setting(_KEPT_LOADS, results)


def reusing_loads(results: Sequence[Any]) -> contextlib.AbstractContextManager[None]:
    """Within a block, answer the first calls of `call_loader` with these results."""
    return _setting(_GIVEN_LOADS, list(results))


@contextlib.contextmanager
def _setting(variable: ContextVar[list[Any] | None], value: list[Any]) -> Iterator[None]:
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)


class RepeatableFunction:
    """A function that every process of a run calls for itself, such as a partition; equal calls give equal results.

    Each call has `repeatable_draws`. The first raises `ImpureFunctionError` if two equal calls differ anyway.

    Args:
        subject: the function's name in errors, and the purpose of its random numbers.
        seed: the scenario's seed.
        function: psgdsim's own functions are simply called.
    """

    def __init__(self, subject: str, seed: int, function: Callable[..., Any]) -> None:
        self._subject, self._seed, self._function = subject, seed, function
        self._is_checked = False

    def __call__(self, *arguments: Any) -> Any:
        """Return the function's result."""
        if is_built_in(self._function):
            return self._function(*arguments)
        if not self._is_checked:
            stateless_rule(self._subject).check(self._function, lambda: self._call(*map(_copy_if_mutable, arguments)))
            self._is_checked = True
        return self._call(*arguments)

    def _call(self, *arguments: Any) -> Any:
        with repeatable_draws(self._function, self._seed, self._subject):
            return self._function(*arguments)


def _copy_if_mutable(argument: Any) -> Any:
    return copy.deepcopy(argument) if isinstance(argument, np.ndarray | np.random.Generator) else argument
