"""With `timed_as`, train a plan's leaders again with a wider small model, which gives a band for their steps."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from psgdsim import scenario
from psgdsim.base.errors import ScenarioError
from psgdsim.base.log import log_progress
from psgdsim.base.wording import for_caller
from psgdsim.planning.methods import Variant, merged, neighbour
from psgdsim.planning.search import MAX_LEADERS, Search
from psgdsim.planning.trials import Arm, Trial, Trials
from psgdsim.runs.sweeps.plan import Source, as_assignments
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.timed_as import width_of
from psgdsim.scenario.codec_facts import has_rank, with_rank_times
from psgdsim.scenario.experiment import build
from psgdsim.scenario.reading.diagnostics import override_label
from psgdsim.scenario.sweep import read_assignments
from psgdsim.scenario.yaml.writer import as_yaml

NEAR: Final = 2
"""The best methods at a value of the axis are leaders if they cost at most this multiple of the first."""

MAX_LONGER: Final = 2
"""With the wider model, a leader is given up once a run of this many times its steps with the other one has missed."""


def read_wider(source: Source, base: Scenario, common: Mapping[str, str], wider: Sequence[str]) -> dict[str, str]:
    """Return the changes that give the second small model of `timed_as`; empty if there is none."""
    if base.timed_as is None and wider:
        raise ScenarioError(f"wider: expected a scenario with timed_as; got {wider[0]} without it")
    if base.timed_as is None:
        return {}
    changes, model = read_assignments(wider, for_caller("--wider", "wider")), base.model.document()
    if not changes and isinstance(model.get("width"), int):
        changes = {"model.width": str(2 * model["width"])}
    elif not changes and isinstance(model.get("hidden"), list) and model["hidden"]:
        changes = {"model.hidden": as_yaml([2 * each for each in model["hidden"]])}
    try:
        scenario.read(source, as_assignments(merged(common, changes)))
    except ScenarioError as error:
        raise ScenarioError(str(error).partition("\n")[0].replace(override_label(""), "wider ")) from None
    return changes


def wider_steps(search: Search, baseline: str, wider: Mapping[str, str]) -> dict[tuple[Arm, int], float]:
    """Return the steps of each leader, wherever it learns alike, with the wider model; infinite if it misses.

    The target is what the wider baseline reaches in the steps that the other one needs, so steps can be compared.
    """
    leading = {_at_home(search, arm, index) for index in search.indices for arm in _leaders(search, index)}
    groups: dict[Trial, list[tuple[Arm, int]]] = {}
    for index in search.indices:
        if arm := search.best(baseline, index):
            others = (each for each in search.ranking(index) if each.variant.method != baseline)
            leaders = [(each, index) for each in others if _at_home(search, each, index) in leading]
            groups.setdefault(_at_home(search, arm, index), []).extend(leaders)
    found: dict[tuple[Arm, int], float] = {}
    for reference, leaders in groups.items():
        if leaders and not search.is_late():
            log_progress(f"with a wider model: {', '.join(dict.fromkeys(arm.variant.name for arm, _ in leaders))}")
            found |= _Wider(search, reference, wider).steps(leaders)
    return found


def _at_home(search: Search, arm: Arm, index: int) -> Trial:
    return Trial(arm, search.home(arm.variant, index))


def _leaders(search: Search, index: int) -> list[Arm]:
    ranking = search.ranking(index)
    firsts = [arm for arm in ranking if arm == search.best(arm.variant.method, index)][:MAX_LEADERS]
    return [arm for arm in firsts if search.score(arm, index) <= NEAR * search.score(ranking[0], index)]


class _Wider:
    """The probes of the wider model that share one target: that of `reference`, a trial of the baseline."""

    def __init__(self, search: Search, reference: Trial, wider: Mapping[str, str]) -> None:
        narrow, variant = search.trials, reference.arm.variant
        common = merged(narrow.common, wider, {"target": "null"})
        self._search, self._reference = search, reference
        self._trials = Trials(narrow.source, common, narrow.axis, narrow.runs, narrow.criterion, narrow.steps, wider)
        first, second = (
            build(each.scenario(variant, reference.place), is_timed=False) for each in (narrow, self._trials)
        )
        self._factor = width_of(second.task) / width_of(first.task)

    def steps(self, leaders: list[tuple[Arm, int]]) -> dict[tuple[Arm, int], float]:
        """Return the steps of some leaders. Their learning rates move with the baseline's."""
        search, trials = self._search, self._trials
        if (direction := self._aim()) is None:
            return {}
        narrow = {(arm, index): _at_home(search, arm, index) for arm, index in leaders}
        wide = {self._widened(trial, direction): trial for trial in narrow.values()}
        lengths = dict.fromkeys(wide, search.tuning.horizon)
        while lengths:
            trials.probe(lengths)
            lengths = {
                trial: search.tuning.longer(trial.arm.variant, length)
                for trial, length in lengths.items()
                if trials[trial].run
                and not trials[trial].is_reached
                and length < MAX_LONGER * search.trials[wide[trial]].steps
            }
        steps = {own: trials[trial].steps if trials[trial].is_reached else math.inf for trial, own in wide.items()}
        return {leader: steps[trial] for leader, trial in narrow.items()}

    def _aim(self) -> int | None:
        """Set the target, and return the direction in which the baseline's best rate has moved; None if it fails."""
        trials, narrow = self._trials, self._search.trials[self._reference]
        tried = {direction: self._widened(self._reference, direction) for direction in (0, -1, 1)}
        length = narrow.length if trials.has_decay(self._reference.arm.variant) else narrow.steps
        trials.probe(dict.fromkeys(tried.values(), length))
        merits = {key: trials.merit(run, narrow.steps) for key, trial in tried.items() if (run := trials[trial].run)}
        direction = max(merits, key=merits.__getitem__, default=None)
        if direction is None or not math.isfinite(merits[direction]):
            return None
        trials.aim(trials.criterion.merit(merits[direction]))
        return direction

    def _widened(self, trial: Trial, direction: int) -> Trial:
        arm = trial.arm
        rate = neighbour(arm.rate, direction) if direction else arm.rate
        return trial._replace(arm=arm._replace(variant=self._with_rank(arm.variant), rate=rate))

    def _with_rank(self, variant: Variant) -> Variant:
        own = self._search.trials.scenario(variant, 0)
        if not (own.timed_as and own.timed_as.scale_rank and has_rank(own.codec)):
            return variant
        codec = as_yaml(with_rank_times(own.codec, self._factor).document())
        return replace(variant, setting=merged(variant.setting, {"codec": codec}))
