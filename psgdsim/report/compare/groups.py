"""Group runs that differ only in their seed."""

from __future__ import annotations

import itertools
import os
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple, Protocol, TypeAlias, runtime_checkable

from psgdsim.base.errors import PsgdsimError, format_list, format_value
from psgdsim.base.grouping import group_pairs
from psgdsim.base.io.file_list import DamagedFile
from psgdsim.base.output.diagnostics import Diagnostic, with_code
from psgdsim.base.output.log import logger
from psgdsim.report.compare import plans
from psgdsim.report.compare.budgets import ComparisonBudget
from psgdsim.report.compare.differences import SEED, differing_settings, settings_after_resume
from psgdsim.runs.results import StoredRun, load_run
from psgdsim.runs.results.provenance import has_modelled_bytes, is_outdated, provenance_warnings
from psgdsim.runs.sweeps import StoredSweep, load_sweep, outcome
from psgdsim.runs.sweeps.result import resumed_runs
from psgdsim.runs.sweeps.table import RECORD_FILE, TABLE_FILE, read_left_out
from psgdsim.scenario.sweep import is_label
from psgdsim.scenario.yaml.reader import parse
from psgdsim.scenario.yaml.writer import as_yaml

WORLD_SIZE: Final = "world_size"
STATUS: Final = "status"

_KIND_PREFIX: Final = "{kind: "

Folder: TypeAlias = str | os.PathLike[str]
"""The folder of a run, a sweep or a plan, or the corresponding result object."""

Source: TypeAlias = "Folder | HasSources | Iterable[Source]"


class LabelledRun(NamedTuple):
    """A run with its distinguishing settings: scenario keys mapped to YAML values."""

    result: StoredRun
    settings: Mapping[str, str]


class SeedGroup(NamedTuple):
    """Runs of the same settings with different seeds."""

    settings: Mapping[str, str]
    runs: tuple[StoredRun, ...]

    @property
    def name(self) -> str:
        """A label made of the settings that distinguish this group."""
        return ", ".join(itertools.starmap(_setting_label, self.settings.items())) or "all"


def _setting_label(key: str, value: str) -> str:
    """Return a short label for a setting; parts are named by their kind, as in `top_k, ratio: 0.01`."""
    if is_label(key) or key.endswith("kind"):
        return value
    return (
        short_value(value) if value.startswith(_KIND_PREFIX) else f"{key.rpartition('.')[2]}={value_text(key, value)}"
    )


def value_text(key: str, value: str) -> str:
    """Return the value of a setting for a table, with faults and changes in words.

    Example:
        >>> value_text("faults", "[{kind: crash, rank: 5, at: null, at_step: 27}]"), value_text("faults", "[]")
        ('crash (rank 5, at step 27)', 'none')
    """
    if key not in ("faults", "changes") or not (value == "[]" or value.startswith(f"[{_KIND_PREFIX}")):
        return short_value(value)
    return " and ".join(map(_describe_part, parse(f"{key}: {value}", key).data[key])) or "none"


def _describe_part(part: Any) -> str:
    if not (isinstance(part, dict) and "kind" in part):
        return as_yaml(part)
    options = {name: value for name, value in part.items() if name != "kind" and value is not None}
    words = ", ".join(f"{name.replace('_', ' ')} {as_yaml(value)}" for name, value in options.items())
    return f"{part['kind']} ({words})" if words else str(part["kind"])


def short_value(value: str) -> str:
    """Return the value of a setting; for a part, strip the braces and the word `kind`."""
    return value[len(_KIND_PREFIX) : -1] if value.startswith(_KIND_PREFIX) else value


def without_keys(settings: Mapping[str, str], keys: Collection[str]) -> dict[str, str]:
    """Return the settings without the given keys."""
    return {key: value for key, value in settings.items() if key not in keys}


def ungroup_runs(seed_groups: Iterable[SeedGroup], *omitted: str) -> list[LabelledRun]:
    """Return the runs of all groups, with the `omitted` keys removed from the settings."""
    return [
        LabelledRun(result, without_keys(group.settings, omitted)) for group in seed_groups for result in group.runs
    ]


class LoadedRuns(NamedTuple):
    """The runs loaded from the folders that a user named, with warnings.

    Attributes:
        runs: the completed or stopped runs, without duplicate simulations; if there are none, the runs named
            explicitly.
        unfinished: the other runs: failed, killed or still running.
        warnings: warnings about omitted runs and mixed kinds of bytes, plus the `provenance` warnings, one line each.
        provenance: the warnings about a mix of versions, and about emulations that fell behind.
        plan: the plan's question and answer, if the runs belong to a plan.
        budget: the time or the bytes at which the runs are compared; None for each run's `max_time`, or its end.
    """

    runs: list[LabelledRun]
    unfinished: list[LabelledRun]
    warnings: list[Diagnostic]
    provenance: Sequence[str] = ()
    plan: plans.PlanListing | None = None
    budget: ComparisonBudget | None = None

    def log_provenance(self) -> LoadedRuns:
        """Log the warnings of `provenance`, and return `self`."""
        for line in self.provenance:
            logger.warning(line)
        return self


@runtime_checkable
class HasSources(Protocol):
    """A result, such as a comparison, that can be used in place of its source folders."""

    @property
    def sources(self) -> Sequence[Folder]:
        """The run folders and the sweeps."""


def source_folders(sources: Iterable[Source]) -> list[Folder]:
    """Flatten paths, results and nested lists into a list of folders.

    Raises:
        PsgdsimError: a source has another type.
    """
    folders: list[Folder] = []
    for source in sources:
        if isinstance(source, HasSources):
            folders += source.sources
        elif isinstance(source, str | os.PathLike):
            folders += _sweeps_of_both_modes(Path(source)) or [source]
        elif isinstance(source, Iterable) and not isinstance(source, Mapping | bytes):
            folders += source_folders(source)
        else:
            raise PsgdsimError(f"expected runs, sweeps or their folders; got {format_value(source)}")
    return folders


def _sweeps_of_both_modes(folder: Path) -> list[Folder]:
    """Return the two sweeps in a folder of `psgdsim fidelity`; none for any other folder."""
    sweeps = [folder / mode for mode in ("sim", "real")]
    has_both = all((sweep / TABLE_FILE).exists() for sweep in sweeps) and not (folder / TABLE_FILE).exists()
    return [*sweeps] if has_both else []


def read_runs(folders: Iterable[Source]) -> LoadedRuns:
    """Load runs and sweeps, and find the settings that distinguish the runs.

    Raises:
        PsgdsimError: a folder is neither a run nor a sweep, or no run completed.
    """
    loaded: dict[Path, tuple[StoredRun, str]] = {}
    swept: dict[Path, Mapping[str, str]] = {}
    warnings, named, sources = list[str](), set[Path](), source_folders(folders)
    paths = list(map(Path, sources))
    for source, folder in zip(sources, paths, strict=True):
        if isinstance(source, StoredSweep):  # a later sweep that has reused a run has put its own settings on it
            swept |= {source.folder / name: settings for name, settings in source.settings.items()}
        if (folder / TABLE_FILE).exists():
            sweep = load_sweep(source)
            swept |= {run: settings_after_resume(sweep.settings[run.name], run) for run in resumed_runs(sweep)}
            loaded |= {result.folder.resolve(): (result, error) for result, error in _load_sweep_runs(sweep, warnings)}
        else:
            result = load_run(folder)
            loaded.setdefault(folder.resolve(), (result, _why_unfinished(result)))
            named.add(result.folder)
    if not loaded:
        names = format_list([str(path) for path in paths], 3)
        raise PsgdsimError(f"{names}: expected at least one run that has ended; got none")
    plan = plans.single_plan_listing(sources)
    settings = _distinguishing_settings([result for result, _ in loaded.values()], paths, plan, swept)
    all_runs = [
        (LabelledRun(result, labels), why) for (result, why), labels in zip(loaded.values(), settings, strict=True)
    ]
    runs = [run for run, why in all_runs if not why] or [run for run, _ in all_runs if run.result.folder in named]
    if not runs:
        raise PsgdsimError("expected at least one run that completed; got none")
    used = {run.result.folder for run in runs}
    unfinished = [run for run, _ in all_runs if run.result.folder not in used]
    warnings += _unfinished_warnings(all_runs, used)
    if len({has_modelled_bytes(run.result) for run in runs}) > 1:
        text = "the bytes of real runs on gloo or nccl are modelled, and lack the headers that others count"
        warnings.append(Diagnostic("modelled-bytes", text))
    counted = used | named
    provenance = provenance_warnings([run.result for run, _ in all_runs if run.result.folder in counted])
    runs = _drop_duplicates(_label_by_status(runs), warnings)
    return LoadedRuns(runs, unfinished, [*provenance, *with_code("left-out-runs", warnings)], provenance, plan)


def _distinguishing_settings(
    results: Sequence[StoredRun],
    paths: Sequence[Path],
    plan: plans.PlanListing | None,
    swept: Mapping[Path, Mapping[str, str]],
) -> list[dict[str, str]]:
    if plan is not None:
        return [{**plan.runs[result.folder.name], SEED: str(result.summary[SEED])} for result in results]
    omitted = plans.STAGE_KEYS if all(map(plans.is_plan, paths)) else ()
    return [without_keys(settings, omitted) for settings in differing_settings(results, swept)]


def read_named_runs(folders: Iterable[Source]) -> LoadedRuns:
    """Read like `read_runs`, but count the unfinished runs whose folders were named explicitly."""
    sources = source_folders(folders)
    loaded, paths = read_runs(sources), list(map(Path, sources))
    runs = _label_by_status([*loaded.runs, *(run for run in loaded.unfinished if run.result.folder in paths)])
    return loaded._replace(runs=runs, unfinished=[run for run in loaded.unfinished if run.result.folder not in paths])


def _load_sweep_runs(sweep: StoredSweep, warnings: list[str]) -> Iterator[tuple[StoredRun, str]]:
    """Yield (run, error) for each run in a sweep's table; warn about runs with missing or newer results."""
    folder, table = sweep.folder, sweep.table
    counts = Counter[str]()
    errors = table.get("error", table["status"]).tolist()
    paths = [folder / name for name in table["folder"].tolist()]
    counted = set(plans.counted_runs(sweep, paths) if plans.is_plan(folder) else paths)
    warnings += plans.plan_warnings(sweep, counted) if plans.is_plan(folder) else ()
    for path, status, error in zip(paths, table["status"].tolist(), errors, strict=True):
        if path not in counted:
            continue
        try:
            result = load_run(path)
        except DamagedFile:
            raise
        except PsgdsimError:
            if status == "completed" and (path / RECORD_FILE).exists():
                raise DamagedFile(path / "summary.json", "no such file") from None
            counts[f"failed: {error}".partition("\n")[0] if status == "failed" else "are missing"] += 1
            continue
        is_as_listed = status == "failed" and (result.folder / RECORD_FILE).exists()  # it has not been resumed since
        yield result, f"failed: {error}".partition("\n")[0] if is_as_listed else _why_unfinished(result)
    num = max(len(errors), sweep.num_planned)
    counts["have not been run yet"] = num - len(errors)
    counts["were resumed after the sweep"] = len(resumed_runs(sweep))
    warnings += [f"{folder}: {count} of {num} runs {why}" for why, count in counts.items() if count]
    if names := read_left_out(folder):
        warnings.append(f"{folder}: the sweep {outcome.left_out_line(names)}")


def _why_unfinished(result: StoredRun) -> str:
    status = result.summary["status"]
    if status == "failed":
        return f"failed: {result.summary.get('error', {}).get('message', 'no summary')}".partition("\n")[0]
    return {"killed": "were killed", "running": "are still running"}.get(status, "")


def _unfinished_warnings(all_runs: Sequence[tuple[LabelledRun, str]], used: Collection[Path]) -> Iterator[str]:
    reasons = {run.result.folder: why for run, why in all_runs}
    for group in group_runs([run for run, _ in all_runs]):
        if bad := [result.folder for result in group.runs if reasons[result.folder]]:
            fate = "counted with their partial results" if bad[0] in used else "left out"
            yield f"{group.name}: {len(bad)} of {len(group.runs)} runs {reasons[bad[0]]} ({fate})"


def _label_by_status(runs: Sequence[LabelledRun]) -> list[LabelledRun]:
    """Keep runs that ended early apart from completed runs."""
    if len({run.result.summary["status"] for run in runs}) == 1:
        return list(runs)
    return [LabelledRun(result, {**settings, STATUS: result.summary["status"]}) for result, settings in runs]


def _drop_duplicates(runs: Sequence[LabelledRun], warnings: list[str]) -> list[LabelledRun]:
    """Drop duplicate simulations, outdated ones first. Repeated real runs differ in timing and are kept."""
    by_settings: dict[object, list[LabelledRun]] = {}
    for run in runs:
        summary = run.result.summary
        by_settings.setdefault((*{**run.settings, SEED: summary.get(SEED)}.items(), summary["steps"]), []).append(run)
    duplicates = (
        sorted(same, key=lambda run: is_outdated(run.result)) for same in by_settings.values() if len(same) > 1
    )
    repeated = [run for same in duplicates for run in same[1:]]
    left_out = {run.result.folder for run in repeated if run.result.summary["mode"] == "sim"}
    if left_out:
        warnings.append(f"{len(left_out)} simulations repeat the settings and seed of another, and are left out")
    if num_real := len(repeated) - len(left_out):
        text = f"{num_real} real runs repeat the seed of another: margins of accuracy and loss are too small"
        warnings.append(Diagnostic("unfair-comparison", text))
    return [run for run in runs if run.result.folder not in left_out]


def group_runs(runs: Sequence[LabelledRun], *omitted: str) -> list[SeedGroup]:
    """Group the runs by all settings except the seed and the keys in `omitted`."""
    by_settings = group_pairs((tuple(without_keys(settings, {SEED, *omitted}).items()), run) for run, settings in runs)
    return [SeedGroup(dict(key), tuple(results)) for key, results in by_settings.items()]
