"""The optimizers of transformers' Trainer clip their gradients to 1, as they do there."""

from __future__ import annotations

import pytest
from builders.scenarios import small_scenario

from psgdsim.scenario import read


@pytest.mark.parametrize(
    ("changes", "clip_norm"),
    [
        ({"optimizer": "adamw_torch"}, 1),
        ({"optimizer": "adamw_torch", "max_grad_norm": 5}, 5),
        ({"optimizer": "adamw_torch", "max_grad_norm": None}, None),
        ({"optimizer": "AdamW"}, None),
    ],
)
def test_an_optimizer_of_trainer_clips_unless_the_scenario_says_otherwise(changes, clip_norm):
    assert read(small_scenario(**changes)).optimizer.parameters["clip_norm"] == clip_norm
