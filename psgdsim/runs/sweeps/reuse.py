"""Find the reusable runs in a sweep's folder, and choose folders for the remaining ones."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Container, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache
from pathlib import Path

from psgdsim.base.errors import PsgdsimError, format_list
from psgdsim.base.io.atomic import leftover_temp_files
from psgdsim.base.output.log import warn
from psgdsim.base.output.wording import cli_or_python
from psgdsim.base.xla.plugins import has_accelerator_plugin
from psgdsim.data.sites.agreement import AGREEMENT_FILE
from psgdsim.runs.results import backup, load_run
from psgdsim.runs.results.claim import LOCK_FILE, is_claimed
from psgdsim.runs.results.identity import RunIdentity, device_kinds, read_identity
from psgdsim.runs.results.private import LEDGER_FILE
from psgdsim.runs.results.read import load_existing_runs
from psgdsim.runs.results.recovery import is_unused
from psgdsim.runs.sweeps.plan import ON_HOSTS, SweepJob, reserve_name
from psgdsim.runs.sweeps.table import SweepRecord, read_records
from psgdsim.scenario.cluster.hosts import HostsFile
from psgdsim.scenario.file_digests import has_changed

_DEVICE_PROBE = (
    "import jax; d = jax.devices()[0]; print(d.platform, '' if d.platform == 'cpu' else f'({d.device_kind})')"
)


def match_finished_runs(
    planned: Sequence[SweepJob], folder: Path, *, is_local: bool, stale: Container[Path] = ()
) -> tuple[list[SweepJob], dict[str, SweepRecord]]:
    """Return the jobs with folder names assigned, and the existing runs keyed by folder name.

    Runs are matched by fingerprint, not by name. The device counts only if the jobs would compute on this machine
    (`is_local`): remote devices are not known in advance. The runs in `stale` match no job.
    """
    records = {record.folder.name: record for record in read_records(folder)}
    records |= {record.folder.name: record for record in _adopt_orphan_runs(folder, planned, records)}
    by_key: dict[str, list[SweepRecord]] = {}
    for record in records.values():
        if record.error is None and record.folder not in stale and (record.folder / backup.SUMMARY).exists():
            by_key.setdefault(_reuse_key(record, is_local=is_local), []).append(record)
    runs = [by_key[job.key].pop(0) if by_key.get(job.key) else None for job in planned]
    keys = {job.key for job in planned}
    names = {path.name.lower() for path in folder.iterdir() if not _is_disposable(path, records.get(path.name), keys)}
    jobs, reused = [], {}
    for job, run in zip(planned, runs, strict=True):
        jobs.append(job._replace(name=reserve_name(job.name, names) if run is None else run.folder.name))
        if run is not None:
            reused[run.folder.name] = run._replace(settings=job.settings)
            if run.settings != job.settings:
                reused[run.folder.name].write()
    return jobs, reused


def changed_inputs(earlier: Sequence[SweepRecord], jobs: Sequence[SweepJob]) -> list[str]:
    """Return the names of the inputs in which jobs differ from the latest earlier runs with the same settings."""
    latest = {str(record.settings): record for record in sorted(earlier, key=lambda each: each.folder.stat().st_mtime)}
    names: dict[str, None] = {}
    for job in jobs:
        if (record := latest.get(str(job.settings))) and (identity := read_identity(record.folder)):
            names |= {name: None for name, digest in job.inputs.items() if has_changed(identity.inputs, name, digest)}
    return list(names)


def _adopt_orphan_runs(folder: Path, planned: Sequence[SweepJob], recorded: Container[str]) -> Iterator[SweepRecord]:
    """Write and yield the missing records of completed runs: the sweep was killed, or `resume` completed the runs."""
    jobs = {job.key: job for job in planned}
    for summary in folder.glob(f"*/{backup.SUMMARY}"):
        run = summary.parent
        identity = None if run.name in recorded else read_identity(run)
        if identity is not None and (job := jobs.get(identity.key)) is not None:
            with suppress(PsgdsimError):
                if load_run(run).summary["status"] == "completed":
                    record = SweepRecord(run, job.key, job.settings, None)
                    record.write()
                    yield record


def _is_disposable(folder: Path, record: SweepRecord | None, keys: set[str]) -> bool:
    """Whether a folder holds only a failed or interrupted attempt at a job in `keys`, without a checkpoint."""
    if not folder.is_dir() or is_claimed(folder):
        return False
    paths = set(folder.iterdir()).difference(leftover_temp_files(folder))
    if any(path.name not in (*backup.RESULT_FILES, LOCK_FILE) for path in paths):
        return False
    if record is not None:
        return record.error is not None and record.key in keys
    identity = read_identity(folder)
    try:
        status = load_run(folder).summary["status"]
    except PsgdsimError:  # it had not begun, or the files are the user's
        has_results = any((folder / name).exists() for name in (backup.SUMMARY, "params.npz"))
        return is_unused(folder) or (identity is not None and not has_results)
    if status in ("completed", "running") or identity is None:
        return False
    return identity.key in keys or (identity.mode == "real" and replace(identity, mode=ON_HOSTS).key in keys)


def _reuse_key(record: SweepRecord, *, is_local: bool) -> str:
    """Return the key of the jobs that can reuse a finished run; empty if there are none."""
    identity = read_identity(record.folder)
    if identity is None:
        return record.key
    if identity.mode != "sim" and (record.folder / AGREEMENT_FILE).exists():
        return ""  # only the sites know whether their files have changed
    if identity.mode != "sim" and (record.folder / LEDGER_FILE).exists():
        return ""  # a private run keeps no hash of its data
    if is_local and not matches_local_device(record.folder, identity):
        return ""
    return record.key


def matches_local_device(folder: Path, identity: RunIdentity) -> bool:
    """Whether a run was computed on the kind of device that this machine would take, or needed none."""
    if not identity.device or local_device_kind() in identity.device:  # servers may have used the CPU
        return True
    return load_run(folder).summary.get("engine") == "time only"


@cache
def local_device_kind() -> str:
    """Return the kind of device that a worker would take; this process must not occupy a GPU to find out."""
    if os.environ.get("JAX_PLATFORMS") == "cpu" or not has_accelerator_plugin():
        return "cpu"
    variables = {**os.environ, "XLA_PYTHON_CLIENT_PREALLOCATE": "false"}
    command = [sys.executable, "-c", _DEVICE_PROBE]
    probe = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)  # noqa: S603 - our own
    return device_kinds(probe.stdout.splitlines()[-1:])


def warn_of_other_machines(reused: Iterable[Path], hosts: HostsFile) -> None:
    """Warn if the runs in the folders `reused` were on machines that the hosts file does not name."""
    places = (place for run in load_existing_runs(reused) for place in run.summary.get("machines", ()))
    if others := set(re.findall(r"\((\S+), process", " ".join(places))) - {host.name for host in hosts.hosts}:
        warn(
            "changed-machines",
            f"reused runs were on {format_list(sorted(others), 3)}, which {hosts.source} lacks, so the sweep mixes "
            f"the times of other machines; {cli_or_python('--no-reuse', 'reuse=False')} computes all anew",
        )
