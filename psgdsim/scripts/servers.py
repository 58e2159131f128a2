"""Give a rank that computes no gradient, such as a parameter server, the steps of its peers."""

from __future__ import annotations

import itertools
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence

from psgdsim.scripts.record import Call, Compute, Entry, Logged, Pattern, RankRecord, Step, flattened
from psgdsim.scripts.timing.matching import Channel, channel_of

_StepsOfCalls = dict[tuple[Channel, int], int]
"""For the n-th call of each channel, the last step in which a worker makes it; 0 is the set-up."""


def follow_workers(records: Sequence[RankRecord]) -> None:
    """Regroup each server's entries by the workers' steps, once all ranks have ended."""
    workers = [own for own in records if own.is_worker]
    if not workers or len(workers) == len(records):
        return
    steps_of = _steps_of_calls(workers)
    times = [max(step.time for step in steps) for steps in zip(*(own.steps for own in workers), strict=False)]
    for server in (own for own in records if not own.is_worker):
        _follow(server, steps_of, times)


def _calls(entries: Iterable[Entry]) -> list[Call]:
    return [each for each in flattened(entries) if isinstance(each, Call)]


def _steps_of_calls(workers: Sequence[RankRecord]) -> _StepsOfCalls:
    found: _StepsOfCalls = {}
    for own in workers:
        counts = Counter[Channel]()
        for number, entries in enumerate([own.setup, *(own.patterns[step.pattern] for step in own.steps)]):
            for channel in (channel_of(call, own) for call in _calls(entries)):
                counts[channel] += 1
                key = channel, counts[channel]
                found[key] = max(number, found.get(key, 0))
    return found


def _follow(server: RankRecord, steps_of: _StepsOfCalls, times: list[float]) -> None:
    own_steps = [*server.steps, *filter(None, [server.rest])]
    entries = [*server.setup, *(entry for step in own_steps for entry in server.patterns[step.pattern])]
    numbers = _steps_of_entries(entries, server, steps_of)
    if not any(numbers):
        return
    parts = defaultdict[int, list[Entry]](list)
    for number, entry in zip(numbers, entries, strict=False):
        parts[number].append(entry)
    seconds = itertools.chain([0.0] * _num_computes(server.setup), *(step.seconds for step in own_steps))
    server.setup = parts[0]
    _set_steps(server, [tuple(parts[i + 1]) for i in range(len(times))], seconds, times)
    after_calls = dict(enumerate([0, *(number for number in sorted(parts) for _ in _calls(parts[number]))]))
    server.logged = [Logged(after_calls.get(each.calls, len(times)), each.values) for each in server.logged]
    server.notes.append(f"rank {server.rank} computes no gradient, so its calls count for the steps of its peers")


def _steps_of_entries(entries: list[Entry], server: RankRecord, steps_of: _StepsOfCalls) -> list[int]:
    """Return the step of each entry, up to the last call that a worker's steps have, and its waits.

    A computation belongs to the next such call, which may need its result; but before the first, to the set-up.
    """
    numbers: list[int] = []
    counts = Counter[Channel]()
    current = 0
    for index, entry in enumerate(entries):
        channels = [channel_of(call, server) for call in _calls([entry])]
        counts.update(channels)
        if known := [steps_of[each, counts[each]] for each in channels if (each, counts[each]) in steps_of]:
            following = max(current, *known)
            numbers += [following if current else 0] * (index - len(numbers)) + [following]
            current = following
        elif index == len(numbers) and not channels and not isinstance(entry, Compute):
            numbers.append(current)
    return numbers


def _num_computes(entries: Iterable[Entry]) -> int:
    return sum(isinstance(each, Compute) for each in flattened(entries))


def _set_steps(server: RankRecord, patterns: list[Pattern], seconds: Iterator[float], times: list[float]) -> None:
    """Give a server its steps; `seconds` has the time of each computation, those of its set-up first."""
    server.patterns = list(dict.fromkeys(patterns))
    server.steps = []
    server.rest = None
    indices = {pattern: index for index, pattern in enumerate(server.patterns)}
    seconds = itertools.islice(seconds, _num_computes(server.setup), None)
    for pattern, (start, end) in zip(patterns, itertools.pairwise([0.0, *times]), strict=True):
        own = list(itertools.islice(seconds, _num_computes(pattern)))
        blocked = {call.line: round(max(0.0, end - start - sum(own)), 7) for call in _calls(pattern)[:1]}
        server.steps.append(Step(indices[pattern], end, own, blocked=blocked))
