"""Which ranks are executed without values, and whether the copies make the calls that they would make themselves."""

from __future__ import annotations

import numpy as np
import pytest

from psgdsim.scripts import copies
from psgdsim.scripts.record import Call, Compute, RankRecord, RecordedGroup, RecordedStep, SourceLine


def record_of(rank, calls):
    """Return a rank with one step; a call is its op, the ranks of its group, its size and, if it has one, its peer."""
    groups = list(dict.fromkeys(tuple(ranks) for _, ranks, *_ in calls))
    pattern = tuple(
        Call(op, groups.index(tuple(ranks)), nbytes, 4, 0, peer=list(ranks).index(peer[0]) if peer else 0)
        for op, ranks, nbytes, *peer in calls
    )
    named = [RecordedGroup(str(ranks), ranks) for ranks in groups]
    return RankRecord(rank, named, [SourceLine("send", "train.py:1", "")], [pattern], steps=[RecordedStep(0, 0.0, [])])


def as_copy(own, rank):
    calls = []
    for call in own.patterns[0]:
        ranks = copies.shifted_members(own.groups[call.group], own.rank, rank)
        peer = [ranks[copies.peer_index(call, own, ranks, rank)]] * (call.op in copies.POINT_TO_POINT)
        calls.append((call.op, ranks, call.nbytes, *peer))
    return record_of(rank, calls)


def explore(script, world_size):
    """Return the ranks of each round of executions, and the originals; every copy must equal the rank's own record."""
    rounds, executed, wanted = [], {}, {0, world_size - 1}
    while wanted:
        rounds.append(sorted(wanted))
        executed |= {rank: record_of(rank, script(rank)) for rank in wanted}
        records = [executed[rank] for rank in sorted(executed)]
        wanted = copies.ranks_to_execute(records, world_size)
    ranks, indices = copies.find_representatives(records, world_size)
    for rank in range(world_size):
        assert as_copy(ranks[indices[rank]], rank) == record_of(rank, script(rank))
    return rounds, [own.rank for own in ranks]


def groups_in(shape, rank):
    """Return a rank's group along each dimension of a mesh."""
    mesh = np.arange(np.prod(shape)).reshape(shape)
    place = np.unravel_index(rank, shape)
    return [mesh[(*place[:axis], slice(None), *place[axis + 1 :])].tolist() for axis in range(len(shape))]


def pipeline(shape, axis, *, has_own_group=True, is_tied=False):
    def script(rank):
        groups = groups_in(shape, rank)
        stages = groups.pop(axis)
        stage = stages.index(rank)
        group = stages if has_own_group else range(np.prod(shape))
        passes = [("recv", stage - 1), ("send", stage + 1), ("recv", stage + 1), ("send", stage - 1)]
        calls = [(op, group, 64, stages[peer]) for op, peer in passes if 0 <= peer < len(stages)]
        calls += [("all_reduce", [stages[0], stages[-1]], 32)] * (is_tied and len(calls) == 2)
        return calls + [("all_reduce", ranks, 400) for ranks in groups]

    return script


def test_one_rank_stands_for_a_whole_mesh():
    def script(rank):
        replicas, shards = groups_in((32, 8), rank)
        return [("all_gather", shards, 800), ("all_reduce", replicas, 100), ("broadcast", range(256), 4)]

    assert explore(script, 256) == ([[0, 255]], [0])


@pytest.mark.parametrize(
    ("shape", "axis", "stages"),
    [((4, 8, 4), 0, [0, 32, 64, 96]), ((8, 5, 2), 1, [0, 2, 4, 6, 8]), ((8, 4, 2), 2, [0, 1])],
)
def test_each_stage_of_a_pipeline_stands_for_its_slice_of_a_mesh(shape, axis, stages):
    assert explore(pipeline(shape, axis), np.prod(shape)) == ([[0, np.prod(shape) - 1], stages[1:]], stages)


def test_stages_may_send_on_the_whole_group():
    assert explore(pipeline((32, 4), 1, has_own_group=False), 128) == ([[0, 127], [1], [2], [3]], [0, 1, 2, 3])


def test_the_outer_stages_may_share_an_embedding():
    assert explore(pipeline((4, 32), 0, is_tied=True), 128)[1] == [0, 32, 64, 96]


def ring(rank):
    return [("send", range(100), 64, (rank + 1) % 100), ("recv", range(100), 64, (rank - 1) % 100)]


def test_one_rank_stands_for_a_ring_once_its_neighbours_agree():
    assert explore(ring, 100) == ([[0, 99], [1]], [0])


def test_two_ranks_stand_for_a_ring_whose_odd_ranks_receive_first():
    assert explore(lambda rank: ring(rank)[:: -1 if rank % 2 else 1], 100)[1] == [0, 1]


def test_a_star_needs_all_ranks():
    def script(rank):
        return [("send", range(6), 64, 0)] if rank else [("recv", range(6), 64, peer) for peer in range(1, 6)]

    assert explore(script, 6) == ([[0, 5], [1, 2, 3, 4]], [0, 1, 2, 3, 4, 5])


@pytest.mark.parametrize("groups", [([0, 1, 2], [3, 4]), ([0, 1, 3, 4], [2])])
def test_groups_that_form_no_mesh_need_all_ranks(groups):
    def script(rank):
        return [("all_reduce", ranks, 64) for ranks in groups if rank in ranks]

    assert explore(script, 5)[1] == [0, 1, 2, 3, 4]


def test_a_rank_that_was_stopped_a_step_later_is_still_a_copy():
    first, last = record_of(0, ring(0)), record_of(99, ring(99))
    last.steps.append(RecordedStep(0, 0.0, []))
    assert copies.is_copy(last, first)


def test_a_copy_with_other_flops_gets_a_warning():
    first, last = (record_of(rank, [("all_reduce", range(8), 64)]) for rank in (0, 7))
    found = copies.find_representatives([first, last], 8)
    assert copies.unequal_work_warnings([first, last], found) == []
    last.patterns[0] += (Compute(1000, 0, 0, 1),)
    assert copies.unequal_work_warnings([first, last], found) == [
        "rank 7 has other FLOPs than rank 0, but is timed as its copy"
    ]
