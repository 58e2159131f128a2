"""Warnings and notes as values, and the user's choice of which to silence."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from typing import Final, Self

from psgdsim.base.errors import PsgdsimError, closest_name, format_value
from psgdsim.base.output.diagnostic_codes import CODES, NOTE_CODES, STORED_CODES

SILENCE_VARIABLE: Final = "PSGDSIM_SILENCE"


class Diagnostic(str):
    """A warning or a note. The string value is the text, because results promise remarks as strings.

    Attributes:
        code: the kind of problem, from `CODES`. Code that needs the kind reads this, never the text.
        key: the scenario key that the problem concerns; empty if there is none.
    """

    code: str
    key: str

    def __new__(cls, code: str, text: str, key: str = "") -> Self:
        """Create a diagnostic; the default key is the code's usual key."""
        diagnostic = super().__new__(cls, text)
        diagnostic.code = code
        diagnostic.key = key or _usual_key(code)
        return diagnostic

    def __reduce__(self) -> tuple[type[Self], tuple[str, str, str]]:
        return type(self), (self.code, str(self), self.key)

    @property
    def is_warning(self) -> bool:
        """Whether the user may have to act; a note only informs."""
        return self.code not in NOTE_CODES

    @property
    def label(self) -> str:
        """The displayed and stored code: `code`, or `code:key` if the key is not the code's usual key."""
        return self.code if self.key == _usual_key(self.code) else f"{self.code}:{self.key}"

    @property
    def is_silenced(self) -> bool:
        """Whether the user has asked not to see this diagnostic."""
        return not _silenced_labels().isdisjoint([self.code, f"{self.code}:{self.key}"])

    def prefixed(self, prefix: str) -> Diagnostic:
        """Return the diagnostic with a text in front."""
        return Diagnostic(self.code, prefix + self, self.key)


def from_label(label: str, text: str) -> Diagnostic:
    """Rebuild a diagnostic from a stored or sent `Diagnostic.label` and text."""
    code, _, key = label.partition(":")
    return Diagnostic(code, text, key)


def with_code(code: str, lines: Iterable[str | None]) -> list[Diagnostic]:
    """Give a code to the lines that have none yet; drop empty lines."""
    return [line if isinstance(line, Diagnostic) else Diagnostic(code, line) for line in lines if line]


def no_effect(key: str, reason: str) -> Diagnostic:
    """Return the warning that a key has no effect; `reason` ends the sentence."""
    return Diagnostic("no-effect", f"{key} has no effect {reason}", key)


def check_silenced_codes() -> None:
    """Raise `PsgdsimError` if the user has silenced a code that does not exist."""
    for label in sorted(_silenced_labels()):
        code, colon, key = label.partition(":")
        if colon and not re.fullmatch(r"\w+(\.\w+)*", key):
            raise PsgdsimError(
                f"{SILENCE_VARIABLE}: expected CODE or CODE:KEY as in a warning; got {format_value(label)}"
            )
        if code not in (*CODES, *STORED_CODES):
            example = closest_name(code, CODES) or "no-effect"
            raise PsgdsimError(
                f"{SILENCE_VARIABLE}: expected codes of warnings, such as {example}; got {format_value(code)}"
            )


def _silenced_labels() -> set[str]:
    labels = os.environ.get(SILENCE_VARIABLE, "").replace(",", " ").split()
    return {label.strip("[]") for label in labels}


def _usual_key(code: str) -> str:
    return CODES[code][0] if code in CODES else ""  # a later release may have stored the code
