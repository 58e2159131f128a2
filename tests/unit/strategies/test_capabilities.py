"""`Strategy` and `Model` keep their declarations in groups, and the flat names of all releases still work."""

from __future__ import annotations

import dataclasses
import operator
from typing import Any

import pytest

from psgdsim.models import Facts, Model
from psgdsim.strategies import Engines, Needs, Recovery, Steps, Strategy, Updates, strategies

RELEASED = {
    Strategy: """worker check num_blocks summarize is_replicated server num_servers is_lock_step survives_loss
        awaits_lost needs_all is_sharded is_bitwise is_spmd has_epochs as_they_come evaluates_average needs_sgd
        averages_state choose check_task needs_values needs_stages needs_plain_ring needs_matrices is_falsifiable
        is_summed is_weighted has_feedback has_downlink_feedback sends_models takes_signed_steps seed_offsets
        is_attackable depends_on_time elasticity""",
    Model: """init apply loss is_correct stages expected_loss least_values has_values is_language noisy_apply
        stateful_apply state state_batches targets min_loss translate augment tuning sources prepare prepared notes
        warnings""",
}


@pytest.mark.parametrize("cls", RELEASED, ids=operator.attrgetter("__name__"))
def test_released_arguments_work_by_name_and_by_position_and_can_be_read(cls: Any) -> None:
    given = {name: {"state": "shared", "num_servers": 2}.get(name, object()) for name in RELEASED[cls].split()}
    for made in cls(**given), cls(*given.values()):
        assert {name: getattr(made, name) for name in given} == given


def test_a_flat_name_sets_one_field_of_its_group() -> None:
    strategy = Strategy(print, is_spmd=True, needs_sgd=True, recovery=Recovery(needs_all="why"), survives_loss=True)
    assert (strategy.engines, strategy.needs) == (Engines(vectorized=True), Needs(sgd=True))
    assert strategy.recovery == Recovery(needs_all="why", survives_loss=True)
    assert Model(print, print, print, is_language=True).facts == Facts(is_language=True)


def test_replace_takes_flat_names_and_keeps_the_rest() -> None:
    strategy = Strategy(print, updates=Updates(is_summed=True))
    assert dataclasses.replace(strategy, is_falsifiable=False).updates == Updates(is_summed=True, is_encoded=False)


def test_wrong_arguments_are_refused() -> None:
    with pytest.raises(TypeError, match="is_lockstep"):
        Strategy(print, is_lockstep=False)
    with pytest.raises(ValueError, match=r"needs: expected Needs\(...\); got {'values': True}"):
        Strategy(print, needs={"values": True})
    with pytest.raises(ValueError, match="period: expected a whole number of at least 1; got 0"):
        Steps(period=0)
    with pytest.raises(TypeError, match="by name too"):
        Strategy(print, worker=print)


BUILT_IN = [part for part in strategies if part.module.startswith("psgdsim.")]


@pytest.mark.parametrize("name", [part.name for part in BUILT_IN if "period" in part.factory.__annotations__])
def test_a_strategy_with_a_period_declares_it(name: str) -> None:
    assert strategies[name].factory(period=48).steps.period == 48
