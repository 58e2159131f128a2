"""The metadata of a trained model: class names, clients, column scales and training history.

Runs and exports store the metadata, and a run that starts from a stored model reads that model's metadata.
"""

from __future__ import annotations

import json
import unicodedata
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import format_list
from psgdsim.base.user_code.own_objects import hashed_as

METADATA_FILE: Final = "meaning.json"
FORMAT: Final = 1


@hashed_as("column scale")
class ColumnScale(NamedTuple):
    """The standardization of table columns: the model sees `(value - mean) / spread`."""

    names: tuple[str, ...]
    means: tuple[float, ...]
    spreads: tuple[float, ...]


class TrainingStage(NamedTuple):
    """One run in a model's training history, for privacy accounting.

    Attributes:
        rounds: the rounds, including those that were repeated after an interruption.
        sampling_rate: the probability that a client was drawn in a round.
        noise: the noise multiplier; 0 for a run without privacy.
        is_seeded: whether the noise follows from the seed, so that it protects nothing.
    """

    rounds: int
    sampling_rate: float = 1.0
    noise: float = 0.0
    is_seeded: bool = True

    @classmethod
    def from_summary(cls, summary: Mapping[str, Any]) -> TrainingStage:
        """Build a stage from a run's summary."""
        privacy = summary.get("privacy", {})
        rounds = summary.get("steps", 1) + privacy.get("repeated_rounds", 0)
        return cls(rounds, privacy.get("sampling_rate", 1.0), privacy.get("noise", 0.0), not is_protected(summary))


def is_protected(summary: Mapping[str, Any]) -> bool:
    """Whether a summary is that of a real private run, whose noise has come from the system."""
    return not summary.get("privacy", {}).get("is_seeded", True)


@dataclass(frozen=True)
class ModelMetadata:
    """The content of `meaning.json`.

    Attributes:
        classes: the name of each output.
        clients: the names of each rank's groups of samples, if each group is on one rank.
        inputs: the scale of a table's inputs; the one-hot input for a category is called `column=word`.
        target: the scale of the table's target.
        has_units: whether the model undoes that scale itself, as an export may.
        stages: the runs that have trained the model, oldest first.
    """

    classes: tuple[str, ...] = ()
    clients: tuple[tuple[str, ...], ...] = ()
    inputs: ColumnScale | None = None
    target: ColumnScale | None = None
    has_units: bool = False
    stages: tuple[TrainingStage, ...] = ()

    @property
    def is_plain(self) -> bool:
        """Whether the metadata adds nothing to a run's summary."""
        return replace(self, stages=()) == ModelMetadata() and not any(stage.noise for stage in self.stages)

    @property
    def client_names(self) -> list[str]:
        """The name of each rank's client; for a rank with several groups, a list of the group names."""
        return [names[0] if len(names) == 1 else format_list(names, 3) for names in self.clients]

    @property
    def ranks(self) -> dict[str, int]:
        """The rank of each group, by group name."""
        return {name: rank for rank, names in enumerate(self.clients) for name in names}

    def after(self, stage: TrainingStage) -> ModelMetadata:
        """Return the metadata with a run appended to the history, unless the run had no rounds."""
        return replace(self, stages=(*self.stages, stage)) if stage.rounds else self

    def as_json(self) -> str:
        """Return the text of the file."""
        scales = {key: scale and scale._asdict() for key, scale in (("inputs", self.inputs), ("target", self.target))}
        stages = [stage._asdict() for stage in self.stages]
        return json.dumps({"format": FORMAT, **vars(self), **scales, "stages": stages}, ensure_ascii=False) + "\n"


def from_json(text: str | bytes, place: object) -> ModelMetadata:
    """Parse the output of `ModelMetadata.as_json`.

    Raises:
        ValueError: the text is not valid metadata; the message begins with `place`.
    """
    try:
        data = json.loads(text)
        if data["format"] != FORMAT:
            raise ValueError(f"it has format {data['format']!r}")
        return ModelMetadata(
            classes=tuple(map(str, data["classes"])),
            clients=tuple(tuple(map(str, names)) for names in data["clients"]),
            inputs=_parse_scale(data["inputs"]),
            target=_parse_scale(data["target"]),
            has_units=bool(data["has_units"]),
            stages=tuple(map(_parse_stage, data["stages"])),
        )
    except (LookupError, TypeError, ValueError) as error:
        reason = f"it lacks {error}" if isinstance(error, KeyError) else error
        raise ValueError(f"{place}: expected format {FORMAT} of {METADATA_FILE}; {reason}") from None


def _parse_stage(data: Mapping[str, Any]) -> TrainingStage:
    is_seeded = bool(data["is_seeded"]) if "is_seeded" in data else True
    return TrainingStage(int(data["rounds"]), float(data["sampling_rate"]), float(data["noise"]), is_seeded)


def _parse_scale(data: Mapping[str, Any] | None) -> ColumnScale | None:
    if data is None:
        return None
    columns = zip(map(str, data["names"]), map(float, data["means"]), map(float, data["spreads"]), strict=True)
    return ColumnScale(*zip(*columns, strict=True))


def read_metadata(folder: Path) -> ModelMetadata | None:
    """Read the metadata in the folder of a run or an export; None if there is no such file.

    Raises:
        ValueError: the file cannot be read; the message begins with the path.
    """
    try:
        return from_json((folder / METADATA_FILE).read_bytes(), folder / METADATA_FILE)
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError as error:
        raise ValueError(f"{folder / METADATA_FILE}: cannot be read: {error.strerror}") from None


def match_classes(classes: Sequence[str], outputs: Sequence[str]) -> list[int]:
    """Return each class's index among a model's outputs: the output of the same name, or the next free index.

    Example:
        >>> match_classes(["bad", "good", "mixed"], ["GOOD", "BAD", "NEUTRAL"])
        [1, 0, 2]
    """
    if len(classes) != len(outputs):
        return list(range(len(classes)))
    indices: dict[int, int] = {}
    for spelling in (str, _normalize_label):
        free = {spelling(name): index for index, name in enumerate(outputs) if index not in indices.values()}
        for number, name in enumerate(classes):
            if number not in indices and spelling(name) in free:
                indices[number] = free.pop(spelling(name))
    rest = iter(sorted({*range(len(outputs))} - {*indices.values()}))
    return [indices[number] if number in indices else next(rest) for number in range(len(classes))]


def plain_spelling(word: str) -> str:
    """Return equal texts for words that differ in letter case, letter width, blanks or a final period.

    Example:
        >>> plain_spelling(" >50K."), plain_spelling("Not  Spam"), plain_spelling(".")
        ('>50k', 'not spam', '.')
    """
    plain = " ".join(unicodedata.normalize("NFKC", word).casefold().split())
    return plain.rstrip(".") or word


def _normalize_label(name: str) -> str:
    return plain_spelling(name.replace("_", " ").replace("-", " ")).strip()


def renamed_classes(old: Sequence[str], new: Sequence[str]) -> list[str]:
    """Return `old → new` for each output whose name changes, except outputs that were only numbered."""
    pairs = zip(old, new, strict=True) if len(old) == len(new) else ()
    changed = ((a, b) for a, b in pairs if _normalize_label(a) != _normalize_label(b))
    return [f"{a} → {b}" for a, b in changed if not a.removeprefix("LABEL_").isdigit()]
