"""A federated client, which trains on local data and sends a model update on each call from the server.

The client sends None at startup, then a `TrainReply` for each call, and finally `LEAVE`.
"""

from __future__ import annotations

import contextlib
import itertools
from functools import cached_property
from typing import Any

from psgdsim.base.arrays import trees
from psgdsim.base.errors import ProgramError
from psgdsim.base.lazy import np
from psgdsim.base.types import WORKER_STATE, Params
from psgdsim.core.node import Job, Kernel, Node
from psgdsim.core.task import Task, TrainState
from psgdsim.strategies.common.ops import ADD_CHANGE, DIFFERENCE, ZEROS
from psgdsim.strategies.common.own_rounds import OwnRounds
from psgdsim.strategies.common.workers import LEAVE, PUSH_TAG
from psgdsim.strategies.federated.client import MODEL_TAG, ClientSettings, TrainReply, TrainRequest
from psgdsim.strategies.federated.local_steps import LocalStepSettings, run_local_steps
from psgdsim.strategies.federated.sharing import split_uncoded


async def run_client(clients: ClientSettings, node: Node, task: Task) -> None:
    """Run one client."""
    with contextlib.suppress(*clients.tolerated):  # a worker exits when the server is lost
        await _FederatedClient(node, task, clients).run()


class _FederatedClient:
    """The program of a federated client.

    Args:
        node: the client's node.
        task: the training task.
        clients: the client settings.
    """

    def __init__(self, node: Node, task: Task, clients: ClientSettings) -> None:
        self._node, self._task, self._clients = node, task, clients
        [self._server] = node.servers
        self._step_numbers = itertools.count(1)
        self._is_sending = False
        self._control: Any = None
        self._own_rounds = None if task.model.own_round is None else OwnRounds(node, task)
        # The values, round and end time of an update of unknown staleness.
        self._open_step: tuple[Any, int, Any] | None = None

    async def run(self) -> None:
        """Train on each call from the server, until the server ends the run."""
        node = self._node
        self._start_state = await node.compute(self._task.init, 0, None)
        if self._clients.sharing.local or self._own_rounds is not None:
            self._restore_local()
        coded, _ = split_uncoded(self._task, self._clients.sharing.shared_params(self._start_state.params))
        self._encoder = await node.compute(self._task.init_codec, coded)
        if self._clients.may_be_lost:
            await node.send(self._server, None, tag=PUSH_TAG)
        job: Job | None = None
        while True:
            call = TrainRequest(*(await node.recv(self._server, tag=MODEL_TAG)).payload)
            if job is not None:
                await self._stop_job(job)
            self._end_open_step(call.staleness)
            if call.params is None:
                if self._clients.sends_leave:
                    await node.send(self._server, LEAVE, tag=PUSH_TAG)
                return
            job = node.spawn(self._train_and_reply(call))

    def _restore_local(self) -> None:
        """Begin with the local parameters and the state of a resumed run, or else with those of `model.weights`."""
        saved = self._node.saved_local() or self._task.model.setup.personal.get(self._node.rank, {})
        self._node.keep_local(saved)
        params = trees.replace_leaves(self._start_state.params, saved)
        opt_state = saved.get(WORKER_STATE, self._start_state.opt_state)
        self._start_state = self._start_state._replace(params=params, opt_state=opt_state)

    def _keep_local_state(self, state: TrainState) -> None:
        """Keep the local parameters, and the state of the model's own code, for the next round."""
        local = {}
        if self._clients.sharing.local:
            self._start_state = self._start_state._replace(params=state.params)
            local = self._clients.sharing.local_params(state.params)
        if self._own_rounds is not None:
            self._start_state = self._start_state._replace(opt_state=state.opt_state)
            local |= {WORKER_STATE: state.opt_state} if state.opt_state.shape[0] else {}
        if local or self._own_rounds is not None:
            self._node.keep_local(local)

    async def _stop_job(self, job: Job) -> None:
        """Cancel a job that is computing, or wait for a job that is sending."""
        if self._is_sending:
            await job.wait()
        else:
            job.cancel()
            self._node.drop_samples()

    def _end_open_step(self, staleness: int | None) -> None:
        """End the step of the last update, if the server has used that update."""
        if self._open_step is not None and staleness is not None:
            values, number, moment = self._open_step
            self._node.record(**values | {"staleness": staleness, "version": number + staleness})
            self._node.end_step(next(self._step_numbers), moment)
        elif self._open_step is not None:
            self._node.drop_samples()
        self._open_step = None

    async def _train_and_reply(self, call: TrainRequest) -> None:
        """Train from the call's parameters and send the update."""
        node, task = self._node, self._task
        self._is_sending = False
        if call.control is not None and self._control is None:
            self._control = await node.compute(ZEROS, call.control)
        state, values, reply = await self._train(call)
        self._is_sending = True
        self._keep_local_state(state)
        change = await node.compute(DIFFERENCE, self._clients.sharing.shared_params(state.params), call.params)
        change, state_change = split_uncoded(task, change)
        payload, self._encoder = await node.compute(task.encode, change, self._encoder, node.rank, call.serial)
        reply = reply._replace(update=payload, state_change=state_change or None)
        if reply.control_change is not None:
            self._control = await node.compute(ADD_CHANGE, self._control, reply.control_change)
        if self._clients.sends_loss:
            reply = reply._replace(loss=_reported_loss(values))
        with contextlib.suppress(*self._clients.tolerated):  # the receive loop sees the loss too
            await node.send(self._server, reply.to_payload(), tag=PUSH_TAG)
        if call.turn is None:
            node.record(**values | {"version": call.number})
            # An extended simulation must repeat the calls that it made before its checkpoint.
            is_scored = task.schedule.is_evaluation(call.number) or call.number in task.schedule.former_ends
            if self._clients.sharing.local and task.measures.scores_own_models and is_scored:
                node.record(**await node.compute(self._evaluate_kernel, state.params))
            node.end_step(next(self._step_numbers))
        else:
            self._open_step = values, call.number, node.moment()

    @cached_property
    def _evaluate_kernel(self) -> Kernel:
        """`(params) -> columns`: the scores of this client's personal model, which no other rank has."""

        def evaluate(params: Params) -> dict[str, Any]:
            scores = self._task.evaluator.evaluate_worker(params, self._node.rank)
            return {f"own_{name}": np.float32(score) for name, score in scores.items()}

        return Kernel("evaluate", evaluate)

    async def _train(self, call: TrainRequest) -> tuple[TrainState, dict[str, Any], TrainReply]:
        """Return the state after all local steps, the values to record, and the reply without its update."""
        node, task, clients = self._node, self._task, self._clients
        state = self._start_state._replace(params=clients.sharing.merge_params(call.params, self._start_state.params))
        batches = clients.batches(task, node.world_size, node.rank, call.serial, call.position)
        reply, has_rule = TrainReply(call.serial, None), call.broadcast is not None
        if (own := self._own_rounds) is not None:
            ids = [batch for _, batch in batches]
            values, state = await own.train(
                state, ids, call.number, serial=call.serial, is_fresh=True, broadcast=call.broadcast
            )
            return state, values, reply._replace(steps=own.num_steps, result=own.result) if has_rule else reply
        settings = LocalStepSettings(
            step=None if task.optimizer.schedule is None else call.number - 1,
            proximal=(clients.proximal, split_uncoded(task, call.params)[0]) if clients.proximal else None,
            controls=None if call.control is None else (call.control, self._control),
        )
        state, loss, total = await run_local_steps(node, task, clients.sharing, state, settings, batches, call.number)
        if total is not None:
            total = await node.compute(task.weighted_sum, [1 / len(batches), -1.0], [total, self._control])
        reply = reply._replace(steps=len(batches), result=loss) if has_rule else reply
        return state, {"loss": loss}, reply._replace(control_change=total)


def _reported_loss(values: dict[str, Any]) -> Any:
    """Return the loss to report to a server that selects clients by loss."""
    if "loss" not in values:
        raise ProgramError(f"strategy.selection needs the clients' losses: return 'loss' from train; got {[*values]}")
    return np.float32(values["loss"]) if isinstance(values["loss"], float) else values["loss"]
