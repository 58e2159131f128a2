"""The simulator's `Node`: the operations that a program awaits, in virtual time."""

from __future__ import annotations

import types
from collections.abc import Coroutine, Generator, Mapping, Sequence
from typing import Any

import simpy

from psgdsim.base.errors import PeerLost, ProgramError, RecvTimeout
from psgdsim.base.types import Array, Params, Payload, PyTree
from psgdsim.core import wire
from psgdsim.core.columns import Activity
from psgdsim.core.fast_paths import CollectiveSpec
from psgdsim.core.network_model import staggered_receivers
from psgdsim.core.node import ANY, Collective, Job, Kernel, Message, snapshot
from psgdsim.core.trace import RankLogSnapshot
from psgdsim.core.views.protocol import MembershipRequest
from psgdsim.sim.network.send_buffers import SendBuffers
from psgdsim.sim.node.calls import call_kernel
from psgdsim.sim.node.services import NodeContext
from psgdsim.sim.ranks.coroutines import SimJob, gather, wait
from psgdsim.sim.ranks.frame_sizes import MessageSizes
from psgdsim.sim.ranks.process import RankProcess
from psgdsim.sim.values.async_torch import wait_for_values


class SimNode(RankProcess):
    """One rank of the event-driven engine.

    Each operation that a frozen process could not begin first waits for `thaw`. The test is written out in each
    operation, because a call would slow down every message.
    """

    def __init__(self, run: NodeContext, rank: int) -> None:
        super().__init__(run.cluster, rank)
        self._run = run
        self._transport = run.cluster.transport
        self._values = run.values_of(self)
        self._num_ranks = run.experiment.num_ranks
        self._is_first_counting = rank == run.experiment.counting_ranks[0]
        nbytes = run.experiment.network.send_buffer
        self._buffers = None if nbytes is None else SendBuffers(nbytes)

    # --- values -----------------------------------------------------------------------------------------------

    async def compute(self, kernel: Kernel, *arguments: Any) -> Any:
        """Run the kernel now, and wait for the kernel's duration on the simulated machine."""
        if self.thaw is not None:
            await self.sleep_until(self.thaw)
        start = self._env.now
        log = self.log
        result = call_kernel(self._run, self._values, kernel, arguments, log)
        activity: Activity = "encode" if kernel.kind == "codec" else "compute"
        # Even a kernel that takes no time waits for its turn.
        if not kernel.is_concurrent and (self.processor.running is not None or not self.times.is_free(kernel)):
            await self._occupy_cpu(activity, kernel, arguments, result)
        if kernel.rows is not None or kernel.is_postprocessing:
            log.count_kernel(kernel, arguments)
        if log.max_events:
            log.add_event(activity, kernel.name, start)
        return result

    async def iterate(self, kernel: Kernel, num: int, carry: PyTree, *arguments: Any) -> Any:
        """Simulate each iteration's time, but compute all values in the last, so a cancelled call costs less."""
        arguments = (carry, 0, num, *arguments)
        for _ in range(num - 1):
            start = self._env.now
            await self._occupy_cpu("compute", kernel, arguments, None)
            self.log.count_kernel(kernel, arguments)
            self.log.add_event("compute", kernel.name, start)
        return await self.compute(kernel, *arguments)

    @types.coroutine
    def _occupy_cpu(
        self, activity: Activity, kernel: Kernel, arguments: tuple[Any, ...], result: PyTree
    ) -> Generator[simpy.Event, Any, None]:
        done = self.processor.submit(kernel, arguments, result)
        if done is None:
            return
        self.log.enter(activity)
        try:
            yield done
        except GeneratorExit:
            self.processor.cancel(done)
            raise
        finally:
            self.log.leave(activity)

    async def read(self, value: PyTree) -> Any:
        """Return the contents of a value; this takes no virtual time."""
        return self._values.read(value)

    # --- messages ---------------------------------------------------------------------------------------------

    async def send(self, dst: int, payload: Payload, *, tag: str, sizes: MessageSizes | None = None) -> None:
        """Send one frame over the route to `dst`; with `sizes`, one message that stands for several frames."""
        if self.thaw is not None:
            await self.sleep_until(self.thaw)
        self._check_peer(dst)
        log = self.log
        start = self._env.now
        nbytes = self._count_sent(payload, tag, sizes)
        message = Message(self.rank, tag, snapshot(payload))
        if self._buffers is not None and (earlier := self._buffers.pending_arrival(dst)) is not None:
            with log.during("transfer"):
                await wait(earlier)
            start = self.now
        arrived = self._transport.send(self.rank, dst, message, nbytes)
        self._run.nodes[dst].mailbox.sends[self.rank].append(message)
        if self._buffers is None or not self._buffers.try_buffer(dst, nbytes, arrived):
            log.enter("transfer")
            try:
                await wait(arrived)
            finally:
                log.leave("transfer")
        if log.max_events:
            log.add_event("send", tag, start, peer=dst, nbytes=nbytes)

    async def multicast(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:
        """Send one payload to several ranks, at the cost that the topology says."""
        if self.thaw is not None:
            await self.sleep_until(self.thaw)
        for dst in dsts:
            self._check_peer(dst)
        if not dsts:
            return
        if self._run.cluster.topology.multicast == "unicast":
            order = dsts if self._run.cluster.network.model.burst is None else staggered_receivers(self.rank, dsts)
            await self.gather(*(self.send(dst, payload, tag=tag) for dst in order))
            return
        start = self.now
        nbytes = self._count_sent(payload, tag, copies=len(dsts))
        message = Message(self.rank, tag, snapshot(payload))
        taken = self._transport.multicast(self.rank, dsts, message, nbytes)
        for dst in dict.fromkeys(dsts):
            if dst not in self._transport.lost_peers(self.rank):
                self._run.nodes[dst].mailbox.multicasts[self.rank].append(message)
        with self.log.during("transfer"):
            await wait(taken)
        self.log.add_event("send", tag, start, nbytes=nbytes)

    def _count_sent(self, payload: Payload, tag: str, sizes: MessageSizes | None = None, *, copies: int = 0) -> int:
        """Count a message as sent, and return the frame size [byte]."""
        wire.check_tag(tag)
        nbytes, tensor_nbytes = sizes or self.frame_sizes(payload)
        self.log.count_sent(nbytes, tensor_nbytes, copies=copies)
        return nbytes

    def frame_sizes(self, payload: Payload) -> MessageSizes:
        """Return a payload's frame size and tensor size [byte]."""
        return self._run.sizes.measure(payload)

    def _check_peer(self, dst: int) -> None:
        if dst == self.rank or not 0 <= dst < self._num_ranks:
            raise ProgramError(
                f"rank {self.rank} cannot send to rank {dst}: expected a different rank from 0 to {self._num_ranks - 1}"
            )

    async def recv(self, src: int | None = ANY, *, tag: str, timeout: float | None = None) -> Message:
        """Return a message that has arrived, or wait for one."""
        mailbox = self.mailbox
        if src is ANY and (loss := mailbox.take_loss(tag)) is not None:
            raise PeerLost(self.rank, *loss)
        message = mailbox.take(src, tag)
        if message is None:
            if self._transport.lost:
                self._check_alive(src)
            receive = mailbox.begin_receive(src, tag, timeout)
            try:
                message = await wait(receive)
            except GeneratorExit:
                mailbox.pass_on_loss(receive)
                raise
            finally:
                mailbox.cancel(receive)
            if message is None:
                raise RecvTimeout(self.rank, "any rank" if src is ANY else src, tag, timeout or 0.0)
        self.log.note_sender(message.src)
        return message

    def _check_alive(self, src: int | None) -> None:
        """Raise `PeerLost` if no message can come from `src` any more."""
        lost = self._transport.lost_peers(self.rank)
        if src is ANY and 0 < len(lost) == len(self._run.nodes) - 1:
            src = next(iter(lost))
        if src is not ANY and src in lost:
            raise PeerLost(self.rank, src, lost[src])

    def lose(self, peer: int, cause: str) -> None:
        """Fail every operation that waits for a lost peer."""
        self.mailbox.forget(peer)
        self._run.meetings.lose_peer(self.rank, peer, cause)
        self.mailbox.fail_receives(peer, cause)

    # --- collectives ------------------------------------------------------------------------------------------

    async def collective(self, operation: Collective, vector: Array, *, tag: str) -> Any:
        """Run a blocking collective, during which this rank does nothing else."""
        with self._run.meetings.blocking(self.rank):
            return await operation(self, vector, tag=tag)

    def shortcut(self, exchange: CollectiveSpec, value: Payload, tag: str) -> Coroutine[Any, Any, Any] | None:
        """Return a collective as one event for the whole group, if an exact model exists."""
        return self._run.meetings.shortcut(self, exchange, value, tag)

    def gather(self, *coroutines: Coroutine[Any, Any, Any]) -> Coroutine[Any, Any, list[Any]]:
        """Run coroutines at the same time."""
        return gather(self._env, coroutines)

    def spawn(self, coroutine: Coroutine[Any, Any, Any]) -> Job:
        """Start a concurrent coroutine; an error that is never awaited ends the run."""
        return SimJob(self._env, coroutine, self.jobs, lambda error: self._run.programs.fail(self.rank, error))

    # --- steps ------------------------------------------------------------------------------------------------

    async def consult(self, request: MembershipRequest) -> Any:
        """Return the coordinator's answer."""
        if self.thaw is not None:
            await self.sleep_until(self.thaw)
        return await self._run.members.consult(self, request)

    async def restore(self, state: PyTree) -> Any:
        """Return the state of the checkpoint after a restart, and otherwise the given one."""
        return state if self.restored is None else snapshot(self.restored)

    def record(self, **values: Any) -> None:
        """Add numbers to the row of the current step."""
        self.log.record(values)

    def keep_local(self, local: Mapping[str, Array]) -> None:
        """Declare this worker's local parameters."""
        self._run.personal.update(self.rank, local)

    def saved_local(self) -> Mapping[str, Array]:
        """Return this worker's local parameters in the checkpoint of a restart."""
        return self._run.personal.take_restored(self.rank)

    async def checkpoint(self, step: int, models: Sequence[Params], state: PyTree = None) -> bool:
        """End a step, and wait at a barrier if the schedule has one."""
        run = self._run
        if self._is_first_counting:
            wait_for_values(models)  # if they fail, the run saves those of the step before
        start = self._env.now
        nbytes = await run.saving.write(self, step, state)
        has_paused = self._env.now > start
        self._close_step(step)
        self.models = models
        if nbytes is not None:
            run.saving.add_shard(self, state, nbytes)
        if not await run.steps.end(self):
            run.resuming.pin_live_values()
            return False
        if run.skipping is not None:
            await run.skipping.after_step(self, has_paused=has_paused)
        run.faults.begin_step(self.rank, self.step + 1)
        return True

    async def is_last(self, step: int) -> bool:
        """Return whether the time limit ends the run at a step."""
        return self._run.resuming.is_last(step, is_over=self._run.barrier.is_last(self.now, step))

    def moment(self) -> RankLogSnapshot:
        """Return the time and counters that the row of a step would have if the step ended now."""
        return self.log.moment()

    def count_work(self, worker: int, *, received: int = 0, used: int = 0) -> None:
        """Count the work that this server has received from a worker, or used."""
        self.log.count_work(worker, received, used)

    def drop_samples(self) -> None:
        """Leave out the samples since the last step."""
        self.log.drop_samples()

    def end_step(self, step: int, moment: RankLogSnapshot | None = None) -> None:
        """Close the row of a step, and begin the next."""
        self._close_step(step, moment)
        self._run.faults.begin_step(self.rank, step + 1)

    def _close_step(self, step: int, moment: RankLogSnapshot | None = None) -> None:
        if self.incarnation > 1:
            self.log.record_columns({"incarnation": self.incarnation})
        self.log.close_step(step, moment)
        self.processor.end_step()
        self.step = step
