"""The kernels that an asynchronous server and its workers call besides gradients, and their times."""

from __future__ import annotations

from typing import Any, NamedTuple

from psgdsim.core.task import Task
from psgdsim.sim.arrivals_first.gradients import AsyncUpdateRunner
from psgdsim.sim.ranks.kernel_times import KernelTimes, TimedCall
from psgdsim.strategies.async_updates import AsyncUpdates


class ProtocolCalls(NamedTuple):
    """The calls that take time: the server's at its start and for each gradient, and each worker's before a push."""

    start: list[TimedCall]
    update: list[TimedCall]
    encode: list[list[TimedCall]]


def protocol_calls(
    task: Task, rule: AsyncUpdates, updates: AsyncUpdateRunner, workers: list[KernelTimes], server: KernelTimes
) -> ProtocolCalls:
    """Return the calls that the programs of `parameter_server` would make."""
    state, row = updates.server_state, updates.initial_row
    params = state.params
    start: list[tuple[Any, ...]] = []
    update: list[tuple[Any, ...]] = [(task.decode, updates.payload, row.decoder, params)]
    if rule.compensation is not None:
        start.append((rule.compensation.start, params))
        update.append((rule.compensation.compensate, params, params, params, row.compensator))
    if task.optimizer.schedule is not None:
        state = state._replace(step=0)  # as the server does; a plain number is not read from memory
    update.append((task.apply, state, params))
    encode = [_timed(times, [(task.encode, params, row.encoder, 0, 1)]) for times in workers]
    return ProtocolCalls(_timed(server, start), _timed(server, update), encode)


def _timed(times: KernelTimes, calls: list[tuple[Any, ...]]) -> list[TimedCall]:
    timed = []
    for kernel, *arguments in calls:
        seconds = 0.0 if times.is_free(kernel) else times.timer(kernel, tuple(arguments), None)(0.0)
        if seconds:
            timed.append(TimedCall.of_kernel(kernel, seconds))
    return timed
