"""The names of scenarios and of sites: words of any language, which are also safe as a part of a file's name."""

from __future__ import annotations

import os
import re
import unicodedata
from typing import Final

MAX_NAME_LENGTH: Final = 80

_ANYWHERE: Final = "_-"
_INSIDE: Final = " .,'\N{RIGHT SINGLE QUOTATION MARK}&+()"
"""A name does not begin with these: a dot hides a file, and a spreadsheet takes + for a formula."""

_WORD_CATEGORIES: Final = "LMN"
"""Unicode's letters, marks and numbers."""

NAME_RULE: Final = f"1 to {MAX_NAME_LENGTH} letters, digits, _ and -, and after the first also blanks and . , ' & + ( )"

NAME_PATTERN: Final = rf"^(?![{_INSIDE}])([A-Za-z0-9{_INSIDE}{_ANYWHERE}]|[^\x00-\xa0]){{1,{MAX_NAME_LENGTH}}}$"
"""For editors, whose regular expressions may lack Unicode's categories; so it judges only ASCII."""

_MAX_STEM_NBYTES: Final = 160
"""Leaves room for suffixes in the 255 bytes of a file's name."""


def composed(name: str) -> str:
    """Return a name with composed accents; macOS and some keyboards write an accent as a character of its own."""
    return unicodedata.normalize("NFC", name)


def is_name(name: str) -> bool:
    """Return whether a text follows `NAME_RULE`.

    Example:
        >>> is_name("St. Mary's"), is_name("Größe"), is_name("../up")
        (True, True, False)
    """
    if not 0 < len(name) <= MAX_NAME_LENGTH or name[0] in _INSIDE:
        return False
    return all(unicodedata.category(char)[0] in _WORD_CATEGORIES or char in _ANYWHERE + _INSIDE for char in name)


def is_site_name(name: str) -> bool:
    """Return whether a text is a name that is also plain as the value of `--site`."""
    return is_name(name) and not name.startswith("-") and not name.endswith(" ")


def file_stem(name: str) -> str:
    """Return a scenario's name as the beginning of a file's or folder's name, which a shell needs no quotes for.

    Example:
        >>> file_stem("St. Mary's (Größe)")
        'St.-Marys-Größe'
    """
    words = re.sub(r"[,&()]", " ", name.replace("'", "").replace("\N{RIGHT SINGLE QUOTATION MARK}", "")).split()
    return "-".join(words).encode()[:_MAX_STEM_NBYTES].decode(errors="ignore")


def fill_in_name(text: str, placeholder: str, name: str) -> str:
    """Return a text with a name for the placeholder; with decomposed accents if only that is an existing path."""
    usual, decomposed = (text.replace(placeholder, form) for form in (name, unicodedata.normalize("NFD", name)))
    is_decomposed = usual != decomposed and os.path.lexists(decomposed) and not os.path.lexists(usual)
    return decomposed if is_decomposed else usual
