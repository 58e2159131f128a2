"""The `Node` of real mode, which executes a program's calls in real time over TCP."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
from concurrent.futures import Executor
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Literal

from psgdsim.base.arrays import trees
from psgdsim.base.errors import PeerLost, ProgramError, RecvTimeout
from psgdsim.base.lazy import jax
from psgdsim.base.types import Array, Params, Payload, PersonalParams, PyTree
from psgdsim.base.xla.buffer_pool import BUFFER_POOL
from psgdsim.core import wire
from psgdsim.core.columns import Activity
from psgdsim.core.mailbox import Mailbox, PeerLoss, PendingReceive
from psgdsim.core.network_model import staggered_receivers
from psgdsim.core.node import ANY, Job, Kernel, Message, Node
from psgdsim.core.stop_rules import Schedule
from psgdsim.core.trace import RankLog, RankLogSnapshot
from psgdsim.core.views.protocol import MembershipRequest, View, is_from_older_view
from psgdsim.real import fingerprint, in_place
from psgdsim.real.net.connection import ConnectionEnded
from psgdsim.real.net.frames import InFlightFrame, PackedFrame, pack
from psgdsim.real.net.mesh import TRAINING, WARM_UP, PeerMesh
from psgdsim.real.net.tasks import JobGroup, gather
from psgdsim.real.worker.barriers import StopDecider
from psgdsim.real.worker.checkpoints import CheckpointSender
from psgdsim.real.worker.personal import PersonalCopies
from psgdsim.real.worker.resync import ReplicaSync
from psgdsim.real.worker.views import ConsultCoordinator, MembershipAnswer
from psgdsim.topologies.base import Multicast


class RealNode(Node):
    """One rank over TCP.

    Args:
        mesh: the rank's connections.
        executor: one thread, which runs the kernels.
        multicast: how the topology copies payloads; anything but `unicast` goes through the relay, if any.
        schedule: when the run ends.
        num_servers: how many of the ranks, the last, are servers.
        ends: decides whether to continue after a step; if None, only the schedule's last step ends the run, as in a
            warm-up.
        clock: returns the time since the start of training [s].
        start_log: creates the log, given rank and clock.
        phase: `WARM_UP` or `TRAINING`; frames of the other phase never reach this node.
        checkpoints: checkpoints this rank and restores its saved state; None if neither is needed.
        incarnation: 1 for the first process with this rank, and one more for each restart.
        consult: returns the coordinator's answer about the members; None if membership is fixed.

    Attributes:
        log: the trace of this rank.
        mailbox: the received messages.
        models: the models of the last checkpoint.
        is_between_views: whether the rank is waiting for a requested view.
        local: the argument of `keep_local`.
        personal_copies: a server's copies of the workers' local parameters, if any.
        personal: the copies that belong to `models`; empty if not collected for that step.
        step_time: when the last step ended [s].
        jobs: the coroutines that the program spawned.
        replica_sync: resynchronizes this rank's models with rank 0's when machines round differently.
        phase: the argument `phase`.
        incarnation: the argument `incarnation`.
        messages_sent: the number of messages sent so far, one per receiver.
        messages_received: the number of messages received so far.
        num_engine_calls: the number of collectives that went through torch.distributed.
        modelled_nbytes: the amount sent through torch.distributed, which no socket of psgdsim has counted [byte].
        on_message: called with each arriving message and its frame's header.
        on_first_message: called when the first message arrives.
        on_row: called when the row of a step is complete.
        after_step: awaited with the view and the step, when a step has ended and the run continues.
    """

    def __init__(
        self,
        mesh: PeerMesh,
        executor: Executor,
        *,
        multicast: Multicast,
        schedule: Schedule,
        num_servers: int = 0,
        ends: StopDecider | None = None,
        clock: Callable[[], float] = lambda: 0.0,
        start_log: Callable[[int, Callable[[], float]], RankLog] = RankLog,
        phase: int = TRAINING,
        checkpoints: CheckpointSender | None = None,
        incarnation: int = 1,
        consult: ConsultCoordinator | None = None,
    ) -> None:
        self.rank = mesh.rank
        self.num_servers = num_servers
        self.world_size = mesh.num_ranks - num_servers
        self.log = start_log(self.rank, clock)
        self.mailbox = Mailbox()
        self.models: Sequence[Params] = ()
        self.local: Mapping[str, Array] = {}
        self.personal_copies: PersonalCopies | None = None
        self.personal: PersonalParams = {}
        self.step_time = 0.0
        self.jobs = JobGroup()
        self.replica_sync: ReplicaSync | None = None
        self._mesh = mesh
        self._executor = executor
        self._multicast = multicast
        self._schedule = schedule
        self._stop_decider = ends
        self._clock = clock
        self.phase = phase
        self._checkpoints = checkpoints
        self._is_at_barrier = False
        self.incarnation = incarnation
        self.messages_sent = 0
        self.messages_received = 0
        self.num_engine_calls = 0
        self.modelled_nbytes = 0
        self.on_message: Callable[[Message, wire.FrameHeader], None] = lambda _message, _header: None
        self.on_first_message: Callable[[], None] = lambda: None
        self.on_row: Callable[[], None] = lambda: None
        self.after_step: Callable[[View, int], Awaitable[None]] | None = None
        self._num_busy = 0  # the calls that will end without a peer's help, such as sleeps and receives with a timeout
        self._consult = consult
        self.is_between_views = False
        self._view = View(0, tuple(range(self.world_size)))
        self._keeps_states = schedule.is_saved or consult is not None
        self._arrivals: dict[int, float] = {}  # when each incoming frame began [s], by the id of its header
        self._waiting: dict[PendingReceive, asyncio.Future[Message]] = {}
        mesh.attach(phase, self)

    @property
    def now(self) -> float:
        """The time since the start of training, without pauses [s]."""
        return self._clock()

    @property
    def view(self) -> View:
        """The latest view that this rank belongs to."""
        return self._view

    @property
    def state(self) -> Literal["busy", "waiting", "meeting"]:
        """Whether the rank is `busy`, blocked on a message (`waiting`) or blocked at a barrier (`meeting`)."""
        if self._num_busy or not self.log.is_only_waiting:
            return "busy"
        return "meeting" if self._is_at_barrier else "waiting"

    @property
    def waits(self) -> list[str]:
        """The pending receives if the rank is blocked; otherwise empty."""
        if self.state == "busy":
            return []
        return [str(waiter) for waiter in self.mailbox.waiters]

    # --- kernels --------------------------------------------------------------------------------------------

    async def compute(self, kernel: Kernel, *arguments: PyTree) -> PyTree:
        """Run a kernel in the compute thread, one at a time; a concurrent kernel runs in another thread."""
        if self.replica_sync is not None:
            arguments = self.replica_sync.substitute(arguments)
        activity: Activity = "encode" if kernel.kind == "codec" else "compute"
        loop = asyncio.get_running_loop()
        with self.log.during(activity):
            start = self._clock()
            result = NotImplemented
            if kernel.on_host is not None and fingerprint.is_on_host():
                result = in_place.run_on_host(kernel, arguments)  # faster than handing it to a thread
            if result is NotImplemented:
                executor = None if kernel.is_concurrent else self._executor
                start, result = await loop.run_in_executor(executor, self._run_kernel, kernel, arguments)
        self.log.count_kernel(kernel, arguments)
        self.log.add_event(activity, kernel.name, start)
        return result

    def _run_kernel(self, kernel: Kernel, arguments: tuple[PyTree, ...]) -> tuple[float, PyTree]:
        """Run a kernel in this thread; return the start time [s], after waiting for the thread, and the result."""
        start = self._clock()
        function = kernel.function
        if kernel.donating is not None and not self._keeps_states:
            function = kernel.donating
        wait_for: Callable[[PyTree], PyTree] = jax.block_until_ready
        output = wait_for(function(*arguments))
        if kernel.judge is None:
            return start, output
        result, mark = output
        check = kernel.judge(*arguments)
        is_replaced = check(mark)
        if is_replaced:
            self.log.num_replaced += 1
        return start, result

    async def read(self, value: PyTree) -> PyTree:
        """Return the numbers behind a value."""
        with self.busy():
            return await asyncio.get_running_loop().run_in_executor(self._executor, trees.to_host, value)

    # --- messages -------------------------------------------------------------------------------------------

    async def send(self, dst: int, payload: Payload, *, tag: str) -> None:
        """Send one frame to one rank."""
        self._check_peer(dst)
        await self._finish_send(self._start_send(dst, self._pack_frame(payload, tag)))

    async def multicast(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:
        """Send one frame per rank, or one to the relay, as the topology says."""
        for dst in dsts:
            self._check_peer(dst)
        if len(set(dsts)) < len(dsts):
            raise ProgramError(f"rank {self.rank} multicasts to {list(dsts)}; expected each rank at most once")
        if not dsts:
            return
        if self._multicast == "unicast":
            frame = self._pack_frame(payload, tag)
            # All frames are queued before the first await, so no later message can overtake them.
            sendings = [self._start_send(dst, frame) for dst in self._copy_order(dsts)]
            await self.gather(*(self._finish_send(sending) for sending in sendings))
        elif self._mesh.has_relay:
            frame = self._pack_frame(payload, tag, self._mesh.group_number(dsts))
            sending = self._start_send(dsts[0], frame, copies=len(dsts))
            self.log.remote_nbytes += frame.nbytes * self._mesh.num_remote_copies(dsts)
            await self._finish_send(sending)
        else:
            present = [dst for dst in self._copy_order(dsts) if dst not in self._mesh.lost]
            await self._send_copies(present, self._pack_frame(payload, tag))

    def _copy_order(self, dsts: Sequence[int]) -> Sequence[int]:
        """Return the receivers of a multicast in this rank's sending order."""
        return staggered_receivers(self.rank, dsts)

    async def _send_copies(self, dsts: Sequence[int], frame: PackedFrame) -> None:
        """Do the work of a relay: the frame counts as sent once, and a lost receiver is no error."""

        async def finish(sending: InFlightFrame) -> None:
            with suppress(PeerLost):
                await self._finish_send(sending)

        if not dsts:
            return
        writes = self._mesh.send_copies(dsts, frame.parts, self.phase)
        self.log.count_sent(frame.nbytes, frame.payload_nbytes, copies=len(dsts))
        self.log.remote_nbytes += frame.nbytes * sum(map(self._mesh.is_remote, dsts))
        self.messages_sent += len(dsts)
        sendings = [InFlightFrame(write, frame, dst, 0, self._clock()) for write, dst in zip(writes, dsts, strict=True)]
        await self.gather(*map(finish, sendings))

    def _pack_frame(self, payload: Payload, tag: str, group: int = 0) -> PackedFrame:
        frame = pack(payload, tag, src=self.rank, group=group, phase=self.phase)
        if frame.nbytes > self._mesh.max_frame:
            limit = f"expected at most {self._mesh.max_frame}, or a larger real.max_message"
            raise ProgramError(f"rank {self.rank}: the message {tag!r} has {frame.nbytes} bytes; {limit}")
        return frame

    def _start_send(self, dst: int, frame: PackedFrame, *, copies: int = 0) -> InFlightFrame:
        """Reserve a frame's position in the queue to `dst` (with copies: the relay), even before packing ends."""
        try:
            if copies:
                write = self._mesh.send_group(frame.parts, self.phase)
            else:
                write = self._mesh.send(dst, frame.parts, self.phase, frame.nbytes)
                if self._mesh.is_remote(dst):
                    self.log.remote_nbytes += frame.nbytes
        except ConnectionEnded as error:
            raise PeerLost(self.rank, dst, str(error)) from None
        self.log.count_sent(frame.nbytes, frame.payload_nbytes, copies=copies)
        self.messages_sent += max(1, copies)
        return InFlightFrame(write, frame, dst, copies, self._clock())

    async def _finish_send(self, sending: InFlightFrame) -> None:
        write, frame, dst, copies, start = sending
        with self.log.during("transfer"):
            try:
                await write.wait()
            except ConnectionEnded as error:
                raise PeerLost(self.rank, dst, str(error)) from None
            except asyncio.CancelledError:
                if not write.has_begun:  # a frame that has begun is sent to its end, even after a cancellation
                    self.messages_sent -= max(1, copies)
                raise
        peer = -1 if copies else dst
        self.log.add_event("send", frame.tag, start, peer=peer, nbytes=frame.nbytes)

    def _check_peer(self, dst: int) -> None:
        if dst == self.rank or not 0 <= dst < self._mesh.num_ranks:
            expected = f"expected a different rank from 0 to {self._mesh.num_ranks - 1}"
            raise ProgramError(f"rank {self.rank} cannot send to rank {dst}: {expected}")

    async def recv(self, src: int | None = ANY, *, tag: str, timeout: float | None = None) -> Message:
        """Return a message that has already arrived, or wait for one."""
        message = await self._receive(src, tag, timeout)
        self.log.note_sender(message.src)
        return message

    async def _receive(self, src: int | None, tag: str, timeout: float | None) -> Message:
        if src is ANY:
            loss = self.mailbox.take_loss(tag)
            if loss is not None:
                raise PeerLost(self.rank, *loss)
        message = self.mailbox.take(src, tag)
        if message is not None:
            return message
        self._check_alive(src)
        if timeout is None:
            return await self._wait_for_message(src, tag, None)
        with self.busy():  # the timeout will end the wait, so it cannot be part of a deadlock
            return await self._wait_for_message(src, tag, timeout)

    async def _wait_for_message(self, src: int | None, tag: str, timeout: float | None) -> Message:
        future: asyncio.Future[Message] = asyncio.get_running_loop().create_future()
        waiter = PendingReceive(src, tag, future.set_result)
        self.mailbox.wait(waiter)
        self._waiting[waiter] = future
        try:
            with self.log.during("wait"):
                done, _ = await asyncio.wait({future}, timeout=timeout)
        except asyncio.CancelledError:
            if future.done():  # a message arrived during cancellation: leave it for another receive
                self._requeue(future, src)
            raise
        finally:
            self.mailbox.cancel(waiter)
            del self._waiting[waiter]
        if not done:
            sender = "any rank" if src is ANY else src
            raise RecvTimeout(self.rank, sender, tag, timeout or 0.0)
        return future.result()

    def _requeue(self, future: asyncio.Future[Message], src: int | None) -> None:
        """Hand on the message or error that woke a cancelled receive."""
        error = future.exception()
        if error is None:
            self.mailbox.put_back(future.result())
        elif src is ANY and isinstance(error, PeerLost):
            self._fail_waiters(self.mailbox.deliver_loss(PeerLoss(error.peer, error.cause)), error)

    def _check_alive(self, src: int | None) -> None:
        """Raise `PeerLost` if no message can come: the sender is lost or, for `ANY`, all other ranks are."""
        lost = self._mesh.lost
        are_all_lost = len(lost) == self._mesh.num_ranks - 1
        if src is ANY and lost and are_all_lost:
            src = next(iter(lost))
        if src is not ANY and src in lost:
            raise PeerLost(self.rank, src, lost[src])

    # --- callbacks of the mesh (see `mesh.FrameReceiver`) --------------------------------------------------------

    def begin(self, header: wire.FrameHeader) -> None:
        """Note that a frame's body is arriving."""
        self.log.enter("transfer")
        self._arrivals[id(header)] = self._clock()

    def end(self) -> None:
        """Record that a frame's body has arrived or will never arrive."""
        self.log.leave("transfer")

    def deliver(self, header: wire.FrameHeader, payload: Payload) -> None:
        """Put the message of a complete frame into the mailbox."""
        start = self._arrivals.pop(id(header))
        self.messages_received += 1
        if self.messages_received == 1:
            self.on_first_message()
        self.log.add_event("receive", header.tag, start, peer=header.src, nbytes=header.nbytes)
        message = Message(header.src, header.tag, payload)
        self.on_message(message, header)
        if self.personal_copies is not None:
            self.personal_copies.recent_senders.add(header.src)
        self.mailbox.put(message)

    def lose(self, peer: int, cause: str) -> None:
        """Fail the receives that wait for a peer that is gone."""
        self._fail_waiters(self.mailbox.record_loss(PeerLoss(peer, cause)), PeerLost(self.rank, peer, cause))

    def _fail_waiters(self, waiters: Sequence[PendingReceive], error: PeerLost) -> None:
        for waiter in waiters:
            self._waiting[waiter].set_exception(error)

    # --- the rest -------------------------------------------------------------------------------------------

    async def sleep(self, seconds: float) -> None:
        """Do nothing for a while."""
        with self.busy():
            await asyncio.sleep(seconds)

    async def gather(self, *coroutines: Coroutine[Any, Any, Any]) -> list[Any]:
        """Run coroutines at the same time."""
        return await gather(coroutines)

    def spawn(self, coroutine: Coroutine[Any, Any, Any]) -> Job:
        """Start a coroutine concurrently; an error that is never awaited ends the program."""
        return self.jobs.start(coroutine)

    def record(self, **values: Any) -> None:
        """Add values to the current step's row."""
        self.log.record(values)

    async def checkpoint(self, step: int, models: Sequence[Params], state: PyTree = None) -> bool:
        """End a step, and return whether to continue; the decision may be the coordinator's."""
        if self.replica_sync is None:
            self.models = models
        else:
            self.models = await self.replica_sync.after_step(step, models)
        self.end_step(step)
        continues = await self._should_continue(step)
        if self.replica_sync is not None:
            if not continues:
                self.models = await self.replica_sync.after_last(step, models)
            state = self.replica_sync.substitute(state)
        if self.personal_copies is not None and (self._schedule.is_saved or not continues):
            with self.busy():
                self.personal = await self.personal_copies.collect()
        if self._checkpoints is not None:
            await self._checkpoints.after_step(self.log, step, state, self.personal, is_end=not continues)
        if continues and self.after_step is not None:
            await self.after_step(self._view, step)
        return continues

    async def _should_continue(self, step: int) -> bool:
        """Return whether the run continues after a step."""
        if self._stop_decider is None:
            return step < self._schedule.last_step
        return await self._stop_decider.should_continue(self, step)

    def keep_local(self, local: Mapping[str, Array]) -> None:
        """Declare this worker's local parameters, which the server requests when needed."""
        self.local = local

    def saved_local(self) -> Mapping[str, Array]:
        """Return the local parameters in the checkpoint that the run resumes from."""
        if self._checkpoints is None:
            return {}
        return self._checkpoints.personal.get(self.rank, {})

    async def restore(self, state: PyTree) -> PyTree:
        """Return this rank's saved state when resuming, and otherwise the given initial state."""
        if self._checkpoints is None:
            return state
        return self._checkpoints.restored_state(state)

    async def is_last(self, step: int) -> bool:
        """Return whether the time limit ends the run at this step; the decision may be the coordinator's."""
        if self.phase == WARM_UP:  # also compile the end of a round before the clock starts
            return True
        if self._stop_decider is None:
            return False
        return await self._stop_decider.is_last(self, step)

    async def consult(self, request: MembershipRequest) -> MembershipAnswer:
        """Return the coordinator's answer."""
        if self._consult is None:
            default: MembershipAnswer = await super().consult(request)
            return default
        request = request._replace(lost=tuple(self._mesh.lost))
        self.is_between_views |= request.kind == "regroup"
        if request.is_watch:
            answer = await self._consult(request)
        else:
            with self.at_barrier():
                answer = await self._consult(request)
        if isinstance(answer, View):
            self._view = answer
            self.is_between_views = False
            self.log.step = answer.step + 1
        self.mailbox.drop_stale(partial(is_from_older_view, self._view.number))
        return answer

    def moment(self) -> RankLogSnapshot:
        """Return the values that a step's row would have if the step ended now."""
        return self.log.moment()

    def count_work(self, worker: int, *, received: int = 0, used: int = 0) -> None:
        """Count the work that this server has received from a worker, or used."""
        self.log.count_work(worker, received, used)

    def drop_samples(self) -> None:
        """Leave out the samples since the last step."""
        self.log.drop_samples()

    def end_step(self, step: int, moment: RankLogSnapshot | None = None) -> None:
        """Close the row of a step."""
        if self.incarnation > 1:
            self.log.record_columns({"incarnation": self.incarnation})
        self.step_time = self.log.close_step(step, moment)["time"]
        self.on_row()
        BUFFER_POOL.release_idle()

    @contextmanager
    def at_barrier(self) -> Iterator[None]:
        """Mark the rank as waiting at a barrier for the duration of a block."""
        self._is_at_barrier = True
        try:
            with self.log.during("wait"):
                yield
        finally:
            self._is_at_barrier = False

    @contextmanager
    def busy(self) -> Iterator[None]:
        """Mark the rank as busy, not blocked on a peer, for the duration of a block."""
        self._num_busy += 1
        try:
            yield
        finally:
            self._num_busy -= 1
