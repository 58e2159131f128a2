"""A user's gradient code in lock step: two pairs of workers share their blocks, and the server needs three sums."""

from typing import Any

from builders.scenarios import SMALL

from psgdsim.strategies import Models, Steps, Strategy, register_strategy

STEP_SECONDS = 0.02
"""A step without the straggler: two blocks."""


def with_straggler(rank: int = 0, **settings: Any) -> dict[str, Any]:
    """Return a scenario of eight steps, in which one worker takes six times as long as the others."""
    return SMALL | {
        "plugins": [__name__],
        "world_size": 4,
        "strategy": {"kind": "paired_code", **settings},
        "compute": {"kind": "fixed_slow_set", "time": "10 ms", "delay": "100 ms", "ranks": [rank]},
        "max_steps": 8,
        "evaluate": {"every": "2 steps"},
    }


@register_strategy("paired_code")
def paired_code(full_steps: int = 0, *, is_replicated: bool = True) -> Strategy:
    """Step with the first three of four sums, after `full_steps` steps that wait for all."""

    async def server(node, task):
        state = await node.restore(await node.compute(task.init, 0, None))
        for step in task.steps():
            messages = [await node.recv(tag=f"sum {step}") for _ in range(4 if step <= full_steps else 3)]
            sums = {message.src // 2: message.payload for message in messages}
            gradient = await node.compute(task.weighted_sum, [0.25, 0.25], [sums[0], sums[1]])
            state = await node.compute(task.apply, state, gradient)
            await node.send_each(range(4), state.params, tag=f"model {step}")
            if not await node.checkpoint(step, [state.params], state):
                return

    async def worker(node, task):
        model = await node.restore((await node.compute(task.init, 0, None)).params)
        for step in task.steps():
            ids = [task.blocks(4).ids(step, node.rank // 2 * 2 + i) for i in range(2)]
            losses, gradients = await node.compute(task.gradients, [model, model], ids)
            await node.send(4, await node.compute(task.weighted_sum, [1.0, 1.0], gradients), tag=f"sum {step}")
            model = (await node.recv(4, tag=f"model {step}")).payload
            node.record(loss=losses[0])
            if not await node.checkpoint(step, [model], model):
                return

    models = Models(is_replicated=is_replicated)
    return Strategy(worker, server=server, num_servers=1, steps=Steps(redundancy=2), models=models)
