"""`Strategy` and `Model` keep their declarations in groups."""

from __future__ import annotations

import pytest

from psgdsim.models import Model
from psgdsim.strategies import Steps, Strategy
from psgdsim.strategies.base import strategies


def test_the_functions_may_be_given_by_position() -> None:
    model = Model(print, repr, abs, all)
    assert (model.init, model.apply, model.loss, model.is_correct) == (print, repr, abs, all)
    strategy = Strategy(print, repr)
    assert (strategy.worker, strategy.check) == (print, repr)


def test_wrong_arguments_are_refused() -> None:
    with pytest.raises(TypeError, match="is_lockstep"):
        Strategy(print, is_lockstep=False)
    with pytest.raises(ValueError, match=r"needs: expected Needs\(...\); got {'values': True}"):
        Strategy(print, needs={"values": True})
    with pytest.raises(ValueError, match="period: expected a whole number of at least 1; got 0"):
        Steps(period=0)
    with pytest.raises(ValueError, match=r"facts: expected Facts\(...\); got None"):
        Model(print, print, print, facts=None)


BUILT_IN = [part for part in strategies if part.module.startswith("psgdsim.")]


@pytest.mark.parametrize("name", [part.name for part in BUILT_IN if "period" in part.factory.__annotations__])
def test_a_strategy_with_a_period_declares_it(name: str) -> None:
    assert strategies[name].factory(period=48).steps.period == 48
