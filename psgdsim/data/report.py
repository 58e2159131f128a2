"""The description of loaded data that a run prints and keeps in `summary.json`."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

from psgdsim.base.errors import MAX_NAME_LENGTH, format_list
from psgdsim.base.lazy import np
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.data.base import Dataset
from psgdsim.data.blocks.stream_order import StreamDataset
from psgdsim.data.source import DataProvenance
from psgdsim.data.streams import BatchSlots, is_streamed

MAX_STORED_NAMES: Final = 100
"""The most names of one list in `summary.json`."""


def describe_dataset(dataset: Dataset) -> dict[str, Any]:
    """Return the `data` entry of `summary.json`; only `samples` unless the data comes from the user's files."""
    samples = {"samples": _sample_counts(dataset)}
    if (source := dataset.source) is None:
        return samples
    return {
        **samples,
        "files": {split: _summarize_names(names) for split, names in source.files.items()},
        "skipped": {reason: _summarize_names(names) for reason, names in source.skipped.items()},
        "dropped": dict(source.dropped),
        **({"filled": dict(source.filled)} if source.filled else {}),
        "inputs": {"shape": list(dataset.input_shape), "columns": _summarize_names(source.inputs)},
        "target": source.target,
        "classes": _summarize_names(source.classes),
        "guesses": _unique_sentences(source.guesses),
        "warnings": list(map(str, dataset_warnings(dataset))),
    }


def summary_lines(dataset: Dataset) -> list[str]:
    """Return the lines to print before the first step; none unless the data comes from the user's files."""
    if (source := dataset.source) is None:
        return []
    train, test = (format_list(source.files.get(split, ()), 3) for split in ("train", "test"))
    counts = _sample_counts(dataset)
    is_open_ended = isinstance(dataset, StreamDataset) and dataset.order.num_samples is None
    bound = "at least " if is_open_ended else ""
    lines = [
        f"train: {bound}{counts['train']:,} samples from {train}",
        f"test: {counts['test']:,} samples from {test or 'the same data'}",
        *form_lines(dataset),
        *source_lines(source),
    ]
    return prefixed("data: ", lines)


def form_lines(dataset: Dataset) -> list[str]:
    """Return the lines about the inputs and the target, if psgdsim knows them."""
    if (source := dataset.source) is None or dataset.has_batches:
        return []
    columns = f" from {format_list(source.inputs)}" if source.inputs else ""
    classes = f"; {len(source.classes)} classes: {format_list(source.classes)}" if source.classes else ""
    streamed = "; read batch by batch" if is_streamed(dataset.train_inputs) else ""
    return [
        f"inputs: {' x '.join(map(str, dataset.input_shape))}{columns}{streamed}",
        f"target: {source.target}{classes}",
    ]


def source_lines(source: DataProvenance) -> list[str]:
    """Return the lines about what a loader has left out, and what it has guessed."""
    lines = [f"skipped, {reason}: {format_list(names, 3)}" for reason, names in source.skipped.items()]
    lines += [f"dropped, {reason}: {num:,}" for reason, num in source.dropped.items()]
    if source.guesses:
        lines.append(Diagnostic("data-guess", f"guessed: {'; '.join(_unique_sentences(source.guesses))}"))
    return lines


def prefixed(prefix: str, lines: Iterable[str]) -> list[str]:
    """Return lines with a text in front; notes and warnings keep their codes."""
    return [line.prefixed(prefix) if isinstance(line, Diagnostic) else prefix + line for line in lines]


def example_lines(dataset: Dataset) -> list[str]:
    """Return a line with the first sample and its learnt tokens marked, if the loss masks tokens."""
    example = dataset.source and dataset.source.example
    return [f"data: the first sample, of which «this» is learnt: {example}"] if example else []


def dataset_warnings(dataset: Dataset) -> list[Diagnostic]:
    """Return the warnings about the user's data, one sentence each."""
    if (source := dataset.source) is None:
        return []
    messages = source_warnings(source)
    counts = class_counts(dataset, len(source.classes)) if source.classes else ()
    if unseen := {source.classes[label]: test for label, (train, test) in enumerate(counts) if test and not train}:
        share = f"{sum(unseen.values()):,} of {len(dataset.test_targets):,}"
        text = f"{share} test samples have classes that training lacks: {format_list([*unseen])}"
        messages.append(Diagnostic("unseen-classes", text))
    return [warning.prefixed("data: ") for warning in messages]


def source_warnings(source: DataProvenance) -> list[Diagnostic]:
    """Return the warnings that a loader has recorded."""
    texts = _unique_sentences(source.warnings)
    return [Diagnostic(source.warning_codes[text], text) for text in texts]


def class_counts(dataset: Dataset, num_classes: int) -> list[list[int]]:
    """Return the training and the test samples of each class; empty for sites that have not counted theirs."""
    if dataset.sites:
        return [] if dataset.source is None else dataset.source.class_counts
    splits = [np.ravel(split[:]) for split in (dataset.train_targets, dataset.test_targets)]
    known = [split[(split >= 0) & (split < num_classes) & (split % 1 == 0)].astype(int) for split in splits]
    return np.transpose([np.bincount(split, minlength=num_classes) for split in known]).tolist()  # type: ignore[no-any-return]


def _sample_counts(dataset: Dataset) -> dict[str, int]:
    """Return the number of samples in each split; for a stream without a length, the number that evaluations use."""
    splits = {"train": dataset.train_inputs, "test": dataset.test_inputs}
    counts = {
        name: int(inputs.sizes.sum()) if isinstance(inputs, BatchSlots) else len(inputs)
        for name, inputs in splits.items()
    }
    if isinstance(dataset, StreamDataset) and dataset.order.num_samples is not None:
        counts["train"] = dataset.order.num_samples
    return counts


def _summarize_names(names: Sequence[str]) -> dict[str, Any]:
    return {"count": len(names), "names": [name[:MAX_NAME_LENGTH] for name in names[:MAX_STORED_NAMES]]}


def _unique_sentences(sentences: Sequence[str]) -> list[str]:
    return list(dict.fromkeys(sentences))[:MAX_STORED_NAMES]
