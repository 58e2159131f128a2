"""The summary of any data set that consists of arrays: images, conversations, texts, or a user's own."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

import msgspec

from psgdsim.base.errors import DatasetError, SiteError
from psgdsim.base.lazy import np
from psgdsim.base.user_code.content_hash import content_digest
from psgdsim.data.base import Dataset
from psgdsim.data.preprocessing import ImageOptions, PixelMoments, measure_pixels, transform_images
from psgdsim.data.rare_words import MIN_SAMPLES, WordCounts
from psgdsim.data.sample_hash import SampleHash, hash_rows
from psgdsim.data.source import DataProvenance
from psgdsim.data.streams import StreamedRows, row_chunks
from psgdsim.data.summaries import ClassSummary, SampleSummary, common_value, made_up_rows, num_made_up

_PADDING: Final = -1
_MAX_MADE_UP_TOKEN: Final = 100


class ArrayForm(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The shape and the type of one input or target."""

    shape: tuple[int, ...]
    dtype: str

    def __str__(self) -> str:
        return f"{self.dtype}{list(self.shape)}"


class ArrayFacts(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The fields of a `Dataset` that must be the same at all sites."""

    has_images: bool
    has_masks: bool
    tokenizer: str | None
    ignores_template: bool
    stop_tokens: tuple[int, ...]
    drop_last: bool


class ArraySummary(SampleSummary, frozen=True, tag="arrays"):
    """Arrays of inputs and targets.

    Attributes:
        inputs: the form of an input; padded tokens have the length of the longest sample.
        targets: likewise.
        num_outputs: as in `Dataset`.
        facts: further fields of the `Dataset`.
        scaling: a hash of the scales that the data's loader has applied by itself.
        classes: the classes, if the files name them.
        answers: with masks, the number of training samples and of their targets that count.
        images: the preprocessing that is still to be applied to the images.
        pixels: the moments of the pixels, if the preprocessing needs them.
        pixel_unit: as in `Dataset`.
    """

    inputs: ArrayForm
    targets: ArrayForm
    num_outputs: int
    facts: ArrayFacts
    scaling: str
    classes: ClassSummary | None
    answers: tuple[int, float] | None
    images: ImageOptions | None
    pixels: PixelMoments | None
    pixel_unit: int | None = None

    def outline(self) -> ArraySummary:
        """Return the forms of the arrays."""
        return msgspec.structs.replace(self, classes=None, answers=None, pixels=None)

    def with_other_sites(self, rare_classes: Sequence[str], /) -> ArraySummary:
        """Return the summary with the rare classes, and two at least."""
        return msgspec.structs.replace(self, classes=self.classes and self.classes.with_other_sites(rare_classes))

    def without_measurements(self) -> ArraySummary:
        """Return the summary without the numbers of tokens and images."""
        return msgspec.structs.replace(
            self, answers=self.answers and (1, 1.0), pixels=self.pixels and PixelMoments(1, 0.0)
        )

    @classmethod
    def merge(cls, summaries: Mapping[str, ArraySummary]) -> ArraySummary:
        """Return the summary of the pooled samples."""

        def field(name: str) -> dict[str, Any]:
            return {site: getattr(summary, name) for site, summary in summaries.items()}

        def known(name: str) -> list[Any]:
            return [value for value in field(name).values() if value is not None]

        first = next(iter(summaries.values()))
        common_value("kind of samples", field("facts"))
        common_value("scales", field("scaling"), "let the data's function use fixed scales, or use kind: table")
        inputs, targets = (_merge_forms(name, field(name), first.facts) for name in ("inputs", "targets"))
        are_standardized = {site: bool(own.images and own.images.standardize) for site, own in summaries.items()}
        common_value("need for data.standardize", are_standardized, "their pixels have different ranges")
        by_site = {site: own.classes for site, own in summaries.items() if own.classes is not None}
        classes = ClassSummary.merge(by_site) if by_site else None
        num_outputs = max(known("num_outputs")) if classes is None else len(classes.names)
        answers = [*map(sum, zip(*known("answers"), strict=True))]
        pixels = PixelMoments.merge(known("pixels")) if known("pixels") else None
        totals = (answers[0], answers[1]) if answers else None
        unit = max(known("pixel_unit"), default=None)
        return cls(
            inputs, targets, num_outputs, first.facts, first.scaling, classes, totals, first.images, pixels, unit
        )

    def complete(self, data: Dataset) -> Dataset:
        """Return arrays of this form with the summary's facts, and preprocessed."""
        source = data.source or DataProvenance()
        if self.classes is not None:
            self.classes.describe(source)
        if self.images is not None and self.images.standardize and not self.images.scales:
            source.derive("scales", "the means and spreads of the pixels", "[[MEAN, STD], ...]")
        if self.pixels is not None and self.pixels.black:
            source.derive("crop", "the darkest pixels, which fill a crop's border,", "0")
        answer_length = None if self.answers is None else self.answers[1] / self.answers[0]
        data = replace(data, num_outputs=self.num_outputs, source=source, answer_length=answer_length)
        data = replace(data, pixel_unit=self.pixel_unit)
        return data if self.images is None else transform_images(data, self.images, self.pixels)

    def made_up(self) -> Dataset:
        """Return random samples; with masks, their answers differ in length."""
        num, has_tokens = num_made_up(self.inputs.shape), bool(self.targets.shape) and "int" in self.targets.dtype
        num_values = min(self.num_outputs, _MAX_MADE_UP_TOKEN) if has_tokens else self.num_outputs
        inputs = made_up_rows(self.inputs.shape, self.inputs.dtype, num_values if has_tokens else 0, num)
        targets = made_up_rows(self.targets.shape, self.targets.dtype, num_values, num)
        if self.facts.has_masks:
            targets[::2, 1:] = _PADDING
        target = "the class" if self.classes else "the tokens of the answers" if self.facts.has_masks else "as loaded"
        arrays = inputs, targets, inputs.copy(), targets
        facts = msgspec.structs.asdict(self.facts)
        return self.complete(Dataset(*arrays, self.num_outputs, source=DataProvenance(target=target), **facts))

    def disclosed(self) -> list[str]:
        """Return the forms, the classes, the number of learnt tokens and the moments of the pixels."""
        lines = [f"the form of a sample: inputs {self.inputs}, targets {self.targets}, {self.num_outputs:,} outputs"]
        lines += self.classes.disclosed() if self.classes else ()
        if self.answers is not None:
            lines.append(f"the number of tokens to learn: {self.answers[1]:,.0f}")
        return [*lines, *(self.pixels.disclosed() if self.pixels else ())]


def _merge_forms(name: str, forms: Mapping[str, ArrayForm], facts: ArrayFacts) -> ArrayForm:
    """Return the form of all sites; padded tokens get the greatest length."""
    if facts.has_masks:
        longest = max(form.shape[0] for form in forms.values())
        forms = {site: ArrayForm((longest, *form.shape[1:]), form.dtype) for site, form in forms.items()}
    form: ArrayForm = common_value(name, forms, "set data.size" if facts.has_images else "")
    return form


class ArrayReader:
    """The `SampleReader` of a data set that is in arrays already.

    Args:
        data: the samples, before any of `images`.
        images: the preprocessing of images.
        classes: the classes in the scenario; empty for those that occur.
        are_numbers: whether the data's classes are sorted as numbers.
        is_site: whether the summary leaves a site, and must hold nothing about few samples.
    """

    def __init__(
        self,
        data: Dataset,
        images: ImageOptions | None = None,
        classes: Sequence[str] = (),
        *,
        are_numbers: bool = False,
        is_site: bool = False,
    ) -> None:
        self.source = data.source or DataProvenance()
        self.sizes = len(data.train_inputs), len(data.test_inputs)
        self._data = replace(data, source=self.source, has_images=data.has_images or images is not None)
        self._images = images
        self._names, self._written = data.class_names, tuple(classes)
        self._are_numbers, self._is_site = are_numbers, is_site

    def digest(self) -> str:
        """Return a hash of the samples; of streamed samples, only the first."""
        data = self._data
        splits = data.train_inputs, data.train_targets, data.test_inputs, data.test_targets
        return content_digest([rows if isinstance(rows, np.ndarray) else [len(rows), rows[:1]] for rows in splits])

    def sample_hash(self) -> SampleHash:
        """Return the hash of all samples, as far as those that are read on demand allow."""
        data = self._data
        splits = (data.train_inputs, data.train_targets), (data.test_inputs, data.test_targets)
        return SampleHash.merge(hash_rows(inputs, targets) for inputs, targets in splits)

    def word_counts(self) -> list[WordCounts]:
        """Return the classes that the data names, unless the scenario lists them."""
        return [self._count_classes().word_counts("the list of classes")] if self._names and not self._written else []

    def rare_classes(self) -> list[str]:
        """Return the classes of few samples."""
        return [name for counts in self.word_counts() for name in counts.rare]

    def summary(self) -> ArraySummary:
        """Return the summary of the samples."""
        data, images = self._data, self._images
        inputs, targets = (
            ArrayForm(rows.shape[1:], str(rows.dtype)) for rows in (data.train_inputs, data.train_targets)
        )
        if images is not None:
            images.check_channels(inputs.shape)
        facts = ArrayFacts(*(getattr(data, name) for name in ArrayFacts.__struct_fields__))
        scaling = content_digest([data.input_scale, data.target_scale, data.pixel_moments])[:8]
        classes, num = self._summarize_classes(), len(data.train_inputs)
        answers = (num, mean_answer_length(data) * num) if data.has_masks else None
        pixels = measure_pixels(data.train_inputs, images) if images is not None and images.changes_pixels else None
        if self._is_site and pixels is not None and pixels.means and num < MIN_SAMPLES:
            raise SiteError(
                f"data: the mean of fewer than {MIN_SAMPLES} images does not leave the site; write data.scales"
            )
        num_outputs = int(data.num_outputs) if classes is None else len(classes.names)
        return ArraySummary(
            inputs, targets, num_outputs, facts, scaling, classes, answers, images, pixels, data.pixel_unit
        )

    def _summarize_classes(self) -> ClassSummary | None:
        if self._written:
            written = ClassSummary(self._written)
            written.renumber(self._names, "data images")
            return written
        if not self._names:
            return None
        classes = self._count_classes()
        return classes.only(self.word_counts()[0].to_send("write data.classes")) if self._is_site else classes

    def _count_classes(self) -> ClassSummary:
        splits = self._data.train_targets[:], self._data.test_targets[:]
        return ClassSummary.count(self._names, *splits, are_numbers=self._are_numbers)

    def dataset(self, summary: ArraySummary) -> Dataset:
        """Return the samples with the summary's class numbers, lengths and scales."""
        data = self._data
        inputs = [_padded(rows, summary.inputs) for rows in (data.train_inputs, data.test_inputs)]
        targets = [_padded(rows, summary.targets) for rows in (data.train_targets, data.test_targets)]
        if summary.classes is not None:
            numbers = summary.classes.renumber(self._names, "data")
            targets = [numbers[split[:]] for split in targets]
        arrays = {"train_inputs": inputs[0], "test_inputs": inputs[1], "train_targets": targets[0]}
        return summary.complete(replace(data, test_targets=targets[1], **arrays))


def _padded(rows: Any, form: ArrayForm) -> Any:
    """Return rows of tokens that are as long as those of a form."""
    if rows.shape[1:] == form.shape:
        return rows
    if isinstance(rows, StreamedRows):
        return StreamedRows(lambda ids: _padded(rows[ids], form), np.arange(len(rows)))
    if not len(rows):
        return np.zeros((0, *form.shape), form.dtype)
    if len(rows.shape) != 1 + len(form.shape) or rows.dtype.kind != "i":
        raise DatasetError(f"data: expected test samples of the form {form}; got {rows.dtype}{list(rows.shape[1:])}")
    missing = [(0, 0), *((0, wanted - size) for wanted, size in zip(form.shape, rows.shape[1:], strict=True))]
    return np.pad(rows, missing, constant_values=_PADDING)


def mean_answer_length(data: Dataset) -> float:
    """Return the mean number of terms that a training sample has in the loss; 1 if the terms are samples."""
    if data.answer_length or not data.has_masks:
        return data.answer_length or 1.0
    targets = data.train_targets
    parts = row_chunks(len(targets), targets[:1].nbytes)
    return sum(int((targets[part] >= 0).sum()) for part in parts) / len(targets)
