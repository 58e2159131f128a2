"""A scenario in the words of transformers' Trainer is told that its gradients are not clipped."""

from __future__ import annotations

import pytest
from builders.scenarios import small_scenario

from psgdsim.scenario import read
from psgdsim.scenario.reading.objects import SourceWithObjects
from psgdsim.scenario.trainer_names import CLIPPING_NOTE


@pytest.mark.parametrize(
    ("changes", "overrides", "is_noted"),
    [
        ({"optimizer": "adamw_torch"}, [], True),
        ({"lr_scheduler_type": "constant"}, [], True),
        ({}, ["per_device_train_batch_size=8"], True),
        ({"optimizer": "adamw_torch", "max_grad_norm": 1}, [], False),
        ({"optimizer": "adamw_torch", "max_grad_norm": None}, [], False),
        ({"optimizer": "AdamW"}, [], False),
    ],
)
def test_a_name_of_trainer_without_clipping_gets_a_note(changes, overrides, is_noted):
    source = SourceWithObjects(small_scenario(**changes), {})
    read(source, overrides)
    assert (CLIPPING_NOTE in source.interpretations) == is_noted
