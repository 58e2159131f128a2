"""Plan the runs of a sweep: the settings, scenario, folder and lookup key of each."""

from __future__ import annotations

import contextlib
import itertools
import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from numbers import Integral
from pathlib import Path
from typing import Any, Final, NamedTuple

from psgdsim import scenario
from psgdsim.base.errors import ScenarioError, first_line
from psgdsim.base.grouping import group_pairs
from psgdsim.data.reading.published_splits import find_test_file
from psgdsim.runs.preflight import make_workload
from psgdsim.runs.probe import CodeProbe
from psgdsim.runs.results.identity import compute_identity
from psgdsim.runs.reused_run import ReusedRun, values_key
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.streams import scores_clients
from psgdsim.scenario.cluster.hosts import HostsFile
from psgdsim.scenario.cluster.placement import place_ranks
from psgdsim.scenario.fitting.parts import check_fit
from psgdsim.scenario.load import read_with_data
from psgdsim.scenario.non_defaults import non_default_settings
from psgdsim.scenario.reading.objects import SourceWithObjects
from psgdsim.scenario.reading.timed_batch import has_unscaled_time
from psgdsim.scenario.sweep import (
    Setting,
    as_overrides,
    check_num_runs,
    combinations,
    distinguishing_keys,
    is_label,
    label_keys,
)
from psgdsim.scenario.sweep_section import Sweep

ON_HOSTS: Final = "real on hosts"
"""The mode in the key of a job that runs on the machines of a hosts file."""

MAX_NAME_NBYTES: Final = 100
"""The maximum length of a folder's name [byte]."""


class SweepJob(NamedTuple):
    """One run of a sweep.

    Args:
        name: the name of the run folder.
        settings: the overrides of the scenario, including `seed`.
        text: the whole scenario, as JSON.
        key: the key of the run's fingerprint (see `results.identity`).
        inputs: a hash of each file, folder and plugin that the run reads.
        num_ranks: the number of workers and servers.
        resolved: the validated scenario.
        written: the scenario as the user wrote it, as plain data, with all settings applied except the seed.
        hosts: the machines assigned to the job, if any.
        values_key: the same for jobs that differ only in timing, and so have the same values; else empty.
        reused_run: the finished run whose work the job reuses.
        is_added: whether a later call has added the job to a sweep (see `additions`).
        probe: the probe of the user's code that the run stores.
    """

    name: str
    settings: Setting
    text: str
    key: str
    inputs: Mapping[str, str]
    num_ranks: int
    resolved: Scenario
    written: Mapping[str, Any]
    hosts: HostsFile | None = None
    values_key: str = ""
    reused_run: ReusedRun = ReusedRun()
    is_added: bool = False
    probe: CodeProbe | None = None

    def with_source(self, folder: Path | None) -> SweepJob:
        """Return a copy of the job that reuses the run in `folder`, or no run."""
        return self._replace(reused_run=self.reused_run._replace(source=folder))

    def changed_input_error(self, mode: str) -> str | None:
        """Return an error message if an input has changed since the sweep was planned, else None."""
        now = compute_identity(self.resolved, mode).inputs if self.inputs else {}
        file = next((name for name, digest in self.inputs.items() if now.get(name) != digest), None)
        return None if file is None else f"{file} has changed since the sweep began; repeat the sweep"


class Refused(NamedTuple):
    """An invalid combination of settings, and the reason."""

    settings: Setting
    why: str


class SweepVariant(NamedTuple):
    """A valid combination of settings, with the scenario both resolved and as written by the user."""

    settings: Setting
    resolved: Scenario
    written: Mapping[str, Any]


ScenarioSource = Scenario | Mapping[str, Any] | str | Path | SourceWithObjects


def plan(
    source: ScenarioSource,
    axes: Mapping[str, Sequence[str]],
    seeds: int | None,
    mode: str,
    hosts: HostsFile | None = None,
) -> tuple[list[SweepJob], list[Refused]]:
    """Return the runs of a sweep, and the combinations that are refused.

    Args:
        source: the base scenario, whose `sweep` section also applies.
        axes: key -> values; each combination is run. The axes replace the section's values for the same keys.
        seeds: the number of seeds, counted from the scenario's seed; None for the section's value.
        mode: `sim` or `real`.
        hosts: the machines of real mode; combinations that do not fit are refused.

    Raises:
        ScenarioError: there are too many combinations, or none is valid.
    """
    check_seeds(seeds)
    section, settings = _expand_sweep(source, axes)
    check_num_runs({"settings": len(settings), "seeds": int(seeds or section.seeds)})
    jobs: dict[tuple[str, ...], SweepJob] = {}
    refused: list[Refused] = []
    key_mode = mode_in_key(mode, hosts)
    variants = []
    for setting in settings:
        try:
            variants.append(_read_variant(source, section, setting))
        except ScenarioError as error:
            refused.append(Refused(setting, first_line(error)))
    for setting, resolved, written in _with_same_test_samples(source, section, variants):
        try:
            if hosts is not None:
                place_ranks(resolved, hosts)
            for job in _seeded_jobs(resolved, written, setting, range(seeds or section.seeds), key_mode):
                jobs[job.key, *job.settings.values()] = job  # deduplicate, in case the seed is also a setting
        except ScenarioError as error:
            refused.append(Refused(setting, first_line(error)))
    if not jobs:
        raise _all_invalid_error(reason for _, reason in refused)
    _refuse_unscaled_times(jobs.values())
    return list(name_jobs(list(jobs.values()))), refused


def _with_same_test_samples(
    source: ScenarioSource, section: Sweep, variants: Sequence[SweepVariant]
) -> Iterator[SweepVariant]:
    """Let all runs hold out rows if some score their clients; the others would be tested on new groups instead."""
    some_score_clients = any(_may_hold_out_groups(each.resolved) and scores_clients(each.resolved) for each in variants)
    for variant in variants:
        if some_score_clients and _may_hold_out_groups(variant.resolved) and not scores_clients(variant.resolved):
            yield _read_variant(source, section, variant.settings, "data.hold_out=rows")
        else:
            yield variant


def _may_hold_out_groups(resolved: Scenario) -> bool:
    data, keys = resolved.data, resolved.data.parameters
    is_open = data.part.is_built_in and bool(keys.get("group")) and keys["hold_out"] is None and not data.sites
    return is_open and keys["test_path"] is None and find_test_file(Path(keys["path"])) is None


def _refuse_unscaled_times(jobs: Iterable[SweepJob]) -> None:
    """Raise `ScenarioError` if batches of several sizes would take one time, because the file itself has no batch."""
    scenarios = (job.resolved for job in jobs if has_unscaled_time(job.resolved))
    batches = group_pairs((repr(each.compute), each.global_rows / each.world_size) for each in scenarios)
    for sizes in batches.values():
        if min(sizes) < max(sizes):
            raise ScenarioError(
                f"compute.rows: expected the samples that the compute time refers to, such as {max(sizes):g}, because "
                f"a worker has {min(sizes):g} to {max(sizes):g} in this sweep; got none"
            )


def validate(
    source: ScenarioSource, axes: Mapping[str, Sequence[str]], limit: int
) -> tuple[list[SweepVariant], list[Refused], int]:
    """Check the first `limit` combinations without hashing inputs; return valid, invalid and the total count.

    Raises:
        ScenarioError: no combination is valid.
    """
    section, settings = _expand_sweep(source, axes)
    valid, refused = [], []
    for setting in settings[:limit]:
        try:
            valid.append(_read_variant(source, section, setting))
        except ScenarioError as error:
            refused.append(Refused(setting, first_line(error)))
    if len(refused) == len(settings):
        raise _all_invalid_error(reason for _, reason in refused)
    return valid, refused, len(settings)


def is_sweep(source: ScenarioSource, axes: Mapping[str, Sequence[str]]) -> bool:
    """Return whether a scenario has a `sweep` section, or any axis has several values."""
    section, settings = _expand_sweep(source, axes)
    return len(settings) > 1 or section != Sweep()


def section_and_axes(
    source: ScenarioSource, axes: Mapping[str, Sequence[str]]
) -> tuple[Sweep, dict[str, Sequence[str]]]:
    """Return a scenario's `sweep` section with the axes that belong to it applied, and the other axes."""
    section_axes = {key: [",".join(values)] for key, values in axes.items() if key.partition(".")[0] == "sweep"}
    section = _sweep_section(source, {**axes, **section_axes})
    return section, {key: values for key, values in axes.items() if key not in section_axes}


def _expand_sweep(source: ScenarioSource, axes: Mapping[str, Sequence[str]]) -> tuple[Sweep, list[Setting]]:
    section, other_axes = section_and_axes(source, axes)
    return section, list(combinations(section, other_axes))


def _read_variant(source: ScenarioSource, section: Sweep, setting: Setting, *unlisted: str) -> SweepVariant:
    overrides = _general_first(as_overrides(section, setting))
    resolved, written = read_with_data(source, [*overrides, *unlisted, "sweep=null"])
    check_fit(resolved)
    return SweepVariant(setting, resolved, written)


def check_seeds(seeds: object) -> None:
    """Raise `ScenarioError` unless the argument `seeds` is a count or None."""
    if not (seeds is None or (isinstance(seeds, Integral) and int(seeds) >= 0)):
        raise ScenarioError(f"seeds: expected their number, such as 3, counted from the scenario's seed; got {seeds!r}")
    check_num_runs({"seeds": int(seeds or 1)})


def mode_in_key(mode: str, hosts: HostsFile | None) -> str:
    """Return the mode for a job's key; machine names are left out, so that a machine can be replaced."""
    return mode if hosts is None else ON_HOSTS


def _sweep_section(source: ScenarioSource, axes: Mapping[str, Sequence[str]]) -> Sweep:
    """Return a scenario's `sweep` section; `axes` may hold labels of the section's lists, or misspelt keys."""
    if labels := set(filter(is_label, axes)):
        with contextlib.suppress(ScenarioError):
            section = _read_section(source, {key: values for key, values in axes.items() if key not in labels})
            if labels <= label_keys(section):
                return section
    return _read_section(source, axes)


def _read_section(source: ScenarioSource, axes: Mapping[str, Sequence[str]]) -> Sweep:
    """Return the `sweep` section of a scenario, which need not be valid without the swept settings."""
    errors = []
    for values in itertools.product(*axes.values()):
        try:
            overrides = (f"{key}={value}" for key, value in zip(axes, values, strict=True))
            resolved = scenario.read(source, _general_first(overrides))
        except ScenarioError as error:
            errors.append(error)
        else:
            return resolved.sweep or Sweep()
    raise errors[0] if len(errors) == 1 else _all_invalid_error(first_line(error) for error in errors)


def _all_invalid_error(reasons: Iterable[str]) -> ScenarioError:
    return ScenarioError("sweep: no combination is a valid scenario:\n" + "\n".join(dict.fromkeys(reasons)))


def _seeded_jobs(
    resolved: Scenario, written: Mapping[str, Any], setting: Setting, seeds: Iterable[int], mode: str
) -> Iterator[SweepJob]:
    data, identity = resolved.model_dump(mode="json"), compute_identity(resolved, mode)
    shares_values = mode == "sim" and make_workload(resolved, "sim").can_share_values()
    for number in seeds:
        seed = resolved.seed + number
        text = json.dumps({**data, "seed": seed}, ensure_ascii=False)
        seeded = resolved.model_copy(update={"seed": seed})
        key = replace(identity, settings=non_default_settings(seeded)).key
        job = SweepJob(
            "", {**setting, "seed": str(seed)}, text, key, identity.inputs, resolved.num_ranks, seeded, written
        )
        if shares_values:
            job = job._replace(values_key=values_key(make_workload(seeded, "sim").value_settings(), identity))
        yield job


def simulation_job(source: ScenarioSource, setting: Setting, labels: Setting, seed: int) -> SweepJob:
    """Return the job that simulates a scenario with `setting`; the sweep's table shows `labels`."""
    resolved, written = read_with_data(source, as_assignments(setting))
    return next(_seeded_jobs(resolved, written, labels, [seed], "sim"))


def job_from_settings(source: ScenarioSource, setting: Setting, mode: str, unlisted: Sequence[str] = ()) -> SweepJob:
    """Return the job for the settings of a sweep run, including labels and seed.

    The `unlisted` overrides apply too, but are not in the sweep's table.
    """
    changes = {key: value for key, value in setting.items() if not is_label(key)}
    resolved, written = read_with_data(source, [*as_assignments(changes), *unlisted, "sweep=null"])
    return next(_seeded_jobs(resolved, written, setting, [0], mode))


def as_assignments(setting: Setting) -> list[str]:
    """Return a setting without labels as overrides."""
    return _general_first(f"{key}={value}" for key, value in setting.items())


def _general_first(overrides: Iterable[str]) -> list[str]:
    """Order overrides so that a whole part does not replace a nested value set by the sweep."""
    return sorted(overrides, key=lambda override: override.partition("=")[0].count("."))


# --- names ----------------------------------------------------------------------------------------------------


def name_jobs(jobs: Sequence[SweepJob]) -> Iterator[SweepJob]:
    """Yield the jobs, named after the distinguishing settings."""
    keys = distinguishing_keys([job.settings for job in jobs])
    taken: set[str] = set()
    for job in jobs:
        parts = [f"{_short_key(key)}={_slugify(job.settings[key])}" for key in keys if key in job.settings]
        name = ",".join(parts) or "run"
        if len(name.encode()) > MAX_NAME_NBYTES:
            name = f"{name.encode()[:MAX_NAME_NBYTES].decode(errors='ignore')}-{job.key[:8]}"
        yield job._replace(name=reserve_name(name, taken))


def reserve_name(name: str, taken: set[str]) -> str:
    """Reserve and return an unused name, appending a number if necessary.

    Names are reserved in lower case because the file systems of Windows and macOS are case-insensitive.
    """
    names = itertools.chain([name], (f"{name}-{number}" for number in itertools.count(2)))
    unique = next(candidate for candidate in names if candidate.lower() not in taken)
    taken.add(unique.lower())
    return unique


def _short_key(key: str) -> str:
    """Return the last component of a key, ignoring `.kind`: `codec.kind` becomes `codec`."""
    return key.removesuffix(".kind").rpartition(".")[2]


def _slugify(value: str) -> str:
    """Return a value as a part of a folder's name."""
    return re.sub(r"[^\w.+]+", "-", value.replace("kind", "")).strip("-") or "none"
