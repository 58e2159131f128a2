"""Move the damaged runs of a sweep aside, so that they are computed again."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from psgdsim.base.errors import PsgdsimError, format_count
from psgdsim.base.io import file_list
from psgdsim.base.output.log import logger
from psgdsim.runs.results import backup, load_run
from psgdsim.runs.results.claim import is_claimed
from psgdsim.runs.sweeps.outdated import move_aside
from psgdsim.runs.sweeps.table import RECORD_FILE, read_record
from psgdsim.scenario.stored import scenario_data

FOLDER: Final = "damaged"


def set_damaged_aside(folder: Path) -> None:
    """Move the damaged runs in a sweep's folder to `FOLDER`, with all that the user has put into them."""
    runs = [path for path in sorted(folder.iterdir()) if path.is_dir()]
    damaged = {run: damage for run in runs if (damage := _find_damage(run)) and not is_claimed(run)}
    if damaged:
        move_aside(damaged, folder / FOLDER)
        path, problem = next(iter(damaged.values())).args
        moved = f"{format_count(len(damaged), 'damaged run')} moved to {folder / FOLDER}, and will not be reused"
        logger.warning(f"{moved}; {path}: {problem}")


def _find_damage(run: Path) -> file_list.DamagedFile | None:
    """Return the damage of a folder that a sweep has written, if any."""
    listed = file_list.read_list(run)
    if RECORD_FILE not in listed and not (run / RECORD_FILE).exists():
        return None
    try:
        file_list.check_folder(run)
        if backup.SUMMARY not in listed:
            _check_unlisted(run)
    except file_list.DamagedFile as damage:
        return damage
    return None


def _check_unlisted(run: Path) -> None:
    """Check the small files of a completed run; parsing its other tables would take too long."""
    record = read_record(run)
    if record is None or record.error is not None:
        return
    try:
        _ = load_run(run).evals, scenario_data(run)
    except file_list.DamagedFile:
        raise
    except (PsgdsimError, FileNotFoundError):
        raise file_list.DamagedFile(run, "expected summary.json, scenario.yaml and evals.csv") from None
