"""A server that replies with an encoded gradient, which all ranks apply: Signum, EF21-BC, DoubleSqueeze."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from psgdsim.base.types import Params, PyTree
from psgdsim.codecs.base import Codec
from psgdsim.core.codec_kernels import DOWNLINK
from psgdsim.core.node import Message, Node
from psgdsim.core.task import Task
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.capabilities import Steps, Updates
from psgdsim.strategies.common.aggregation import Aggregation
from psgdsim.strategies.common.aggregator import UpdateAggregator
from psgdsim.strategies.common.attacks import AttackerGroup


@register_strategy("bidirectional")
def bidirectional(downlink: Codec | None = None, aggregation: Aggregation | None = None) -> Strategy:
    """Compress the gradients sent to a server and the mean that it sends back; each rank runs the optimizer.

    In every step the server decodes all gradients, takes their mean, weighted by sample count, and sends the mean to
    all workers, encoded by `downlink`. All ranks apply the decoded mean. The `downlink` of `parameter_server` codes
    differences of models instead. With the optimizer `sgd`, the codecs make the method:

    - `ef21` both ways is EF21-BC. Here the codec state starts at 0; the authors' code starts with uncompressed
      gradients. Source: Fatkhullin, Sokolov, Gorbunov, Li and Richtárik, "EF21 with Bells & Whistles", arXiv
      2110.03294.
    - `error_feedback` both ways is DoubleSqueeze. Source: Tang et al., ICML 2019, arXiv 1905.05957.
    - `worker_momentum` of `sign` up and `sign` down, with the aggregation `median`, is Signum with majority vote; a tie
      counts as +1. Source: Bernstein, Zhao, Azizzadenesheli and Anandkumar, ICLR 2019, arXiv 1810.05291.

    Bytes per step: N payloads up and N down.

    Args:
        downlink: codec of the server's answers; null for the scenario's `codec`.
        aggregation: a robust rule that replaces the mean, to tolerate faulty workers; null for the mean.
    """
    program = _BidirectionalProgram(downlink, aggregation)
    return Strategy(
        program.run,
        program.check,
        server=program.run,
        num_servers=1,
        updates=Updates(has_downlink_feedback=False, is_attackable=True, weighting="equal" if aggregation else None),
        steps=Steps(depends_on_time=False),
    )


@dataclass(frozen=True)
class _BidirectionalProgram:
    """The settings of `bidirectional`, and the program of the workers and the server."""

    downlink: Codec | None
    aggregation: Aggregation | None

    def check(self, world_size: int, _codec: Codec) -> None:
        if self.aggregation is not None:
            self.aggregation.check(world_size)

    async def run(self, node: Node, task: Task, attackers: Sequence[AttackerGroup] = ()) -> None:
        """Run the training loop of a worker or the server."""
        down = task.coding(self.downlink or task.codec, DOWNLINK)
        state = await node.compute(task.init, 0, None)
        workers = range(node.world_size) if node.role == "server" else [node.rank]
        uplinks = dict.fromkeys(workers, await node.compute(task.init_codec, state.params))
        encoder = await node.compute(down.init, state.params)
        decoder = encoder  # both ends of a codec begin with the same state
        aggregator = UpdateAggregator(node, task, self.aggregation, attackers)
        state, uplinks, encoder, decoder = await aggregator.restore((state, uplinks, encoder, decoder), state.params)
        for step in task.steps():
            if node.role == "server":
                gradients = await self._collect_gradients(node, task, state.params, uplinks, step)
                gradients = await aggregator.apply_attacks(workers, gradients, step)
                mean = await aggregator.combine(task.rows(node.world_size), gradients, step)
                answer, encoder = await node.compute(down.encode, mean, encoder, node.rank, step)
                await node.send_each(workers, answer, tag=f"mean {step}")
            else:
                await self._push_gradient(node, task, state.params, uplinks, step)
                answer = (await node.recv(node.servers[0], tag=f"mean {step}")).payload
            gradient, decoder = await node.compute(down.decode, answer, decoder, state.params)
            state = await node.compute(task.apply, state, gradient)
            saved = aggregator.checkpoint_state((state, uplinks, encoder, decoder))
            if not await node.checkpoint(step, [state.params], saved):
                return

    async def _push_gradient(
        self, node: Node, task: Task, params: Params, uplinks: dict[int, PyTree], step: int
    ) -> None:
        """Send this worker's gradient and update the codec state in `uplinks`."""
        ids = task.blocks(node.world_size).ids(step, node.rank)
        [loss], [gradient] = await node.compute(task.gradients, [params], [ids], *task.draws(step))
        payload, uplinks[node.rank] = await node.compute(task.encode, gradient, uplinks[node.rank], node.rank, step)
        node.record(loss=loss)
        await node.send(node.servers[0], payload, tag=f"gradient {step}")

    async def _collect_gradients(
        self, node: Node, task: Task, like: PyTree, uplinks: dict[int, PyTree], step: int
    ) -> Sequence[Params]:
        """Return all workers' gradients and update the codec states in `uplinks`."""

        async def decode(message: Message) -> Params:
            src = message.src
            gradient, uplinks[src] = await node.compute(task.decode, message.payload, uplinks[src], like)
            return gradient

        return await node.recv_each(range(node.world_size), decode, tag=f"gradient {step}")
