"""real.training and real.arithmetic: machines that round otherwise are told, or refused where bits must be the same."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest
from clusters import quiet_group

from psgdsim.base.errors import StrategyError
from psgdsim.core.stop_rules import Schedule
from psgdsim.real.control import messages
from psgdsim.real.coordinator.barriers import TrainingController
from psgdsim.real.coordinator.members import MessageReceived
from psgdsim.real.fingerprint import rounding_fingerprint
from psgdsim.scenario.fields import RealMode
from psgdsim.strategies import Models
from psgdsim.strategies.base import Strategy
from psgdsim.strategies.capabilities import Recovery

UNLIKE = "rank 2 at 10.0.0.2 (m2) rounds differently from rank 0 at 10.0.0.0 (m0): different CPUs"


def warm_up(*arithmetics, replicas="close", threads=(0, 0, 0), digests="", **traits):
    async def main():
        group = quiet_group.group(len(arithmetics))
        for rank, arithmetic in enumerate(arithmetics):
            ready = messages.ProcessReady(arithmetic, num_threads=threads[rank])
            group.membership.events.put_nowait(MessageReceived(group.membership.workers[rank], ready))
        experiment = SimpleNamespace(
            task=SimpleNamespace(schedule=Schedule(last_step=1)),
            strategy=Strategy(None, **traits),
            scenario=SimpleNamespace(real=RealMode(replicas=replicas)),
            world_size=len(arithmetics),
            resumed=None,
            counting_ranks=range(len(arithmetics)),
        )
        training = TrainingController(experiment, group.supervisor)
        await training.warm_up()
        for rank, digest in enumerate(digests):
            group.membership.workers[rank].report = SimpleNamespace(digest=digest)
        training.compare_replicas()
        return training.is_exact, group.membership.warnings

    return asyncio.run(main())


@pytest.mark.parametrize("is_bitwise", [False, True])
def test_like_machines_are_exact_and_accelerators_may_not_be(is_bitwise):
    assert warm_up("cpu a", "cpu a", "cpu a", models=Models(is_bitwise=is_bitwise)) == (True, [])
    assert warm_up("gpu a", "gpu a", models=Models(is_bitwise=is_bitwise)) == (False, [])


def test_unlike_machines_are_named():
    assert warm_up("cpu a", "cpu a", "cpu b", models=Models(is_replicated=False)) == (
        False,
        [f"{UNLIKE}; replicas of the parameters differ in their last digits"],
    )


def test_unlike_machines_are_refused_where_all_must_compute_the_same_bits():
    with pytest.raises(StrategyError) as error:
        warm_up("cpu a", "cpu a", "cpu b", models=Models(is_bitwise=True))
    assert str(error.value) == f"{UNLIKE}; this strategy needs the same bits from all, so that machines must be alike"


def test_one_machine_is_like_itself():
    assert rounding_fingerprint() == rounding_fingerprint()


def test_replicas_are_kept_close_unless_they_are_to_be_exact():
    assert "and adopt those of rank 0 every 100 steps" in warm_up("cpu a", "cpu a", "gpu b")[1][0]
    assert warm_up("gpu a", "gpu a", replicas="exact") == (True, [])
    with pytest.raises(StrategyError, match=r"rank 2 .* use machines that are alike, or real.replicas: close"):
        warm_up("cpu a", "cpu a", "gpu b", replicas="exact")


def test_replicas_that_nothing_keeps_close_may_drift_apart():
    [warning] = warm_up("cpu a", "cpu a", "cpu b", recovery=Recovery(survives_loss=True))[1]
    assert "may drift apart, because this strategy ignores real.adopt_every" in warning


def test_thread_pools_of_different_sizes_explain_different_replicas():
    is_exact, [warning] = warm_up("cpu a", "cpu a", threads=(8, 2), digests="xy")
    assert not is_exact
    assert "among 2 to 8 threads; set PJRT_NPROC" in warning
    assert warm_up("cpu a", "cpu a", threads=(8, 2), digests="xy", replicas="exact") == (True, [warning])
    assert warm_up("cpu a", "cpu a", threads=(8, 2), digests="xx") == (True, [])
    assert warm_up("cpu a", "cpu a", threads=(2, 2), digests="xy") == (True, [])  # an error of the strategy
