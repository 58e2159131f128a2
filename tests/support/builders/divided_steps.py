"""One step on all rows of a chat file, by many workers and by one. Only the model `bigrams` imports PyTorch."""

from __future__ import annotations

import json
import tempfile
from pathlib import Path
from typing import Any

import numpy as np

import psgdsim
from builders.scenarios import star
from psgdsim import models

ROWS = 4
"""The samples of each worker."""

IN_JAX = {"kind": "transformer", "width": 4, "depth": 1, "heads": 1}
IN_PYTORCH = {"kind": "bigrams"}


@models.register_model("bigrams")
def bigrams() -> models.Model:
    """Predict a byte from the one before."""

    def make() -> Any:
        from torch import nn

        return nn.Sequential(nn.Embedding(256, 4), nn.Linear(4, 256))

    return models.from_torch(make, "token")


def chat_file(folder: Path, num_rows: int, *, are_alike: bool = False) -> str:
    """Write rows of one length, whose answers have from 1 to 9 letters unless they `are_alike`."""
    sizes = [5 if are_alike else (1, 9, 1, 2, 7)[row % 5] for row in range(num_rows)]
    texts = ["".join(chr(97 + (row + i * i) % 26) for i in range(10)) for row in range(num_rows)]
    rows = [{"prompt": text[size:], "completion": text[:size]} for text, size in zip(texts, sizes, strict=True)]
    file = folder / f"answers-{num_rows}-{are_alike}.jsonl"
    file.write_text("".join(json.dumps(row) + "\n" for row in rows), encoding="utf-8")
    return str(file)


def one_step(folder: Path, scenario: dict[str, Any], **objects: Any) -> psgdsim.RunResult:
    """Run a step of SGD; the scenario need only have a strategy, a model, data and sizes."""
    plain = {
        "name": "divided",
        "plugins": ["builders.divided_steps"],
        "max_steps": 1,
        "optimizer": {"kind": "sgd", "learning_rate": 0.1},
        "topology": star("1 Gbit/s", "1 ms"),
        "evaluate": {"every": None, "max_rows": 2},
    }
    return psgdsim.run(plain | scenario, out=tempfile.mkdtemp(dir=folder), **objects)


def distance(folder: Path, scenario: dict[str, Any], world_size: int, **objects: Any) -> float:
    """Return how far the step of some workers is from that of one, as a share of its length."""
    alone = scenario | {"world_size": 1, "batch_size": ROWS * world_size, "strategy": {"kind": "all_reduce"}}
    runs = alone | {"max_steps": 0}, alone, scenario | {"world_size": world_size, "batch_size": ROWS}
    start, one, many = (one_step(folder, each, **objects).params for each in runs)
    if many.keys() != one.keys():  # it trains several models
        return np.inf
    lengths = [np.linalg.norm(np.concatenate([np.ravel(x[key] - one[key]) for key in one])) for x in (many, start)]
    return float(lengths[0] / lengths[1])


def on_chat(folder: Path, model: dict[str, Any], strategy: dict[str, Any], world_size: int, **keys: bool) -> float:
    """Return the `distance` on a `chat_file`."""
    data = {"kind": "chat", "path": chat_file(folder, ROWS * world_size, **keys), "test_share": 0}
    return distance(folder, {"model": model, "data": data, "strategy": strategy}, world_size)
