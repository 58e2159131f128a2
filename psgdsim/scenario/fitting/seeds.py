"""The seeds of single parts, such as `graph_seed`, which follow the scenario's seed unless they are written."""

from __future__ import annotations

from typing import Final

from psgdsim.scenario.fitting.nesting import map_nested, with_parameters
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import PartSpec

_SEED_KEYS: Final = ("seed", "graph_seed")


def with_run_seed(scenario: Scenario) -> Scenario:
    """Return a scenario with its seed in place of each null seed of its built-in strategy and codecs."""

    def seeded(spec: PartSpec) -> PartSpec:
        unset = [key for key in _SEED_KEYS if spec.part.is_built_in and spec.parameters.get(key, 0) is None]
        spec = map_nested(spec, lambda _path, inner: seeded(inner))
        return with_parameters(spec, **dict.fromkeys(unset, scenario.seed % 2**32))

    return scenario.model_copy(update={"strategy": seeded(scenario.strategy), "codec": seeded(scenario.codec)})
