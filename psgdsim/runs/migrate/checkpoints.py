"""The checkpoints of runs. All formats share the layout of the file, and differ in the ranks' entries."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from psgdsim._version import __version__, is_older_version
from psgdsim.base.io.row_file import Row
from psgdsim.base.io.row_series import LINK_KEY
from psgdsim.base.types import Array
from psgdsim.runs.migrate.releases import LAST_WITH_OLD_RULES, first_release
from psgdsim.runs.migrate.states import RELEASE_KEY
from psgdsim.runs.migrate.summaries import ScenarioReader, global_batch_size

if TYPE_CHECKING:
    from psgdsim.scenario.experiment import Experiment

Ranks = dict[int, Any]


def upgrade_ranks(ranks: Ranks, folder: Path, read_scenario: ScenarioReader) -> Ranks:
    """Return the ranks' entries in a checkpoint of the run in a folder, in today's form."""
    release = first_release(folder)
    is_real = all("log" in saved for saved in ranks.values())
    if not is_real:
        return _with_calls_version(ranks, release)
    if is_older_version(release, "0.23"):
        ranks = _with_counters(ranks, read_scenario(folder))
    if is_older_version(release, "0.28"):
        ranks = {rank: {**saved, RELEASE_KEY: release} for rank, saved in ranks.items()}
    return ranks


def _with_counters(ranks: Ranks, scenario: Mapping[str, Any]) -> Ranks:
    upgraded = {}
    for rank, saved in ranks.items():
        counters = {"remote_nbytes": 0, "samples": _samples_so_far(rank, saved["step"], scenario)}
        upgraded[rank] = {**saved, "log": counters | saved["log"]}
    return upgraded


def _with_calls_version(ranks: Ranks, release: str) -> Ranks:
    """Say which calls a simulation has made, if they are those of 0.22 to 0.27.

    Its checkpoint names tensors by the number of a call, and cannot be converted. So any other is computed again.
    """
    if is_older_version(release, "0.22") or "has_timeline_budget" not in ranks[0]:
        return ranks
    return {**ranks, 0: {"calls": 1, **ranks[0]}}


def with_unchanged_calls(ranks: Ranks, experiment: Experiment, *, is_refitted: bool) -> Ranks:
    """Let a simulation of 0.22 to 0.27 continue, unless 0.28 has corrected something that the run uses.

    Args:
        ranks: the ranks' entries in its checkpoint.
        experiment: the run, as it is built today.
        is_refitted: whether today's fitting changes the scenario's codec, optimizer or strategy.
    """
    task, scenario = experiment.task, experiment.scenario
    corrections = (
        is_refitted,
        task.measures.scores_mean,
        task.block_weights or task.step_factors or task.model.setup.batch_weight or task.scored_blocks,
        task.model.is_opaque and task.optimizer.is_structured,  # it skips unused parameters
        task.model.setup.origins,
        task.model.is_random and not scenario.strategy.part.is_built_in,  # dropout has other masks
        experiment.is_server_driven and scenario.faults,  # a worker that returns continues in its data
    )
    if ranks[0].get("calls") != 1 or any(corrections):
        return ranks
    return {**ranks, 0: {**ranks[0], "calls": 2}}


def _samples_so_far(rank: int, step: int, scenario: Mapping[str, Any]) -> int:
    """Return a rank's samples, which `bba5c55` did not count; it saved only servers and workers in lock step."""
    if rank >= scenario["world_size"]:
        return 0
    redundancy = scenario["strategy"].get("redundancy") or 1
    return round(step * global_batch_size(scenario) * float(redundancy) / int(scenario["world_size"]))


def conversion_note(ranks: Ranks) -> str | None:
    """Return a note for the error of a real run that has continued from converted states; None for other states."""
    releases = {saved[RELEASE_KEY] for saved in ranks.values() if RELEASE_KEY in saved}
    if not releases:
        return None
    return f"the run began with psgdsim {min(releases)}; {LAST_WITH_OLD_RULES} continues it under the rules of then"


def may_lack_processes(ranks: Ranks) -> bool:
    """Whether only `steps.csv` may have the rows of a real run's workers that have left, as up to 0.18."""
    return all(
        is_older_version(saved.get(RELEASE_KEY, __version__), "0.23") and LINK_KEY not in saved["log"]
        for saved in ranks.values()
    )


def lacking_processes(steps: Mapping[str, Array], ranks: Ranks) -> list[list[Row]]:
    """Return the rows of `steps.csv` that the ranks of a checkpoint lack, process by process."""
    first_saved = {rank: saved["log"]["rows"][0]["step"] for rank, saved in ranks.items()}
    by_place = {(row["rank"], row["step"]): row for row in _columns_to_rows(steps)}
    processes: list[list[Row]] = []
    last = None
    for (rank, step), row in sorted(by_place.items()):
        if step < first_saved.get(rank, math.inf):
            if last is None or last["rank"] != rank or row["bytes"] < last["bytes"]:  # each process counts from 0
                processes.append([])
            processes[-1].append(row)
            last = row
    return processes


def _columns_to_rows(steps: Mapping[str, Array]) -> Iterator[Row]:
    for values in zip(*(column.tolist() for column in steps.values()), strict=True):
        yield {
            name: int(value) if name == "incarnation" else value
            for name, value in zip(steps, values, strict=True)
            if not (isinstance(value, float) and math.isnan(value))
        }
