"""A plugin: strategies whose real runs never end alike."""

import contextlib
import dataclasses
from pathlib import Path

from psgdsim.base.errors import RecvTimeout
from psgdsim.base.system import signals
from psgdsim.strategies import Models, Strategy, parameter_server, register_strategy


@register_strategy("crashing_once")
def crashing_once(mark: str) -> Strategy:
    """Kill rank 1 at the end of its fifth step; the server waits until it is back.

    Args:
        mark: a file that says that this has happened.
    """
    strategy = parameter_server("ssp", "wait", staleness_bound=1)

    async def worker(node, task):
        end_step = node.end_step

        def end_or_die(step, moment=None):
            if node.rank == 1 and step == 5 and not Path(mark).exists():
                Path(mark).touch()
                signals.exit_by_signal(signals.KILL)
            end_step(step, moment)

        node.end_step = end_or_die
        await strategy.worker(node, task)

    return dataclasses.replace(strategy, worker=worker)


@register_strategy("unruly")
def unruly(fails_at: int = 0) -> Strategy:
    """Let the parameters depend on the clock, on time-outs, on what is cancelled where, and on who comes first.

    Args:
        fails_at: the step in which rank 0 raises an error.
    """

    async def worker(node, task):
        state = await node.restore(await node.compute(task.init, 0, None))
        for step in task.steps():
            if (node.rank, step) == (0, fails_at):
                raise ValueError("on purpose")
            ids = task.blocks(2).ids(step, node.rank)
            _, [gradient] = await node.compute(task.gradients, [state.params], [ids])
            mixed = await mix(node, task, gradient, state.params)
            state = await node.compute(task.apply, state, mixed)
            await node.read(state.step)
            await node.is_last(step)
            if not await node.checkpoint(step, [state.params], state):
                return

    return Strategy(worker, is_lock_step=False, models=Models(is_replicated=False))


async def mix(node, task, mixed, params):
    other = 1 - node.rank

    async def stir(tree):
        nonlocal mixed
        mixed = await node.compute(task.weighted_sum, [0.5, node.now % 0.01], [mixed, tree])

    async def listen():
        while True:
            with contextlib.suppress(RecvTimeout):
                await stir((await node.recv(tag="x", timeout=0.001)).payload)

    async def fail():
        await node.sleep(0.002)
        raise KeyError(node.now)

    async def around(coroutine):
        await coroutine

    node.spawn(around(stir(params))).cancel()
    listening = node.spawn(listen())
    await node.gather(node.multicast([other], mixed, tag="x"), node.send(other, params, tag="x"))
    with contextlib.suppress(RecvTimeout):
        await node.recv(other, tag="never", timeout=0.0)
    try:
        await node.gather(listen(), fail())
    except KeyError as error:
        mixed = await node.compute(task.weighted_sum, [1 - error.args[0] % 0.01], [mixed])
    listening.cancel()
    assert await listening.wait() is None
    return mixed
