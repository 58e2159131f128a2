"""Split the gradient of one block into several kernels, by groups of samples or by stages of the model.

However many kernels a gradient is split into, a simulation charges the time that `Task.gradients` takes on the same
samples: the time is drawn once, and each kernel takes a share.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final

from psgdsim.base.arrays import trees
from psgdsim.base.arrays.per_rank import PerRank
from psgdsim.base.arrays.trees import shape_struct
from psgdsim.base.errors import ScenarioError
from psgdsim.base.lazy import jax, np
from psgdsim.base.types import Array, Params, PyTree
from psgdsim.base.xla.jaxprs import multiplications_by_arg
from psgdsim.base.xla.jit import cached_jit
from psgdsim.core.node import Kernel
from psgdsim.data.base import Dataset
from psgdsim.models.base import STATE_KEY, Model, Stage

FORWARD_SHARE: Final = 1 / 3
"""The forward pass's share of a gradient's time: per layer, one matrix product forward and two backward."""


@dataclass(frozen=True)
class BackwardKernels:
    """The kernels that compute a gradient in parts.

    Args:
        train_rows: returns the training inputs and targets in the form that the kernels use.
        accumulation: the number of micro-batches; gradients are `ready` only in the backward pass of the last one.
    """

    model: Model
    dataset: Dataset
    train_rows: Callable[[], tuple[Any, Any]]
    accumulation: int = 1

    @property
    def has_stages(self) -> bool:
        """Whether the gradient can be computed stage by stage; each stage would draw the random numbers again."""
        return not (self.model.is_random or self.model.is_opaque or self.model.stateful_apply)

    @cached_property
    def stages(self) -> tuple[Stage, ...]:
        """The parts of the model, from inputs to outputs; at least one.

        Raises:
            ScenarioError: the model has no stages (see `has_stages`).
        """
        if not self.has_stages:
            raise ScenarioError(
                "the gradient of a library's module, or of a model with state, dropout or augmentation cannot be "
                "computed in stages"
            )
        return self.model.stages or (Stage((), self.model.apply),)

    def _bind_data(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Compile `(params, inputs, targets, *others)`, and return it as `(params, *others)` on `train_rows`."""
        jitted = cached_jit(self.model, function)
        return lambda params, *others: jitted(params, *self.train_rows(), *others)

    # --- by samples -----------------------------------------------------------------------------------------------

    @cached_property
    def first_rows(self) -> Kernel:
        """`(params, ids, whole, *draws) -> (loss, gradient)`: the first samples' contribution to the means.

        `whole` is the number or the ids of all samples; a mean over tokens needs the ids.
        """
        model = self.model

        def first(params: Params, *batch: Any) -> tuple[Any, Any]:
            return _weighted_gradient(model, params, *batch)

        return Kernel("first_rows", self._bind_data(first), "gradient", _num_rows, share=_share_of_rows)

    @cached_property
    def more_rows(self) -> Kernel:
        """`(params, ids, whole, loss, gradient, *draws) -> (loss, gradient)`: the same, added to a partial sum."""
        model = self.model

        def more(
            params: Params,
            inputs: Array,
            targets: Array,
            ids: Array,
            whole: Array,
            loss: Any,
            gradient: Params,
            *draws: Any,
        ) -> tuple[Any, Any]:
            added = _weighted_gradient(model, params, inputs, targets, ids, whole, *draws)
            return jax.tree.map(lambda total, part: total + part, (loss, gradient), added)  # type: ignore[no-any-return]

        return Kernel("more_rows", self._bind_data(more), "gradient", _num_rows, share=_share_of_rows, continues=True)

    # --- by stages ------------------------------------------------------------------------------------------------

    @cached_property
    def forward(self) -> Kernel:
        """`(params, ids) -> (loss, inputs of each stage, slope)`; `slope` is the loss's gradient in the outputs."""
        model, stages = self.model, self.stages

        def forward(params: Params, inputs: Array, targets: Array, ids: Array) -> tuple[Any, list[Any], Any]:
            activations = [inputs[ids]]
            for stage in stages:
                activations.append(stage.apply(stage.own(params), activations[-1]))

            def mean_loss(outputs: Array) -> Array:
                return model.weighted(model.loss(outputs, targets[ids]).mean(), ids)

            loss, slope = jax.value_and_grad(mean_loss)(activations[-1])
            return loss, activations[:-1], slope

        def rows(_params: Params, ids: np.ndarray) -> int:
            return len(ids)

        return Kernel("forward", self._bind_data(forward), "gradient", rows, share=lambda *_: FORWARD_SHARE)

    @cached_property
    def back(self) -> tuple[Kernel, ...]:
        """One backward kernel per stage: `(stage parameters, inputs, slope) -> (gradient, slope)`.

        A slope is a gradient of the mean loss: the argument is taken with respect to the stage's outputs, the result
        with respect to the stage's inputs. The first stage returns None as the slope.
        """
        return tuple(self._stage_kernel(i) for i in range(len(self.stages)))

    def _stage_kernel(self, index: int) -> Kernel:
        stage = self.stages[index]

        def back(params: PyTree, inputs: Array, slope: Any) -> tuple[Any, Any]:
            if index:
                return jax.vjp(stage.apply, params, inputs)[1](slope)  # type: ignore[no-any-return]
            [gradient] = jax.vjp(lambda params: stage.apply(params, inputs), params)[1](slope)
            return gradient, None

        def rows(_params: PyTree, _inputs: Array, slope: Any) -> int:
            return int(jax.tree.leaves(slope)[0].shape[0])

        def share(*_: Any) -> float:
            return (1 - FORWARD_SHARE) * self.work[index] / sum(self.work)

        return Kernel(
            f"back {index}", cached_jit(self.model, back, index), "gradient", rows, share=share, continues=True
        )

    @cached_property
    def work(self) -> tuple[int, ...]:
        """The multiplications per sample in each stage, counting each parameter once per output position.

        An image has one position per pixel; a dense layer's output has one position.
        """
        inputs = shape_struct((1, *self.dataset.input_shape), self.dataset.train_inputs.dtype)
        params, work = self.shapes, []
        for stage in self.stages:
            inputs = jax.eval_shape(stage.apply, stage.own(params), inputs)
            positions = math.prod(jax.tree.leaves(inputs)[0].shape[1:-1])
            work.append(positions * sum(leaf.size for leaf in jax.tree.leaves(stage.own(params))))
        return tuple(work)

    @cached_property
    def leaves(self) -> tuple[tuple[int, ...], ...]:
        """The indices of each stage's leaves among the model's parameters."""
        numbers = self.whole(range(len(self.leaf_nbytes)))
        return tuple(tuple(jax.tree.leaves(stage.own(numbers))) for stage in self.stages)

    # --- whole, with the times of a backward pass -----------------------------------------------------------------

    @cached_property
    def leaf_work(self) -> dict[int, int]:
        """The multiplications by leaf index, in reverse order of use; state comes last."""
        names, prepared = self.leaf_names, self.model.setup.prepared
        if prepared is not None and prepared.work is not None:
            indices = {name: i for i, name in enumerate(names)}
            used = {indices[name]: work for name, work in prepared.work().items()}
        else:
            used = multiplications_by_arg(trace_train_loss(self), [leaf.size for leaf in jax.tree.leaves(self.shapes)])
        state = {i for i, name in enumerate(names) if self.model.has_shared_state and name.split("/")[0] == STATE_KEY}
        work = {i: max(1, used[i]) for i in reversed(used) if i not in state}
        return work | {i: 0 for i in range(len(names)) if i not in work}

    @property
    def early_share(self) -> float:
        """The share of a gradient's time that passes before the last backward pass."""
        return (self.accumulation - 1 + FORWARD_SHARE) / self.accumulation

    def ready(self, leaves: tuple[int, ...]) -> Kernel:
        """Return `(gradient) -> (gradient,)`, which takes the share of `leaves` in the last backward pass's time."""
        if leaves not in self._ready_kernels:
            work = self.leaf_work
            share = (1 - self.early_share) * (sum(work[i] for i in leaves) / (sum(work.values()) or 1))
            self._ready_kernels[leaves] = Kernel(
                f"back {len(self._ready_kernels)}",
                lambda gradient: (gradient,),
                "gradient",
                rows=lambda _: 0,
                share=lambda _: share,
                continues=True,
                forwards=(0,),
                on_host=lambda gradient: (gradient,),
            )
        return self._ready_kernels[leaves]

    @cached_property
    def _ready_kernels(self) -> dict[tuple[int, ...], Kernel]:
        return {}

    # --- leaves ---------------------------------------------------------------------------------------------------

    @cached_property
    def leaf_names(self) -> tuple[str, ...]:
        """The name of each leaf of the model's parameters, as in `trees.named_leaves`."""
        return tuple(name for name, _ in trees.named_leaves(self.shapes))

    @cached_property
    def leaf_nbytes(self) -> tuple[int, ...]:
        """The size of each leaf of the model's parameters [byte]."""
        return tuple(trees.array_nbytes(leaf) for leaf in jax.tree.leaves(self.shapes))

    def whole(self, leaves: Sequence[Any]) -> Any:
        """Unflatten leaves into a pytree with the structure of the model's parameters."""
        return jax.tree.unflatten(jax.tree.structure(self.shapes), leaves)

    @cached_property
    def shapes(self) -> Any:
        """The shapes and dtypes of the model's parameters."""
        data = self.dataset
        return jax.eval_shape(lambda: self.model.init(jax.random.key(0), data.input_shape, data.num_outputs))


def _num_rows(_params: Params, _ids: np.ndarray, whole: Any, *_: Any) -> Any:
    return len(whole) if type(whole) is PerRank or np.ndim(whole) else whole


def _share_of_rows(params: Params, ids: np.ndarray, whole: Any, *_: Any) -> Any:
    return len(ids) / _num_rows(params, ids, whole)


def trace_train_loss(backward: BackwardKernels) -> Any:
    """Return the jaxpr of the model's training loss on a batch of two samples."""
    data = backward.dataset.train_inputs, backward.dataset.train_targets, np.zeros(1, np.int32)
    batch = [shape_struct((2, *rows.shape[1:]), rows.dtype) for rows in data]
    return jax.make_jaxpr(backward.model.train_loss)(backward.shapes, *batch).jaxpr


def _weighted_gradient(
    model: Model, params: Params, inputs: Array, targets: Array, ids: Array, whole: Any, draws: Sequence[Any] = ()
) -> tuple[Any, Any]:
    """Return the loss and the gradient of the samples `ids`, weighted by their share of the whole batch."""
    share = _share_of_rows(params, ids, whole)

    def weighted(params: Params) -> tuple[Any, Any]:
        loss = model.train_loss(params, inputs[ids], targets[ids], ids, *draws)
        return share * loss, loss

    gradient, loss = jax.grad(weighted, has_aux=True)(params)
    return (model.share_of_loss(targets, ids, whole) if np.ndim(whole) else share) * loss, gradient
