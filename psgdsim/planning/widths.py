"""The second small model of a plan with `timed_as`, if the user asks for one."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from psgdsim import scenario
from psgdsim.base.errors import ScenarioError
from psgdsim.base.wording import for_caller
from psgdsim.planning.methods import merged
from psgdsim.planning.trials import Trial, Trials
from psgdsim.runs.sweeps.plan import Source, as_assignments
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.timed_as import width_of
from psgdsim.scenario.codec_facts import has_rank, with_rank_times
from psgdsim.scenario.experiment import build
from psgdsim.scenario.reading.diagnostics import override_label
from psgdsim.scenario.sweep import read_assignments
from psgdsim.scenario.yaml.writer import as_yaml


def read_wider(source: Source, base: Scenario, common: Mapping[str, str], wider: Sequence[str]) -> dict[str, str]:
    """Return the changes that give the second small model of `timed_as`; empty if there is none."""
    if base.timed_as is None and wider:
        raise ScenarioError(f"wider: expected a scenario with timed_as; got {wider[0]} without it")
    changes = read_assignments(wider, for_caller("--wider", "wider"))
    try:
        scenario.read(source, as_assignments(merged(common, changes)))
    except ScenarioError as error:
        raise ScenarioError(str(error).partition("\n")[0].replace(override_label(""), "wider ")) from None
    return changes


def widened(trial: Trial, narrow: Trials, wide: Trials) -> Trial:
    """Return a trial for the wider model; with `timed_as.scale_rank`, the codec's rank grows with the width."""
    variant = trial.arm.variant
    own = narrow.scenario(variant, trial.place)
    if not (own.timed_as and own.timed_as.scale_rank and has_rank(own.codec)):
        return trial
    other = scenario.read(wide.source, as_assignments(wide.changes(variant, trial.place)))
    first, second = (width_of(build(each, is_timed=False).task) for each in (own, other))
    codec = as_yaml(with_rank_times(own.codec, second / first).document())
    scaled = replace(variant, setting=merged(variant.setting, {"codec": codec}))
    return trial._replace(arm=trial.arm._replace(variant=scaled))
