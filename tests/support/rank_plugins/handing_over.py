"""A plugin: workers that step alone, and hand over their state in one of the ways that are wrong."""

from psgdsim.strategies import Models, Strategy, register_strategy


@register_strategy("handing_over")
def handing_over(flaw: str = "none") -> Strategy:
    """Step alone.

    Args:
        flaw: what is wrong.
    """

    async def worker(node, task):
        state = await node.compute(task.init, 0, None)
        if flaw != "never asks":
            saved = await node.restore(state)
            state = state._replace(params=saved.params) if flaw == "forgets the optimizer" else saved
        for step in range(1, 99) if flaw == "counts by itself" else task.steps():
            ids = task.blocks(node.world_size).ids(step, node.rank)
            _, [gradient] = await node.compute(task.gradients, [state.params], [ids])
            state = await node.compute(task.apply, state, gradient)
            wrong = {
                "hands over nothing": None,
                "hands over a function": len,
                "rank 0 alone": None if node.rank else state,
            }
            if not await node.checkpoint(step, [state.params], wrong.get(flaw, state)):
                return

    return Strategy(worker, models=Models(is_replicated=False))
