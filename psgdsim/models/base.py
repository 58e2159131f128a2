"""The model interface: pure functions of parameters and a batch of samples."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field, replace
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple, get_args

from psgdsim.base.arrays.layout import Layout
from psgdsim.base.errors import name_hint
from psgdsim.base.io.model_metadata import ColumnScale, ModelMetadata
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.output.diagnostics import with_code
from psgdsim.base.parts.groups import check_groups
from psgdsim.base.parts.registry import PartRegistry
from psgdsim.base.parts.settings import DataPath
from psgdsim.base.types import Params, PersonalParams, TorchSampleReader
from psgdsim.base.user_code.origins import remembers_call
from psgdsim.base.xla.jit import HeldArrays
from psgdsim.models.host import HostExecutor
from psgdsim.models.other_names import NAMES
from psgdsim.models.tuning import Lora, Patterns, Tuning
from psgdsim.models.weights import ZEROS, Translate, defining_files

StateMode = Literal["auto", "recomputed", "shared", "separate"]

STATE_KEY: Final = "state"
"""The key that holds the model state in the parameter dict."""

TERMS_KEY: Final = ".terms"
"""The key in `UserLoss.scores` of each row's share of the terms that the values are means over, if they are counted."""

_AUGMENTATION_SALT: Final = 2**31
"""Folded into a batch's key; models fold small numbers into the same key, one for each dropout layer."""


@dataclass(frozen=True)
class Stage:
    """One part of a model: a function of the stage's parameters and the previous stage's output.

    A stage should end with its parameterized operation (a matrix product, a convolution), and the next stage should
    begin with the activation. The backward pass then recomputes only activations, never a product.

    Args:
        path: the keys, indices or attributes that lead from the model's parameters to the stage's; empty if the stage
            owns all parameters.
        apply: `(stage parameters, inputs) -> outputs`; the first axis of inputs and outputs is the batch axis.
    """

    path: tuple[str | int, ...]
    apply: Callable[[Params, jax.Array], jax.Array]

    def own(self, params: Params) -> Params:
        """Return this stage's parameters."""
        for key in self.path:
            params = getattr(params, key) if isinstance(key, str) and not isinstance(params, Mapping) else params[key]
        return params


@remembers_call
def compose(stages: Sequence[Stage]) -> Callable[[Params, jax.Array], jax.Array]:
    """Return the function that applies the stages in sequence.

    Args:
        stages: from inputs to outputs.

    Returns:
        `(params, inputs) -> outputs`.
    """

    def apply(params: Params, inputs: jax.Array) -> jax.Array:
        for stage in stages:
            inputs = stage.apply(stage.own(params), inputs)
        return inputs

    return apply


class ModelContext(NamedTuple):
    """The data that a model is built for: a few training samples, facts as in `Dataset`, and the scenario's seed.

    A model with a user-defined loss gets one batch of samples; other models get two samples. `is_binary()` says whether
    all targets are 0 or 1, and `read_tokenizer()` returns the data's `tokenizers.Tokenizer`, if any. `train_rows` has
    all training inputs and targets. `no_round_reason` says why a worker's round cannot be one call of the user's
    training code, and is None if such a call is possible. `is_divided` says whether workers or micro-batches share a
    step. `inherited` is the metadata of the initial weights. With data at sites, a model must be tried only on the
    made-up samples from `first_trial_id` on.
    """

    inputs: Any
    targets: Any
    num_outputs: int
    has_images: bool = False
    seed: int = 0
    reader: TorchSampleReader | None = None
    drop_last: bool = False
    is_binary: Callable[[], bool] = bool
    class_names: tuple[str, ...] = ()
    tokenizer: str | None = None
    read_tokenizer: Callable[[], Any] = lambda: None
    pixel_moments: tuple[Any, Any] = (0.0, 1.0)
    has_masks: bool = False
    ignores_template: bool = False
    train_rows: tuple[Any, Any] = (None, None)
    no_round_reason: str | None = "the model is used without a strategy"
    answer_length: float = 1.0
    is_divided: bool = False
    stop_tokens: tuple[int, ...] = ()
    target_scale: ColumnScale | None = None
    inherited: ModelMetadata = ModelMetadata()
    first_trial_id: int = 0
    input_scale: ColumnScale | None = None

    @property
    def has_batches(self) -> bool:
        """As in `Dataset`."""
        return self.reader is not None and self.reader.redraw is None


class PretrainedVocabulary(NamedTuple):
    """A checkpoint's name or folder, and its number of tokens."""

    checkpoint: str
    size: int


class UserLoss(NamedTuple):
    """A loss that the user's PyTorch code computes from whole batches.

    Attributes:
        goals: the names of the other metrics, each with `max` or `min`.
        rows: the batch size.
        scores: `(params, inputs, targets, number of samples) -> values`: for `loss` and each further name, the value of
            each row's batch in an evaluation. Only streams have more rows than samples.
        needs_full_batches: whether the loss fails on batches smaller than `rows`.
        is_whole: whether the user's `evaluate` computes the values, from a whole split at once.
        has_loss: whether `loss` is among the values.
        is_personal: whether the user's `evaluate` takes a worker. `params` then also has `ScoredClient.as_inputs`.
    """

    goals: Mapping[str, Any]
    rows: int
    scores: Callable[[Params, Any, Any, int], dict[str, Any]]
    needs_full_batches: bool = False
    is_whole: bool = False
    has_loss: bool = True
    is_personal: bool = False


class ScoredClient(NamedTuple):
    """The client that a personal `UserLoss` scores; `state` and `broadcast` are vectors of bytes."""

    rank: int
    world_size: int
    state: Any
    broadcast: Any

    def as_inputs(self) -> dict[str, Any]:
        """Return the fields under keys that no parameter has."""
        return {f".{name}": value for name, value in self._asdict().items()}


class RoundContext(NamedTuple):
    """The settings of one round of one worker.

    Attributes:
        rank: the worker.
        world_size: the number of workers.
        round: the round's number, from 1.
        serial: a number that differs in each of this worker's rounds and selects the random numbers.
        is_fresh: whether each round has a new optimizer, whose schedule counts rounds.
        num_samples: the size of the worker's data; 0 for a stream without a length.
        total_samples: the size of all workers' data, or 0.
        step: the steps that the schedule has counted before.
        learning_rate: the scenario's learning rate at the next step.
        clip_norm: the scenario's `clip_norm`, for the user's optimizer.
    """

    rank: int
    world_size: int
    round: int
    serial: int
    is_fresh: bool = False
    num_samples: int = 0
    total_samples: int = 0
    step: int = 0
    learning_rate: float = 0.0
    clip_norm: float | None = None


class RoundReport(NamedTuple):
    """The batches consumed by a round, as runs of `(size, number)`, and the returned metrics."""

    taken: list[tuple[int, int]]
    values: dict[str, float]


class UserRound(NamedTuple):
    """A worker's whole round, computed by the user's PyTorch code.

    Attributes:
        begin: announces the next call of `end`, with the same arguments; that call may then run in the background.
        end: `(params, state, [ids, ...], RoundContext, broadcast) -> (params, state, report, result)`. The state is a
            vector of bytes, at first empty, and the report is a `RoundReport` in MessagePack. The broadcast comes from
            a `ServerRule`, and the result goes to it; both are bytes too, and None without a rule.
        is_optimizer: whether the code is only an optimizer: the round then takes each batch once, and the state is the
            optimizer's.
    """

    begin: Callable[..., None]
    end: Callable[..., tuple[Params, Any, Any, Any]]
    is_optimizer: bool


class ClientReply(NamedTuple):
    """A client's reply to a `ServerRule`; the client has begun with the shared parameters `received`.

    `result` has the bytes from a `UserRound`, or else the training loss.
    """

    rank: int
    samples: int
    steps: int
    staleness: int
    update: Params
    result: Any
    received: Params


class ServerContext(NamedTuple):
    """The settings of one step of a server; `learning_rate` is that of the clients."""

    round: int
    world_size: int
    total_samples: int
    learning_rate: float


class ServerStep(NamedTuple):
    """A server before or after a step: its shared parameters, and vectors of bytes.

    `metrics` is in MessagePack. `has_read_updates` says whether the step has looked at the update of any reply.
    """

    params: Params
    state: Any
    broadcast: Any
    metrics: Any = None
    has_read_updates: Any = None


ServerRule = Callable[[ServerStep, Sequence[ClientReply], ServerContext], ServerStep]
"""A federated server's step, computed by the user's PyTorch code."""


class DirectCalls(NamedTuple):
    """Calls of a PyTorch model on plain arrays, without jax; the seeds come from `torch_seed`.

    Attributes:
        gradient: `(params, ids, seed) -> (loss, gradient)` of `Model.train_loss`.
        steps: `(params, momenta, ids, seeds, learning_rate, SgdSettings) -> (losses, params, momenta)`, one step for
            each row of `ids`. The parameters are float32, and the momenta are a list ordered by parameter name.
    """

    gradient: Callable[..., tuple[Any, Params]]
    steps: Callable[..., tuple[Any, Params, list[Any]]]


@dataclass(frozen=True, eq=False)
class PreparedModelInfo:
    """The additions to a model that has initial weights or frozen parameters, or that PyTorch computes.

    Args:
        num_trained: the number of trained parameters, adapters included.
        num_frozen: the number of frozen parameters.
        notes: notes for the user about the weights, one line each.
        writers: by format, `(params, path)` saves the model, which cannot be trained afterwards.
        held: the frozen arrays, if jax computes with them.
        is_opaque: whether jax sees only callbacks, and so cannot count or merge the operations.
        mean_loss: `(params, inputs, targets, ids, key) -> (loss, state)`, a faster way to the training loss than
            through the outputs; the arguments are as in `Model.train_loss`.
        module: `(params) -> module`, the PyTorch module with these parameters; the model cannot be trained afterwards.
        own_loss: the user's loss; the model then has no outputs.
        host: the executor that computes the model outside jax.
        work: `() -> multiplications` of each trained parameter by name, in the order of the forward pass, if jax cannot
            count them.
        frozen: `() -> arrays`, the frozen parameters and the constant buffers by name, which a run does not save.
        token_scores: `(params, inputs, targets) -> (losses, hits)` of each target that is not -1, in the targets'
            shape; needs less memory than computing the outputs.
        direct: quicker ways to the results of `mean_loss`, if PyTorch can read the samples itself.
        multiplications: `() -> number` of a forward pass on one sample, with the frozen parameters.
        own_round: the user's code for a worker's local steps, which then replaces gradients and the optimizer.
        optimizer: `(learning_rate) -> (optimizer, scheduler, names by id)`, the user's PyTorch objects, which replace
            the scenario's optimizer.
        classes: the data's classes in the order of the saved model's outputs, if the model defines an order.
        formats_with_units: the formats whose models undo the scale of the data's target.
        server_rule: the user's code that replaces a federated server's mean.
        optional_parameters: `() -> names` of the trained parameters that may get no gradient in a step.
        takes_integers: `() -> whether` the module would also run on integer inputs.
        reads_state: whether PyTorch's training may read the state, which is then more than running means.
        origins: the initial values of large integer buffers, by the names of the state arrays that have their changes.
        gets_channels_first: whether the module gets images as `(samples, channels, height, width)`.
        gives_probabilities: whether a classifier's module returns probabilities in evaluation, and no logits.
        vocabulary: the tokens of a checkpoint of `transformers` in the model, if there is one for texts.
    """

    num_trained: int
    num_frozen: int
    notes: tuple[str, ...]
    writers: Mapping[str, Callable[[Params, Path], None]]
    held: HeldArrays | None = None
    is_opaque: bool = False
    mean_loss: Callable[..., tuple[jax.Array, Any]] | None = None
    module: Callable[[Params], Any] | None = None
    own_loss: UserLoss | None = None
    host: HostExecutor | None = None
    work: Callable[[], Mapping[str, int]] | None = None
    multiplications: Callable[[], float] | None = None
    frozen: Callable[[], Mapping[str, Any]] = dict
    token_scores: Callable[[Params, jax.Array, jax.Array], tuple[jax.Array, jax.Array]] | None = None
    direct: DirectCalls | None = None
    own_round: UserRound | None = None
    optimizer: Callable[[float], tuple[Any, Any, Mapping[int, str]]] | None = None
    classes: tuple[str, ...] = ()
    formats_with_units: tuple[str, ...] = ()
    server_rule: ServerRule | None = None
    optional_parameters: Callable[[], list[str]] = list
    reads_state: bool = False
    origins: Mapping[str, Any] = field(default_factory=dict)
    gets_channels_first: bool = False
    gives_probabilities: bool = False
    vocabulary: PretrainedVocabulary | None = None
    takes_integers: Callable[[], bool] | None = None


@dataclass(frozen=True, kw_only=True)
class Facts:
    """Optional properties that a model declares about itself.

    Args:
        expected_loss: `(params) -> loss`, the limit of the mean loss over infinitely many samples, if known. An
            evaluation uses it when there are too many samples to process.
        least_values: a lower bound on the number of parameters, whatever the shape of the data.
        has_values: whether the model can be trained; if not, the model has only shapes, and only timing can be
            simulated.
        is_language: whether the loss is the mean over tokens [nat], so that `exp(loss)` is the perplexity.
        state_batches: the number of batches used to recompute the state; enough for the initial running means to decay.
        targets: the kind of targets, for a model that accepts inputs of any shape. None if compatibility depends on the
            data; `psgdsim check` then loads the data.
        min_loss: `(inputs, targets) -> loss`, the lowest mean loss on these samples, if known; for a model with
            `expected_loss`, the minimum of the expected loss.
        translate: `(arrays, shapes, folder) -> arrays`, converts the arrays of a `weights` file that another library
            wrote to the model's names and shapes.
        has_own_loss: whether the model will have a `UserLoss`, whose metrics are known only once the model is built for
            the data.
        layout: the output axis of each array, if not the last axis, and which arrays are embeddings.
        classifies_texts: whether the model processes each token of a sample, as a language model does, to predict one
            class.
        blocks: the number and the width of the transformer blocks, from which the cost of attention follows.
        of_optimizer: the keys of the scenario's `optimizer` that the user's training code uses; None if there is no
            such code.
        active_parameters: the number of parameters that each token uses, if not all.
        count_terms: `(batch) -> number` of the terms in the mean of the user's loss, if the user counts them.
        frozen_dtype: the type in which a device holds the frozen parameters, if not that of the trained ones.
        takes_arrays: whether the model gets the arrays of the argument `data=` unchanged, as a user's module does.
    """

    expected_loss: Callable[[Params], jax.Array] | None = None
    least_values: int = 0
    has_values: bool = True
    is_language: bool = False
    state_batches: int = 1000
    targets: Literal["classes", "numbers", "none"] | None = None
    min_loss: Callable[[Any, Any], float] | None = None
    translate: Translate | None = None
    has_own_loss: bool = False
    layout: Layout = field(default_factory=Layout)
    classifies_texts: bool = False
    blocks: tuple[int, int] | None = None
    of_optimizer: tuple[str, ...] | None = None
    active_parameters: int | None = None
    count_terms: Callable[[Any], Any] | None = None
    frozen_dtype: str | None = None
    takes_arrays: bool = False


@dataclass(frozen=True, kw_only=True)
class Setup:
    """The settings that psgdsim adds to a model, from the scenario and the data.

    Args:
        augment: the data's `Dataset.augment`, which changes each training batch.
        redraw: the data's `TorchSampleReader.redraw`.
        tuning: the scenario's `weights`, `trainable` and `lora`.
        sources: for each name in the scenario, a function that finds the files that the model reads.
        prepare: builds a model whose functions exist only once the data is known.
        prepared: the result of applying `tuning` or `prepare`.
        notes: the training flags that psgdsim has guessed, one line each.
        warnings: the signs that psgdsim has missed a training flag, one line each.
        refusals: the reasons why a new run must not train the model; a stored run's model can still be exported.
        as_classifier: `(num_tokens) -> model`, replaces a language model for texts with one class each.
        as_regressor: `() -> model`, replaces a user's module without `predict` for data with numbers to predict.
        has_fixed_outputs: whether a user's module is created without the data's number of outputs, and so states it.
        has_masks: as in `Dataset`.
        batch_weight: `(ids) -> factor` on a training batch's gradient, by which blocks of unequal sizes count.
        personal: the local parameters with which each client begins, by rank, if they differ from the model's.
        rescores_state: whether evaluations recompute the state although it is sent, as for any other strategy.
    """

    augment: Callable[[jax.Array, jax.Array, jax.Array], jax.Array] | None = None
    redraw: Callable[[jax.Array, jax.Array], Any] | None = None
    tuning: Tuning = field(default_factory=Tuning)
    sources: Mapping[str, Callable[[], Sequence[Path]]] = field(default_factory=dict, hash=False)
    prepare: Callable[[Model, ModelContext], Model] | None = None
    prepared: PreparedModelInfo | None = None
    notes: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    refusals: tuple[str, ...] = ()
    as_classifier: Callable[[int], Model] | None = None
    as_regressor: Callable[[], Model] | None = None
    has_fixed_outputs: bool = False
    personal: PersonalParams = field(default_factory=dict, compare=False)
    rescores_state: bool = False
    has_masks: bool = False
    batch_weight: Callable[[jax.Array], jax.Array] | None = None

    @property
    def origins(self) -> Mapping[str, Any]:
        """As in `PreparedModelInfo`."""
        return {} if self.prepared is None else self.prepared.origins


@dataclass(frozen=True)
class Model:
    """A model; every function is pure and can be jitted.

    The parameters may be any pytree, including an equinox module. Codecs, strategies and `params.npz` see such an
    object as a dict of its arrays, and anything else in it is constant. Arrays keep their dtypes in messages.

    Args:
        init: `(key, input_shape, num_outputs) -> params`, any pytree of floats. `input_shape` is the shape of one
            sample; `num_outputs` is the number of classes, or the width of a regression target.
        apply: `(params, inputs) -> outputs`; `inputs` has shape `(samples, *input_shape)`.
        loss: `(outputs, targets) -> losses` of shape `(samples,)`; a block's loss is their mean.
        is_correct: `(outputs, targets) -> bools` of shape `(samples,)`, or the correct fraction of each sample; None if
            accuracy does not apply.
        stages: the parts that make up `apply` (see `compose`); each parameter belongs to exactly one stage. Empty for a
            model with a single stage.
        noisy_apply: `(params, inputs, key) -> outputs`, replaces `apply` in training if the model needs random numbers,
            as for dropout. Such a model has no stages.
        stateful_apply: `(params, inputs, key) -> (outputs, state)`, replaces `apply` in training if the model has
            state, such as the running means of batch normalisation. The parameters are then a dict with the state under
            `"state"`, and the model has no stages.
        state: how the state is handled. `recomputed`: neither kept nor sent, but recomputed for each evaluation
            from training samples. `shared`: sent with the parameters and averaged whenever the strategy averages.
            `auto`: evaluations recompute running means under every strategy; the state is also sent if the strategy
            averages it (`Models.averages_state`). If `local_parameters` names some of the state, nothing is
            recomputed: clients keep the named arrays, and with a codec send the others uncoded, as `separate` does.
        facts: the model's declared properties; see `Facts`.
        setup: set by psgdsim.
    """

    init: Callable[[jax.Array, tuple[int, ...], int], Params]
    apply: Callable[[Params, jax.Array], jax.Array]
    loss: Callable[[jax.Array, jax.Array], jax.Array]
    is_correct: Callable[[jax.Array, jax.Array], jax.Array] | None = None
    stages: tuple[Stage, ...] = ()
    _: KW_ONLY
    noisy_apply: Callable[[Params, jax.Array, jax.Array], jax.Array] | None = None
    stateful_apply: Callable[[Params, jax.Array, jax.Array], tuple[jax.Array, Any]] | None = None
    state: StateMode = "auto"
    facts: Facts = Facts()
    setup: Setup = Setup()

    def __post_init__(self) -> None:
        check_groups(self)
        if self.state not in get_args(StateMode):
            raise ValueError(f"state: unknown value {self.state!r}; {name_hint(self.state, get_args(StateMode))}")

    @property
    def has_shared_state(self) -> bool:
        """Whether the parameters that strategies see include the model's state."""
        return self.stateful_apply is not None and self.state in ("shared", "separate")

    @property
    def recomputes_state(self) -> bool:
        """Whether evaluations and exports recompute the model's state from training samples."""
        return self.stateful_apply is not None and (self.setup.rescores_state or not self.has_shared_state)

    @property
    def is_random(self) -> bool:
        """Whether training draws random numbers, for dropout or augmentation."""
        return self.noisy_apply is not None or self.setup.augment is not None or self.setup.redraw is not None

    @property
    def layout(self) -> Layout:
        """The layout that codecs, optimizers and adapters use."""
        return self.facts.layout

    @property
    def held(self) -> HeldArrays | None:
        """The frozen arrays, which `cached_jit` passes to the model's compiled functions."""
        return None if self.setup.prepared is None else self.setup.prepared.held

    @property
    def is_opaque(self) -> bool:
        """Whether another library than jax computes the model."""
        return self.setup.prepared is not None and self.setup.prepared.is_opaque

    @property
    def own_loss(self) -> UserLoss | None:
        """The user's loss, once the model is built for its data."""
        return None if self.setup.prepared is None else self.setup.prepared.own_loss

    @property
    def direct(self) -> DirectCalls | None:
        """The PyTorch calls that bypass jax, once the model is built for the data."""
        return None if self.setup.prepared is None else self.setup.prepared.direct

    @property
    def own_round(self) -> UserRound | None:
        """The user's code for a worker's local steps, once the model is built for the data and strategy."""
        return None if self.setup.prepared is None else self.setup.prepared.own_round

    @property
    def server_rule(self) -> ServerRule | None:
        """The user's code for a federated server's step, once the model is built for its data."""
        return None if self.setup.prepared is None else self.setup.prepared.server_rule

    @property
    def scores_clients(self) -> bool:
        """Whether the user's evaluation is of one client at a time, once the model is built for its data."""
        return self.own_loss is not None and self.own_loss.is_personal

    @property
    def host(self) -> HostExecutor | None:
        """The executor that computes the model outside jax, once the model is built for its data."""
        return None if self.setup.prepared is None else self.setup.prepared.host

    @property
    def has_accuracy(self) -> bool:
        """Whether evaluations report `test_accuracy`, or may if the model is not yet built for its data."""
        if self.own_loss is not None:
            return "accuracy" in self.own_loss.goals
        return self.is_correct is not None or self.facts.has_own_loss

    def lines(self) -> list[str]:
        """Return the lines to print before the first step."""
        prepared = self.setup.prepared
        notes = self.setup.notes if prepared is None else (*self.setup.notes, *prepared.notes)
        lines: list[str] = [note.prefixed("model: ") for note in with_code("model-guess", notes)]
        if prepared is not None and prepared.num_frozen:
            trained, total = prepared.num_trained, prepared.num_trained + prepared.num_frozen
            lines.append(f"model: {trained:,} of {total:,} parameters are trained ({100 * trained / total:.3g} %)")
        if self.setup.rescores_state:
            lines.append("model: scores use BatchNorm statistics that are recomputed; `state: shared` keeps training's")
        return lines

    def train_loss(
        self, params: Params, inputs: jax.Array, targets: jax.Array, ids: jax.Array, draw: Any = None
    ) -> jax.Array:
        """Return the mean training loss of a batch.

        The gradient with respect to a shared state is the current state minus the next one, so averaging gradients also
        averages the changes of the state.

        Args:
            params: the parameters, as converted by `plain`.
            inputs: `(samples, *input_shape)`; None to draw the inputs with `Setup.redraw`.
            targets: the targets of the samples; likewise.
            ids: the sample ids, `(samples,)`.
            draw: as in `batch_key`.
        """
        from jax.lax import stop_gradient

        mean_loss = None if self.setup.prepared is None else self.setup.prepared.mean_loss
        if mean_loss is None or self.setup.augment is not None:
            inputs, targets = self._transform_batch(inputs, targets, ids, draw)
        if self.stateful_apply is None and mean_loss is None:
            return self.weighted(self.loss(self.train_outputs(params, inputs, ids, draw), targets).mean(), ids)
        before = stop_gradient(split_state(params)[1])
        loss, after = (mean_loss or self._mean_loss)({**params, **before}, inputs, targets, ids, batch_key(ids, draw))
        zeros = [((params[name] - old) * stop_gradient(old - after[name])).sum() for name, old in before.items()]
        return self.weighted(loss, ids) + sum(zeros)

    def weighted(self, loss: jax.Array, ids: jax.Array) -> jax.Array:
        """Return a batch's loss with the same value, whose gradient has the factor `Setup.batch_weight`."""
        if self.setup.batch_weight is None:
            return loss
        scaled = self.setup.batch_weight(ids).astype(loss.dtype) * loss
        # An infinite loss stays infinite.
        zero = jnp.where(jnp.isfinite(scaled), scaled - jax.lax.stop_gradient(scaled), scaled)
        return jax.lax.stop_gradient(loss) + zero

    def share_of_loss(self, targets: Any, some: jax.Array, whole: jax.Array) -> Any:
        """Return the weight of the samples `some` in the loss of the batch `whole`; both are sample ids."""
        if not self.setup.has_masks:
            return len(some) / len(whole)
        return (targets[some] >= 0).sum() / (targets[whole] >= 0).sum()

    def _transform_batch(self, inputs: Any, targets: Any, ids: jax.Array, draw: Any) -> tuple[jax.Array, jax.Array]:
        """Apply the random transforms to a training batch."""
        redraw, augment = self.setup.redraw, self.setup.augment
        if redraw is not None and (inputs is None or targets is None):
            drawn = redraw(ids, jax.random.fold_in(batch_key(ids, draw), _AUGMENTATION_SALT + 1))
            inputs, targets = (new if old is None else old for old, new in zip((inputs, targets), drawn, strict=True))
        if augment is not None:
            inputs = augment(inputs, ids, jax.random.fold_in(batch_key(ids, draw), _AUGMENTATION_SALT))
        return inputs, targets

    def _mean_loss(
        self, params: Params, inputs: jax.Array, targets: jax.Array, _ids: jax.Array, key: jax.Array
    ) -> tuple[jax.Array, Any]:
        assert self.stateful_apply is not None
        outputs, state = self.stateful_apply(params, inputs, key)
        return self.loss(outputs, targets).mean(), state

    def train_outputs(self, params: Params, inputs: jax.Array, ids: jax.Array, draw: Any = None) -> jax.Array:
        """Return the outputs for a batch in training mode.

        Random numbers are derived from the sample ids and `draw`, so all ranks that compute a block get the same bits.

        Args:
            params: the model's parameters.
            inputs: `(samples, *input_shape)`.
            ids: the sample ids, `(samples,)`.
            draw: as in `batch_key`.
        """
        if self.noisy_apply is None:
            return self.apply(params, inputs)
        return self.noisy_apply(params, inputs, batch_key(ids, draw))


def split_state(arrays: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Split named arrays into trainable parameters and model state."""
    state = {name: array for name, array in arrays.items() if name.partition("/")[0] == STATE_KEY}
    return {name: array for name, array in arrays.items() if name not in state}, state


def batch_key(ids: jax.Array, draw: Any = None) -> jax.Array:
    """Derive a random key from sample ids and their order.

    Args:
        ids: the sample ids.
        draw: an integer that differs each time the same samples are used (see `Task.draws`), or None.
    """
    places = jnp.arange(1, 2 * len(ids), 2, dtype=jnp.uint32)
    key = jax.random.key(jnp.sum((ids.astype(jnp.uint32) + 1) * places * jnp.uint32(0x9E3779B1), dtype=jnp.uint32))
    return key if draw is None else jax.random.fold_in(key, draw)


def torch_seed(key: jax.Array) -> jax.Array:
    """Return PyTorch's seed; the key's own bits serve, because drawing a number takes long to compile."""
    return (jax.random.key_data(key).sum() >> 1).astype(jnp.int32)


def with_tuning(
    model: Model,
    weights: DataPath | None = None,
    trainable: Patterns | None = None,
    lora: Lora | None = None,
) -> Model:
    """Record the keys common to all models, to be applied when the model is built for the data.

    Args:
        model: the product of a factory.
        weights: the initial weights: a run folder, an `.npz`, safetensors or PyTorch file, `hf://OWNER/MODEL`, or
            `zeros`; null for the model's own. A folder of safetensors files works too.
        trainable: patterns of the parameters to train, such as `[layers.2, "*.bias"]`; all others are frozen.
        lora: low-rank adapters to train, such as `{rank: 8, alpha: 16, targets: [attention]}`; all parameters that
            `trainable` does not name are then frozen.
    """
    tuning = Tuning(weights, trainable, lora)
    if tuning == Tuning():
        return model
    if weights is not None and not model.facts.has_values:
        raise ValueError("weights: expected none for a model without values")
    sources = {} if weights in (None, ZEROS) else {str(weights): lambda: defining_files(str(weights))}
    least_values = 0 if tuning.freezes else model.facts.least_values
    return replace(
        model,
        setup=replace(model.setup, tuning=tuning, sources={**model.setup.sources, **sources}),
        facts=replace(model.facts, least_values=least_values, targets=None),
    )


models = PartRegistry("model", product=Model, finish=with_tuning, names=NAMES)
register_model = models.register
