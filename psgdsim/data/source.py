"""A loader's record of the user's data: files read, data skipped, and guesses made."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from psgdsim.base.user_code.own_objects import hashed_as


@hashed_as("data provenance")
@dataclass
class DataProvenance:
    """The origin of a data set, which `report` formats as text.

    Args:
        files: `train` or `test` -> the files read for that split.
        skipped: reason -> the files, folders or arrays that were not read.
        dropped: reason -> the number of samples left out.
        inputs: names of the columns that the model sees.
        target: a description of the prediction target.
        classes: class names, by class number; empty for regression and for text.
        guesses: decisions that the scenario left open.
        warnings: advice about the data, such as that many samples are cut.
        groups: the names of the groups, by number, if a column or the format gives each sample a group, such as a user.
        example: a sample of tokens as a text, with the learnt parts between « and ».
        warning_codes: the code of each warning, by warning text; kept apart, because caches store plain data.
        has_byte_tokens: whether texts were turned into their bytes, for lack of a tokenizer.
        filled: column -> the number of cells that were missing, and have been filled in.
        class_counts: the training and the test samples of each class, if they were counted.
        derived: a key of the data -> the facts that were taken from the samples, because the scenario lacks that key,
            and the form of that key's value.
        are_classes_guessed: whether whole numbers are classes although the scenario does not say so.
        time_column: the column that tells the order of a time series, if there is one.
        date_orders: column -> whether its dates have the day or the month first, as in `dates.detect_order`.
        refusals: the reasons why a new run must not train on the data; a stored run can still be exported.
    """

    files: dict[str, list[str]] = field(default_factory=dict)
    skipped: dict[str, list[str]] = field(default_factory=dict)
    dropped: dict[str, int] = field(default_factory=dict)
    inputs: list[str] = field(default_factory=list)
    target: str = ""
    classes: list[str] = field(default_factory=list)
    guesses: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    groups: list[str] = field(default_factory=list)
    example: str = ""
    warning_codes: dict[str, str] = field(default_factory=dict)
    has_byte_tokens: bool = False
    filled: dict[str, int] = field(default_factory=dict)
    class_counts: list[list[int]] = field(default_factory=list)
    derived: dict[str, tuple[str, str]] = field(default_factory=dict)
    are_classes_guessed: bool = False
    time_column: str = ""
    date_orders: dict[str, str] = field(default_factory=dict)
    refusals: list[str] = field(default_factory=list)

    def derive(self, key: str, facts: str, example: str) -> None:
        """Record facts that were taken from the samples, although the scenario's `key` could give them."""
        self.derived[key] = facts, example

    def warn(self, code: str, text: str) -> None:
        """Record a warning."""
        self.warnings.append(text)
        self.warning_codes[text] = code

    def refuse(self, reason: str) -> None:
        """Record a reason against a new run, once."""
        if reason not in self.refusals:
            self.refusals.append(reason)

    def guess(self, decision: str) -> None:
        """Record a decision, once."""
        if decision not in self.guesses:
            self.guesses.append(decision)

    def use(self, split: str, names: Iterable[object]) -> None:
        """Record the files read for a split."""
        self.files[split] = list(dict.fromkeys(map(str, names)))

    def skip(self, reason: str, names: Iterable[object]) -> None:
        """Record files that were not read."""
        for name in names:
            self.skipped.setdefault(reason, []).append(str(name))

    def drop(self, reason: str, num: int) -> None:
        """Record samples that were left out."""
        if num:
            self.dropped[reason] = self.dropped.get(reason, 0) + int(num)
