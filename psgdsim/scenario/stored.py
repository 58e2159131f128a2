"""The scenario in a run folder, as plain data."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Any, Final, NoReturn

from psgdsim.base.errors import PsgdsimError, ScenarioError, first_line
from psgdsim.base.io.file_list import DamagedFile
from psgdsim.runs.migrate.scenarios import upgrade_stored_scenario
from psgdsim.scenario.yaml.sections import parse_sections

AS_WRITTEN: Final = "as_written.yaml"
"""The scenario with overrides and includes applied, but without any default filled in."""


class _StoredScenario(dict[str, Any]):
    """The keys of a `scenario.yaml`. One that is cut off may still parse, and the folder may have no checksums."""

    def __init__(self, file: Path, data: Mapping[str, Any]) -> None:
        super().__init__(data)
        self._file = file

    def __missing__(self, key: str) -> NoReturn:
        raise DamagedFile(self._file, f"cut off or changed: expected the key {key}")


def scenario_data(folder: Path) -> Mapping[str, Any]:
    """Return the `scenario.yaml` of a run as plain data, which needs neither plugins nor input files."""
    file = folder / "scenario.yaml"
    try:
        return _StoredScenario(file, upgrade_stored_scenario(_parse_cached(stored_text(file)), file))
    except ScenarioError as error:
        raise DamagedFile(file, f"damaged: {first_line(str(error))}") from None


def stored_text(file: Path) -> str:
    """Return the text of a scenario file in a run folder; raise `DamagedFile` if it is not UTF-8."""
    try:
        return file.read_text(encoding="utf-8-sig")
    except UnicodeError as error:
        raise DamagedFile(file, f"damaged, or saved by another program: {error}") from None


def resume_obstacle(folder: Path) -> str | None:
    """Return why the kind of run in a folder can never be resumed; None for a resumable kind."""
    with suppress(OSError, PsgdsimError):
        if scenario_data(folder).get("script"):
            return (
                "the run of a script cannot be resumed, because only the script knows its state; start a new run, "
                "with the script's own argument for resuming if it has one"
            )
    return None


def has_personal_models(folder: Path) -> bool:
    """Return whether a folder holds a run with `strategy.local_parameters`."""
    with suppress(OSError, PsgdsimError):
        strategy = scenario_data(folder).get("strategy")
        return isinstance(strategy, Mapping) and bool(strategy.get("local_parameters"))
    return False


@lru_cache(maxsize=10_000)
def _parse_cached(text: str) -> Mapping[str, Any]:
    return parse_sections(text, "scenario.yaml")
