"""What a program hands over is all that it needs to go on; `check_strategy` finds out where it is not."""

import pytest
from rank_plugins import handing_over  # noqa: F401 - registers it

from psgdsim.core import run_checkpoints
from psgdsim.testing import check_strategy
from psgdsim.testing.hand_over import _simulate_from, find_resume_problem
from psgdsim.testing.schedules import RandomSchedules

REMEMBERING = {"codec": {"kind": "error_feedback", "codec": {"kind": "random_k", "ratio": 0.5}}}


@pytest.mark.parametrize(
    ("flaw", "message"),
    [
        ("never asks", "resumed after step 2, rank 0 does not ask for its state"),
        ("forgets the optimizer", "rank 0 has other parameters after step 3"),
        ("counts by itself", "begins with step 1; expected 3"),
        ("hands over a function", "cannot be saved"),
        ("rank 0 alone", "rank 1 has passed no state"),
    ],
)
def test_check_strategy_detects_broken_state_saving(flaw, message):
    with pytest.raises(AssertionError, match=f"resumes from the state that it saves: .*{message}"):
        check_strategy({"kind": "handing_over", "flaw": flaw}, world_size=2, num_schedules=1)


@pytest.mark.parametrize(
    ("strategy", "changes"),
    [
        ({"kind": "all_reduce", "double_buffer": True}, REMEMBERING),
        ({"kind": "sgp", "tau": 2}, REMEMBERING),
        ({"kind": "streaming_diloco", "period": 3, "delay": 2, "outer_optimizer": {"kind": "adam"}}, REMEMBERING),
        ({"kind": "streaming_diloco", "period": 3, "delay": 2, "algorithm": "broadcast"}, REMEMBERING),
        ({"kind": "lag", "trigger": "server", "on_peer_loss": "drop"}, {}),
        ({"kind": "laq"}, {}),
    ],
    ids=lambda each: each.get("kind", ""),
)
def test_strategies_with_in_flight_state_resume_from_any_step(strategy, changes):
    experiment = RandomSchedules.of(strategy, 2, max_steps=7, **changes).experiment
    assert all(node.states for node in _simulate_from(experiment, 1, {}, [1]).values())
    assert find_resume_problem(experiment, range(1, 7)) is None


def test_the_workers_of_easgd_begin_at_the_centre():
    still = {"kind": "sgd", "learning_rate": 1e-30}
    experiment = RandomSchedules.of({"kind": "easgd", "period": 1}, 2, optimizer=still).experiment
    saved = run_checkpoints.loads("", _simulate_from(experiment, 1, {}, [2])[2].states[2])
    params, version = saved["server"]
    far = {name: leaf + 100 for name, leaf in params.items()}
    resumed = _simulate_from(experiment, 3, {2: run_checkpoints.dumps(saved | {"server": (far, version)})}, [4])
    centre, version = run_checkpoints.loads("", resumed[2].states[4])["server"]
    assert version == 8
    assert all((centre[name] == far[name]).all() for name in far)
