"""Workers that make unequal numbers of steps between two exchanges, as the clients of FedAvg do with unequal data.

A run counts the steps of the busiest. The others get empty steps, so that all end a round with the same step.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Final

from psgdsim.scripts.record import Call, RankRecord, Step, flattened

UNEQUAL: Final = "its ranks make unequal numbers of steps between two exchanges; the run counts those of the busiest"


def align(records: Sequence[RankRecord]) -> None:
    """Pad the rounds of all workers to equal lengths, after the workers have ended."""
    workers = [own for own in records if own.is_worker]
    if len({len(own.steps) for own in workers}) < 2:
        return
    rounds = [_rounds_of(own) for own in workers]
    whole = [[*map(len, each[:-1])] for each in rounds]
    are_equal = all(len({*lengths}) == 1 for lengths in zip(*whole, strict=False))
    if are_equal or max(map(len, whole)) > min(map(len, whole)) + 1:  # one more can come of a stop
        return
    lengths = [max(map(len, same)) for same in itertools.zip_longest(*rounds, fillvalue=[])]
    for own, own_rounds in zip(workers, rounds, strict=True):
        _pad(own, own_rounds, lengths)
    workers[0].notes.append(UNEQUAL)


def _rounds_of(own: RankRecord) -> list[list[Step]]:
    """Split a rank's steps after each step that communicates; the last part is the remainder."""
    has_call = [any(isinstance(each, Call) for each in flattened(pattern)) for pattern in own.patterns]
    rounds: list[list[Step]] = [[]]
    for step in own.steps:
        rounds[-1].append(step)
        if has_call[step.pattern]:
            rounds.append([])
    return rounds


def _pad(own: RankRecord, rounds: list[list[Step]], lengths: list[int]) -> None:
    """Put empty steps before the last step of each round, which waits for the other ranks."""
    if () not in own.patterns:
        own.patterns.append(())
    numbers = [0]  # the new number of each step
    own.steps = []
    for steps, length in zip([*rounds, []], lengths, strict=False):
        for step in steps[:-1]:
            own.steps.append(step)
            numbers.append(len(own.steps))
        time = own.steps[-1].time if own.steps else 0.0
        own.steps += [Step(own.patterns.index(()), time, []) for _ in range(length - len(steps))]
        own.steps += steps[-1:]
        if steps:
            numbers.append(len(own.steps))
    for logged in own.logged:
        logged.step = numbers[min(logged.step, len(numbers) - 1)]
