"""One rank of a real run, worker or server, from the welcome to the final report."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import gc
import os
import traceback
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final, TypeVar

from psgdsim.base.errors import PeerLost, ProtocolError, PsgdsimError, SiteError
from psgdsim.base.output.log import logger
from psgdsim.base.system.lifetime import report_despite_termination
from psgdsim.base.types import Params
from psgdsim.base.xla.buffer_pool import BUFFER_POOL
from psgdsim.real import inputs
from psgdsim.real.clock import TrainingClock
from psgdsim.real.control import messages
from psgdsim.real.control.channel import ControlChannel
from psgdsim.real.control.parcels import ParcelSender
from psgdsim.real.control.peering import PeerConnector
from psgdsim.real.engine.backends import ProcessGroupBackend
from psgdsim.real.engine.pool import ProcessGroupPool
from psgdsim.real.launchers.cores import RankCores
from psgdsim.real.net.connection import ConnectionEnded, cancel_tasks
from psgdsim.real.net.mesh import OUT_OF_BAND, TRAINING, WARM_UP, PeerMesh
from psgdsim.real.net.tasks import gather
from psgdsim.real.net.tcp import TcpListener, format_address
from psgdsim.real.worker import reports
from psgdsim.real.worker.barriers import AsyncStop, ServerBarrier, StopDecider, SyncBarrier
from psgdsim.real.worker.checkpoints import CheckpointSender
from psgdsim.real.worker.deadline import RankDeadline
from psgdsim.real.worker.engine_node import EngineNode
from psgdsim.real.worker.evaluations import RankEvaluations
from psgdsim.real.worker.heartbeat import make_heartbeat
from psgdsim.real.worker.links import follow_topology
from psgdsim.real.worker.node import RealNode
from psgdsim.real.worker.paced_node import PacedNode
from psgdsim.real.worker.reconnect import CoordinatorLost
from psgdsim.real.worker.recorder import RecordingNode
from psgdsim.real.worker.resync import ReplicaSync
from psgdsim.real.worker.rows import MAX_ROWS, send_rows
from psgdsim.real.worker.shaped_node import ShapedNode
from psgdsim.real.worker.site import WorkerSite, keep_rank
from psgdsim.real.worker.snapshots import EvalRows, ModelSnapshot, SnapshotQueue, evaluation_time
from psgdsim.real.worker.views import ViewRequests, warm_up_coordinator
from psgdsim.scenario.experiment import Experiment

_ABORT_WAIT_TIMEOUT: Final = 10.0
"""How long a rank that has failed waits for the coordinator to end the run [s]."""

DEFERRED_TIMEOUT: Final = 1.0
"""The time allowed for deferred evaluations after a run has failed [s]."""

_RESTART_NOTE: Final = "the run restarts from its last checkpoint; this worker joins it again"

_EMULATING_NODES: Final[dict[str, type[PacedNode]]] = {"user": ShapedNode, "kernel": PacedNode}
"""The node class for each value of `real.emulate` except `none`."""

MessageT = TypeVar("MessageT", bound=messages.ControlMessage)
T = TypeVar("T")
BuildExperiment = Callable[[messages.Welcome], Experiment]


class RankSession:
    """One rank, from the welcome to the final report.

    Args:
        listener: where other ranks connect.
        build: makes the experiment from the coordinator's welcome.
        describe: returns the message that says how this rank rounds, and on which device.
        site: the site of this process, in a run whose data has sites.

    Attributes:
        should_rejoin: whether the run restarts, and this process should rejoin.
        ticket: lets this process reconnect after `CoordinatorLost`; None if the process should exit.
    """

    def __init__(
        self,
        channel: ControlChannel,
        listener: TcpListener,
        token: bytes,
        build: BuildExperiment,
        describe: Callable[[], messages.ProcessReady],
        site: WorkerSite | None = None,
    ) -> None:
        self._site = site or WorkerSite()
        self._site_parts, self._site_data = messages.PartAssembler(), b""
        self._channel = channel
        self._parcels = ParcelSender(channel)
        self._listener = listener
        self._token = token
        self._build = build
        self._ready_message = describe
        self._executor = ThreadPoolExecutor(1, "compute")
        self._inbox: asyncio.Queue[messages.ControlMessage] = asyncio.Queue()
        self._clock = TrainingClock()
        self._views = ViewRequests(channel, self._clock)
        self._deadline = RankDeadline(channel.post)
        self._peer_lost = asyncio.Event()
        self._warm_up_ranks: list[int] = []  # the ranks that warm up together
        self.should_rejoin = False
        self.ticket: messages.Ticket | None = None
        self._stage = "start-up"
        self._mesh: PeerMesh | None = None
        self._connector: PeerConnector | None = None
        self._group_pool: ProcessGroupPool | None = None
        self._node: RealNode | None = None
        self._has_run_ended = False  # whether the coordinator has said so
        self._until_dismissed = contextlib.ExitStack()
        self._active_node: RealNode | None = None  # the node that heartbeats describe: the warm-up's, and then `_node`
        self._stop_decider: StopDecider | None = None
        self._snapshots: SnapshotQueue | None = None
        self._evaluations: RankEvaluations | None = None
        self._is_running = False
        self._incarnation = 1
        self._checkpoints: CheckpointSender | None = None

    async def run(self) -> int:
        """Take part in a run until the coordinator ends it.

        Returns:
            The process's exit code.

        Raises:
            ProtocolError: the coordinator refused this worker.
            CoordinatorLost: the connection to the coordinator has ended.
        """
        main = asyncio.create_task(self._run_stages())
        listening = asyncio.create_task(self._dispatch_loop())
        try:
            await asyncio.wait({main, listening}, return_when=asyncio.FIRST_COMPLETED)
            error = main.exception() if main.done() else None
            if error is not None:
                await self._report_failure(error)
                may_return = self.ticket is not None and isinstance(error, PeerLost)
                await asyncio.wait({listening}, timeout=None if may_return else _ABORT_WAIT_TIMEOUT)
            elif main.done():
                await listening
            await cancel_tasks(main)
            if not listening.done():
                return 1
            end = listening.result()
            is_sound = error is None or isinstance(error, PeerLost)
            self.should_rejoin = end.is_restart and is_sound and not self._views.has_notice
            if not self.should_rejoin:
                self.ticket = None
            return await self._on_run_end(end)
        except ConnectionEnded as error:
            if self._views.has_notice:
                self.ticket = None
            raise CoordinatorLost(f"lost the coordinator: {error}") from None
        finally:
            await cancel_tasks(main, listening)
            self._until_dismissed.close()
            parts = self._snapshots, self._parcels, self._group_pool, self._evaluations, self._connector, self._mesh
            for closing in parts:
                if closing is not None:
                    await closing.close()
            self._executor.shutdown(wait=False, cancel_futures=True)

    async def _on_run_end(self, message: messages.AbortRun | messages.Shutdown) -> int:
        """Announce how the run ended; after a failure, send partial results until the rank is dismissed."""
        last = 0 if self._node is None else self._node.log.step - 1
        has_left = self._views.has_notice and self._stage != "reporting"
        if isinstance(message, messages.Shutdown):
            if self._stage == "survey":
                return 0
            if self.should_rejoin:
                logger.info(_RESTART_NOTE)
            else:
                news = "this worker has left" if has_left else "the run has ended,"
                logger.info(f"{news} after step {last} here")
            is_done = has_left or self._stage in ("reporting", "spare")
            return 0 if is_done else 1

        is_last_to_leave = has_left and message.is_deserted
        if is_last_to_leave:
            logger.info(f"the last workers leave, and save step {last}")
        else:
            logger.info(f"the run has failed: {message.cause}")
        reporting = asyncio.create_task(self._report_partial(message))
        dismissed = asyncio.create_task(self._dispatch_loop())
        await asyncio.wait({reporting, dismissed}, return_when=asyncio.FIRST_COMPLETED)
        if reporting.done():
            reporting.result()
        # A closed socket answers the next heartbeat with a reset, which discards the data that it has not sent yet.
        # An invited process might also join the attempt that is ending.
        await asyncio.wait({dismissed})
        await cancel_tasks(reporting, dismissed)
        if self.should_rejoin:
            logger.info(_RESTART_NOTE)
        return 0 if is_last_to_leave else 1

    async def _dispatch_loop(self) -> messages.AbortRun | messages.Shutdown:
        """Dispatch the coordinator's messages; return the one that ends the run."""
        while True:
            message = await self._channel.receive()
            if isinstance(message, messages.Refused):
                raise ProtocolError(f"the coordinator refused this process: {message.reason}")
            if isinstance(message, messages.Shutdown) and self._views.has_notice and self._checkpoints is not None:
                self._checkpoints.cancel_save_on_exit()
            if isinstance(message, messages.AbortRun | messages.Shutdown):
                self._has_run_ended = True
                return message
            self._dispatch(message)

    def _dispatch(self, message: messages.ControlMessage) -> None:
        """Handle a message at once, or queue it for `_run_stages`, which gets a `Welcome` too."""
        match message:
            case messages.ConnectToPeer() if self._connector is not None:
                self._connector.connect_on_request(message)
            case messages.Ticket():
                self.ticket = message
            case messages.RankLost():
                self._on_peer_lost(message)
            case messages.QuorumReply():
                self._views.on_reply(message)
            case messages.TimeUp() | messages.LastStep():
                self._deadline.on_message(message)
            case messages.ArrayRequest():
                self._parcels.on_array_request(message)
            case messages.RowsStored() if self._node is not None:
                self._node.log.release_stored(message.link)
            case messages.StopTraining() if isinstance(self._stop_decider, AsyncStop):
                self._stop_decider.must_end = True
            case messages.SaveRequest() | messages.EvaluationsStored() if self._checkpoints is not None:
                self._checkpoints.on_message(message)
            case _:
                self._enqueue(message)

    def _enqueue(self, message: messages.ControlMessage) -> None:
        if isinstance(message, messages.Welcome):
            self._on_welcome(message)
        if isinstance(message, messages.HoldClock):
            self._clock.hold()
        elif isinstance(message, messages.ReleaseClock):
            self._clock.release(message.pause)
        elif isinstance(message, messages.Spare):
            self._stage = "spare"
            logger.info("all ranks of the run are taken; waiting as a spare")
        elif isinstance(message, messages.DataPart) and message.kind == "site":
            self._site_data = bytes(self._site_parts.add(message) or b"")
        elif not isinstance(message, messages.Heartbeat):
            self._inbox.put_nowait(message)

    def _on_peer_lost(self, lost: messages.RankLost) -> None:
        """Drop a lost peer, unless already replaced by a new process."""
        self._peer_lost.set()
        if self._mesh is None or self._connector is None:
            return
        if self._connector.is_current(lost.rank, lost.incarnation):
            self._mesh.drop(lost.rank, lost.cause)
            self._connector.stop_waiting_for(lost.rank)

    def _on_welcome(self, welcome: messages.Welcome) -> None:
        """Assume the assigned rank; from now on, peers may request connections."""
        where = format_address(*self._channel.remote)
        logger.info(f"rank {welcome.rank} of {welcome.num_ranks} in run {welcome.name!r} of {where}")
        self._channel.timeout = welcome.heartbeat_timeout
        self._incarnation = welcome.incarnation
        self._site.become(welcome.site)
        if welcome.folder is not None and not self._site.may_write(os.fsdecode(welcome.folder)):
            welcome.folder = None
        welcome.agreement = self._site_data
        if welcome.agreement:
            keep_rank(welcome.rank)
        if self.ticket is not None:
            self.ticket.rank = welcome.rank
        self._stage = "start-up"
        self._warm_up_ranks = [rank for rank in range(welcome.num_ranks) if rank not in welcome.absent]
        self._mesh = PeerMesh(
            welcome.rank,
            welcome.num_ranks,
            welcome.max_frame,
            welcome.heartbeat_timeout,
            welcome.absent,
            welcome.relay_neighbours,
        )
        self._connector = PeerConnector(
            welcome,
            coordinator=self._channel.remote,
            token=self._token,
            take=self._mesh.add_connection,
            on_unreachable=self._channel.post,
            on_replaced=self._mesh.expect_replacement,
        )

    async def _expect_message(self, kind: type[MessageT]) -> MessageT:
        return _as_expected(await self._inbox.get(), kind)

    async def _run_in_thread(self, function: Callable[..., T], *arguments: object) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._executor, function, *arguments)

    # --- the run ----------------------------------------------------------------------------------------------

    async def _run_stages(self) -> None:
        """Go through the stages of a run: start-up, warm-up, training and reporting."""
        first = await self._inbox.get()
        while isinstance(first, messages.SiteRequest):
            await self._answer_survey(first)
            first = await self._inbox.get()
        welcome = _as_expected(first, messages.Welcome)
        cores = RankCores(welcome.rank, welcome.neighbours)
        await self._check_before_building(welcome)
        experiment = await self._connect_and_build(welcome)
        assert self._mesh is not None
        follow_topology(self._mesh, experiment)
        if welcome.inputs:
            digests = await self._run_in_thread(
                inputs.data_digests, experiment.scenario, experiment.task.dataset, welcome.inputs
            )
            await self._channel.send(messages.InputDigests(digests))
        if not experiment.strategy.num_servers:  # a server mostly waits
            await self._run_in_thread(cores.pin_threads)
        if experiment.scenario.real.collectives != "tcp":
            self._group_pool = await self._start_group_pool(welcome, experiment)
        self._stop_decider = self._make_stop_decider(experiment, welcome.rank)
        self._checkpoints = CheckpointSender(experiment, self._channel, self._parcels, self._snapshots)
        node = self._training_node(experiment)
        self._node = node
        if experiment.has_ranks_outside_checkpoints:  # a kill would take the rows that wait for a heartbeat
            node.on_row = lambda: send_rows(node.log, self._channel.post)
        recording = None
        if experiment.scenario.real.record is not None:
            recording = RecordingNode(node, experiment, self._channel.post)

        side_node = self._side_node(experiment)  # a faster rank may ask for scores while this one warms up
        if welcome.incarnation == 1 or experiment.strategy.recovery.elasticity is not None:
            await self._warm_up(experiment)
        else:
            self._rejoin(node)
        initial = await self._get_ready(welcome, experiment, node, side_node)

        self._until_dismissed.enter_context(report_despite_termination(lambda: self._has_run_ended))
        async with self._checkpoints.saving_on_exit(welcome, node.log, self._views.give_notice):
            if initial is not None:
                await self._send_evaluation(0, 0.0, initial)
            await self._run_program(experiment, node, recording)
            self._check_servers(experiment)
        await self._checkpoints.finish()
        await self._finish(node)

    async def _answer_survey(self, request: messages.SiteRequest) -> None:
        """Tell the coordinator about this site's data; after the last question, this process joins again."""
        self._stage, self._channel.timeout = "survey", request.heartbeat_timeout
        self._site.become(request.site)
        keep_rank(request.rank)
        if request.site:
            answer = await self._run_in_thread(self._site.answer, request, self._site_data)
            for part in messages.split_into_parts("site", answer):
                await self._channel.send(part)

    async def _check_before_building(self, welcome: messages.Welcome) -> None:
        """Raise `PsgdsimError` if the owner has not permitted the scenario, or if a plugin differs here."""
        await self._run_in_thread(self._site.check_text, welcome.scenario)
        digests = await self._run_in_thread(inputs.plugin_digests, welcome.plugins)
        for mismatch in inputs.find_mismatches(welcome.plugins, digests):
            # The coordinator then ends even an elastic run, which would otherwise start without this worker.
            await self._channel.send(messages.InputDigests(digests))
            raise SiteError(mismatch.message(f"rank {welcome.rank}"))
        await self._run_in_thread(self._site.check_files, welcome.scenario, welcome.rank)

    async def _connect_and_build(self, welcome: messages.Welcome) -> Experiment:
        """Connect to the other ranks while the experiment is being built."""
        assert self._connector is not None
        connecting = self._connector.connect(self._listener)
        building = self._run_in_thread(self._build, welcome)
        experiment: Experiment = (await gather([connecting, building]))[1]
        task = dataclasses.replace(experiment.task, first_step=welcome.first_step)
        return dataclasses.replace(experiment, task=task)

    async def _start_group_pool(self, welcome: messages.Welcome, experiment: Experiment) -> ProcessGroupPool:
        assert self._mesh is not None
        settings = experiment.scenario.real
        store = self._channel.remote[0], welcome.store_port
        backend = ProcessGroupBackend(settings.collectives, store, settings.join_timeout)
        await self._run_in_thread(backend.check)
        device = await self._run_in_thread(backend.exclusive_device)
        return ProcessGroupPool(backend, self._mesh, grace=2 * welcome.heartbeat_timeout, exclusive_device=device)

    def _side_node(self, experiment: Experiment) -> RealNode:
        """Return a node for the messages that are not the program's; until then, they are dropped."""
        assert self._mesh is not None
        schedule = experiment.task.schedule
        return RealNode(self._mesh, self._executor, multicast="unicast", schedule=schedule, phase=OUT_OF_BAND)

    def _rejoin(self, node: RealNode) -> None:
        """Replace a lost process without a warm-up, because the other ranks are already training."""
        assert self._mesh is not None
        # They may finish before the next regular heartbeat shows that this rank has rejoined.
        node.on_first_message = lambda: self._channel.post(self.heartbeat())
        self._mesh.start_reading()

    async def _get_ready(
        self, welcome: messages.Welcome, experiment: Experiment, node: RealNode, side_node: RealNode
    ) -> EvalRows | None:
        """Report ready, wait for `StartTraining`, start the clock; return this rank's initial evaluation, if any."""
        assert self._mesh is not None
        assert self._checkpoints is not None
        schedule = experiment.task.schedule
        self._evaluations = RankEvaluations(experiment, node, side_node, self._parcels, self._executor, self._site)
        initial = None
        is_fresh = welcome.first_step == 1 and welcome.incarnation == 1
        if is_fresh and welcome.rank == experiment.counting_ranks[0] and schedule.evaluates_start:
            initial = await self._evaluations.evaluate_start()
        if self._evaluates_while_timed(experiment) or (welcome.site and not experiment.strategy.is_lock_step):
            await self._evaluations.warm_up()

        await self._channel.send(await self._run_in_thread(self._ready_message))
        start = await self._checkpoints.receive_state(self._inbox, node.log, welcome.max_frame * welcome.num_ranks)

        self._evaluations.copy_personal(self._mesh, self._checkpoints.personal)
        if isinstance(self._stop_decider, AsyncStop | ServerBarrier):
            self._stop_decider.begin(start.time, start.since_best or [])
        if start.is_mixed:
            replicas = experiment.strategy.replicas(experiment.world_size)
            if welcome.rank in replicas:
                node.replica_sync = ReplicaSync(node, side_node, len(replicas), experiment.scenario.real.adopt_every)
        self._stage = "training"
        node.after_step = self._views.leave_if_due
        if start.is_late:
            self._deadline.is_late = True
        self._clock.start(start.time)
        if not node.log.rows:  # the run's earlier time is no part of a new process's first step
            node.log.begin_step()
        return initial

    def _check_servers(self, experiment: Experiment) -> None:
        """Raise `PeerLost` if the program has ended only for lack of a server that would take this worker back."""
        assert self._mesh is not None
        for peer, cause in self._mesh.lost.items():
            if peer >= experiment.world_size and experiment.server_takes_workers_back:
                raise PeerLost(self._mesh.rank, peer, cause)

    async def _finish(self, node: RealNode) -> None:
        """Tell the coordinator that the program has ended, and send the results on request."""
        assert self._mesh is not None
        step = node.log.rows[-1]["step"] if node.models and node.log.rows else 0
        decider = self._stop_decider
        evaluating = decider.evaluation_seconds if isinstance(decider, AsyncStop | ServerBarrier) else 0.0
        await self._channel.send(
            messages.ProgramFinished(self._clock(), self._mesh.lost, node.num_engine_calls, step, evaluating)
        )
        self._stage = "reporting"
        message = await self._inbox.get()
        if isinstance(message, messages.EndInPause):
            await self._end_in_pause(node, message)
            message = await self._inbox.get()
        collect = _as_expected(message, messages.CollectResults)
        self.ticket = None  # the run is over
        assert self._evaluations is not None
        await self._send_results(await self._evaluations.final_models() if collect.owner == node.rank else None)
        # A second request comes only if the owner of the models is lost before they have arrived.
        await self._expect_message(messages.CollectResults)
        await reports.send_models(self._parcels, node, node.models)

    async def _end_in_pause(self, node: RealNode, end: messages.EndInPause) -> None:
        """Treat a step that has long ended as the run's last."""
        assert self._checkpoints is not None
        node.is_between_views = False
        await self._wait_at_barrier(end.step)
        await self._checkpoints.send_last_state(node.log, end)

    def _make_stop_decider(self, experiment: Experiment, rank: int) -> StopDecider:
        schedule = experiment.task.schedule
        counting_ranks = experiment.counting_ranks
        if experiment.strategy.is_lock_step:
            deadline = None if schedule.max_time is None else self._deadline
            barrier = SyncBarrier(schedule, self._wait_at_barrier, deadline)
            if rank < experiment.world_size or not experiment.may_server_lead:
                return barrier
            self._snapshots = self._snapshot_queue(experiment, rank)
            return ServerBarrier(schedule, barrier, self._snapshots, self._clock, self._channel.send)
        if rank == counting_ranks[0]:
            self._snapshots = self._snapshot_queue(experiment, rank)
        scores_mean = experiment.task.measures.scores_mean
        meet = self._wait_at_barrier if len(counting_ranks) > 1 or scores_mean else None
        return AsyncStop(schedule, self._snapshots, meet, ends_at_barrier=scores_mean)

    def _evaluates_while_timed(self, experiment: Experiment) -> bool:
        """Whether the first evaluation would be compiled while the clock runs."""
        if experiment.strategy.is_lock_step:
            return False
        schedule = experiment.task.schedule
        is_urgent = schedule.has_target or (schedule.is_saved and schedule.next_evaluation(0) < schedule.last_step)
        return self._snapshots is not None and is_urgent and not experiment.task.measures.needs_replicas

    def _snapshot_queue(self, experiment: Experiment, rank: int) -> SnapshotQueue:
        async def evaluate(snapshot: ModelSnapshot) -> EvalRows:
            assert self._evaluations is not None
            return await self._evaluations.evaluate_snapshot(snapshot)

        async def observe(snapshot: ModelSnapshot) -> None:
            assert self._evaluations is not None
            await self._evaluations.begin_observation(snapshot.step, snapshot.models)

        copies = 1 + experiment.world_size * experiment.task.measures.needs_replicas
        return SnapshotQueue(evaluate, observe, self._send_evaluation, evaluation_time(experiment, rank), copies)

    def _node_type(self) -> Callable[..., RealNode]:
        return RealNode if self._group_pool is None else partial(EngineNode, self._group_pool)

    def _training_node(self, experiment: Experiment) -> RealNode:
        assert self._mesh is not None
        make = self._node_type()
        emulate = experiment.scenario.real.emulate
        if emulate != "none":
            make = partial(_EMULATING_NODES[emulate], self._channel, experiment)
        consult = None if experiment.strategy.recovery.elasticity is None else self._views.consult
        return make(
            self._mesh,
            self._executor,
            multicast=experiment.topology.multicast,
            schedule=experiment.task.schedule,
            num_servers=experiment.strategy.num_servers,
            ends=self._stop_decider,
            clock=self._clock,
            start_log=experiment.start_log,
            phase=TRAINING,
            checkpoints=self._checkpoints,
            incarnation=self._incarnation,
            consult=consult,
        )

    def _warm_up_node(self, experiment: Experiment) -> RealNode:
        """Return a node whose run has one step, a separate clock, and no checkpoints."""
        assert self._mesh is not None
        schedule = dataclasses.replace(experiment.task.schedule, last_step=1)
        is_alone = self._incarnation > 1  # the others are training, and must not wait for its compilations
        barrier = None
        if experiment.strategy.is_lock_step and not is_alone:
            barrier = SyncBarrier(schedule, self._wait_at_barrier)
        rank = self._mesh.rank
        elasticity = experiment.strategy.recovery.elasticity
        if elasticity is None:
            consult = None
        elif is_alone or rank not in elasticity.groups.in_complete_groups(self._warm_up_ranks):
            consult = warm_up_coordinator(rank, [rank], asyncio.Event())
        else:
            consult = warm_up_coordinator(
                rank, sorted(elasticity.groups.in_complete_groups(self._warm_up_ranks)), self._peer_lost
            )
        return self._node_type()(
            self._mesh,
            self._executor,
            multicast=experiment.topology.multicast,
            schedule=schedule,
            num_servers=experiment.strategy.num_servers,
            ends=barrier,
            clock=_started_clock(),
            start_log=experiment.start_log,
            phase=WARM_UP,
            incarnation=self._incarnation,
            consult=consult,
        )

    async def _warm_up(self, experiment: Experiment) -> None:
        """Warm up: run one step over the real connections to compile all kernels, and discard the result."""
        assert self._mesh is not None
        self._stage = "warm-up"
        node = self._warm_up_node(experiment)
        self._mesh.start_reading()
        await self._run_program(experiment, node)
        self._mesh.attach(WARM_UP, None)
        node.models = ()  # heartbeats describe this node until training begins
        gc.collect()  # a program's objects may refer to each other, and hold several models
        if experiment.task.first_step > 1:  # the saved state needs room beside the initial one
            BUFFER_POOL.release_free()

    async def _run_program(
        self, experiment: Experiment, node: RealNode, recording: RecordingNode | None = None
    ) -> None:
        self._active_node = node
        self._is_running = True
        program = experiment.strategy.program(node.rank, node.world_size)
        try:
            with experiment.seeded_programs(node.rank, experiment.task.first_step):
                if recording is None:
                    await node.jobs.run(program(node, experiment.task))
                else:
                    await recording.run()
        finally:
            self._is_running = False

    async def _wait_at_barrier(self, step: int, is_reached: bool = False) -> bool:  # noqa: FBT001 - see `barriers`
        """Wait at the step barrier for all counting ranks; evaluate if the coordinator asks."""
        self._clock.hold()
        await self._channel.send(messages.BarrierReached(step, self._clock(), is_reached))
        message = await self._inbox.get()
        while isinstance(message, messages.EvalRequest):
            assert self._node is not None
            assert self._evaluations is not None
            rows = await self._evaluations.evaluate(step, self._node.models)
            await self._send_evaluation(step, None, rows)
            message = await self._inbox.get()
        if not isinstance(message, messages.ResumeAfterBarrier) or message.step != step:
            raise ProtocolError(f"expected ResumeAfterBarrier({step}) of the coordinator; got {message}")
        self._clock.release(message.pause)
        return message.go_on

    async def _send_evaluation(self, step: int, time: float | None, rows: EvalRows) -> None:
        if self._checkpoints is not None:
            noted_time = self._clock() if time is None else time
            self._checkpoints.record_evaluation(step, noted_time, rows)
        await self._channel.send(messages.EvalResult(step, rows, time))

    async def _evaluate_deferred(self, timeout: float | None = None) -> None:
        """Run the deferred evaluations."""
        if self._snapshots is not None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(timeout):
                    await self._snapshots.evaluate_all()

    # --- reporting --------------------------------------------------------------------------------------------

    def heartbeat(self) -> messages.Heartbeat:
        """Return a heartbeat with this rank's progress."""
        if self._node is not None:
            send_rows(self._node.log, self._channel.post, num_left=MAX_ROWS)
        message = make_heartbeat(self._active_node, is_running=self._is_running)
        message.has_notice = self._views.has_notice
        return message

    async def _report_failure(self, error: BaseException) -> None:
        where = self._stage
        if where == "training" and self._node is not None:
            where = f"step {self._node.log.step}"
        if not (self._site.name or isinstance(error, PsgdsimError | ConnectionEnded)):
            traceback.print_exception(error)
        if not isinstance(error, PeerLost | ProtocolError | ConnectionEnded):  # no outage explains it
            self.ticket = None
        await self._channel.send(reports.failure_message(where, error, self._mesh, self._site.public_message(error)))

    async def _report_partial(self, abort: messages.AbortRun) -> None:
        if self._checkpoints is not None:
            await self._checkpoints.send_last_steps(is_deserted=abort.is_deserted)
        models = self._node.models if abort.is_heir and self._node is not None else None
        await self._send_results(models, timeout=DEFERRED_TIMEOUT)

    async def _send_results(self, models: Sequence[Params] | None, timeout: float | None = None) -> None:
        """Send this rank's results, `models`, and the deferred evaluations that finish within the timeout [s]."""
        if self._node is not None and self._mesh is not None:
            evaluate = partial(self._evaluate_deferred, timeout)
            await reports.send_results(self._channel, self._mesh, self._node, evaluate, self._parcels, models)


def _started_clock() -> TrainingClock:
    clock = TrainingClock()
    clock.start()
    return clock


def _as_expected(message: messages.ControlMessage, kind: type[MessageT]) -> MessageT:
    if not isinstance(message, kind):
        raise ProtocolError(f"expected {kind.__name__} of the coordinator; got {type(message).__name__}")
    return message
