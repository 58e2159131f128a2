"""Apply gradients in sequence, each computed at the parameters that its worker last read."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import numpy as np

from psgdsim.base.arrays import trees
from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.io.row_file import RowFile
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.types import Array, Params, Payload, PyTree
from psgdsim.base.xla.host_arrays import fetch
from psgdsim.base.xla.jaxprs import forwarded_arguments
from psgdsim.core.task import Task, TrainState
from psgdsim.sim.arrivals_first.losses import SavedLosses
from psgdsim.sim.network.max_min import Ints
from psgdsim.sim.values.handles import TreeDef
from psgdsim.strategies.async_updates import AsyncUpdates

if TYPE_CHECKING:
    from jax.extend.core import ClosedJaxpr

UPDATES_PER_BATCH: Final = 1024
"""The number of updates dispatched to jax at once; the simulation runs at most one more such batch ahead."""


class AsyncWorkerState(NamedTuple):
    """The per-worker state; each array has one row per worker.

    Attributes:
        params: the parameters that the worker read last.
        encoder: the codec's state at the worker.
        decoder: the codec's state at the server.
        compensator: the state of the delay compensation.
    """

    params: Params
    encoder: PyTree
    decoder: PyTree
    compensator: PyTree


class UpdateBatch(NamedTuple):
    """Consecutive updates: the worker, the loss and the codec's mark of each.

    `losses` and `marks` may be padded to `UPDATES_PER_BATCH` entries, and may still be being computed.
    """

    workers: Ints
    losses: Array
    marks: Array


class _UpdateResult(NamedTuple):
    """The result of one update: the server's state, the worker's state, the loss, the codec's mark, and the payload."""

    state: TrainState
    worker_state: AsyncWorkerState
    loss: Array
    mark: Array
    payload: Payload


_Carry = tuple[TrainState, list[Array]]
"""The server's state, and the leaves of all workers' `AsyncWorkerState`."""


class AsyncUpdateRunner:
    """The model and all workers' state. Raises `EngineNotApplicable` if an update cannot run in a compiled loop.

    `payload` has the shapes and dtypes that a worker sends, and `initial_row` those of its state.
    `has_marked` says whether the codec has marked any of the updates whose results have been read. A resumed run
    passes `saved`, the result of `state`; the gradients up to that checkpoint are not computed again. `file` takes the
    older losses of a long run.
    """

    def __init__(
        self,
        task: Task,
        rule: AsyncUpdates,
        num_workers: int,
        saved: Mapping[str, Any] | None = None,
        file: RowFile | None = None,
    ) -> None:
        self._task = task
        self._rule = rule
        self._num_workers = num_workers
        self._order = task.blocks(num_workers)
        self._steps = np.zeros(num_workers, np.int64)  # steps done by each worker
        self._pending = np.zeros(0, np.int64)  # the workers of the pending gradients
        self._done: list[UpdateBatch] = []  # applied since the last `take_applied`
        self._unsaved: list[UpdateBatch] = []  # applied since the last checkpoint
        self._num_done = 0
        self._saved = SavedLosses(file, saved or {})
        self._losses = self._saved.column("losses")  # of the updates that a resumed run replays
        self._marks = self._saved.column("marks")  # likewise
        self.has_marked = False

        self._state: TrainState = task.init.function(0, None)
        self.initial_row = row = self._initial_row()
        jaxpr, shapes = self._trace_update(row)
        is_fixed = self._fixed_leaves(jaxpr, row)
        self.payload = shapes.payload
        self._consts = tuple(jaxpr.consts)
        self._run = jax.jit(_update_loop(jaxpr, jax.tree.structure(shapes), is_fixed), donate_argnums=1)
        self._worker_states = _replicate_state(row, is_fixed, num_workers)
        if saved is not None:
            self._restore(saved)

    @property
    def server_state(self) -> TrainState:
        """The server's state, for its shapes; the arrays are donated to the next updates."""
        return self._state

    def _initial_row(self) -> AsyncWorkerState:
        """Return the state with which every worker starts."""
        params = self._state.params
        codec = self._task.init_codec.function(params)
        compensator = ()
        if self._rule.compensation is not None:
            compensator = self._rule.compensation.start.function(params)
        return AsyncWorkerState(params, codec, codec, compensator)

    def _restore(self, saved: Mapping[str, Any]) -> None:
        copies = [jnp.array(leaf) for leaf in saved["tensors"]]  # they are donated, and may be one array
        structure = jax.tree.structure((self._state, self._worker_states))
        self._state, self._worker_states = jax.tree.unflatten(structure, copies)

    def state(self) -> dict[str, Any]:
        """Return the state needed to resume."""
        self._apply_pending(len(self._pending))
        _, losses, marks = _concat_batches(self._unsaved)
        self._unsaved = []
        self._check_marks(marks)
        self._saved.add(losses=losses, marks=marks)
        return {"tensors": jax.tree.leaves((self._state, self._worker_states)), **self._saved.state()}

    # --- what has been computed -------------------------------------------------------------------------------

    def _check_marks(self, marks: Array) -> None:
        """Update `has_marked`; this waits until the marks have been computed."""
        if fetch(marks).any():
            self.has_marked = True

    def add(self, workers: Ints) -> None:
        """Queue the workers of the next gradients, which are computed in full batches or on demand."""
        if self._num_done < len(self._losses):  # a resumed run has not reached its checkpoint yet
            replayed = slice(self._num_done, self._num_done + len(workers))
            self._done.append(UpdateBatch(workers, self._losses[replayed], self._marks[replayed]))
            self._steps += np.bincount(workers, minlength=self._num_workers)
            self._num_done = replayed.stop
            return
        self._pending = np.append(self._pending, workers)
        while len(self._pending) >= UPDATES_PER_BATCH:
            self._apply_pending(UPDATES_PER_BATCH)

    def params(self) -> Params:
        """Return the parameters after all updates so far."""
        self._apply_pending(len(self._pending))
        return jax.tree.map(lambda leaf: leaf.copy(), self._state.params)  # the originals are donated to jax

    def take_applied(self) -> UpdateBatch:
        """Return the updates applied since the last call, without padding."""
        self._apply_pending(len(self._pending))
        batch = _concat_batches(self._done)
        self._done = []
        self._check_marks(batch.marks)
        return batch

    def last_loss(self) -> float | None:
        """Return a recent loss of the first worker that is already computed, or None."""
        for workers, losses, _ in reversed(self._done[-3:]):
            is_ready = type(losses) is np.ndarray or losses.is_ready()
            if not is_ready:
                continue
            places = np.flatnonzero(workers == 0)
            if places.size:
                return float(fetch(losses)[places[-1]])
        return None

    # --- batches ----------------------------------------------------------------------------------------------

    def _apply_pending(self, num: int) -> None:
        """Dispatch the next `num` gradients."""
        if not num:
            return
        if len(self._done) > 1:  # the last batch may be in flight; wait for the one before
            self._check_marks(self._done[-2].marks)
        workers = self._pending[:num]
        self._pending = self._pending[num:]
        steps, ids = self._steps_and_samples(workers)
        server_steps = (self._num_done + np.arange(num)) // self._num_workers
        # Padding gives every batch the same shapes, so that the loop is compiled once.
        inputs = [_pad_to_batch(column) for column in (workers, ids, steps, server_steps)]
        state, losses, marks = self._run(self._consts, (self._state, self._worker_states), inputs, np.int32(num))
        self._state, self._worker_states = state
        batch = UpdateBatch(workers, losses, marks)
        self._done.append(batch)
        if self._task.schedule.is_saved:
            self._unsaved.append(batch)
        self._num_done += num

    def _steps_and_samples(self, workers: Ints) -> tuple[Ints, Ints]:
        """Return the worker step and the sample ids of each gradient."""
        # Sorted by worker, each one's gradients are consecutive steps, whose samples one call returns.
        order = np.argsort(workers, kind="stable")
        present, firsts, counts = np.unique(workers[order], return_index=True, return_counts=True)
        starts = 1 + self._steps[present]
        position = np.arange(len(workers)) - np.repeat(firsts, counts)
        steps = np.repeat(starts, counts) + position
        spans = map(self._order.span, starts.tolist(), counts.tolist(), present.tolist())
        ids = np.concatenate(list(spans))
        self._steps[present] += counts
        unsort = np.argsort(order)
        return steps[unsort], ids[unsort]

    def _trace_update(self, row: AsyncWorkerState) -> tuple[ClosedJaxpr, _UpdateResult]:
        """Return an update's trace and the shapes of its result; raise `EngineNotApplicable` if unfit for a loop."""
        zero = np.int32(0)
        ids = self._order.span(1, 1, 0)[0]
        try:
            jaxpr, result = jax.make_jaxpr(self._update, return_shape=True)(self._state, row, zero, ids, zero, zero)
        except (jax.errors.JAXTypeError, jax.errors.JAXIndexError):
            raise EngineNotApplicable("a kernel reads its values") from None
        keeps_type = trees.type_signature(result.state) == trees.type_signature(self._state)
        if not keeps_type or _tree_shapes(result.worker_state) != _tree_shapes(row):
            raise EngineNotApplicable("an update changes the type of a state")
        return jaxpr, result

    def _fixed_leaves(self, update: ClosedJaxpr, row: AsyncWorkerState) -> list[bool]:
        """Return which leaves of `AsyncWorkerState` no update changes; workers share one copy of each."""
        # Both the arguments and the result begin with the leaves of the server's state, and then those of
        # `AsyncWorkerState`.
        first = len(jax.tree.leaves(self._state))
        num = len(jax.tree.leaves(row))
        came_from = forwarded_arguments(update.jaxpr)
        return [came_from[place] == place for place in range(first, first + num)]

    def _update(
        self, state: TrainState, local: AsyncWorkerState, worker: Array, ids: Array, step: Array, server_step: Array
    ) -> _UpdateResult:
        """Compute and apply one gradient, as the programs of `parameter_server` do.

        Args:
            state: the server's state.
            local: the worker's state.
            worker: the worker's rank.
            ids: the ids of the samples.
            step: the worker's step.
            server_step: the number of steps that the server has ended.
        """
        task = self._task
        [loss], [gradient] = task.gradients.function([local.params], [ids], *task.draws(step))
        encoded = task.encode.function(gradient, local.encoder, worker, step)
        mark: Array = np.int32(0)
        if task.encode.judge is not None:  # a kernel with a judge returns a mark beside its result
            encoded, mark = encoded
        payload, encoder = encoded
        gradient, decoder = task.decode.function(payload, local.decoder, state.params)

        compensation = self._rule.compensation
        compensator = local.compensator
        if compensation is not None:
            gradient, compensator = compensation.compensate.function(gradient, state.params, local.params, compensator)
        if task.optimizer.schedule is not None:  # a schedule counts the server's steps, not single updates
            state = state._replace(step=server_step)
        state = task.apply.function(state, gradient)
        return _UpdateResult(state, AsyncWorkerState(state.params, encoder, decoder, compensator), loss, mark, payload)


def _update_loop(update: ClosedJaxpr, result_tree: TreeDef, is_fixed: Sequence[bool]) -> Callable[..., PyTree]:
    """Return a function that takes a padded batch of updates and applies the first `num`.

    Args:
        update: the trace of a single update.
        result_tree: the structure of its `_UpdateResult`.
        is_fixed: for each leaf of `AsyncWorkerState`, whether all workers share one copy that never changes.
    """
    from jax.extend.core import ClosedJaxpr, jaxpr_as_fun

    def apply_batch(consts: Sequence[Array], carry: _Carry, inputs: list[Array], num: Array) -> PyTree:
        apply = jaxpr_as_fun(ClosedJaxpr(update.jaxpr, consts))

        def body(i: Array, loop: PyTree) -> PyTree:
            (state, stacks), losses, marks = loop
            worker, *others = [column[i] for column in inputs]
            row = [stack if is_shared else stack[worker] for stack, is_shared in zip(stacks, is_fixed, strict=True)]
            updated = result_tree.unflatten(apply(*jax.tree.leaves(state), *row, worker, *others))
            leaves = zip(stacks, jax.tree.leaves(updated.worker_state), is_fixed, strict=True)
            stacks = [stack if is_shared else stack.at[worker].set(leaf) for stack, leaf, is_shared in leaves]
            return (updated.state, stacks), losses.at[i].set(updated.loss), marks.at[i].set(updated.mark)

        losses = jnp.zeros(UPDATES_PER_BATCH, jnp.float32)
        marks = jnp.zeros(UPDATES_PER_BATCH, jnp.int32)
        return jax.lax.fori_loop(0, num, body, (carry, losses, marks))

    return apply_batch


def _replicate_state(row: AsyncWorkerState, is_fixed: Sequence[bool], num: int) -> list[Array]:
    """Return the leaves of a state, with a row for each of `num` workers unless the leaf is fixed."""
    # Copy, because the carry is donated and both ends of a codec start with the same arrays.
    leaves = zip(map(jnp.array, jax.tree.leaves(row)), is_fixed, strict=True)
    return [leaf if is_shared else jnp.repeat(leaf[None], num, axis=0) for leaf, is_shared in leaves]


def _concat_batches(batches: Sequence[UpdateBatch]) -> UpdateBatch:
    """Concatenate any number of batches, dropping the padding."""
    empty = [np.zeros(0, dtype) for dtype in (np.int64, np.float32, np.int32)]
    trimmed = ([fetch(column)[: len(batch.workers)] for column in batch] for batch in batches)
    return UpdateBatch._make(map(np.concatenate, zip(empty, *trimmed, strict=True)))


def _pad_to_batch(numbers: Ints) -> Array:
    """Pad integers with zeros to `UPDATES_PER_BATCH` rows."""
    padded = np.zeros((UPDATES_PER_BATCH, *numbers.shape[1:]), np.int32)
    padded[: len(numbers)] = numbers
    return padded


def _tree_shapes(tree: PyTree) -> tuple[TreeDef, list[tuple[int, ...]]]:
    return jax.tree.structure(tree), [np.shape(leaf) for leaf in jax.tree.leaves(tree)]
