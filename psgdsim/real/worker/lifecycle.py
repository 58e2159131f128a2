"""One rank of a real run, worker or server, from its welcome to its report."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import traceback
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Final, TypeVar, cast

from psgdsim.base.errors import PeerLost, ProtocolError, PsgdsimError
from psgdsim.base.log import logger
from psgdsim.real.clock import Clock
from psgdsim.real.control import messages
from psgdsim.real.control.channel import Channel
from psgdsim.real.control.peering import Links
from psgdsim.real.launchers import cores
from psgdsim.real.net.connection import ConnectionEnded, cancel
from psgdsim.real.net.mesh import ASIDE, TRAINING, WARM_UP, Mesh
from psgdsim.real.net.tasks import gather
from psgdsim.real.net.tcp import Listener, format_address
from psgdsim.real.worker import heartbeat as reports
from psgdsim.real.worker.barriers import AsyncStop, DeferredEvaluations, Rows, StepEnds, SyncBarrier
from psgdsim.real.worker.checkpoints import CheckpointSender
from psgdsim.real.worker.deadline import Deadline
from psgdsim.real.worker.evaluations import RankEvaluations
from psgdsim.real.worker.node import RealNode
from psgdsim.real.worker.paced_node import NODES
from psgdsim.real.worker.recorder import RecordingNode
from psgdsim.real.worker.resync import Replica
from psgdsim.real.worker.views import Consult, ViewRequests, rehearsal
from psgdsim.scenario.experiment import Experiment

_LAST_WORD_TIMEOUT = 10.0

DEFERRED_TIMEOUT: Final = 1.0
"""The time allowed for deferred evaluations after a run has failed [s]."""

Expected = TypeVar("Expected", bound=messages.Message)
Build = Callable[[str], Experiment]


class Participant:
    """One rank, from its welcome to its report.

    Args:
        listener: where other ranks connect.
        build: makes the experiment from the scenario's text.
        describe: returns the message that says how this rank rounds, and on which device.

    Attributes:
        is_invited: whether the run restarts, and this process should join it again.
    """

    def __init__(
        self,
        channel: Channel,
        listener: Listener,
        token: bytes,
        build: Build,
        describe: Callable[[], messages.Ready],
    ) -> None:
        self._channel, self._listener, self._token, self._build = channel, listener, token, build
        self._describe = describe
        self._executor = ThreadPoolExecutor(1, "compute")
        self._inbox: asyncio.Queue[messages.Message] = asyncio.Queue()
        self._clock = Clock()
        self._views = ViewRequests(channel, self._clock)
        self._deadline = Deadline(channel.post)
        self._has_lost = asyncio.Event()
        self._present: list[int] = []  # the ranks that warm up together
        self.is_invited = False
        self._stage = "start-up"
        self._mesh: Mesh | None = None
        self._links: Links | None = None
        self._node: RealNode | None = None
        self._latest: RealNode | None = None
        self._ends: StepEnds | None = None
        self._deferred: DeferredEvaluations | None = None
        self._evaluations: RankEvaluations | None = None
        self._is_running = False
        self._incarnation = 1
        self._experiment: Experiment | None = None
        self._checkpoints: CheckpointSender | None = None

    async def run(self) -> int:
        """Take part in a run until the coordinator ends it.

        Returns:
            The process's exit code.

        Raises:
            ProtocolError: the coordinator refused this worker, or is gone.
        """
        main = asyncio.create_task(self._take_part())
        listening = asyncio.create_task(self._listen())
        try:
            await asyncio.wait({main, listening}, return_when=asyncio.FIRST_COMPLETED)
            error = main.exception() if main.done() else None
            if error is not None:
                await self._report_failure(error)
                await asyncio.wait({listening}, timeout=_LAST_WORD_TIMEOUT)
            elif main.done():
                await listening
            await cancel(main)
            if not listening.done():
                return 1
            end = listening.result()
            is_sound = error is None or isinstance(error, PeerLost)
            self.is_invited = end.is_restart and is_sound and not self._views.has_notice
            return await self._end(end)
        except ConnectionEnded as error:
            raise ProtocolError(f"lost the coordinator: {error}") from None
        finally:
            await cancel(main, listening)
            for closing in (self._evaluations, self._links, self._mesh):
                if closing is not None:
                    await closing.close()
            self._executor.shutdown(wait=False, cancel_futures=True)

    async def _end(self, message: messages.Abort | messages.Shutdown) -> int:
        """Announce how the run ended; after a failure, send partial results until the rank is dismissed."""
        last = 0 if self._node is None else self._node.log.step - 1
        has_left = self._views.has_notice and self._stage != "reporting"
        if isinstance(message, messages.Shutdown):
            if not self.is_invited:
                logger.info(f"{'this worker has left' if has_left else 'the run has ended,'} after step {last} here")
            return 0 if has_left or self._stage in ("reporting", "spare") else 1
        is_left = has_left and message.is_deserted
        logger.info(
            f"the last workers leave, and save step {last}" if is_left else f"the run has failed: {message.cause}"
        )
        reporting = asyncio.create_task(self._report_partial(message))
        dismissed = asyncio.create_task(self._listen())
        await asyncio.wait({reporting, dismissed}, return_when=asyncio.FIRST_COMPLETED)
        if reporting.done():
            reporting.result()
        if self.is_invited or is_left:  # or it might join the attempt that is ending, or reset its own last data
            await asyncio.wait({dismissed})
        await cancel(reporting, dismissed)
        return 0 if is_left else 1

    async def _listen(self) -> messages.Abort | messages.Shutdown:
        """Dispatch the coordinator's messages; return the one that ends the run."""
        while True:
            message = await self._channel.receive()
            if isinstance(message, messages.Refused):
                raise ProtocolError(f"the coordinator refused this process: {message.reason}")
            if isinstance(message, messages.Shutdown) and self._views.has_notice and self._checkpoints is not None:
                self._checkpoints.forget()
            if isinstance(message, messages.Abort | messages.Shutdown):
                return message
            self._dispatch(message)

    def _dispatch(self, message: messages.Message) -> None:
        if isinstance(message, messages.Welcome):
            self._enter(message)
        if isinstance(message, messages.Reach) and self._links is not None:
            self._links.reach(message)
        elif isinstance(message, messages.Lost):
            self._lose(message)
        elif isinstance(message, messages.Reply):
            self._views.on_reply(message)
        elif isinstance(message, messages.TimeUp | messages.LastStep):
            self._deadline.on_message(message)
        elif isinstance(message, messages.Spare):
            self._stage = "spare"
            logger.info("all ranks of the run are taken; waiting as a spare")
        elif isinstance(message, messages.Stop) and isinstance(self._ends, AsyncStop):
            self._ends.must_end = True
        elif isinstance(message, messages.Save) and self._checkpoints is not None:
            self._checkpoints.asked.add(message.step)
        elif not isinstance(message, messages.Heartbeat):
            self._inbox.put_nowait(message)

    def _lose(self, lost: messages.Lost) -> None:
        """Drop a lost peer, unless a new process has already replaced it."""
        self._has_lost.set()
        if self._mesh is not None and self._links is not None and self._links.is_present(lost.rank, lost.incarnation):
            self._mesh.drop(lost.rank, lost.cause)
            self._links.forget(lost.rank)

    def _enter(self, welcome: messages.Welcome) -> None:
        """Assume the assigned rank; from now on, peers may request connections."""
        where = format_address(*self._channel.remote)
        logger.info(f"rank {welcome.rank} of {welcome.num_ranks} in run {welcome.name!r} of {where}")
        self._channel.timeout = welcome.heartbeat_timeout
        self._incarnation, self._stage = welcome.incarnation, "start-up"
        self._present = [rank for rank in range(welcome.num_ranks) if rank not in welcome.absent]
        self._mesh = Mesh(welcome.rank, welcome.num_ranks, welcome.max_frame, welcome.heartbeat_timeout, welcome.absent)
        self._links = Links(
            welcome,
            coordinator=self._channel.remote,
            token=self._token,
            take=self._mesh.take,
            on_unreachable=self._channel.post,
            renew=self._mesh.renew,
        )

    async def _expect(self, kind: type[Expected]) -> Expected:
        message = await self._inbox.get()
        if not isinstance(message, kind):
            raise ProtocolError(f"expected {kind.__name__} of the coordinator; got {type(message).__name__}")
        return message

    async def _in_thread(self, function: Callable[..., Any], *arguments: Any) -> Any:
        return await asyncio.get_running_loop().run_in_executor(self._executor, function, *arguments)

    # --- the run ----------------------------------------------------------------------------------------------

    async def _take_part(self) -> None:
        welcome = await self._expect(messages.Welcome)
        assert self._links is not None
        assert self._mesh is not None
        connecting = self._links.connect(self._listener)
        _, experiment = await gather([connecting, self._in_thread(self._build, welcome.scenario)])
        task = dataclasses.replace(experiment.task, first_step=welcome.first_step)
        self._experiment = dataclasses.replace(experiment, task=task)
        if not experiment.strategy.num_servers and welcome.rank in welcome.neighbours:  # a server mostly waits
            place = welcome.neighbours.index(welcome.rank)
            await self._in_thread(cores.keep_to_share, place, len(welcome.neighbours))
        self._checkpoints = CheckpointSender(self._experiment, self._channel)
        self._ends = self._choose_ends(self._experiment, welcome.rank)
        self._node = self._new_node(TRAINING)
        is_recorded = experiment.scenario.real.record is not None
        recording = RecordingNode(self._node, self._experiment, self._channel.post) if is_recorded else None
        if welcome.incarnation == 1 or experiment.strategy.recovery.elasticity is not None:
            await self._warm_up()
        else:  # the others are training, and may finish before the next heartbeat shows that this rank has rejoined
            self._node.on_first_message = lambda: self._channel.post(self.heartbeat())
            self._mesh.start_reading()
        aside = RealNode(self._mesh, self._executor, multicast="unicast", schedule=task.schedule, phase=ASIDE)
        self._evaluations = RankEvaluations(self._experiment, self._node, aside, self._channel, self._executor)
        is_first = (welcome.rank, welcome.first_step, welcome.incarnation) == (experiment.counting_ranks[0], 1, 1)
        initial = await self._evaluations.evaluate_start() if is_first and task.schedule.evaluates_start else None
        await self._channel.send(await self._in_thread(self._describe))
        start = await self._checkpoints.receive(self._inbox, self._node.log)
        self._evaluations.copy_personal(self._mesh, self._checkpoints.personal)
        if isinstance(self._ends, AsyncStop):
            self._ends.begin(start.time, start.since_best or [])
        if start.is_mixed and welcome.rank in (replicas := experiment.strategy.replicas(experiment.world_size)):
            self._node.replica = Replica(self._node, aside, len(replicas), experiment.scenario.real.adopt_every)
        self._stage, self._node.after_step = "training", self._views.leave_if_due
        self._deadline.is_late |= start.is_late
        self._clock.start(start.time)
        async with self._checkpoints.guarded(welcome, self._node.log, self._views.give_notice):
            if initial is not None:
                await self._send_evaluation(0, 0.0, initial)
            await self._run_program(self._node, recording)
        await self._checkpoints.finish()
        lost = {} if self._mesh is None else self._mesh.lost
        await self._channel.send(messages.Finished(self._clock(), lost))
        self._stage = "reporting"
        await self._report(is_first=welcome.rank == (await self._expect(messages.Collect)).owner)
        await self._expect(messages.Collect)  # again, if the owner of the models is lost before they have arrived
        await reports.send_models(self._channel, self._node)

    def _choose_ends(self, experiment: Experiment, rank: int) -> StepEnds:
        schedule, counting_ranks = experiment.task.schedule, experiment.counting_ranks
        if experiment.strategy.is_lock_step:
            return SyncBarrier(schedule, self._meet, None if schedule.max_time is None else self._deadline)
        if rank == counting_ranks[0]:
            is_urgent = schedule.has_target or schedule.is_saved or experiment.task.measures.needs_replicas
            self._deferred = DeferredEvaluations(self._evaluate, self._send_evaluation, is_urgent=is_urgent)
        return AsyncStop(schedule, self._deferred, self._meet if len(counting_ranks) > 1 else None)

    def _new_node(self, phase: int) -> RealNode:
        experiment, mesh = self._experiment, self._mesh
        assert experiment is not None
        assert mesh is not None
        schedule, ends, consult = experiment.task.schedule, self._ends, cast(Consult, self._views.consult)
        if phase == WARM_UP:
            is_alone = self._incarnation > 1  # the others are training, and must not wait for its compilations
            consult = (
                rehearsal(mesh.rank, [mesh.rank], asyncio.Event())
                if is_alone
                else rehearsal(mesh.rank, self._present, self._has_lost)
            )
            schedule = dataclasses.replace(schedule, last_step=1)
            ends = SyncBarrier(schedule, self._meet) if experiment.strategy.is_lock_step and not is_alone else None
        make: Callable[..., RealNode] = RealNode
        if phase == TRAINING and experiment.scenario.real.emulate != "none":
            make = partial(NODES[experiment.scenario.real.emulate], self._channel, experiment)
        return make(
            mesh,
            self._executor,
            multicast=experiment.topology.multicast,
            schedule=schedule,
            num_servers=experiment.strategy.num_servers,
            ends=ends,
            clock=self._clock if phase == TRAINING else _started_clock(),
            start_log=experiment.start_log,
            phase=phase,
            checkpoints=self._checkpoints if phase == TRAINING else None,
            incarnation=self._incarnation,
            consult=None if experiment.strategy.recovery.elasticity is None else consult,
        )

    async def _warm_up(self) -> None:
        """Warm up: run one step over the real connections to compile all kernels, and discard the result."""
        assert self._mesh is not None
        self._stage = "warm-up"
        node = self._new_node(WARM_UP)
        self._mesh.start_reading()
        await self._run_program(node)
        self._mesh.attach(WARM_UP, None)

    async def _run_program(self, node: RealNode, recording: RecordingNode | None = None) -> None:
        assert self._experiment is not None
        self._latest, self._is_running = node, True
        program = self._experiment.strategy.program(node.rank, node.world_size)
        try:
            await (node.jobs.run(program(node, self._experiment.task)) if recording is None else recording.run())
        finally:
            self._is_running = False

    async def _meet(self, step: int, is_reached: bool = False) -> bool:  # noqa: FBT001 - see `barriers`
        """Wait at the step barrier for all counting ranks; evaluate if the coordinator asks."""
        self._clock.hold()
        await self._channel.send(messages.Barrier(step, self._clock(), is_reached))
        message = await self._inbox.get()
        while isinstance(message, messages.Evaluate):
            assert self._node is not None
            await self._send_evaluation(step, None, await self._evaluate(step, self._node.models))
            message = await self._inbox.get()
        if not isinstance(message, messages.Resume) or message.step != step:
            raise ProtocolError(f"expected Resume({step}) of the coordinator; got {message}")
        self._clock.release(message.pause)
        return message.go_on

    async def _evaluate(self, step: int, models: Sequence[Any]) -> Rows:
        assert self._evaluations is not None
        return await self._evaluations.evaluate(step, models)

    async def _send_evaluation(self, step: int, time: float | None, rows: Rows) -> None:
        if self._checkpoints is not None:
            self._checkpoints.note_evaluation(step, self._clock() if time is None else time, rows)
        await self._channel.send(messages.Evaluated(step, rows, time))

    async def _evaluate_deferred(self, timeout: float | None = None) -> None:
        """Run the deferred evaluations."""
        if self._deferred is not None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(timeout):
                    await self._deferred.evaluate_all()

    # --- reporting --------------------------------------------------------------------------------------------

    def heartbeat(self) -> messages.Heartbeat:
        """Return a heartbeat with this rank's progress."""
        heartbeat = reports.heartbeat(self._latest, is_running=self._is_running)
        heartbeat.has_notice = self._views.has_notice
        return heartbeat

    async def _report_failure(self, error: BaseException) -> None:
        where = self._stage
        if where == "training" and self._node is not None:
            where = f"step {self._node.log.step}"
        if not isinstance(error, PsgdsimError):
            traceback.print_exception(error)
        await self._channel.send(reports.failure(where, error))

    async def _report_partial(self, abort: messages.Abort) -> None:
        if self._checkpoints is not None:
            await self._checkpoints.hand_over(is_deserted=abort.is_deserted)
        await self._report(is_first=abort.is_heir, timeout=DEFERRED_TIMEOUT)

    async def _report(self, *, is_first: bool, timeout: float | None = None) -> None:
        """Send this rank's results, including the deferred evaluations that finish within the timeout [s]."""
        if self._node is not None and self._mesh is not None:
            evaluate = partial(self._evaluate_deferred, timeout)
            await reports.send(self._channel, self._mesh, self._node, evaluate, with_models=is_first)


def _started_clock() -> Clock:
    clock = Clock()
    clock.start()
    return clock
