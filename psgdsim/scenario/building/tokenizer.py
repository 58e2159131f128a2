"""The tokenizer that `data.tokenizer: auto` stands for: the one with which the model's weights were trained."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Final

from psgdsim.base.errors import PsgdsimError
from psgdsim.core.task import Task
from psgdsim.data.language.tokenizer_files import AUTO_TOKENIZER, TOKENIZER_FILE
from psgdsim.models import hub, weights
from psgdsim.scenario.building.earlier_run import is_pretrained
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import DataSpec, PartSpec
from psgdsim.scenario.stored import scenario_data

MAX_BYTE_VOCABULARY: Final = 512
"""A model with at most this many tokens may have been made for bytes."""

_VOCABULARY_FILES: Final = (TOKENIZER_FILE, "vocab.json", "vocab.txt", "tokenizer.model", "spiece.model")
_WEIGHT_FILES: Final = (hub.WEIGHTS, "adapter_model.safetensors")
"""The files that `transformers` and `peft` save beside a tokenizer."""


def needs_model_tokenizer(data: DataSpec) -> bool:
    """Return whether data has texts, and leaves the choice of their tokenizer to the model."""
    has_texts = data.parameters.get("text", "") is not None  # a table has none unless it names their column
    return has_texts and data.parameters.get("tokenizer") == AUTO_TOKENIZER


def model_tokenizer(model: PartSpec) -> str | None:
    """Return the tokenizer of a model's `weights`, or else of its checkpoint; None for bytes, and `auto` if unknown."""
    source = str(model.parameters.get("weights") or "")
    if not is_pretrained(model):
        return _tokenizer_of_weights(source)
    if not source.startswith(weights.HUB_PREFIX) and (own := _tokenizer_of_weights(source)) != AUTO_TOKENIZER:
        return own
    name: str = model.parameters["name"]
    return name if not Path(name).is_dir() or _tokenizer_files(Path(name)) else AUTO_TOKENIZER


def _tokenizer_of_weights(source: str, visited: tuple[Path, ...] = ()) -> str | None:
    if source.startswith(weights.HUB_PREFIX):
        return source.removeprefix(weights.HUB_PREFIX)
    if source in ("", weights.ZEROS):
        return AUTO_TOKENIZER
    path = Path(source)
    if (run := weights.enclosing_run_folder(path)) is not None:
        return AUTO_TOKENIZER if run in visited else _tokenizer_of_run(run, visited)
    folder = path.parent if any(map(path.match, _WEIGHT_FILES)) else path
    has_vocabulary = any((folder / name).is_file() for name in _VOCABULARY_FILES)
    return str(folder) if has_vocabulary else AUTO_TOKENIZER


def _tokenizer_of_run(run: Path, visited: tuple[Path, ...]) -> str | None:
    try:
        stored = scenario_data(run)
        named: str | None = stored["data"].get("tokenizer", AUTO_TOKENIZER)
        earlier = stored["model"].get("weights") or ""
    except (OSError, LookupError, PsgdsimError):  # loading the weights tells what is wrong
        return AUTO_TOKENIZER
    return _tokenizer_of_weights(earlier, (*visited, run)) if named == AUTO_TOKENIZER else named


def model_tokenizer_files(scenario: Scenario) -> list[Path]:
    """Return the files of the tokenizer that the data takes from the model."""
    name = model_tokenizer(scenario.model) if needs_model_tokenizer(scenario.data) else None
    if name is None or name == AUTO_TOKENIZER:
        return []
    return [Path(name)] if Path(name).is_file() else _tokenizer_files(Path(name))


def _tokenizer_files(folder: Path) -> list[Path]:
    return [folder / name for name in (*_VOCABULARY_FILES, "tokenizer_config.json") if (folder / name).is_file()]


def missing_tokenizer(scenario: Scenario, task: Task) -> Iterator[str]:
    """Yield a reason against the run if a pretrained model would get bytes that the scenario has not asked for."""
    prepared, data, source = task.model.setup.prepared, scenario.data, task.dataset.source
    if prepared is None or prepared.vocabulary is None or prepared.vocabulary.size <= MAX_BYTE_VOCABULARY:
        return
    start = f"{prepared.vocabulary.checkpoint} has {prepared.vocabulary.size:,} tokens, but"
    if needs_model_tokenizer(data) and model_tokenizer(scenario.model) == AUTO_TOKENIZER:
        yield (
            f"data.tokenizer: {start} no tokenizer is known: expected the one that it was trained with, as in "
            "`data.tokenizer: OWNER/MODEL` or its folder, or `data.tokenizer: null` for bytes"
        )
    elif "tokenizer" not in data.parameters and source is not None and source.has_byte_tokens:
        yield (
            f"data: {start} the data that Python code has made holds bytes: pass it tokenizer=, or describe it in the "
            "scenario, where it gets the model's tokenizer"
        )
