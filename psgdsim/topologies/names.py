"""Validation of host and switch names, the same for every input format."""

from __future__ import annotations

import unicodedata
from typing import Annotated, Final

from pydantic import AfterValidator, Field

from psgdsim.base.errors import format_value

MAX_NAME_LENGTH: Final = 80


def validate_name(text: str) -> str:
    """Validate a name and return it in Unicode normal form NFC.

    Raises:
        ValueError: the name is empty, too long, or contains unprintable characters.
    """
    name = unicodedata.normalize("NFC", text)
    if not (0 < len(name) <= MAX_NAME_LENGTH and name.isprintable()):
        raise ValueError(f"expected a name of 1 to {MAX_NAME_LENGTH} printable characters; got {format_value(text)}")
    return name


NodeName = Annotated[str, Field(min_length=1, max_length=MAX_NAME_LENGTH), AfterValidator(validate_name)]
