"""Notice when a user's functions change the variables of their module or closure."""

from __future__ import annotations

from collections.abc import Iterator
from types import FunctionType, ModuleType
from typing import Any

from psgdsim.base.content import code_names, content_digest, factory_digest


class Variables:
    """The data that the user's functions in an object can reach by name, as it is now."""

    def __init__(self, root: object) -> None:
        self._functions = factory_digest(root)[1]
        self._before = self._digests()

    def changed(self) -> list[str]:
        """Return the names of the variables that have changed since."""
        return [name for name, digest in self._digests().items() if self._before.get(name) != digest]

    def _digests(self) -> dict[str, str]:
        found: dict[str, list[Any]] = {}
        for function in self._functions:
            for name, value in _variables(function):
                found.setdefault(name, []).append(value)
        return {name: content_digest(values) for name, values in found.items()}


def _variables(function: FunctionType) -> Iterator[tuple[str, Any]]:
    cells = zip(function.__code__.co_freevars, function.__closure__ or (), strict=True)
    values = {name: function.__globals__.get(name) for name in code_names(function.__code__) if name[:2] != "__"}
    for name, cell in cells:
        try:
            values[name] = cell.cell_contents
        except ValueError:  # not assigned yet
            continue
    for name, value in values.items():
        is_code = callable(value) or isinstance(value, ModuleType) or type(value).__module__.startswith("psgdsim.")
        if value is not None and not is_code:
            yield name, value
