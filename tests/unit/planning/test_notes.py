"""The warnings of a plan about its winners."""

from __future__ import annotations

from types import SimpleNamespace

import numpy as np
import pytest

from psgdsim.planning.notes import winner_warnings
from psgdsim.planning.trials import SearchArm, Trial, TrialResult


class Variant(SimpleNamespace):
    __hash__ = object.__hash__


def progress(*losses):
    evals = {"step": np.arange(len(losses)), "train_loss": np.array(losses)}
    return TrialResult(run=SimpleNamespace(evals=evals))


@pytest.mark.parametrize(
    ("other", "changes", "is_said"),
    [
        (progress(2.0, 1.5), {}, True),
        (progress(2.0, 1.5, 1.1), {}, False),
        (progress(2.0), {}, False),  # all rates have the same initial model
        (progress(2.0, 1.5), {"seed": 1}, False),
        (TrialResult(), {}, False),  # it has failed
    ],
)
@pytest.mark.parametrize("period", [1, 4])  # these runs end before a round of four steps does
def test_a_plan_says_that_a_method_has_the_same_losses_at_all_rates(other, changes, is_said, period):
    variant = Variant(method="mine")
    trials = {
        Trial(SearchArm(variant, 0.1), 0): progress(2.0, 1.5, 1.0),
        Trial(SearchArm(variant, 0.3), 0, **changes): other,
    }
    known = SimpleNamespace(progress=trials, period=lambda _: period)
    search = SimpleNamespace(trials=known, variants=[variant], indices=[])
    lines = list(winner_warnings(None, search))
    assert [("learning_rate has no effect on mine" in line) for line in lines] == [True] * (is_said and period == 1)
