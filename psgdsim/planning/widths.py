"""The second small model of a plan with `timed_as`, if the user asks for one."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from psgdsim import scenario
from psgdsim.base.errors import ScenarioError, first_line
from psgdsim.base.output.wording import cli_or_python
from psgdsim.planning.methods import merge_settings
from psgdsim.planning.trials import Trial, TrialRunner
from psgdsim.runs.sweeps.plan import ScenarioSource, as_assignments
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.timed_as import model_width
from psgdsim.scenario.codec_facts import has_rank, scale_ranks
from psgdsim.scenario.experiment import build
from psgdsim.scenario.reading.diagnostics import override_label
from psgdsim.scenario.sweep import read_assignments
from psgdsim.scenario.yaml.writer import as_yaml


def read_wider(
    source: ScenarioSource, base: Scenario, common: Mapping[str, str], wider: Sequence[str]
) -> dict[str, str]:
    """Return the changes that give the second small model of `timed_as`; empty if there is none."""
    if base.timed_as is None and wider:
        raise ScenarioError(f"wider: expected a scenario with timed_as; got {wider[0]} without it")
    changes = read_assignments(wider, cli_or_python("--wider", "wider"))
    try:
        scenario.read(source, as_assignments(merge_settings(common, changes)))
    except ScenarioError as error:
        raise ScenarioError(first_line(error).replace(override_label(""), "wider ")) from None
    return changes


def widen_trial(trial: Trial, narrow: TrialRunner, wide: TrialRunner) -> Trial:
    """Return a trial for the wider model; with `timed_as.scale_rank`, the codec's rank grows with the width."""
    variant = trial.arm.variant
    original = narrow.scenario(variant, trial.place)
    if not (original.timed_as and original.timed_as.scale_rank and has_rank(original.codec)):
        return trial
    other = scenario.read(wide.source, as_assignments(wide.changes(variant, trial.place)))
    first, second = (model_width(build(resolved, is_timed=False).task) for resolved in (original, other))
    codec = as_yaml(scale_ranks(original.codec, second / first).document())
    scaled = replace(variant, setting=merge_settings(variant.setting, {"codec": codec}))
    return trial._replace(arm=trial.arm._replace(variant=scaled))
