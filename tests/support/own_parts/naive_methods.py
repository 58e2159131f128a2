"""Six methods as a user of numpy or PyTorch writes them: with updates in place, and with Python state."""

from __future__ import annotations

import numpy as np
from builders.scenarios import small_scenario, star

from psgdsim import collectives
from psgdsim.node import Kernel
from psgdsim.strategies import Models, Needs, Strategy, register_strategy

READS = Needs(values=True)
OWN_MODELS = Models(is_replicated=False)


async def initial(node, task):
    return await node.read((await node.compute(task.init, 0, None)).params)


async def gradient(node, task, x, batch):
    ids = task.blocks(node.world_size).ids(batch, node.rank)
    losses, gradients = await node.compute(task.gradients, [x], [ids])
    node.record(loss=losses[0])
    return await node.read(gradients[0])


def zeros_like(x):
    return {name: np.zeros(array.shape) for name, array in x.items()}  # in 64 bits, as numpy likes it


@register_strategy("naive_tracking")
def naive_tracking() -> Strategy:
    """Gossip on a ring with gradient tracking."""

    async def worker(node, task):
        ring = np.roll(np.eye(node.world_size), 1, axis=1)
        weights = ((ring + ring.T + np.eye(node.world_size)) / 3)[node.rank]
        peers = np.setdiff1d(np.nonzero(weights)[0], node.rank)
        x = await initial(node, task)
        x, y, last = await node.restore((x, zeros_like(x), zeros_like(x)))
        for step in task.steps():
            g = await gradient(node, task, x, step)
            for name in x:
                y[name] += g[name] - last[name]
                last[name][...] = g[name]
                x[name] -= task.optimizer.learning_rate * y[name]
            await node.multicast(peers, [x, y], tag=f"mix {step}")
            for name in x:
                x[name] *= weights[node.rank]
                y[name] *= weights[node.rank]
            for peer in peers:
                for mine, theirs in zip((x, y), (await node.recv(peer, tag=f"mix {step}")).payload, strict=True):
                    for name in mine:
                        theirs[name] *= weights[peer]
                        mine[name] += theirs[name]
            if not await node.checkpoint(step, [x], (x, y, last)):
                return

    return Strategy(worker, models=OWN_MODELS, needs=READS)


@register_strategy("naive_async")
def naive_async() -> Strategy:
    """An asynchronous server that weights by staleness; workers take turns."""

    async def server(node, task):
        x, versions = await initial(node, task), np.zeros(node.world_size, int)
        turns = np.random.default_rng(0)
        for step in task.steps():
            src = turns.integers(node.world_size)
            g = (await node.recv(src, tag="push")).payload
            for name in x:
                g[name] *= task.optimizer.learning_rate / np.sqrt(step - versions[src])
                x[name] -= g[name]
            node.record(staleness=step - 1 - versions[src])
            versions[src] = step
            await node.send(src, x, tag="pull")
            if not await node.checkpoint(step, [x]):
                break
        for src in np.arange(node.world_size):
            await node.recv(src, tag="push")
            await node.send(src, None, tag="pull")

    async def worker(node, task):
        x, step = await initial(node, task), np.int64(0)
        while x is not None:
            step += 1
            await node.send(node.servers[0], await gradient(node, task, x, step), tag="push")
            x = (await node.recv(node.servers[0], tag="pull")).payload
            node.end_step(step)

    return Strategy(worker, server=server, num_servers=1, is_lock_step=False, needs=READS)


@register_strategy("naive_ef21")
def naive_ef21() -> Strategy:
    """EF21 with random-k, whose kernel has a generator and works in place."""

    async def worker(node, task):
        generator = np.random.default_rng(node.rank)

        def compress(g, known):
            for name in g:
                g[name] -= known[name]
                g[name][generator.random(g[name].shape) < 0.7] = 0
                known[name] += g[name]

        kernel, x = Kernel("compress", compress), await initial(node, task)
        known, mean = zeros_like(x), zeros_like(x)
        for step in task.steps():
            change = await gradient(node, task, x, step)
            await node.compute(kernel, change, known)
            for each in await collectives.all_gather(node, change, tag=f"change {step}"):
                for name in x:
                    each[name] /= node.world_size
                    mean[name] += each[name]
            for name in x:
                x[name] -= task.optimizer.learning_rate * mean[name]
            if not await node.checkpoint(step, [x]):
                return

    return Strategy(worker, needs=READS)


@register_strategy("naive_scaffold")
def naive_scaffold(local_steps: int = 3) -> Strategy:  # noqa: C901 - two programs
    """SCAFFOLD with its second kind of control variates."""

    async def server(node, task):
        x, clients = await initial(node, task), np.arange(node.world_size)
        c = zeros_like(x)
        for step in task.steps():
            await node.multicast(clients, (x, c), tag="global")
            for client in clients:
                moved, changed = (await node.recv(client, tag="local")).payload
                for name in x:
                    x[name] += moved[name] / len(clients)
                    c[name] += changed[name] / len(clients)
            if not await node.checkpoint(step, [x]):
                break
        await node.multicast(clients, None, tag="global")

    async def worker(node, task):
        own, rate, step = zeros_like(await initial(node, task)), task.optimizer.learning_rate, 0
        while received := (await node.recv(node.servers[0], tag="global")).payload:
            (y, c), moved = received, zeros_like(own)
            for local in range(local_steps):
                g = await gradient(node, task, y, step * local_steps + local + 1)
                for name in y:
                    g[name] += c[name] - own[name]
                    y[name] -= rate * g[name]
                    moved[name] -= rate * g[name]
            for name in c:
                c[name] *= -1
                c[name] -= moved[name] / (local_steps * rate)
                own[name] += c[name]
            await node.send(node.servers[0], (moved, c), tag="local")
            step += 1
            node.end_step(step)

    return Strategy(worker, server=server, num_servers=1, is_lock_step=False, needs=READS)


@register_strategy("naive_diloco")
def naive_diloco(period: int = 3) -> Strategy:
    """DiLoCo with inner SGD and outer Nesterov momentum."""

    async def worker(node, task):
        x = await initial(node, task)
        x, shared, velocity = await node.restore((x, await initial(node, task), zeros_like(x)))
        for step in task.steps():
            for name, g in (await gradient(node, task, x, step)).items():
                x[name] -= task.optimizer.learning_rate * g
            if step % period == 0 or await node.is_last(step):
                change = {name: (shared[name] - x[name]).astype(float) / node.world_size for name in x}
                mean = await node.read(await collectives.ring_all_reduce(node, change, tag=f"outer {step}"))
                for name in x:
                    velocity[name] *= 0.9
                    velocity[name] += mean[name]
                    shared[name] -= 0.7 * (mean[name] + 0.9 * velocity[name])
                    x[name][...] = shared[name]
            if not await node.checkpoint(step, [shared], (x, shared, velocity)):
                return

    return Strategy(worker, needs=READS)


@register_strategy("naive_lion")
def naive_lion() -> Strategy:
    """Distributed Lion with a majority vote, in PyTorch's tensors."""
    import torch

    async def worker(node, task):
        x = {name: torch.nn.Parameter(torch.from_numpy(array)) for name, array in (await initial(node, task)).items()}
        x, momentum = await node.restore((x, {name: torch.zeros_like(x[name]) for name in x}))
        for step in task.steps():
            g = {name: torch.from_numpy(array) for name, array in (await gradient(node, task, x, step)).items()}
            votes = {name: momentum[name].lerp(g[name], 0.1).sign().bfloat16() for name in x}
            first, *others = await collectives.all_gather(node, votes, tag=f"votes {step}")
            for name in x:
                for other in others:
                    first[name].add_(other[name])
                x[name].data.sub_(first[name].sign_(), alpha=task.optimizer.learning_rate / 10)
                momentum[name].lerp_(g[name], 0.01)
            if not await node.checkpoint(step, [x], (x, momentum)):
                return

    return Strategy(worker, needs=READS)


SCENARIO = small_scenario(
    "naive", world_size=3, batch_size=16, max_steps=12,
    plugins=["own_parts.naive_methods"], optimizer={"kind": "sgd", "learning_rate": 0.2},
    topology=star("100 Mbit/s", "1 ms"), compute={"kind": "shifted_exponential", "shift": "2 ms", "mean": "1 ms"},
    evaluate={"every": "3 steps"}, without=["strategy"],
)  # fmt: skip


def scenario(kind, **changes):
    """Return the scenario of a method."""
    return SCENARIO | {"strategy": {"kind": kind}} | changes


def curve(run):
    """Return all columns of a run's `evals.csv` but the time."""
    return {name: run.evals[name].tolist() for name in ("step", "model", "train_loss", "test_loss", "test_accuracy")}
