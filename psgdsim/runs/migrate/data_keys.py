"""The keys with which today's readers give an earlier run the samples that it was trained on.

Up to 0.27, the last column was the target, every other column an input, every spelling a word of its own, and single
rows were held out. Some forms of dates were words too. A run's arrays fit only that reading.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from psgdsim.base.errors import MAX_NAME_LENGTH
from psgdsim.base.io.files import read_json_object
from psgdsim.base.io.model_metadata import METADATA_FILE, plain_spelling
from psgdsim.base.tables.dates import is_date


def with_former_reading(keys: Mapping[str, Any], folder: Path) -> dict[str, Any]:
    """Return the section `data` of a run's scenario; that of a run which has today's keys is unchanged."""
    if keys.get("kind") not in ("table", "images", "chat") or "hold_out" in keys or "test_share" not in keys:
        return dict(keys)
    described = read_json_object(folder / "summary.json").get("data") or {}
    meaning = read_json_object(folder / METADATA_FILE)
    upgraded = {**keys, "hold_out": "rows"}
    if keys["kind"] == "chat":
        return upgraded
    classes = meaning.get("classes") or described.get("classes", {}).get("names", [])
    if _are_read_differently(classes) and not keys.get("classes"):
        upgraded["classes"] = classes
    warnings = " ".join(described.get("warnings", ()))
    if keys["kind"] == "images":
        upgraded |= {"scale": None} if "are not scaled" in warnings else {}
        return {"standardize": False} | upgraded
    if "used in the order of the file" in warnings:
        upgraded["sort_by"] = False
    if keys.get("scale_target") and classes:
        upgraded["predict"] = "class"
    inputs = (meaning.get("inputs") or {}).get("names", [])
    return {"scale_target": False} | upgraded | _former_columns(keys, described, inputs)


def _former_columns(keys: Mapping[str, Any], described: Mapping[str, Any], inputs: Sequence[str]) -> dict[str, Any]:
    """Return the keys for the target, the inputs and the words that are read differently today."""
    columns = described.get("inputs", {}).get("columns", {}).get("names")
    columns = columns or list(dict.fromkeys(name.partition("=")[0] for name in inputs))
    whole_titles = [name for name in columns if len(name) < MAX_NAME_LENGTH]  # a summary cuts longer ones
    former: dict[str, Any] = {} if keys.get("text") else {"keep": whole_titles}
    if any(guess.startswith("the target is the last column") for guess in described.get("guesses", ())):
        former["target"] = described["target"].partition("; groups by ")[0].removesuffix(", a number")
    words = {
        column: [name[len(column) + 1 :] for name in inputs if name.startswith(f"{column}=")] for column in columns
    }
    if pinned := {column: own for column, own in words.items() if _are_read_differently(own)}:
        former["categories"] = pinned | (keys.get("categories") or {})
    return former


def _are_read_differently(words: Sequence[str]) -> bool:
    """Whether today's readers would merge some of the words, or take them for dates."""
    return len(set(map(plain_spelling, words))) < len(words) or any(map(is_date, words))
