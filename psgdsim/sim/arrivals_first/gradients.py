"""Apply gradients in sequence, each computed at the parameters that its worker last read."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import numpy as np

from psgdsim.base import trees
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.per_rank import Parted
from psgdsim.core.task import Task, TrainState
from psgdsim.sim.values.tracing import forwards
from psgdsim.strategies.async_updates import AsyncUpdates

LONGEST: Final = 1024
"""The number of updates dispatched to jax at once; the simulation runs at most one more such batch ahead."""


class Kept(NamedTuple):
    """The per-worker state; each array has one row per worker.

    Attributes:
        params: the parameters that it has read last.
        encoder: the codec's state at the worker.
        decoder: the codec's state at the server.
        compensator: the state of the delay compensation.
    """

    params: Any
    encoder: Any
    decoder: Any
    compensator: Any


class Values:
    """The model and the state of all workers. Raises `Parted` if an update cannot be the body of a compiled loop.

    `payload` is what a worker sends, as shapes and dtypes. `has_marked` says whether the codec has marked an update, as
    far as is known. A resumed run gives `saved`, the result of `state`; its gradients up to there are only recalled.
    """

    def __init__(
        self, task: Task, rule: AsyncUpdates, num_workers: int, saved: Mapping[str, Any] | None = None
    ) -> None:
        self._task, self._rule, self._num = task, rule, num_workers
        self._order = task.blocks(num_workers)
        self._steps = np.zeros(num_workers, np.int64)  # steps done by each worker
        self._todo = np.zeros(0, np.int64)  # the workers of the pending gradients
        self._done: list[tuple[Any, Any, Any]] = []  # workers, losses and codec marks of applied batches
        self._num_done = 0
        self._state: TrainState = task.init.function(0, None)
        params = self._state.params
        codec = task.init_codec.function(params)
        compensator = () if rule.compensation is None else rule.compensation.start.function(params)
        self.has_marked = False
        self.payload, self._consts, self._run, self._kept = self._traced(Kept(params, codec, codec, compensator))
        self._losses, self._marks = np.zeros(0, np.float32), np.zeros(0, np.int32)  # of all updates that are saved
        self._unsaved: list[tuple[Any, Any, Any]] = []  # like `_done`, since the last checkpoint
        if saved is not None:
            self._losses, self._marks = saved["losses"], saved["marks"]
            copies = [jnp.array(leaf) for leaf in saved["tensors"]]  # they are donated, and may be one array
            self._state, self._kept = jax.tree.unflatten(jax.tree.structure((self._state, self._kept)), copies)

    def state(self) -> dict[str, Any]:
        """Return the state needed to resume. It has a loss per update, because a resumed run writes all rows again."""
        self._apply(len(self._todo))
        (_, losses, marks), self._unsaved = _joined(self._unsaved), []
        self.has_marked |= bool(marks.any())
        self._losses, self._marks = np.append(self._losses, losses), np.append(self._marks, marks)
        return {"tensors": jax.tree.leaves((self._state, self._kept)), "losses": self._losses, "marks": self._marks}

    # --- what has been computed -------------------------------------------------------------------------------

    def add(self, workers: Any) -> None:
        """Queue the workers of the next gradients, which are computed in full batches or on demand."""
        if self._num_done < len(self._losses):
            known = slice(self._num_done, self._num_done + len(workers))
            self._done.append((workers, self._losses[known], self._marks[known]))
            self._steps += np.bincount(workers, minlength=self._num)
            self._num_done = known.stop
            return
        self._todo = np.append(self._todo, workers)
        while len(self._todo) >= LONGEST:
            self._apply(LONGEST)

    def params(self) -> Any:
        """Return the parameters after all updates so far."""
        self._apply(len(self._todo))
        return jax.tree.map(lambda leaf: leaf.copy(), self._state.params)  # the originals are donated to jax

    def take(self) -> tuple[Any, Any, Any]:
        """Return the workers, losses and codec marks of the gradients applied since the last call."""
        self._apply(len(self._todo))
        (workers, losses, marks), self._done = _joined(self._done), []
        self.has_marked |= bool(marks.any())
        return workers, losses, marks

    def last_loss(self) -> float | None:
        """Return a recent loss of the first worker that is already computed, or None."""
        for workers, losses, _ in self._done[-1:-4:-1]:
            if (type(losses) is np.ndarray or losses.is_ready()) and (places := np.flatnonzero(workers == 0)).size:
                return float(np.asarray(losses)[places[-1]])
        return None

    # --- batches ----------------------------------------------------------------------------------------------

    def _apply(self, num: int) -> None:
        """Dispatch the next `num` gradients."""
        if not num:
            return
        if len(self._done) > 1:  # the last batch may be in flight; wait for the one before
            self.has_marked |= bool(np.asarray(self._done[-2][2]).any())
        workers, self._todo = self._todo[:num], self._todo[num:]
        steps, ids = self._draw(workers)
        server_steps = (self._num_done + np.arange(num)) // self._num
        inputs = [_filled_up(each) for each in (workers, ids, steps, server_steps)]
        state, losses, marks = self._run(self._consts, (self._state, self._kept), inputs, np.int32(num))
        self._state, self._kept = state
        self._done.append((workers, losses, marks))
        if self._task.schedule.is_saved:
            self._unsaved.append(self._done[-1])
        self._num_done += num

    def _draw(self, workers: Any) -> tuple[Any, Any]:
        """Return the step of each gradient, counted by its worker, and its sample ids."""
        order = np.argsort(workers, kind="stable")
        present, firsts, counts = np.unique(workers[order], return_index=True, return_counts=True)
        steps = np.empty(len(workers), np.int64)
        steps[order] = 1 + np.arange(len(workers)) - np.repeat(firsts - self._steps[present], counts)
        starts = (1 + self._steps[present]).tolist()
        spans = map(self._order.span, starts, counts.tolist(), present.tolist())
        ids = np.concatenate(list(spans))[np.argsort(order)]
        self._steps[present] += counts
        return steps, ids

    def _traced(self, row: Kept) -> tuple[Any, Any, Callable[..., Any], list[Any]]:
        """Trace an update.

        Args:
            row: a worker's initial state.

        Returns:
            The payload's shapes, the kernels' constants, a jitted function for many updates, and the leaves of the
            per-worker state. Each leaf has one row per worker, unless no update changes it.
        """
        from jax.extend.core import ClosedJaxpr, jaxpr_as_fun

        payload: Any = None

        def update(*arguments: Any) -> Any:
            nonlocal payload
            result, sent = self._update(*arguments)
            payload = jax.tree.map(_shape, sent)
            return result

        numbers: Any = np.int32(0)
        example = self._state, row, numbers, self._order.span(1, 1, 0)[0], numbers, numbers
        try:
            closed, shapes = jax.make_jaxpr(update, return_shape=True)(*example)
        except (jax.errors.JAXTypeError, jax.errors.JAXIndexError):
            raise Parted("a kernel reads its values") from None
        if trees.types(shapes[0]) != trees.types(self._state) or _shapes(shapes[1]) != _shapes(row):
            raise Parted("an update changes the type of a state")
        structure: Any = jax.tree.structure(shapes)

        rows: list[Any]
        kind: Any
        rows, kind = jax.tree.flatten(row)
        first = len(jax.tree.leaves(self._state))
        came_from = forwards(closed.jaxpr)[first : first + len(rows)]
        is_fixed = [place == first + i for i, place in enumerate(came_from)]

        def one(consts: Any, state: Any, row: list[Any], *others: Any) -> Any:
            arguments = jax.tree.leaves((state, kind.unflatten(row), *others))
            state, kept, loss, mark = structure.unflatten(jaxpr_as_fun(ClosedJaxpr(closed.jaxpr, consts))(*arguments))
            return state, jax.tree.leaves(kept), loss, mark

        run = jax.jit(_many(one, is_fixed), donate_argnums=1)
        # Copy, because the carry is donated and both ends of a codec start with the same arrays.
        pairs = zip(rows, is_fixed, strict=True)
        kept = [jax.numpy.array(leaf) if is_one else _repeat(leaf, self._num) for leaf, is_one in pairs]
        return payload, tuple(closed.consts), run, kept

    def _update(self, state: TrainState, kept: Kept, worker: Any, ids: Any, step: Any, server_step: Any) -> Any:
        """Compute one gradient and apply it, as the programs of `parameter_server` do.

        Args:
            state: of the server.
            kept: of the worker.
            worker: its rank.
            ids: of the samples.
            step: the worker's.
            server_step: how many steps the server has ended.

        Returns:
            The state, what is kept, the loss and the codec's mark; and what was sent.
        """
        task, compensation, compensator = self._task, self._rule.compensation, kept.compensator
        [loss], [gradient] = task.gradients.function([kept.params], [ids], *task.draws(step))
        encoded = task.encode.function(gradient, kept.encoder, worker, step)
        (payload, encoder), mark = encoded if task.encode.judge is not None else (encoded, np.int32(0))
        gradient, decoder = task.decode.function(payload, kept.decoder, state.params)
        if compensation is not None:
            gradient, compensator = compensation.compensate.function(gradient, state.params, kept.params, compensator)
        if task.optimizer.schedule is not None:
            state = state._replace(step=server_step)
        state = task.apply.function(state, gradient)
        return (state, Kept(state.params, encoder, decoder, compensator), loss, mark), payload


def _many(one: Callable[..., Any], is_fixed: Sequence[bool]) -> Callable[..., Any]:
    """Return a function that takes a padded batch of updates and applies the first `num`.

    Args:
        one: an update, `(consts, state, row, worker, ...) -> (state, row, loss, mark)`.
        is_fixed: for each leaf of what is kept whether it is the same for all workers, and stays so.
    """

    def many(consts: Any, carry: Any, inputs: Any, num: Any) -> Any:

        def body(i: Any, carry: Any) -> Any:
            (state, kept), losses, marks = carry
            worker, *others = [each[i] for each in inputs]
            row = [leaf if is_one else leaf[worker] for leaf, is_one in zip(kept, is_fixed, strict=True)]
            state, row, loss, mark = one(consts, state, row, worker, *others)
            kept = [
                rows if is_one else rows.at[worker].set(leaf)
                for rows, leaf, is_one in zip(kept, row, is_fixed, strict=True)
            ]
            return (state, kept), losses.at[i].set(loss), marks.at[i].set(mark)

        blank = jnp.zeros(LONGEST, jnp.float32), jnp.zeros(LONGEST, jnp.int32)
        return jax.lax.fori_loop(0, num, body, (carry, *blank))

    return many


def _joined(batches: Sequence[tuple[Any, Any, Any]]) -> list[Any]:
    """Return the workers, losses and codec marks of batches, without their padding."""
    parts = [[np.asarray(each)[: len(batch[0])] for each in batch] for batch in batches]
    blank = np.zeros(0, np.int64), np.zeros(0, np.float32), np.zeros(0, np.int32)
    return [np.concatenate(each) for each in zip(blank, *parts, strict=True)]


def _repeat(leaf: Any, num: int) -> Any:
    """Stack `num` copies of a leaf."""
    return jnp.repeat(jnp.asarray(leaf)[None], num, axis=0)


def _filled_up(numbers: Any) -> Any:
    """Pad integers with zeros to `LONGEST` rows."""
    found = np.zeros((LONGEST, *numbers.shape[1:]), np.int32)
    found[: len(numbers)] = numbers
    return found


def _shapes(tree: Any) -> Any:
    return jax.tree.structure(tree), [np.shape(leaf) for leaf in jax.tree.leaves(tree)]


def _shape(leaf: Any) -> Any:
    return jax.ShapeDtypeStruct(leaf.shape, leaf.dtype)  # type: ignore[no-untyped-call]
