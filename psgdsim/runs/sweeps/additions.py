"""Add one value to the sweep in a folder, such as `world_size=1` to `world_size=2..9`, without repeating the others."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.io.file_list import DamagedFile
from psgdsim.runs.sweeps.outdated import outdated_runs
from psgdsim.runs.sweeps.plan import ScenarioSource, SweepJob, job_from_settings
from psgdsim.runs.sweeps.result import load_sweep
from psgdsim.runs.sweeps.table import SweepRecord, read_added, read_record, read_records
from psgdsim.scenario.sweep import standard_axes


def earlier_jobs(source: ScenarioSource, axes: Mapping[str, Sequence[str]], mode: str, folder: Path) -> list[SweepJob]:
    """Return the runs in a folder's table if the axes only add a value to that sweep; else an empty list.

    The axes must give one new value to a key that the table varies, and vary only keys that the table varies. Runs of
    a changed scenario are left out.
    """
    records = _completed_records(folder) if any(len(values) == 1 for values in axes.values()) else []
    axes = standard_axes(axes, labels={key for record in records for key in record.settings})
    single = {key: values[0] for key, values in axes.items() if len(values) == 1}
    added = read_added(folder)  # so that the same addition can be repeated
    grid = [record.settings for record in records if record.folder.name not in added]
    swept = {key: {setting.get(key) for setting in grid} for key in axes}
    has_new_value = any(len(swept[key]) > 1 and value not in swept[key] for key, value in single.items())
    has_new_axis = any(len(swept[key]) < 2 for key in axes if key not in single)
    if has_new_axis or not has_new_value:
        return []
    jobs = []
    for record in records:
        with suppress(PsgdsimError):
            job = job_from_settings(source, record.settings, mode)
            if job.key == record.key or outdated_runs([record.folder]):  # another release may have other keys
                jobs.append(job._replace(name=record.folder.name, is_added=record.folder.name in added))
    return jobs


def _completed_records(folder: Path) -> list[SweepRecord]:
    try:
        names = load_sweep(folder).settings
    except DamagedFile:  # the table is about to be written again
        names = {record.folder.name: {} for record in read_records(folder)}
    except PsgdsimError:
        return []
    records = (read_record(folder / name) for name in names)
    return [record for record in records if record is not None and record.error is None]
