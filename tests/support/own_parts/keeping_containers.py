"""A plugin: a strategy whose state has every kind of container, and which checks them in each step."""

from collections import Counter, OrderedDict, defaultdict, deque

import numpy as np

from psgdsim.strategies import Strategy, register_strategy
from psgdsim.strategies.common.elastic import elastic


def containers_after(num_steps):
    containers = [Counter(), OrderedDict(b=0, a=0), defaultdict(list), deque(maxlen=2), set(), {}]
    for step in range(1, num_steps + 1):
        advance(containers, step)
    return containers


def advance(containers, step):
    counts, recent, groups, window, steps, by_step = containers
    counts.update(np.array([step % 2, 7]))
    recent.move_to_end(next(iter(recent)))
    groups[step % 3].append(step)
    window.append(step)
    steps.add((step, frozenset("a")))
    by_step[step] = Counter("aab")


def assert_continues(containers, step):
    """Make a step, and compare with containers that were never saved."""
    advance(containers, step)
    expected = containers_after(step)
    assert containers == expected
    assert list(map(type, containers)) == list(map(type, expected))
    assert type(containers[-1][1]) is Counter


@register_strategy("keeping_containers")
def keeping_containers(*, is_elastic: bool = False) -> Strategy:
    """Only count.

    Args:
        is_elastic: whether workers may leave and join.
    """

    async def worker(node, task):
        params = (await node.compute(task.init, 0, None)).params
        containers, ones, history = await node.restore((containers_after(0), defaultdict(lambda: 1), deque([params])))
        for step in task.steps():
            assert_continues(containers, step)
            assert ones[step] == 1
            await node.sleep(0.01)
            if not await node.checkpoint(step, [history[0]], (containers, ones, history)):
                return

    return elastic(Strategy(worker)) if is_elastic else Strategy(worker)
