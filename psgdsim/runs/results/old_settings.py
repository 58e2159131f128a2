"""The settings with which a stored run of 0.3.0 or earlier computes as it began, and so fits its saved state.

Its `scenario.yaml` lacks their keys, which all later runs write.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from psgdsim.models.base import models
from psgdsim.runs.results.progress import scenario_data

MEANINGS: Final = {
    "model.outputs_last=true": "with the last axis of each array as its outputs",
    "strategy.local_state=false": "and averages the running means of its local layers",
}

_ON_MATRICES: Final = frozenset({"power_sgd", "one_bit", "muon", "demo", "sparse_loco"})
"""The parts of those releases that depend on the layout."""


def old_overrides(folder: Path) -> list[str]:
    """Return those of `MEANINGS` that a stored run was trained with."""
    data = scenario_data(folder)
    model, strategy = data.get("model"), data.get("strategy")
    if not (isinstance(model, Mapping) and isinstance(strategy, Mapping)):  # reading the scenario reports this
        return []
    is_foreign = _is_foreign(str(model.get("kind")))
    has_matrices = model.get("lora") is not None or not _ON_MATRICES.isdisjoint(_kinds(data))
    has_local_layers = strategy.get("kind") == "fedavg" and strategy.get("local_parameters")
    are_used = (
        model.get("outputs_last", is_foreign and has_matrices),
        has_local_layers and not strategy.get("local_state", not is_foreign),
    )
    return [override for override, is_used in zip(MEANINGS, are_used, strict=True) if is_used]


def _is_foreign(kind: str) -> bool:
    """Return whether a model is not one of the built-in jax models, whose outputs are last and state is numbered."""
    return kind not in models or models[kind].module.rpartition(".")[0] != "psgdsim.models"


def _kinds(data: Any) -> Iterator[str]:
    if isinstance(data, Mapping):
        yield str(data.get("kind"))
        data = list(data.values())
    for each in data if isinstance(data, list) else ():
        yield from _kinds(each)
