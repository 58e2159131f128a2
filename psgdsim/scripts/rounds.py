"""Workers that make unequal numbers of steps between two exchanges, as the clients of FedAvg do with unequal data.

A run counts the steps of the busiest. The others get empty steps, so that all end a round with the same step.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Final

from psgdsim.scripts.record import Call, RankRecord, RecordedStep, flatten_entries

UNEQUAL_STEPS_NOTE: Final = (
    "its ranks make unequal numbers of steps between two exchanges; the run counts those of the busiest"
)


def align(records: Sequence[RankRecord]) -> None:
    """Pad the rounds of all workers to equal lengths, after the workers have ended."""
    workers = [worker for worker in records if worker.is_worker]
    if len({len(worker.steps) for worker in workers}) < 2:
        return
    rounds = [_split_into_rounds(worker) for worker in workers]
    complete = [[*map(len, split[:-1])] for split in rounds]
    are_equal = all(len({*lengths}) == 1 for lengths in zip(*complete, strict=False))
    if are_equal or max(map(len, complete)) > min(map(len, complete)) + 1:  # one more can come of a stop
        return
    lengths = [max(map(len, same_round)) for same_round in itertools.zip_longest(*rounds, fillvalue=[])]
    for worker, worker_rounds in zip(workers, rounds, strict=True):
        _pad_rounds(worker, worker_rounds, lengths)
    workers[0].notes.append(UNEQUAL_STEPS_NOTE)


def _split_into_rounds(worker: RankRecord) -> list[list[RecordedStep]]:
    """Split a rank's steps after each step that communicates; the last part is the remainder."""
    has_call = [any(isinstance(entry, Call) for entry in flatten_entries(pattern)) for pattern in worker.patterns]
    rounds: list[list[RecordedStep]] = [[]]
    for step in worker.steps:
        rounds[-1].append(step)
        if has_call[step.pattern]:
            rounds.append([])
    return rounds


def _pad_rounds(worker: RankRecord, rounds: list[list[RecordedStep]], lengths: list[int]) -> None:
    """Put empty steps before the last step of each round, which waits for the other ranks."""
    if () not in worker.patterns:
        worker.patterns.append(())
    numbers = [0]  # the new number of each step
    worker.steps = []
    for steps, length in zip([*rounds, []], lengths, strict=False):
        for step in steps[:-1]:
            worker.steps.append(step)
            numbers.append(len(worker.steps))
        time = worker.steps[-1].time if worker.steps else 0.0
        worker.steps += [RecordedStep(worker.patterns.index(()), time, []) for _ in range(length - len(steps))]
        worker.steps += steps[-1:]
        if steps:
            numbers.append(len(worker.steps))
    for logged in worker.logged:
        logged.step = numbers[min(logged.step, len(numbers) - 1)]
