"""The scenario in a run folder, as plain data."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Any

from psgdsim.base.errors import PsgdsimError
from psgdsim.scenario.yaml.reader import parse


def scenario_data(folder: Path) -> Mapping[str, Any]:
    """Return the `scenario.yaml` of a run as plain data, which needs neither its plugins nor its files."""
    return _parsed((folder / "scenario.yaml").read_text(encoding="utf-8"))


def has_script(folder: Path) -> bool:
    """Return whether a folder is that of a script's run."""
    with suppress(OSError, UnicodeError, PsgdsimError):
        return bool(scenario_data(folder).get("script"))
    return False


def has_personal_models(folder: Path) -> bool:
    """Return whether a folder is that of a run with `strategy.local_parameters`."""
    with suppress(OSError, UnicodeError, PsgdsimError):
        strategy = scenario_data(folder).get("strategy")
        return isinstance(strategy, Mapping) and bool(strategy.get("local_parameters"))
    return False


@lru_cache(maxsize=10_000)
def _parsed(text: str) -> Mapping[str, Any]:
    return dict(parse(text, "scenario.yaml").data)
