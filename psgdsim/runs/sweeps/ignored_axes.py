"""Refuse a real sweep over settings that only a simulation or an emulation follows."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Final

from psgdsim.base.errors import ScenarioError, format_list
from psgdsim.base.grouping import group_pairs
from psgdsim.base.output.wording import setting_advice, sim_mode_advice
from psgdsim.runs.sweeps.plan import SweepJob
from psgdsim.scenario.sweep import distinguishing_keys

IGNORED_KEYS: Final = ("compute", "network", "codec_rate", "server_rate")
IGNORED_TOPOLOGY_KEYS: Final = ("bandwidth", "latency")
"""The other keys of a topology may decide who sends to whom."""


def refuse_ignored_axes(jobs: Sequence[SweepJob], mode: str) -> None:
    """Raise `ScenarioError` if two real runs would differ only in ignored settings, and so only by noise."""
    unemulated = [job for job in jobs if mode == "real" and job.resolved.real.emulate == "none"]
    for group in group_pairs((_followed_settings(job), job) for job in unemulated).values():
        if len({job.text for job in group}) > 1:
            keys = format_list(list(distinguishing_keys([job.settings for job in group])))
            raise ScenarioError(
                f"{keys}: expected one value in real mode, which ignores the scenario's links and compute times; got "
                f"{len(group)}: use {setting_advice('real.emulate', 'user')}, or {sim_mode_advice()}"
            )


def _followed_settings(job: SweepJob) -> str:
    settings = {key: value for key, value in json.loads(job.text).items() if key not in IGNORED_KEYS}
    settings["topology"] = {
        key: value for key, value in settings["topology"].items() if key not in IGNORED_TOPOLOGY_KEYS
    }
    return json.dumps(settings, sort_keys=True)
