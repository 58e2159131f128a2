"""Program components whose state persists across steps, so that a run can be checkpointed and resumed."""

from __future__ import annotations

from typing import Any, ClassVar


class Stateful:
    """A program component that keeps state from one step to the next.

    Attributes:
        kept: the names of the attributes that hold the state: values, plain data, `Stateful` components, or lists of
            these.

    Example:
        >>> class Counter(Stateful):
        ...     kept = ("num",)
        ...     num = 0
        >>> one, other = Counter(), Counter()
        >>> one.num = 3
        >>> other.memory = one.memory
        >>> other.num
        3
    """

    kept: ClassVar[tuple[str, ...]] = ()

    @property
    def memory(self) -> Any:
        """The complete state, in the form that a program passes to `Node.checkpoint`."""
        return {name: _memory(getattr(self, name)) for name in self.kept}

    @memory.setter
    def memory(self, memory: Any) -> None:
        for name in self.kept:
            setattr(self, name, _restored(getattr(self, name), memory[name]))


def _has_parts(value: Any) -> bool:
    return isinstance(value, list) and bool(value) and all(isinstance(each, Stateful) for each in value)


def _memory(value: Any) -> Any:
    if isinstance(value, Stateful):
        return value.memory
    return [each.memory for each in value] if _has_parts(value) else value


def _restored(value: Any, memory: Any) -> Any:
    if isinstance(value, Stateful):
        value.memory = memory
        return value
    if _has_parts(value):
        for each, its in zip(value, memory, strict=True):
            each.memory = its
        return value
    return memory
