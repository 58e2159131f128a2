"""The training task: model, data, optimizer and codec, bound into the kernels that a program runs.

A block's gradient is the mean over its batch, and gradients are combined weighted by their batches' sizes. Blocks of
unequal sizes are weighted as the strategy's `Updates.weighting` says. The learning rate is applied in one place,
`Task.apply`.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import dataclass, field, fields, replace
from functools import cached_property, wraps
from typing import Any, Final, NamedTuple, TypeVar, cast

from psgdsim.base import rng
from psgdsim.base.arrays import trees
from psgdsim.base.arrays.layout import Layout
from psgdsim.base.errors import ProgramError
from psgdsim.base.io.model_metadata import ModelMetadata
from psgdsim.base.lazy import flatten_util, jax, jnp, np
from psgdsim.base.types import Array, Key, Params, PyTree
from psgdsim.base.user_code.repeatable import RepeatableFunction
from psgdsim.base.xla import host_arrays
from psgdsim.base.xla.jaxprs import iter_equations
from psgdsim.base.xla.jit import HeldArrays, cached_jit, lazy_jit
from psgdsim.codecs.base import Codec
from psgdsim.codecs.oriented import adapt_to_layout
from psgdsim.core.accumulation import with_accumulation
from psgdsim.core.backward import BackwardKernels, trace_train_loss
from psgdsim.core.codec_kernels import UPLINK, CodecKernels, OnNonfinite
from psgdsim.core.custom_loss_evaluation import CustomLossEvaluator
from psgdsim.core.direct_gradients import direct_gradient
from psgdsim.core.evaluation import Evaluator, MetricSet
from psgdsim.core.masked_evaluation import MaskedEvaluator
from psgdsim.core.node import Kernel, Node
from psgdsim.core.optimizers import Optimizer
from psgdsim.core.param_mismatch import explain_param_mismatch
from psgdsim.core.postprocessors import Postprocessor
from psgdsim.core.site_evaluation import SiteEvaluator
from psgdsim.core.stop_rules import Schedule
from psgdsim.core.stream_evaluation import StreamEvaluator
from psgdsim.data.base import Dataset, Partition
from psgdsim.data.blocks.order import SampleOrder, split_rows
from psgdsim.data.blocks.stream_order import StreamDataset
from psgdsim.data.blocks.weights import ScoredBlock
from psgdsim.data.streams import RedrawnRows, as_kernel_argument
from psgdsim.models.base import DirectCalls, Model, split_state


class TrainState(NamedTuple):
    """One model in training, a pytree of values.

    Attributes:
        params: the model's parameters.
        opt_state: the optimizer's state.
        step: updates applied so far.
        learning_rate: the base learning rate, before any schedule.
    """

    params: Params
    opt_state: PyTree
    step: Array
    learning_rate: Array


@dataclass(frozen=True, kw_only=True)
class StartKernel(Kernel):
    """A kernel that returns a new `TrainState`. A simulation may compute its parts, with the rate as a value.

    Args:
        optimizer: has the learning rate of the new state.
        draw: `(seed_offset) -> params`; None if the parameters are the kernel's argument.
        begin: `(params, rate) -> TrainState`.
    """

    optimizer: Optimizer
    draw: Kernel | None
    begin: Kernel

    def at_rate(self, rate: Array, call: Callable[[Kernel, tuple[Any, ...]], Any], arguments: tuple[Any, ...]) -> Any:
        """Return the kernel's result with `rate` in place of the optimizer's; `call` computes a kernel."""
        if self.draw is None:
            return call(self.begin, (*arguments, rate))
        seed_offset, own_rate = arguments
        return call(self.begin, (call(self.draw, (seed_offset,)), rate if own_rate is None else np.float32(own_rate)))


T = TypeVar("T")

_NON_KERNEL_FIELDS: Final = frozenset({"schedule", "first_step", "postprocessors", "origin"})
"""The fields in which tasks may differ and still share kernels."""


def _shared_property(make: Callable[[Task], T]) -> cached_property[T]:
    """Like `cached_property`, but a derived task reuses the origin's value if the inputs are the same."""

    @wraps(make)
    def get(task: Task) -> T:
        inputs = (entry.name for entry in fields(task) if entry.name not in _NON_KERNEL_FIELDS)
        if task.origin is not None and all(getattr(task, name) is getattr(task.origin, name) for name in inputs):
            return cast(T, getattr(task.origin, make.__name__))
        return make(task)

    return cached_property(get)


@dataclass(frozen=True)
class Task:
    """The model, data, optimizer and codec of a run, as functions that a strategy's program calls.

    Args:
        model: the model.
        dataset: the data set.
        partition: divides the training samples into blocks.
        optimizer: turns gradients into updates.
        codec: encodes updates for the network.
        seed: the scenario's seed.
        global_rows: the global batch size: samples per step of one model, over all ranks.
        schedule: decides when to evaluate and when to stop.
        on_nonfinite: how to handle updates that contain NaN or infinity, as in the scenario.
        first_step: the step at which programs start; greater than 1 in a resumed run.
        evaluated_rows: if given, evaluation uses at most this many training samples and this many test samples.
        measures: the values that an evaluation reports besides loss and accuracy.
        postprocessors: applied in this order to each update that `encode` is given.
        origin: the task that this task is `derived` from.
        accumulation: the number of micro-batches in which `gradients` and `training_kernel` compute a batch.
        inherited: the metadata of the initial weights.
        block_weights: `SampleOrder.weights` of the strategy's blocks, if these are not their batch sizes.
        step_factors: their `SampleOrder.step_factors`.
        scored_blocks: as in `Evaluator`.
    """

    model: Model
    dataset: Dataset
    partition: Partition
    optimizer: Optimizer
    codec: Codec
    seed: int
    global_rows: int
    schedule: Schedule
    on_nonfinite: OnNonfinite = None
    first_step: int = 1
    evaluated_rows: int | None = None
    measures: MetricSet = field(default_factory=MetricSet)
    postprocessors: tuple[Postprocessor, ...] = ()
    origin: Task | None = field(default=None, repr=False, compare=False)
    accumulation: int = 1
    inherited: ModelMetadata = field(default_factory=ModelMetadata, kw_only=True)
    block_weights: tuple[int, ...] | None = field(default=None, kw_only=True)
    step_factors: tuple[float, ...] | None = field(default=None, kw_only=True)
    scored_blocks: tuple[ScoredBlock, ...] = field(default=(), kw_only=True, repr=False, compare=False)

    def derived(self, **changes: Any) -> Task:
        """Return a changed task with the same blocks of samples, sharing all kernels that do not change."""
        return replace(self, origin=self.origin or self, **changes)

    def with_accumulation(self, accumulation: int) -> Task:
        """Return a new origin with another number of micro-batches, which shares this task's kernels of codecs."""
        task = replace(self, accumulation=accumulation, origin=None)
        vars(task).update(_codec_kernel_cache=self._codec_kernel_cache, _used_codecs=self._used_codecs)
        return task

    def from_step(self, first_step: int) -> Task:
        """Return the task of programs that continue from a checkpoint."""
        return self if first_step == 1 else self.derived(first_step=first_step)

    # --- data -------------------------------------------------------------------------------------------------

    def steps(self) -> Iterator[int]:
        """Return the steps of a run: 1, 2, ..., or the remaining steps of a resumed run."""
        step = self.first_step
        while step <= self.schedule.last_step:
            yield step
            step = self.step_after(step)

    def step_after(self, step: int) -> int:
        """Return the step that follows one that has ended."""
        return self.schedule.step_after(step)

    @property
    def direct(self) -> DirectCalls | None:
        """The model's calls without jax, which read the run's original data; None for a task with wrong labels."""
        return self.model.direct if self.origin is None or self.dataset is self.origin.dataset else None

    def blocks(self, num_blocks: int) -> SampleOrder:
        """Partition the training samples into blocks; `ids(step, block)` gives a block's samples in one step.

        `shard(block)` gives the ids of all samples of a block.

        Args:
            num_blocks: the number of blocks per step, which together have `global_rows` samples.

        Raises:
            ValueError: there are more blocks than samples per step.
        """
        if self.origin is not None:
            return self.origin.blocks(num_blocks)
        if num_blocks > self.global_rows:
            raise ValueError(f"{num_blocks} blocks need at least {num_blocks} rows per step; got {self.global_rows}")
        if num_blocks not in self._sample_orders:
            order = self._partition_samples(num_blocks)
            if len(self.block_weights or self.step_factors or ()) == num_blocks:
                order = order.with_weights(self.block_weights, self.step_factors)
            self._sample_orders[num_blocks] = order
        return self._sample_orders[num_blocks]

    @cached_property
    def _sample_orders(self) -> dict[int, SampleOrder]:
        """The sample orders by number of blocks, shared by the ranks of one process."""
        return {}

    def _partition_samples(self, num_blocks: int) -> SampleOrder:
        if isinstance(self.dataset, StreamDataset):
            if (num := len(self.dataset.order.rows)) != num_blocks:
                raise ValueError(
                    f"the strategy divides a step into {num_blocks} blocks, but there are {num} streams, one per "
                    "worker: expected a map-style Dataset, or a strategy with a block per worker"
                )
            return self.dataset.order
        generator = rng.stream(self.seed, "partition")
        labels = self.dataset.train_groups
        if labels is None:
            labels = self.dataset.train_targets
        if isinstance(labels, RedrawnRows) and self.partition.needs_labels:
            labels = labels[:]  # streamed labels are read only for a partition that looks at them
        shards = RepeatableFunction("data.partition", self.seed, self.partition.split)(labels, num_blocks, generator)
        return SampleOrder(shards, split_rows(self.global_rows, num_blocks), self.seed)

    def rows(self, num_blocks: int) -> Sequence[int]:
        """Return the number of samples per step of each block.

        Args:
            num_blocks: as in `blocks`.
        """
        return self.blocks(num_blocks).rows

    def samples(self, ids: Sequence[int] | Array) -> Any:
        """Return training samples as numpy's `(inputs, targets)`, or as the batch that a model's own loss gets.

        Args:
            ids: the samples; all of a worker's are `task.blocks(node.world_size).shard(node.rank)`.
        """
        data, ids = self.dataset, np.asarray(ids)
        if data.reader is not None and data.has_batches:
            return data.reader.read(data.train_inputs[ids])
        return np.array(data.train_inputs[ids]), np.array(data.train_targets[ids])

    # --- kernels ----------------------------------------------------------------------------------------------

    @_shared_property
    def init(self) -> Kernel:
        """`(seed_offset, learning_rate or None) -> TrainState`: a new model; None: the optimizer's learning rate."""
        model = self.model
        shape = self.dataset.input_shape
        num_outputs = self.dataset.num_outputs

        def new(key: Key) -> Params:
            return model.init(key, shape, num_outputs)

        # A prepared model compiles its own random part; its loaded weights must not become constants of a program.
        draw = cached_jit(model, new, shape, num_outputs) if model.setup.prepared is None else new

        def initial_params(seed_offset: int) -> Params:
            return draw(rng.key(self.seed, "init", seed_offset))

        def init(seed_offset: int, learning_rate: float | None) -> TrainState:
            rate = self.optimizer.learning_rate if learning_rate is None else learning_rate
            return self._initial_state(initial_params(seed_offset), np.float32(rate))

        drawing = Kernel("init", initial_params)
        return StartKernel("init", init, optimizer=self.optimizer, draw=drawing, begin=self._begin_kernel)

    @_shared_property
    def start(self) -> Kernel:
        """`(params) -> TrainState`: a model, or a part of a model, that begins at these parameters."""

        def start(params: Params) -> TrainState:
            return self._initial_state(params, np.float32(self.optimizer.learning_rate))

        return StartKernel("start", start, optimizer=self.optimizer, draw=None, begin=self._begin_kernel)

    @_shared_property
    def _begin_kernel(self) -> Kernel:
        return Kernel("start", self._initial_state)

    @_shared_property
    def gradients(self) -> Kernel:
        """`([params, ...], [ids, ...]) -> (losses, gradients)`: each list has one entry per block of samples.

        Each block is computed by a separate call of the same compiled function, so ranks that compute the same block
        get the same bits whatever else they compute. Each use of a batch has new dropout masks, unless the call ends
        with `*task.draws(number, len(blocks))`, which selects them.
        """

        def gradient(params: Params, *batch: Any) -> Any:
            with explain_param_mismatch("task.gradients", params, self.model, self.dataset):
                return self._gradient_fn(params, *self._train_rows, *batch)

        def gradients(
            models: Sequence[Params], blocks: Sequence[np.ndarray], *draws: Any
        ) -> tuple[list[Array], list[Params]]:
            pairs = [gradient(*block) for block in zip(models, blocks, *draws, strict=True)]
            return [loss for loss, _ in pairs], [gradient for _, gradient in pairs]

        def rows(_models: Sequence[Params], blocks: Sequence[np.ndarray], *_draws: Any) -> int:
            return sum(len(ids) for ids in blocks)

        def losses(models: Sequence[Params], blocks: Sequence[np.ndarray], *draws: Any) -> list[Array]:
            per_block = zip(models, blocks, *draws, strict=True)
            return [self._mean_loss(params, *self._train_rows, *batch) for params, *batch in per_block]

        # A callback yields each block's gradient anyway, so the gradient of a sum would keep all of them in memory.
        # Likewise, it would keep the activations of all micro-batches.
        objective = None if self.model.is_opaque or self.accumulation > 1 else losses
        return Kernel("gradients", gradients, "gradient", rows, is_mapped=True, objective=objective)

    @_shared_property
    def early_gradients(self) -> Kernel:
        """`gradients` in the simulated time before the last backward pass, which `BackwardKernels.ready` takes."""
        share = self.backward.early_share
        return replace(self.gradients, share=lambda *_: share)

    def training_kernel(
        self,
        function: Callable[..., Any],
        rows: Callable[..., int],
        *facts: Hashable,
        wrap: Callable[[Kernel], Kernel] = lambda kernel: kernel,
    ) -> Kernel:
        """Return a kernel that computes and applies gradients in one compiled program; calls share one kernel.

        Args:
            function: `(gradient, apply, *facts, *arguments) -> result`, defined at the top level of a module. The
                function is given `gradient(params, ids, *draw) -> (loss, gradient)` and the function of `Task.apply`.
            rows: as in `Kernel`.
            facts: the settings that are compiled into the program.
            wrap: turns the kernel into the shared kernel, for example to prepare the arguments.
        """
        key = (function, *facts)
        if key not in self._training_kernels:
            gradient = self._gradient_fn
            apply = self.apply.function

            # The samples are arguments, so that they do not become constants of the compiled program.
            def train(data: tuple[Array, Array], *arguments: Any) -> Any:
                return function(lambda params, *batch: gradient(params, *data, *batch), apply, *facts, *arguments)

            compiled = cached_jit(self.model, train, self.optimizer, self.accumulation, *key)
            kernel = Kernel("gradients", lambda *arguments: compiled(self._train_rows, *arguments), "gradient", rows)
            self._training_kernels[key] = wrap(kernel)
        return self._training_kernels[key]

    @_shared_property
    def has_convolutions(self) -> bool:
        """Whether jax computes convolutions for the model; such gradients are far slower in a compiled loop."""
        if not self.model.facts.has_values or self.model.is_opaque:
            return False
        primitives = (equation.primitive for equation in iter_equations(trace_train_loss(self.backward)))
        return jax.lax.conv_general_dilated_p in primitives

    @_shared_property
    def _training_kernels(self) -> dict[Hashable, Kernel]:
        return {}

    def draws(self, step: Any, num_blocks: int = 1) -> tuple[list[Any], ...]:
        """Return the last argument of `gradients`, which makes dropout depend on the seed and the step.

        Calls with the same samples and number get the same masks. A model without random numbers gets no argument.

        Args:
            step: a number that differs each time a rank uses the same samples.
            num_blocks: the number of blocks in the call.
        """
        if not self.model.is_random:
            return ()
        return ([self._first_draw + step] * num_blocks,)

    @_shared_property
    def _first_draw(self) -> int:
        return int(rng.stream(self.seed, "dropout").integers(2**30))

    @_shared_property
    def backward(self) -> BackwardKernels:
        """The backward pass of one block, split into several kernels."""
        return BackwardKernels(self.model, self.dataset, lambda: self._train_rows, self.accumulation)

    @_shared_property
    def apply(self) -> Kernel:
        """`(TrainState, gradient) -> TrainState`: one optimizer step."""
        transform = self._optax_transform
        schedule = self.optimizer.schedule
        has_state = self.model.has_shared_state

        def apply(state: TrainState, gradient: Params) -> TrainState:
            trained, model_state = _split_trainable(state.params, has_state=has_state)
            grads, changes = _split_trainable(gradient, has_state=has_state)
            direction, opt_state = transform.update(grads, state.opt_state, trained)
            factor = 1.0 if schedule is None else schedule.factor(state.step + 1)
            if schedule is not None and schedule.per_array is not None:
                direction = schedule.per_array(state.step + 1, direction)
            params = _add_scaled(trained, state.learning_rate * factor, direction)
            if has_state:
                # The gradient of model state is its change with the opposite sign, and no learning rate applies.
                params |= _add_scaled(model_state, -1.0, changes)
            return TrainState(params, opt_state, state.step + 1, state.learning_rate)

        return Kernel("apply", cached_jit(self.optimizer, apply, has_state, self.model.layout))

    @_shared_property
    def apply_scaled(self) -> Kernel:
        """`(TrainState, gradient, factor) -> TrainState`: one optimizer step with a factor on the learning rate."""
        apply = self.apply.function

        def apply_scaled(state: TrainState, gradient: Params, factor: float) -> Any:
            after = apply(state._replace(learning_rate=factor * state.learning_rate), gradient)
            return after._replace(learning_rate=state.learning_rate)

        return Kernel("apply", cached_jit(self.optimizer, apply_scaled, self.model.has_shared_state, self.model.layout))

    @_shared_property
    def apply_sum(self) -> Kernel:
        """`(TrainState, total, weight) -> TrainState`: one optimizer step with the gradient `weight * total`.

        The program must not use `total` or the old optimizer state again: real mode donates both buffers to the step.
        """
        apply = self.apply.function

        def apply_sum(rest: TrainState, opt_state: PyTree, total: Params, weight: float) -> Any:
            return apply(rest._replace(opt_state=opt_state), jax.tree.map(lambda leaf: weight * leaf, total))

        def of_state(compiled: Callable[..., Any]) -> Callable[..., Any]:
            # The parameters are not donated, because a run that fails during the step saves them.
            return lambda state, *others: compiled(state._replace(opt_state=None), state.opt_state, *others)

        plain = cached_jit(self.optimizer, apply_sum, self.model.has_shared_state, self.model.layout)
        with_total = of_state(lazy_jit(apply_sum, donated=("opt_state", "total")))
        without_total = of_state(lazy_jit(apply_sum, donated=("opt_state",)))

        def donating(state: TrainState, total: Params, weight: float) -> Any:
            is_on_host = isinstance(jax.tree.leaves(total)[0], np.ndarray)  # jax would donate a copy of it
            return (without_total if is_on_host else with_total)(state, total, weight)

        return Kernel("apply", of_state(plain), donating=donating)

    async def evaluated(self, node: Node, state: TrainState) -> Params:
        """Return the parameters for `Node.checkpoint`: `state.params`, or a schedule-free optimizer's average.

        Args:
            node: this rank.
            state: the model in training.
        """
        if self.optimizer.to_average is None:
            return state.params
        return await node.compute(self._average_kernel, state)

    @_shared_property
    def _average_kernel(self) -> Kernel:
        to_average: Any = self.optimizer.to_average

        def average(state: TrainState) -> Params:
            return _add_scaled(state.params, state.learning_rate, to_average(state.opt_state))

        return Kernel("average", cached_jit(self.optimizer, average))

    def coding(self, codec: Codec, purpose: str, layout: Layout | None = None) -> CodecKernels:
        """Return the kernels of a codec; repeated calls return the same kernels.

        Args:
            codec: the codec.
            purpose: the name of the random stream for the codec's keys.
            layout: the layout of the updates, if the arrays lack the model's names.
        """
        hooks = self.postprocessors if purpose.startswith(UPLINK) else ()
        adapted = adapt_to_layout(codec, layout or self.model.layout)
        coding = CodecKernels(adapted, self.seed, purpose, self.on_nonfinite, hooks)
        self._used_codecs.add(codec)
        return self._codec_kernel_cache.setdefault(coding, coding)

    @cached_property
    def _codec_kernel_cache(self) -> dict[CodecKernels, CodecKernels]:
        """The `CodecKernels` in use."""
        return {} if self.origin is None else self.origin._codec_kernel_cache  # noqa: SLF001 (the same class)

    @cached_property
    def _used_codecs(self) -> set[Codec]:
        return set() if self.origin is None else self.origin._used_codecs  # noqa: SLF001 (the same class)

    @property
    def has_coded(self) -> bool:
        """Whether any rank in this process has requested the codec's kernels."""
        return self.codec in self._used_codecs

    @cached_property
    def uplink(self) -> CodecKernels:
        """The codec's kernels for gradients and anything else that workers send."""
        return self.coding(self.codec, UPLINK)

    @property
    def init_codec(self) -> Kernel:
        """`(like) -> state`: the codec state of one end of the uplink."""
        return self.uplink.init

    @property
    def encode(self) -> Kernel:
        """`(update, state, rank, step) -> (payload, state)`; the random key depends on the rank and the step."""
        return self.uplink.encode

    @property
    def decode(self) -> Kernel:
        """`(payload, state, like) -> (update, state)`."""
        return self.uplink.decode

    @_shared_property
    def weighted_sum(self) -> Kernel:
        """`(weights, trees) -> tree`: the weighted sum of the trees, added in the given order, keeping dtypes."""

        def call(weights: Sequence[float], addends: Sequence[PyTree]) -> Any:
            is_plain = all(isinstance(weight, int | float) for weight in weights)
            arrays = np if is_plain else jnp  # traced weights cannot become a numpy array
            return trees.weighted_sum(arrays.asarray(weights, np.float32), list(addends))

        def on_host(weights: Sequence[float], addends: Sequence[PyTree]) -> Any:
            if len(addends) != 1:  # jax may round a sum of products once
                return NotImplemented
            leaves, structure = jax.tree.flatten(addends[0])
            products = host_arrays.try_scale(leaves, weights[0])
            if products is NotImplemented:
                return NotImplemented
            return jax.tree.unflatten(structure, products)

        return Kernel("weighted_sum", call, is_weighted_sum=True, is_linear=True, on_host=on_host)

    @_shared_property
    def to_vector(self) -> Kernel:
        """`(tree) -> vector`: the parameters, a gradient or an update as one vector `(d,)`, for any model."""
        return Kernel("to_vector", lazy_jit(lambda tree: flatten_util.ravel_pytree(tree)[0]))

    @_shared_property
    def from_vector(self) -> Kernel:
        """`(vector) -> tree`: the inverse of `to_vector`, with the shapes and dtypes of the model's parameters."""

        def from_vector(vector: Array) -> Any:
            flat, unravel = flatten_util.ravel_pytree(trees.zeros_like(self.backward.shapes))
            if vector.shape != flat.shape:
                raise ProgramError(f"task.from_vector: expected a vector of shape {flat.shape}; got {vector.shape}")
            return unravel(vector.astype(flat.dtype))

        return Kernel("from_vector", lazy_jit(from_vector))

    # --- evaluation, outside the timed loop -------------------------------------------------------------------

    def evaluate(self, params: Params) -> dict[str, float | None]:
        """Return `train_loss`, `test_loss` and `test_accuracy`; None where there are no samples or no classes."""
        return self.evaluator.evaluate(params)

    @_shared_property
    def evaluator(self) -> Evaluator:
        """The evaluator of this task's models."""
        kind = Evaluator
        if self.model.own_loss is not None:
            kind = StreamEvaluator if isinstance(self.dataset, StreamDataset) else CustomLossEvaluator
        elif self.dataset.has_masks:
            kind = MaskedEvaluator
        model = self.model
        if model.setup.batch_weight is not None:  # an evaluation mixes the blocks
            model = replace(model, setup=replace(model.setup, batch_weight=None))
        parts = model, self.dataset, self.evaluated_rows, self.measures
        if self.dataset.sites:
            return SiteEvaluator(*parts, scored_blocks=self.scored_blocks, kind=kind)
        return kind(*parts, scored_blocks=self.scored_blocks)

    @_shared_property
    def _optax_transform(self) -> Any:
        return self.optimizer.for_layout(self.model.layout)

    @property
    def _train_rows(self) -> Any:
        return self._held_rows.get()

    @_shared_property
    def _held_rows(self) -> HeldArrays:
        both = (self.dataset.train_inputs, self.dataset.train_targets)
        is_redrawn = self.model.setup.redraw is not None
        return HeldArrays(None, lambda: tuple(as_kernel_argument(rows, is_redrawn=is_redrawn) for rows in both))

    @_shared_property
    def _initial_state(self) -> Callable[..., TrainState]:
        transform = self._optax_transform
        has_state = self.model.has_shared_state

        def start(params: Params, rate: Array) -> TrainState:
            trained, _ = _split_trainable(params, has_state=has_state)
            return TrainState(params, transform.init(trained), jnp.int32(0), rate)

        return cached_jit(self.optimizer, start, has_state, self.model.layout)

    @_shared_property
    def _mean_loss(self) -> Callable[..., Array]:
        model = self.model

        def mean_loss(params: Params, inputs: Array, targets: Array, ids: Array, *draw: Any) -> Array:
            return model.train_loss(params, inputs[ids], targets[ids], ids, *draw)

        return mean_loss

    @_shared_property
    def _gradient_fn(self) -> Callable[..., Any]:
        mean_loss = self._mean_loss

        def gradient(params: Params, inputs: Array, targets: Array, ids: Array, *draw: Any) -> tuple[Array, Params]:
            return jax.value_and_grad(mean_loss)(params, inputs, targets, ids, *draw)

        if self.accumulation == 1 or not self.model.facts.has_values:
            compiled = cached_jit(self.model, gradient)
            batch_weight = self.model.setup.batch_weight
            return compiled if self.direct is None else direct_gradient(self.direct, compiled, batch_weight)
        return with_accumulation(self.model, gradient, self.accumulation, is_loop=not self.has_convolutions)


def _split_trainable(params: Params, *, has_state: bool) -> tuple[Params, Params]:
    """Split into trainable parameters and model state, which bypasses the optimizer (see `Model.train_loss`)."""
    return split_state(params) if has_state else (params, {})


def _add_scaled(params: Params, rate: Array, direction: Params) -> Params:
    return jax.tree.map(lambda p, d: (p + rate * d).astype(p.dtype), params, direction)
