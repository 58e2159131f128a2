"""The settings with which a stored run of an earlier release computes as it began, and so fits its saved state.

Its `scenario.yaml` lacks their keys, which all later runs write.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from psgdsim.models.base import models
from psgdsim.models.weights import run_of
from psgdsim.runs.results.progress import scenario_data

MEANINGS: Final = {
    "model.outputs_last=true": "with the last axis of each array as its outputs",
    "strategy.local_state=false": "and averages the running means of its local layers",
    "model.legacy_loading=true": "with its model loaded as by psgdsim 0.4",
    "data.raw_cells=true": "and reads any lists or objects in its column with their syntax",
}

_CORRECTED: Final = {
    "guess_positive=false": "with the second class as the positive one",
    "line_search=false": "with Weiszfeld's steps from 0",
    "quoting=true": "with quotes around cells",
}
"""The same for the keys of parts that may be anywhere in a scenario."""

_ON_MATRICES: Final = frozenset({"power_sgd", "one_bit", "muon", "demo", "sparse_loco"})
"""The parts of those releases that depend on the layout."""


def old_overrides(folder: Path) -> list[str]:
    """Return the overrides that a stored run was trained with."""
    data = scenario_data(folder)
    model, strategy = data.get("model"), data.get("strategy")
    if not (isinstance(model, Mapping) and isinstance(strategy, Mapping)):  # reading the scenario reports this
        return []
    is_foreign = _is_foreign(str(model.get("kind")))
    has_matrices = model.get("lora") is not None or not _ON_MATRICES.isdisjoint(
        str(part.get("kind")) for _, part in _parts(data)
    )
    has_local_layers = strategy.get("kind") == "fedavg" and strategy.get("local_parameters")
    texts = found if isinstance(found := data.get("data"), Mapping) and found.get("kind") == "text" else {}
    are_used = (
        model.get("outputs_last", is_foreign and has_matrices),
        has_local_layers and not strategy.get("local_state", not is_foreign),
        model.get("legacy_loading", model.get("kind") == "hugging_face" or run_of(model.get("weights")) is not None),
        texts.get("column") is not None and "raw_cells" not in texts,
    )
    used = [override for override, is_used in zip(MEANINGS, are_used, strict=True) if is_used]
    return [*used, *_corrected(data, folder)]


def meaning_of(override: str) -> str:
    """Return one of `old_overrides` in words."""
    return MEANINGS.get(override) or _CORRECTED[override.rpartition(".")[2]]


def with_override(settings: Any, override: str) -> Any:
    """Return a copy of a scenario's plain data with one of `old_overrides`."""
    key, dot, rest = override.partition(".")
    if not dot:
        return {**settings, key.partition("=")[0]: key.endswith("=true")}
    if isinstance(settings, list):
        return [with_override(each, rest) if str(i) == key else each for i, each in enumerate(settings)]
    return {**settings, key: with_override(settings[key], rest)}


def _corrected(data: Mapping[str, Any], folder: Path) -> Iterator[str]:
    for path, part in _parts(data):
        kind = part.get("kind")
        if kind == "geometric_median" and "line_search" not in part:
            yield f"{path}line_search=false"
        elif kind == "f1" and "guess_positive" not in part and part.get("average") == "auto":
            classes = _read_data(folder).get("classes", {"count": 2, "names": []})
            if classes["count"] == 2 and classes["names"] != ["0", "1"]:
                yield f"{path}guess_positive=false"
        elif path == "data." and "quoting" not in part and (kind == "table" or (kind == "text" and part.get("column"))):
            guesses = _read_data(folder).get("guesses")
            if guesses is None or any(guess.startswith(r"cells are separated by '\t'") for guess in guesses):
                yield "data.quoting=true"


def _read_data(folder: Path) -> Mapping[str, Any]:
    """Return what a run has recorded of its data; nothing if it was killed."""
    try:
        return {"classes": {"count": 0}, **json.loads((folder / "summary.json").read_bytes())["data"]}
    except (OSError, ValueError, LookupError, TypeError):
        return {}


def _is_foreign(kind: str) -> bool:
    """Return whether a model is not one of the built-in jax models, whose outputs are last and state is numbered."""
    return kind not in models or models[kind].module.rpartition(".")[0] != "psgdsim.models"


def _parts(data: Any, path: str = "") -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield each mapping in a scenario but its sweep, after its path with a final dot."""
    if isinstance(data, Mapping):
        yield path, data
    items: Any = data.items() if isinstance(data, Mapping) else enumerate(data) if isinstance(data, list) else ()
    for key, each in items:
        if key != "sweep":
            yield from _parts(each, f"{path}{key}.")
