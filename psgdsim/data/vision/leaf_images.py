"""Square grey images in LEAF's JSON files, as in FEMNIST."""

from __future__ import annotations

import json
import math
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from psgdsim.base.errors import format_value
from psgdsim.base.lazy import np
from psgdsim.base.tables import leaf
from psgdsim.base.tables.json_tables import parse_document
from psgdsim.base.tables.lines import TextFileLines
from psgdsim.data.reading import cache as table_cache

FEMNIST_CLASSES: Final = 62
"""Digits, capital letters and small letters."""


def read_images(files: Sequence[Path]) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return the images, labels and user names in `files`.

    Raises:
        ValueError: a file holds no square images of one size with class labels; the message begins with the file's
            path.
    """
    parsed = [(pixels, metadata) for pixels, metadata in map(_read_cached, files) if len(pixels)]
    if len(shapes := {pixels.shape[1:] for pixels, _ in parsed}) != 1:
        raise ValueError(f"{files[0].parent}: expected images of one size; got {sorted(shapes) or 'none'}")
    labels = np.concatenate([metadata["labels"] for _, metadata in parsed])
    if labels.dtype.kind == "f" and not (labels % 1).any():
        labels = labels.astype(int)
    users = [
        np.repeat(np.array(list(metadata["sizes"]), object), list(metadata["sizes"].values())) for _, metadata in parsed
    ]
    return _concatenate_pixels([pixels for pixels, _ in parsed]), labels, np.concatenate(users)


def is_femnist(classes: np.ndarray) -> bool:
    """Whether labels suggest a subset of FEMNIST, which may lack classes; MNIST has only ten classes."""
    is_numbered = classes.dtype.kind == "i" and classes.min() >= 0
    return bool(is_numbered and 10 <= classes.max() < FEMNIST_CLASSES)


def _read_cached(file: Path) -> tuple[np.ndarray, dict[str, Any]]:
    entry = table_cache.entry_path([file], Path(__file__).read_bytes())
    if entry is not None and (cached := table_cache.load(entry)) is not None:
        return cached
    try:
        pixels, metadata = _parse_file(file)
    except ValueError as error:
        raise ValueError(f"{file}:{error}") from None
    if entry is not None:
        table_cache.save(entry, pixels, metadata)
    return pixels, metadata


def _parse_file(file: Path) -> tuple[np.ndarray, dict[str, Any]]:
    document = parse_document(TextFileLines(file), _convert_user_images)
    if type(document) is not dict or type(document.get("user_data")) is not dict:
        raise ValueError(" expected the key user_data, as LEAF's files have it")
    images: list[np.ndarray] = []
    labels, sizes = [], {}
    for user, inputs, targets in leaf.iter_user_samples(document["user_data"]):
        if not inputs:
            continue
        if not isinstance(inputs[0], np.ndarray) or (images and images[0].shape[1:] != inputs[0].shape):
            raise ValueError(
                f" user {format_value(user)}: expected each x to be the numbers of a square image, all of one size; "
                f"got {format_value(str(inputs[0]))}: other data is for kind: table"
            )
        if not {*map(type, targets)} <= {int, float, str}:
            raise ValueError(
                f" user {format_value(user)}: expected a class in each y; got {format_value(json.dumps(targets))}"
            )
        images.append(np.stack(inputs))
        labels += targets
        sizes[user] = len(inputs)
    return _concatenate_pixels(images) if images else np.zeros(0), {"labels": labels, "sizes": sizes}


def _convert_user_images(data: dict[str, Any]) -> dict[str, Any]:
    """Convert a user's images right after parsing, because a pixel in a list takes 32 bytes."""
    try:
        pixels = np.array(data["x"], np.float32)
        side = math.isqrt(pixels[0].size)
        pixels = pixels.reshape(len(pixels), side, side)
    except (LookupError, TypeError, ValueError):
        return data
    if side < 2 or not np.isfinite(pixels).all():
        return data
    levels = np.rint(pixels * 255).clip(0, 255)  # LEAF has divided bytes by 255
    return data | {"x": list(levels.astype(np.uint8) if abs(levels / 255 - pixels).max() < 1e-6 else pixels)}


def _concatenate_pixels(parts: Sequence[np.ndarray]) -> np.ndarray:
    """Concatenate images: as uint8 if all parts are uint8, and otherwise as the floats in the files."""
    if len({part.dtype for part in parts}) > 1:
        parts = [part / np.float32(255) if part.dtype == np.uint8 else part for part in parts]
    return np.concatenate(parts)
