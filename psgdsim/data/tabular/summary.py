"""The summary of a table: its columns, their categories and scales, and its classes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from psgdsim.base.errors import SiteError, format_list, format_value, name_hint
from psgdsim.base.io.model_metadata import ColumnScale
from psgdsim.base.lazy import np
from psgdsim.data.base import Dataset
from psgdsim.data.labels import are_truth_values, common_spellings
from psgdsim.data.source import DataProvenance
from psgdsim.data.summaries import (
    ClassSummary,
    SampleSummary,
    common_value,
    made_up_rows,
    num_made_up,
)
from psgdsim.data.tabular.moments import NO_VALUES, ColumnMoments
from psgdsim.data.tabular.store import ColumnKind
from psgdsim.data.tabular.units import check_units
from psgdsim.data.targets import MAX_CLASSES

_TRUTH_VALUES: Final = ("False", "True")
_PLURALS: Final = {"number": "numbers", "date": "dates", "text": "words"}


class ColumnSummary(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """One column.

    Attributes:
        name: the column's title.
        kind: the type of the values; None if there are none.
        words: the categories, in the order of the inputs. Without a `kind`, marks such as `none` that are categories
            if another site has words in the column.
        is_written: whether the scenario lists the categories.
        moments: the scale of a column that has no words.
        is_boolean: whether a site's words are true and false, for which other file formats have numbers.
        is_disjoint: whether two sites each have several words, but none in common.
    """

    name: str
    kind: ColumnKind | None
    words: tuple[str, ...] = ()
    is_written: bool = False
    moments: ColumnMoments = NO_VALUES
    is_boolean: bool = False
    is_disjoint: bool = False

    @classmethod
    def merge(cls, columns: Mapping[str, ColumnSummary]) -> ColumnSummary:
        """Return the column of the pooled tables, given that of each site."""
        first = next(iter(columns.values()))
        if first.is_written:
            return first
        if _are_booleans_and_numbers(columns.values()):
            return cls(first.name, "text", _TRUTH_VALUES, is_boolean=True)
        kind = _common_kind(first.name, {site: column.kind for site, column in columns.items()})
        if kind == "number":
            check_units(first.name, {site: column.moments for site, column in columns.items()})
        if kind != "text":
            return cls(first.name, kind, moments=ColumnMoments.merge([column.moments for column in columns.values()]))
        spellings = common_spellings([column.words for column in columns.values()])
        by_site = [{spellings[word] for word in column.words} for column in columns.values()]
        words = set[str]().union(*by_site)
        is_dash_a_word = "+" in words or any(column.kind and "-" in column.words for column in columns.values())
        several = [own for own in by_site if len(own) > 1]
        is_disjoint = any(own.isdisjoint(several[0]) for own in several)
        return cls(first.name, kind, tuple(sorted(words if is_dash_a_word else words - {"-"})), is_disjoint=is_disjoint)

    def outline(self) -> ColumnSummary:
        """Return the title and the kind."""
        return ColumnSummary(self.name, self.kind, is_boolean=self.is_boolean)

    def with_a_scale(self) -> ColumnSummary:
        """Return the column with a scale that another site may send, if this site sends none."""
        return replace(self, moments=ColumnMoments(1, 0.0, 1.0)) if self.moments.count == 0 else self

    @property
    def input_names(self) -> list[str]:
        """The names of the model's inputs that come from the column."""
        return [f"{self.name}={word}" for word in self.words] if self.kind == "text" else [self.name]


def input_scale_of(columns: Sequence[ColumnSummary]) -> ColumnScale:
    """Return the name, mean and spread of each input that columns give; a category has 0 and 1."""
    inputs = [
        (name, 0.0, 1.0) if column.kind == "text" else (name, column.moments.mean, column.moments.spread)
        for column in columns
        for name in column.input_names
    ]
    return ColumnScale(*zip(*inputs, strict=True)) if inputs else ColumnScale((), (), ())


def _are_booleans_and_numbers(columns: Collection[ColumnSummary]) -> bool:
    """Whether some sites have true and false in a column and all others numbers, which must then be 1 and 0."""
    return {"boolean" if column.is_boolean else column.kind for column in columns} - {None} == {"boolean", "number"}


def _common_kind(name: str, kinds: Mapping[str, ColumnKind | None]) -> ColumnKind | None:
    known = {site: kind for site, kind in kinds.items() if kind is not None}
    if known:
        plurals = {site: _PLURALS[kind] for site, kind in known.items()}
        common_value(f"kind of values in {format_value(name)}", plurals, "mend it, or name it in as_text or leave_out")
    return next(iter(known.values()), None)


class TableForm(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The arguments of `table` that give the samples their form; `length` is None without a column of sentences."""

    window: int | None
    standardize: bool
    scale_target: bool
    tokenizer: str | None
    length: int | None


class TableSummary(SampleSummary, frozen=True, tag="table"):
    """A table.

    Attributes:
        form: the form of the samples.
        columns: the columns that the model sees, in order.
        target: the column to predict; its moments are known only if it is scaled.
        classes: the target's classes; None for numbers to predict.
        left_out: each column of `leave_out`, and whether the table has it.
        num_sparse_rows: the training rows, if an absent column counts as 0; otherwise None.
    """

    form: TableForm
    columns: tuple[ColumnSummary, ...]
    target: ColumnSummary
    classes: ClassSummary | None
    left_out: dict[str, bool]
    num_sparse_rows: int | None

    def outline(self) -> TableSummary:
        """Return the titles and the kinds of the columns."""
        columns = tuple(column.outline() for column in self.columns)
        return replace(self, columns=columns, target=self.target.outline(), classes=None)

    def with_other_sites(self, rare_classes: Sequence[str], /) -> TableSummary:
        """Return the summary with the rare classes, two at least, all scales, and all columns that are left out."""
        classes = self.classes and self.classes.with_other_sites(rare_classes)
        columns, target = tuple(column.with_a_scale() for column in self.columns), self.target.with_a_scale()
        return replace(
            self, columns=columns, target=target, classes=classes, left_out=dict.fromkeys(self.left_out, True)
        )

    @classmethod
    def merge(cls, summaries: Mapping[str, TableSummary]) -> TableSummary:
        """Return the summary of the pooled tables, with the order of columns that most sites have."""
        first = next(iter(summaries.values()))
        _check_targets(summaries)
        by_site = {site: _columns_by_name(summary, summaries) for site, summary in summaries.items()}
        left_out = {name: any(summary.left_out[name] for summary in summaries.values()) for name in first.left_out}
        [(order, _)] = Counter(map(tuple, by_site.values())).most_common(1)
        for name in (name for name, is_found in left_out.items() if not is_found):
            raise SiteError(f"data.leave_out: no site has a column {format_value(name)}; {name_hint(name, order)}")
        _check_same_columns(by_site)
        columns = (ColumnSummary.merge({site: own[name] for site, own in by_site.items()}) for name in order)
        target = ColumnSummary.merge({site: summary.target for site, summary in summaries.items()})
        classes = _merge_classes({site: summary.classes for site, summary in summaries.items()}, target)
        return cls(first.form, tuple(columns), target, classes, left_out, None)

    @property
    def input_scale(self) -> ColumnScale:
        """The scale of the inputs."""
        return input_scale_of(self.columns)

    @property
    def target_scale(self) -> ColumnScale | None:
        """The scale of a number to predict, if it is scaled."""
        if self.classes is not None or not self.form.scale_target:
            return None
        return ColumnScale((self.target.name,), (self.target.moments.mean,), (self.target.moments.std,))

    def as_dataset(self, arrays: tuple[Any, Any, Any, Any], source: DataProvenance) -> Dataset:
        """Return the data set with these training inputs, training targets, test inputs and test targets."""
        source.inputs = [column.name for column in self.columns]
        source.target = self.target.name if self.classes else f"{self.target.name}, a number"
        if self.classes is not None:
            self.classes.describe(source)
        if self.classes is not None and self.target.kind != "text":
            source.guess("the target's whole numbers are classes (predict: class)")
            source.are_classes_guessed = True
        if words := [column.name for column in self._categorical if not column.is_written]:
            source.derive("categories", "the categories", _example_mapping(words, "[WORD, ...]"))
        if numbers := [column.name for column in self._numeric if column.moments.count is not None]:
            source.derive("scales", "the means and spreads", _example_mapping(numbers, "[MEAN, STD]"))
        is_scaled = self.form.standardize and self.form.length is None
        return Dataset(
            *arrays,
            1 if self.classes is None else len(self.classes.names),
            source=source,
            tokenizer=self.form.tokenizer,
            input_scale=self.input_scale if is_scaled else None,
            target_scale=self.target_scale,
            input_columns=self.columns if self.form.length is None else (),
        )

    @property
    def _categorical(self) -> list[ColumnSummary]:
        return [column for column in self.columns if column.kind == "text" and self.form.length is None]

    @property
    def _numeric(self) -> list[ColumnSummary]:
        scaled = [self.target] if self.target_scale else []
        return [*(column for column in self.columns if column.kind != "text"), *scaled]

    def made_up(self) -> Dataset:
        """Return random samples; refuse a column whose words tell the sites apart."""
        window = () if self.form.window is None else (self.form.window,)
        shape = (self.form.length,) if self.form.length else (*window, len(self.input_scale.names))
        num, source = num_made_up(shape), DataProvenance()
        inputs = made_up_rows(shape, np.int32 if self.form.length else np.float32, num_rows=num)
        num_classes = 0 if self.classes is None else len(self.classes.names)
        targets = made_up_rows((), np.int32 if num_classes else np.float32, num_classes, num)
        for column in (column for column in self._categorical if column.is_disjoint):
            source.refuse(
                f"two sites have no word in common in the column {format_value(column.name)}, which has "
                f"{format_list(column.words)}: spell them alike, name the column in data.leave_out, or list its "
                "words in data.categories if they do differ"
            )
        return self.as_dataset((inputs, targets, inputs, targets), source)

    def disclosed(self) -> list[str]:
        """Return the titles, the classes, the categories and the moments."""
        names = [
            f"{column.name} ({_PLURALS.get(column.kind or '', 'empty')})" for column in (*self.columns, self.target)
        ]
        lines = [f"columns: {format_list(names, len(names))}", *(self.classes.disclosed() if self.classes else ())]
        for column in (column for column in self.columns if column.words and not column.is_written):
            lines.append(f"categories of {column.name}: {format_list(column.words, len(column.words))}")
        if left_out := [name for name, is_found in self.left_out.items() if is_found]:
            lines.append(f"the titles of the columns that are left out: {format_list(left_out, len(left_out))}")
        for column in (*self.columns, self.target):
            if count := (moments := column.moments).count:
                lines.append(f"{column.name}: {count:,} values, mean {moments.mean:g}, variance {moments.variance:g}")
        return lines


def _example_mapping(columns: Sequence[str], value: str) -> str:
    return "{" + format_list([f"{name}: {value}" for name in columns]) + "}"


def _check_targets(summaries: Mapping[str, TableSummary]) -> None:
    (first, expected), *others = ((site, summary.target.name) for site, summary in summaries.items())
    if other := next((site for site, name in others if name != expected), None):
        raise SiteError(
            f"data.target: required, because the last columns of sites {first} and {other} have different titles; or "
            "one of the two has no header"
        )


def _columns_by_name(summary: TableSummary, summaries: Mapping[str, TableSummary]) -> dict[str, ColumnSummary]:
    """Return a site's columns; a LIBSVM file has only zeros for the features that only others have."""
    columns = {column.name: column for column in summary.columns}
    if summary.num_sparse_rows is None or any(other.num_sparse_rows is None for other in summaries.values()):
        return columns
    names = {column.name for other in summaries.values() for column in other.columns}
    zeros = ColumnMoments(summary.num_sparse_rows, 0.0, 0.0)
    in_order = sorted(names, key=lambda name: (name.isdigit(), len(name), name))
    return {name: columns.get(name) or ColumnSummary(name, "number", moments=zeros) for name in in_order}


def _check_same_columns(by_site: Mapping[str, Mapping[str, ColumnSummary]]) -> None:
    """Raise `SiteError` for the column that most sites have, but not all."""
    counts = Counter(name for columns in by_site.values() for name in columns)
    for name, count in counts.most_common():
        if count < len(by_site):
            having, lacking = ([site for site in by_site if (name in by_site[site]) == has] for has in (True, False))
            extra = [format_value(title) for title in by_site[lacking[0]] if title not in by_site[having[0]]]
            remedy = f"rename {format_list(extra, 3)} there if that is the same" if extra else "add it there"
            raise SiteError(
                f"data.sites: the column {format_value(name)} is missing at site {format_list(lacking, 5)}, but not "
                f"at {format_list(having, 5)}: {remedy}, or name it in data.leave_out"
            )


def _merge_classes(parts: Mapping[str, ClassSummary | None], target: ColumnSummary) -> ClassSummary | None:
    known = {site: part for site, part in parts.items() if part is not None}
    is_complete = len(known) == len(parts)
    if (
        known
        and target.is_boolean
        and not (is_complete and all(are_truth_values(part.names) for part in known.values()))
    ):
        raise SiteError(f"data.sites: {target.name}: some sites have true and false; expected 1 and 0 at the others")
    if not is_complete:
        return None
    classes = ClassSummary.merge(known)
    return classes if target.kind == "text" or len(classes.names) <= MAX_CLASSES else None
