"""Arguments and attributes that earlier releases had, and that have moved."""

from __future__ import annotations

import itertools
from dataclasses import replace

from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build


def test_a_task_still_takes_last_ended(tiny):
    task = build(from_dict(tiny)).task
    skipping = replace(task, last_ended=lambda: 2).derived(first_step=1)
    assert (task.last_ended, skipping.last_ended()) == (None, 2)
    assert list(itertools.islice(skipping.steps(), 2)) == [1, 3]
