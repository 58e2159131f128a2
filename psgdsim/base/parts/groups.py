"""Checks the groups of declarations in a part's product, such as the `Recovery` of a `Strategy`."""

from __future__ import annotations

from dataclasses import fields, is_dataclass
from typing import Any


def check_groups(product: Any) -> None:
    """Raise a `ValueError` if a field whose default is a dataclass holds a value of another class."""
    for field in fields(product):
        group = type(field.default)
        value = getattr(product, field.name)
        if is_dataclass(group) and not isinstance(value, group):
            raise ValueError(f"{field.name}: expected {group.__name__}(...); got {value!r}")
