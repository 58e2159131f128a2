"""Warn if a user's strategy keeps state that simulated ranks share but real ranks do not."""

from __future__ import annotations

from psgdsim.base.errors import format_list
from psgdsim.base.user_code.content_hash import VariableWatch, global_generator_digests
from psgdsim.scenario.experiment import Experiment


class SharedStateCheck:
    """A snapshot, before a simulation, of a strategy's factory and module variables and global generators."""

    def __init__(self, experiment: Experiment) -> None:
        strategy = experiment.strategy
        is_watched = not experiment.scenario.strategy.part.is_built_in and experiment.num_ranks > 1
        self._variables = VariableWatch((strategy.worker, strategy.server)) if is_watched else None
        self._generators = global_generator_digests() if is_watched else {}

    def warnings(self) -> list[str]:
        """Return a warning if a variable or a global generator has changed since the snapshot."""
        if self._variables is None:
            return []
        drawn = [
            name for name, digest in global_generator_digests().items() if self._generators.get(name, digest) != digest
        ]
        changed = [f"the variable {name!r}" for name in self._variables.changed()]
        changed += drawn
        warning = (
            f"strategy: its programs change {format_list(changed, 3)}, which all ranks share in a simulation, but not "
            "in a real run. If the result depends on that, keep state in the program's local variables, and draw from "
            "psgdsim.rng.stream(task.seed, 'NAME', node.rank)"
        )
        return [warning] if changed else []
