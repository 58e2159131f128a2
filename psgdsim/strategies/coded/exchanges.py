"""The exchanges of `coded_shuffle`, which turn the gradients of local blocks into the whole gradient."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Any, Protocol

from psgdsim.base.errors import StrategyError
from psgdsim.base.lazy import np
from psgdsim.base.types import Params
from psgdsim.core import collectives, wire
from psgdsim.core.node import Node
from psgdsim.strategies.coded import kernels
from psgdsim.strategies.coded.packets import PacketCoder
from psgdsim.strategies.coded.placement import BlockPlacement, MulticastGroup, uncoded_sends


class GradientExchange(Protocol):
    """The communication of one step."""

    async def __call__(self, node: Node, gradients: list[Params], shares: list[float], step: int, /) -> list[Params]:
        """Return the whole gradient of every job, given this rank's gradients and their shares of the samples."""


class LinearExchange:
    """Multicast one packet of a linear code. Stateless, so all ranks of a process may share an instance.

    Every rank decodes from the packets alone, its own included. So ranks agree even if their gradients differ.
    """

    def __init__(self, coder: PacketCoder) -> None:
        weights = coder.code.weights(range(coder.code.num_workers))
        assert weights is not None, "the strategy's check refuses a code that does not decode"
        self._coder = coder
        self._weights = weights

    async def __call__(self, node: Node, gradients: list[Params], _shares: list[float], step: int) -> list[Params]:
        """Return the whole gradient."""
        packet = await self._coder.encode(node, gradients)
        packets = await collectives.all_gather(node, packet, tag=f"packet {step}")
        nbytes = wire.tensor_nbytes(packet)
        num_sent = int(node.world_size > 1)
        node.record(shuffle_nbytes=num_sent * nbytes, packets=num_sent, value_nbytes=nbytes * self._coder.code.pieces)
        return [await self._coder.decode(node, self._weights, dict(enumerate(packets)), gradients[0])]


class _BitExchange(ABC):
    """An exchange of the values that a rank lacks; all holders of a block must compute the same bits."""

    reduce_tables: tuple[np.ndarray, np.ndarray]
    """The table and the mask of `REDUCE`."""

    def __init__(self, node: Node, placement: BlockPlacement) -> None:
        self.placement = placement
        self.held_blocks = placement.held_by(node.rank)
        self.local_index = {block: i for i, block in enumerate(self.held_blocks)}
        self.function = np.int32(placement.function_of(node.rank))

    async def __call__(self, node: Node, gradients: list[Params], shares: list[float], step: int) -> list[Any]:
        placement = self.placement
        weights = np.asarray(shares, np.float32)
        values = await node.compute(
            kernels.SPLIT_VALUES, gradients, weights, placement.num_functions, placement.redundancy
        )
        arrived, sent = await self.exchange(node, values, step)
        shards = [await node.compute(kernels.REDUCE, values, self.function, arrived, *self.reduce_tables)]
        if placement.num_functions > 1:
            shards = await collectives.all_gather(node, shards[0], tag=f"shards {step}")
        value_nbytes = wire.tensor_nbytes(values) // (len(self.held_blocks) * placement.num_functions)
        node.record(shuffle_nbytes=sum(map(wire.tensor_nbytes, sent)), packets=len(sent), value_nbytes=value_nbytes)
        return await node.compute(kernels.ASSEMBLE, shards, gradients[0])  # type: ignore[no-any-return]

    @abstractmethod
    async def exchange(self, node: Node, values: Any, step: int) -> tuple[Any, list[Any]]:
        """Return the values that this rank lacked, (n, r, W), and the sent payloads."""


class XorExchange(_BitExchange):
    """Exchange XORs within every group of r+1 ranks."""

    def __init__(self, node: Node, placement: BlockPlacement, *, has_values: bool) -> None:
        super().__init__(node, placement)
        rank = node.rank
        self._has_values = has_values
        self.groups = [(i, group) for i, group in enumerate(placement.groups) if rank in group.members]
        self.encode_table = np.asarray([self._sender_terms(group, rank) for _, group in self.groups], np.int32)
        senders = [[self._sender_terms(group, sender) for sender in group.others(rank)] for _, group in self.groups]
        self.decode_table = np.asarray(senders, np.int32)
        self.is_wanted = np.asarray(
            [
                [[[k == rank for k in group.others(sender)] for _ in group.rounds] for sender in group.others(rank)]
                for _, group in self.groups
            ]
        )
        self.reduce_tables = self._make_reduce_tables(rank)

    def _sender_terms(self, group: MulticastGroup, sender: int) -> list[list[tuple[int, int, int]]]:
        """Return the terms that a sender XORs in each round: a local block, a function and a segment per receiver.

        The term that this rank wants is not known here; its entry points at block 0 and is masked.
        """
        return [
            [
                (self.local_index.get(block, 0), function, group.others(member).index(sender))
                for member, (block, function) in zip(group.members, needs, strict=True)
                if member != sender
            ]
            for needs in group.rounds
        ]

    def _make_reduce_tables(self, rank: int) -> tuple[np.ndarray, np.ndarray]:
        position = dict(self.local_index)
        for _, group in self.groups:
            for needs in group.rounds:
                block, _ = needs[group.members.index(rank)]
                position[block] = len(position)
        by_job = np.asarray([position[i] for i in range(len(self.placement.blocks))], np.int32)
        table = by_job.reshape(self.placement.num_jobs, self.placement.num_slots)
        return table, np.ones(table.shape, bool)

    async def exchange(self, node: Node, values: Any, step: int) -> tuple[Any, list[Any]]:
        """Multicast a packet to each group, and decode the other members' packets."""
        if not self.groups:
            return None, []
        packets = await node.compute(kernels.ENCODE, values, self.encode_table)
        sends, receives = [], []
        for (number, group), packet in zip(self.groups, packets, strict=True):
            others = group.others(node.rank)
            tag = f"packet {step} {number}"
            sends.append(node.multicast(others, packet, tag=tag))
            receives += [node.recv(sender, tag=tag) for sender in others]
        results = await node.gather(*sends, *receives)
        received = [message.payload for message in results[len(sends) :]]
        decoded, is_right = await node.compute(kernels.DECODE, values, received, self.decode_table, self.is_wanted)
        if self._has_values:
            await self._verify_checksums(node, is_right, step)
        return decoded, [packet["packet"] for packet in packets]

    async def _verify_checksums(self, node: Node, is_right: Any, step: int) -> None:
        """Raise if a term of any packet does not match its sender's checksum."""
        wrong = np.argwhere(~(await node.read(is_right)))
        if not len(wrong):
            return
        known = [entry for entry in wrong if not self.is_wanted[tuple(entry)]]
        g, s, r, t = (known or list(wrong))[0]
        group = self.groups[g][1]
        sender = group.others(node.rank)[s]
        receiver = group.others(sender)[t]
        block = self.placement.blocks[group.rounds[r][group.members.index(receiver)][0]]
        location = f"step {step}: block {block.slot} of model {block.job}"
        if known:
            raise StrategyError(
                f"rank {node.rank}: {location}: ranks {node.rank} and {sender} hold replicas that differ; their "
                "arithmetic is not the same (other hardware, libraries or versions), so packets cannot be decoded"
            )
        raise StrategyError(f"rank {node.rank}: {location}: the packet from rank {sender} is corrupted")


class SumExchange(_BitExchange):
    """Exchange the same sums without coding, as a baseline."""

    def __init__(self, node: Node, placement: BlockPlacement) -> None:
        super().__init__(node, placement)
        others = [rank for rank in range(node.world_size) if rank != node.rank]
        self.outgoing = {dst: sends for dst in others if (sends := uncoded_sends(placement, node.rank, dst))}
        self.incoming = {src: sends for src in others if (sends := uncoded_sends(placement, src, node.rank))}
        self.reduce_tables = self._make_reduce_tables()

    def _make_reduce_tables(self) -> tuple[np.ndarray, np.ndarray]:
        jobs: list[list[int]] = [[] for _ in range(self.placement.num_jobs)]
        for block in self.held_blocks:
            jobs[self.placement.blocks[block].job].append(self.local_index[block])
        arrived = len(self.held_blocks)
        for sends in self.incoming.values():
            for item in sends:
                jobs[item.job].append(arrived)
                arrived += 1
        return _padded_table(jobs)

    async def exchange(self, node: Node, values: Any, step: int) -> tuple[Any, list[Any]]:
        """Send each rank the sums that it lacks."""
        tag = f"sums {step}"
        payloads = []
        for dst, items in self.outgoing.items():
            table, is_used = _padded_table([[self.local_index[block] for block in item.blocks] for item in items])
            function = np.int32(self.placement.function_of(dst))
            payloads.append(await node.compute(kernels.REDUCE, values, function, None, table, is_used))
        sends = [node.send(dst, payload, tag=tag) for dst, payload in zip(self.outgoing, payloads, strict=True)]
        results = await node.gather(*sends, *(node.recv(src, tag=tag) for src in self.incoming))
        received = [message.payload for message in results[len(sends) :]]
        return (await node.compute(kernels.TO_WORDS, received) if received else None), payloads


class SliceExchange(_BitExchange):
    """The i-th holder of a block multicasts the block's i-th slice to the ranks that lack the block."""

    def __init__(self, node: Node, placement: BlockPlacement) -> None:
        super().__init__(node, placement)
        holders = [block.holders for block in placement.blocks]
        lacking = [block for block in range(len(holders)) if block not in self.local_index]
        self._own_slices = np.asarray([holders[block].index(node.rank) for block in self.held_blocks], np.int32)
        self._receivers = [sorted(set(range(node.world_size)) - set(holders[block])) for block in self.held_blocks]
        self._wanted = [(block, sender) for block in lacking for sender in holders[block]]
        # All ranks add in the order of the blocks.
        self.reduce_tables = _padded_table([np.argsort([*self.held_blocks, *lacking]).tolist()])

    async def exchange(self, node: Node, values: Any, step: int) -> tuple[Any, list[Any]]:
        """Send a slice of each block, and join the slices of the other blocks."""
        if self.placement.redundancy == node.world_size:
            return None, []
        slices = await node.compute(kernels.TAKE_SLICES, values, self._own_slices)
        sends = [
            node.multicast(receivers, payload, tag=f"slice {step} {block}")
            for block, receivers, payload in zip(self.held_blocks, self._receivers, slices, strict=True)
        ]
        receives = [node.recv(sender, tag=f"slice {step} {block}") for block, sender in self._wanted]
        results = await node.gather(*sends, *receives)
        received = [message.payload for message in results[len(sends) :]]
        return (await node.compute(kernels.TO_WORDS, received) if received else None), slices


def _padded_table(rows: list[list[int]]) -> tuple[np.ndarray, np.ndarray]:
    """Pad rows of different lengths; return the table and a mask of the valid entries."""
    width = max(map(len, rows))
    table = np.asarray([row + [0] * (width - len(row)) for row in rows], np.int32)
    return table, np.asarray([[i < len(row) for i in range(width)] for row in rows])
