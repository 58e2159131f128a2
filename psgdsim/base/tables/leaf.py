"""The JSON files of the LEAF benchmark: `user_data` has the lists `x` and `y` of each user.

Source: Caldas et al., "LEAF: A Benchmark for Federated Settings", arXiv 1812.01097.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from psgdsim.base.errors import format_value
from psgdsim.base.tables.cells import TableReadOptions
from psgdsim.base.tables.lines import head_text

_LEAF_START: Final = re.compile(r'\s*\{\s*"((users|num_samples|hierarchies)"\s*:\s*\[|user_data"\s*:\s*\{)')


def is_leaf(file: Path) -> bool:
    """Whether a file begins like a LEAF file."""
    with contextlib.suppress(ValueError):
        if ".json" in file.suffixes and not file.name.startswith("."):
            return bool(_LEAF_START.match(head_text(file)))
    return False


def split_files(folder: Path) -> list[Path]:
    """Return LEAF's files in `train` and `test`, without the raw data and copies that LEAF's scripts leave."""
    train, test = (sorted(filter(is_leaf, (folder / split).glob("*"))) for split in ("train", "test"))
    files = train + test if train and test else []
    return [file for file in files if file.with_suffix("") not in files]  # without packed copies


def iter_user_samples(users: Mapping[str, Any]) -> Iterator[tuple[str, Any, list[Any]]]:
    """Yield each user with its inputs and targets; the caller prefixes a `ValueError` with `PATH:`."""
    for user, data in users.items():
        inputs, targets = (data.get(key) if type(data) is dict else None for key in "xy")
        if type(inputs) is not list or type(targets) is not list or len(inputs) != len(targets):
            raise ValueError(f" user {format_value(user)}: expected the equally long lists x and y, as LEAF has them")
        yield user, inputs, targets


def records(users: Mapping[str, Any], options: TableReadOptions) -> Iterator[dict[str, Any]]:
    """Yield a row for each sample; an `x` of several texts, as in Sent140, becomes the columns `x.1`, `x.2`, ..."""
    is_whole = options.text == "x" or not (options.text or options.is_wanted("x"))
    for user, inputs, targets in iter_user_samples(users):
        for x, y in zip(inputs, targets, strict=True):
            if is_whole or not is_text_list(x):
                yield {"user": user, "x": x, "y": y}
            else:
                yield {"user": user, **{f"x.{i}": field for i, field in enumerate(x, start=1)}, "y": y}


def has_character_targets(users: Mapping[str, Any]) -> bool:
    """Whether each target is one character, as in Shakespeare, and not all are digits."""
    targets = [y for _, _, labels in iter_user_samples(users) for y in labels]
    return all(type(y) is str and len(y) == 1 for y in targets) and not all(map(str.isdigit, targets))


def is_text_list(x: Any) -> bool:
    """Whether an input is a list of texts."""
    return type(x) is list and bool(x) and (type(x[0]) is str or type(x[-1]) is str)
