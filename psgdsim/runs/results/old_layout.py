"""Runs of 0.3.0 and earlier took the last axis of every array for its outputs, and their saved state has those shapes.

Their `scenario.yaml` lacks the key `model.outputs_last`, which all later runs write.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from psgdsim.models.base import models
from psgdsim.runs.results.progress import scenario_data

KEY: Final = "outputs_last"

_ON_MATRICES: Final = frozenset({"power_sgd", "one_bit", "muon", "demo", "sparse_loco"})
"""The parts of those releases that depend on the layout."""


def layout_overrides(folder: Path) -> list[str]:
    """Return the overrides that give the scenario of a stored run the layout that it was trained with."""
    data = scenario_data(folder)
    model = data.get("model")
    if not isinstance(model, Mapping):  # reading the scenario reports this
        return []
    matters = model.get("lora") is not None or not _ON_MATRICES.isdisjoint(_kinds(data))
    return [f"model.{KEY}=true"] if model.get(KEY, matters and _may_have_layout(str(model.get("kind")))) else []


def _may_have_layout(kind: str) -> bool:
    """Return whether a model is not one of the built-in jax models, whose outputs are last."""
    return kind not in models or models[kind].module.rpartition(".")[0] != "psgdsim.models"


def _kinds(data: Any) -> Iterator[str]:
    if isinstance(data, Mapping):
        yield str(data.get("kind"))
        data = list(data.values())
    for each in data if isinstance(data, list) else ():
        yield from _kinds(each)
