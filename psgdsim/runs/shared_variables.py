"""Warn if a user's strategy keeps state where a simulation's ranks share it, and a real run's do not."""

from __future__ import annotations

from collections.abc import Iterator
from types import FunctionType, ModuleType
from typing import Any

from psgdsim.base.content import code_names, content_digest, factory_digest
from psgdsim.base.errors import listed
from psgdsim.codecs.snapshots import global_generators
from psgdsim.scenario.experiment import Experiment


class SharedVariables:
    """The variables of a strategy's factory and module, and the global generators, as they are before a simulation."""

    def __init__(self, experiment: Experiment) -> None:
        strategy = experiment.strategy
        is_own = not experiment.scenario.strategy.part.is_built_in and experiment.num_ranks > 1
        self._functions = factory_digest((strategy.worker, strategy.server))[1] if is_own else []
        self._before = self._digests()

    def warnings(self) -> list[str]:
        """Return a warning if any of them has changed since."""
        changed = [name for name, digest in self._digests().items() if self._before.get(name, digest) != digest]
        warning = (
            f"strategy: its programs change {listed(changed, 3)}, which all ranks share in a simulation, but not in a "
            "real run. If the result depends on that, keep state in the program's local variables, and draw from "
            "psgdsim.rng.stream(task.seed, 'NAME', node.rank)"
        )
        return [warning] if changed else []

    def _digests(self) -> dict[str, str]:
        if not self._functions:
            return {}
        found: dict[str, list[Any]] = {}
        for function in self._functions:
            for name, value in _variables(function):
                found.setdefault(f"the variable {name!r}", []).append(value)
        for library, generator in global_generators().items():
            if generator is not None:
                found[f"{library}'s global generator"] = [_state(generator)]
        return {name: content_digest(values) for name, values in found.items()}


def _variables(function: FunctionType) -> Iterator[tuple[str, Any]]:
    """Yield the data that a function can reach by name."""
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


def _state(generator: Any) -> Any:
    return generator.getstate() if hasattr(generator, "getstate") else generator.get_state()
