"""Ranks that save by themselves: the run goes on after the last step that all of them have."""

import asyncio
import contextlib
import math

import numpy as np
import pytest

from psgdsim.base.io.row_series import RowSeries
from psgdsim.base.output.log import messages_to
from psgdsim.core import run_checkpoints
from psgdsim.core.run_checkpoints import RunState
from psgdsim.core.trace import RankLog
from psgdsim.real.last_steps import RecentStates, merge_into_checkpoint, saving_on_exit, write_rank_file

BEFORE = RunState(2, {}, [{"step": 2}])


def leave(*arguments, **settings):
    with contextlib.suppress(ConnectionError):
        asyncio.run(train(*arguments, **settings))


async def train(folder, rank, last, run_id="run", is_cut_short=True, members=None):
    log, state = RankLog(rank, lambda: 0.0), {}
    steps = RecentStates(folder, run_id, None if members else 2, log)
    steps.evals = [] if rank else [{"step": step} for step in range(2, last + 1, 2)]
    async with saving_on_exit(steps.folder, steps.save):
        for step in range(1, last + 1):
            log.count_sent(10, 8)
            log.close_step(step)
            state["w"] = np.full(2, step, np.float32)
            steps.hold(step, (members, state) if members else state)
        if is_cut_short:
            raise ConnectionError


def test_ranks_that_are_apart_meet_at_the_last_step_of_both(tmp_path):
    leave(tmp_path, 0, 8)
    leave(tmp_path, 1, 5)
    state, reached = merge_into_checkpoint(tmp_path, BEFORE)
    assert (state.step, reached, state.evals) == (5, 8, [{"step": 2}, {"step": 4}])
    ahead = run_checkpoints.load(tmp_path, 5).ranks[0]
    assert ahead["state"]["w"].tolist() == [5, 5]
    assert ahead["log"]["sent_nbytes"] == 50
    assert [row["step"] for row in ahead["log"]["rows"]] == [1, 2, 3, 4, 5]
    assert [path.name for path in (tmp_path / "checkpoints").iterdir()] == ["step-5.safetensors"]


@pytest.mark.parametrize("other", [{"last": 1}, {"last": 50}, {"run_id": "other"}, {"is_cut_short": False}], ids=str)
def test_without_a_later_step_of_all_the_checkpoint_is_used(tmp_path, other):
    leave(tmp_path, 0, 5)
    leave(tmp_path, 1, **{"last": 5, **other})
    assert merge_into_checkpoint(tmp_path, BEFORE)[0] is BEFORE


def test_the_file_of_a_former_member_does_not_hide_later_steps(tmp_path):
    leave(tmp_path, 0, 5, members=(0, 1, 2))
    leave(tmp_path, 1, 51, members=(1, 2))
    leave(tmp_path, 2, 50, members=(1, 2))
    leave(tmp_path, 3, 9, run_id="earlier", members=(3,))
    state, _ = merge_into_checkpoint(tmp_path, BEFORE)
    assert (state.step, list(state.ranks), state.evals) == (50, [1, 2], [{"step": 2}, {"step": 4}])
    assert [path.name for path in (tmp_path / "checkpoints").iterdir()] == ["step-50.safetensors"]


def test_a_file_stays_until_a_checkpoint_takes_its_place(tmp_path):
    leave(tmp_path, 0, 5)
    assert merge_into_checkpoint(tmp_path, BEFORE)[0] is BEFORE
    leave(tmp_path, 1, 5)  # copied from its machine
    assert merge_into_checkpoint(tmp_path, BEFORE)[0].step == 5


def test_a_damaged_file_is_named(tmp_path):
    leave(tmp_path, 0, 5)
    (tmp_path / "checkpoints/rank-1.safetensors").write_bytes(b"half")
    said = []
    with messages_to(said.append):
        assert merge_into_checkpoint(tmp_path, BEFORE) == (BEFORE, 5)
    assert "rank-1.safetensors" in said[0]


@pytest.mark.parametrize("num_stored", [2, 5, 7])
def test_the_rows_on_disk_and_those_of_a_rank_join_without_gap_or_overlap(tmp_path, num_stored):
    file = run_checkpoints.row_file(tmp_path)
    log, series = RankLog(0, lambda: 0.0), RowSeries(file)
    steps = RecentStates(tmp_path, "run", 2, log)
    for step in range(1, 9):
        log.close_step(step)
        steps.hold(step, {})
        series.extend(log.new_rows(1))
        series.flush()
        if step == num_stored:  # the coordinator is killed before it confirms the later ones
            log.release_stored(series.link)
    assert log.rows[0]["step"] == num_stored
    write_rank_file(tmp_path, 0, steps.file_content())
    leave(tmp_path, 1, 5)
    state, _ = merge_into_checkpoint(tmp_path, BEFORE)
    assert [row["step"] for row in RowSeries.from_state(file, state.ranks[0]["log"])] == [1, 2, 3, 4, 5]


@pytest.mark.parametrize(
    ("evaluated", "lag", "expected"),
    [([4], 2, 20), ([19], 5, 18), ([10, 12], 9, 10), (range(1, 21), 3, 16), ([1], 30, None)],
    ids=["done", "running", "one of two", "never catching up", "none"],
)
def test_a_run_resumes_only_from_a_step_whose_evaluations_are_done(tmp_path, evaluated, lag, expected):
    """The evaluation of a step is done `lag` steps later."""
    log = RankLog(0, lambda: 0.0)
    steps = RecentStates(tmp_path, "run", 1, log)
    for step in range(1, 21):
        log.close_step(step)
        steps.evals = [{"step": earlier} for earlier in evaluated if earlier + lag <= step]
        running = [earlier for earlier in evaluated if earlier <= step < earlier + lag]
        steps.hold(step, {"w": np.float32(step)}, first_unevaluated_step=min(running, default=math.inf))
    steps.save()
    state, reached = merge_into_checkpoint(tmp_path, None)
    if expected is None:
        assert state is None
        return
    assert (state.step, reached) == (expected, 20)
    assert run_checkpoints.load(tmp_path, expected).ranks[0]["state"]["w"] == expected
    assert [row["step"] for row in state.evals] == [step for step in evaluated if step <= expected]
