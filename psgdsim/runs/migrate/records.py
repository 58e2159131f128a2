"""The records of real runs, and of scripts.

A replay record identifies each call by its number. So it cannot be converted, and may no longer replay.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec

from psgdsim.runs.migrate.releases import FIRST_VERSION, last_release


def recording_release(folder: Path, header: Sequence[Any]) -> str:
    """Return the release that wrote a run's replay record; `header` is the answer of the record's first entry."""
    if len(header) == 2:
        return f"{FIRST_VERSION} (commit bba5c55)"
    if isinstance(header[2], str):
        return header[2]
    return last_release(folder)  # up to 0.27, the header has only flags


def upgrade_script_record(record: Any) -> Any:
    """Return a `ScriptRecord` in today's form; the products of format 1 have no number types."""
    return msgspec.structs.replace(record, has_number_types=False) if record.format == 1 else record
