"""A `Counter` and the other containers keep their types on every path that saves or copies state."""

from collections import Counter, defaultdict
from types import SimpleNamespace

import pytest
from own_parts.keeping_containers import assert_continues, containers_after

import psgdsim
from psgdsim.base.state.snapshots import ObjectSnapshotter
from psgdsim.core import run_checkpoints
from psgdsim.errors import CheckpointError
from psgdsim.testing.hand_over import find_resume_problem
from psgdsim.testing.schedules import RandomSchedules

STRATEGY = {"kind": "keeping_containers"}


def test_a_checkpoint_keeps_containers_without_an_initial_state():
    assert_continues(run_checkpoints.loads("", run_checkpoints.dumps(containers_after(2))), 3)


def test_a_snapshot_keeps_containers_that_were_created_after_the_object():
    codec = SimpleNamespace()
    snapshots = ObjectSnapshotter(codec)
    codec.containers = containers_after(2)
    snapshots.restore(snapshots.take())
    assert_continues(codec.containers, 3)


def test_a_program_resumes_with_its_containers():
    assert find_resume_problem(RandomSchedules.of(STRATEGY, 2, max_steps=4).experiment, [2]) is None


@pytest.mark.parametrize("is_elastic", [False, True], ids=["restart", "copy for a new member"])
def test_containers_survive_a_crash(is_elastic, tiny, tmp_path):
    tiny |= {"strategy": STRATEGY | {"is_elastic": is_elastic}, "max_steps": 12, "checkpoint": {"every": "2 steps"}}
    tiny["faults"] = [{"kind": "crash", "rank": 1, "at_step": 4, "restart_after": "10 ms"}]
    tiny["real"] = {"startup_time": "0 s"}
    steps = psgdsim.run(tiny, out=tmp_path / "run", quiet=True).steps
    assert steps["step"][steps["rank"] == 1].max() == 12


def test_a_lost_default_factory_is_named_when_it_is_needed():
    restored = run_checkpoints.loads("", run_checkpoints.dumps(defaultdict(lambda: 1, a=2)))
    assert restored["a"] == 2
    with pytest.raises(KeyError, match="use setdefault"):
        restored["b"]


def test_a_subclass_that_overrides_a_method_is_refused():
    class Smoothed(Counter):
        def __missing__(self, key):
            return 1

    with pytest.raises(CheckpointError, match=r"state\['counts'\]: .* got a Smoothed, whose own methods"):
        run_checkpoints.dumps({"counts": Smoothed()})
