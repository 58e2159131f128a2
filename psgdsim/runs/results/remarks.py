"""The warnings and notes in a run's summary: texts in `remarks`, and codes in `remark_codes`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from psgdsim.base.output.diagnostics import Diagnostic, from_label


def remark_entries(diagnostics: Iterable[Diagnostic]) -> dict[str, list[str]]:
    """Return the summary's entries, with each text once."""
    labels = {str(diagnostic): diagnostic.label for diagnostic in diagnostics}
    return {"remarks": list(labels), "remark_codes": list(labels.values())} if labels else {}


def read_remarks(summary: Mapping[str, Any], code: str | None = None) -> list[Diagnostic]:
    """Return the warnings and notes of a summary, optionally filtered by `code`."""
    texts = summary.get("remarks", ())
    labels = summary.get("remark_codes", ())
    return [remark for remark in map(from_label, labels, texts) if code in (None, remark.code)]
