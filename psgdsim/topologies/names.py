"""Validation of host and switch names, the same for every input format."""

from __future__ import annotations

import unicodedata
from typing import Annotated, Final

from pydantic import AfterValidator, Field

from psgdsim.base.errors import shown

MAX_NAME: Final = 80


def checked_name(text: str) -> str:
    """Validate a name and return it in Unicode normal form NFC.

    Raises:
        ValueError: the name is empty, too long, or contains unprintable characters.
    """
    name = unicodedata.normalize("NFC", text)
    if not (0 < len(name) <= MAX_NAME and name.isprintable()):
        raise ValueError(f"expected a name of 1 to {MAX_NAME} printable characters; got {shown(text)}")
    return name


Name = Annotated[str, Field(min_length=1, max_length=MAX_NAME), AfterValidator(checked_name)]
