"""Program components whose state persists across steps, so that a run can be checkpointed and resumed."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, ClassVar

from psgdsim.base.arrays import trees


def saved_as(**attributes: str) -> Mapping[str, str]:
    """Map checkpoint keys to attribute names. Renaming a key, unlike an attribute, needs a migration."""
    return attributes


def snapshot_of(attribute: str) -> Any:
    """Return the `snapshot` property of a wrapper, whose state is that of one attribute and has no key of its own."""

    def get(wrapper: object) -> Any:
        return getattr(wrapper, attribute).snapshot

    def restore(wrapper: object, snapshot: Any) -> None:
        getattr(wrapper, attribute).snapshot = snapshot

    return property(get, restore)


def describe_mismatch(label: str, parts: Iterable[Any]) -> str | None:
    """Return the flaw for `Recovery.invariant` if parts of the members' states differ in any bit, otherwise None."""
    return f"the members have unequal {label}" if len({trees.digest(part) for part in parts}) > 1 else None


class Stateful:
    """A program component that keeps state from one step to the next.

    Attributes:
        saved_attributes: the attributes that hold the state, by checkpoint key (see `saved_as`): values,
            plain data, `Stateful` components, or lists of these.

    Example:
        >>> class Counter(Stateful):
        ...     saved_attributes = saved_as(count="num")
        ...     num = 0
        >>> one, other = Counter(), Counter()
        >>> one.num = 3
        >>> other.snapshot = one.snapshot
        >>> other.num, other.snapshot
        (3, {'count': 3})
    """

    saved_attributes: ClassVar[Mapping[str, str]] = {}

    @property
    def snapshot(self) -> Any:
        """The complete state, in the form that a program passes to `Node.checkpoint`."""
        return {key: _take_snapshot(getattr(self, name)) for key, name in self.saved_attributes.items()}

    @snapshot.setter
    def snapshot(self, snapshot: Any) -> None:
        for key, name in self.saved_attributes.items():
            setattr(self, name, _restore_value(getattr(self, name), snapshot[key]))


def _is_stateful_list(value: Any) -> bool:
    return isinstance(value, list) and bool(value) and all(isinstance(component, Stateful) for component in value)


def _take_snapshot(value: Any) -> Any:
    if isinstance(value, Stateful):
        return value.snapshot
    return [component.snapshot for component in value] if _is_stateful_list(value) else value


def _restore_value(value: Any, snapshot: Any) -> Any:
    if isinstance(value, Stateful):
        value.snapshot = snapshot
        return value
    if _is_stateful_list(value):
        for component, saved in zip(value, snapshot, strict=True):
            component.snapshot = saved
        return value
    return snapshot
