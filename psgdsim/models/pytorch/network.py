"""A PyTorch module as functions of named tensors; frozen parameters never leave the module."""

from __future__ import annotations

import contextlib
import functools
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from psgdsim.base import rng
from psgdsim.base.arrays.tensors import to_numpy
from psgdsim.base.errors import PsgdsimError
from psgdsim.base.lazy import np
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.models import weights
from psgdsim.models.base import STATE_KEY, ModelContext
from psgdsim.models.pytorch import devices, masks, probabilities
from psgdsim.models.pytorch.mutations import MutationWatcher, changed_in_training
from psgdsim.models.pytorch.tensors import Tensor, Tensors, cast_like, channels_first, to_tensor, torch
from psgdsim.models.pytorch.worker import RoundFn
from psgdsim.models.tuning import Lora, Tuning, dotted_name, format_names, match_patterns

_RANDOM_FACTORS: Final = (".lora_a", ".lora_A.weight", ".lora_embedding_B")
"""The randomly initialized factor of an adapter; in peft's embedding adapters, that factor is B."""

_LARGE_COUNT: Final = 2**20
"""An integer buffer that starts below this has room for 15 million steps in float32."""

_CHANGE_SUFFIX: Final = ".+"
"""Ends the name of a state array that is the change of a buffer; see `TorchNetwork.origins`."""


class TorchNetwork:
    """A module with named arrays, for use within `torch_scope`.

    Args:
        module: any `torch.nn.Module`; this object takes ownership.
        problem: the data that the module is built for.
        device: as in `from_torch`.
        changing: patterns of further buffers and frozen parameters that training changes.

    Attributes:
        requested_device: the argument `device`; a model that is only checked is on the CPU instead.
        parameters: all parameters, adapters included; a tied parameter appears under its first name.
        state: the buffers and frozen parameters that training changes, such as running means, named as in a
            model's parameters.
        output_shape: the shape of one sample's outputs.
        has_unit_outputs: whether the first outputs were all from 0 to 1.
        probability_modes: the values of `is_training` with which a classifier returns probabilities.
        loss_fn: `(outputs, targets) -> mean loss`, if PyTorch computes the loss.
        notes: notes for the user, one line each.
        warnings: the signs that the module is not computed as meant.
        refusals: as in `Setup`.
        origins: the initial values of large integer buffers, by their names in `state`. The state is float32, in which
            a large count would stand still, so it has only the change since then.
        round_fn: the user's code for a worker's local steps, if the steps run as one call.
        original_data: within `use_tensors`, the original data of the replaced tensors.
        not_repeatable_message: the message for the user if two equal calls differ.
        must_repeat: whether such a difference is an error.
        classes: as in `PreparedModelInfo`.
        formats_with_units: likewise.
    """

    not_repeatable_message = (
        "two calls with the same parameters, samples and seed differ, so the run cannot be repeated and uses one "
        "core. Keep state in buffers, and draw from the global generators of torch, numpy or random"
    )
    must_repeat = False
    has_unit_outputs = False
    probability_modes: tuple[bool, ...] = ()
    classes: tuple[str, ...] = ()
    formats_with_units: tuple[str, ...] = ()

    def __init__(self, module: Any, problem: ModelContext, device: Any = None, changing: Sequence[str] = ()) -> None:
        self.requested_device = device
        self.device = devices.choose_device(device, module)
        self.module, self.problem = module.to(self.device), problem
        module.zero_grad()
        self.notes: list[str] = []
        self.warnings: list[str] = []
        self.refusals: list[str] = []
        self.origins: Tensors = {}
        self.loss_fn: Any = None
        self.round_fn: RoundFn | None = None
        self.original_data: Tensors = {}
        self._mode: bool | None = None
        self.output_shape: tuple[int, ...] = ()
        self._dtype = next((param.dtype for param in module.parameters() if param.is_floating_point()), torch.float32)
        self.inspect_outputs()  # first of all, because lazy modules get their parameters in their first call
        self.parameters: Tensors = dict(module.named_parameters())
        first = {id(parameter): name for name, parameter in self.parameters.items()}
        self._tied = {name: first[id(param)] for name, param in module.named_parameters(remove_duplicate=False)}
        # Adapters rename what they wrap, so owners are looked up before any is added.
        self._owners = {
            name: self._locate_attribute(name)
            for name in (*self._tied, *dict(module.named_buffers(remove_duplicate=False)))
        }
        self._state_dict_names = [name for name in module.state_dict() if name in self._owners]
        changed = changed_in_training(module, lambda: self.probe(is_training=True))
        changed += match_patterns("state", changing, [*self.parameters, *dict(module.named_buffers())])
        self.state = [f"{STATE_KEY}/{name}" for name in dict.fromkeys(changed)]
        self._adapters: list[tuple[Tensor, Any]] = []
        self._adapted_matrices: list[tuple[Any, str]] = []
        self.loaded: list[str] = []

    # --- what subclasses change -------------------------------------------------------------------------------

    def inspect_outputs(self) -> None:
        """Run the module once to find the output shape."""
        with torch.no_grad():
            outputs = self.probe(is_training=False)
        self.output_shape = tuple(outputs.shape[1:])
        self.has_unit_outputs = not outputs.is_meta and bool(((outputs >= 0) & (outputs <= 1)).all())

    def probe(self, *, is_training: bool) -> Tensor:
        """Make a forward pass on the problem's samples."""
        return self.outputs(to_tensor(self.problem.inputs), is_training=is_training)

    def probe_inputs(self, inputs: Tensor) -> Tensor:
        """Make a training pass on other inputs, of the shape of the problem's."""
        return self.outputs(inputs, is_training=True)

    def trial_pass(self, number: int) -> Tensor:
        """Make a training pass, on other samples than `probe` unless `number` is 0 or the samples stay at sites."""
        if not number or self.problem.first_trial_id:
            return self.probe(is_training=True)
        ids = self.trial_ids(number)
        return self.outputs(to_tensor(self.problem.train_rows[0][ids]), is_training=True)

    def trial_ids(self, number: int) -> np.ndarray:
        """Return as many training samples as the problem has, and others for each number."""
        generator = rng.stream(0, "trial", number)
        return generator.integers(len(self.problem.train_rows[0]), size=len(self.problem.inputs))

    def loss(self, inputs: Tensor | None, targets: Tensor | None, ids: Tensor | None) -> Tensor:
        """Return the mean training loss of a batch; the arguments are as in `Model.train_loss`."""
        if inputs is None or targets is None:
            assert self.problem.reader is not None
            drawn = self.problem.reader.read(to_numpy(ids))
            inputs, targets = (to_tensor(b) if a is None else a for a, b in zip((inputs, targets), drawn, strict=True))
        if not self.problem.has_masks:
            return self.batch_loss([inputs, targets])
        mask = targets >= 0
        logits = masks.masked_logits(self, inputs, mask, is_training=True)
        loss = self.add_auxiliary_loss(self.loss_fn(logits, targets[mask].to(self.device)))
        return masks.scale_gradient(loss, len(logits) / (len(targets) * self.problem.answer_length))

    def batch_loss(self, batch: list[Tensor]) -> Tensor:
        """Return the mean training loss of one of `stacked_batches`."""
        inputs, targets = batch
        return self.add_auxiliary_loss(self.loss_fn(self.outputs(inputs, is_training=True), targets.to(self.device)))

    def stacked_batches(self, inputs: Tensor | None, targets: Tensor | None, ids: Tensor) -> list[Tensor]:
        """Return the batches of several ranks, given the arguments of `loss` with a first axis of ranks."""
        if inputs is not None and targets is not None:
            return [inputs, targets]
        assert self.problem.reader is not None
        return [to_tensor(rows).unflatten(0, ids.shape) for rows in self.problem.reader.read(to_numpy(ids).ravel())]

    def user_functions(self) -> list[Any]:
        """Return the user's code that a gradient calls, besides the module."""
        return []

    def add_auxiliary_loss(self, loss: Tensor) -> Tensor:
        """Add the loss terms that the module computed in the last forward pass."""
        return loss

    def round_batch(self, ids: np.ndarray) -> Any:
        """Return the batch that `round_fn` gets for the training samples `ids`."""
        return ids

    def forward(self, inputs: Tensor) -> Any:
        """Call the module on a batch in psgdsim's layout."""
        inputs = inputs.clamp(min=0) if self.problem.has_masks and inputs.ndim == 2 else inputs
        return self.module(channels_first(inputs) if self.problem.has_images else inputs)

    def add_adapters(self, lora: Lora) -> Tensors:
        """Add LoRA adapters, and return their parameters; unlike a hook, a parametrization is never bypassed."""
        lora.refuse_dropout()
        matrices = [name for name, first in self._tied.items() if self.parameters[first].ndim >= 2]
        kinds = torch.nn.Linear, torch.nn.MultiheadAttention
        linear = [name for name in matrices if isinstance(self._owners[name][0], kinds)]
        added: Tensors = {}
        for name in dict.fromkeys(map(self._tied.get, lora.select_targets(matrices, linear))):
            weight = self.parameters[str(name)]
            adapter = _adapter_class()(weight, lora).to(self.device)
            for owner, attribute in {self._owners[alias] for alias, first in self._tied.items() if first == name}:
                torch.nn.utils.parametrize.register_parametrization(owner, attribute, adapter)
                self._adapted_matrices.append((owner, attribute))
            self._adapters.append((weight, adapter))
            added |= dict(adapter.named_parameters(prefix=name))
        return added

    def merge_adapters(self) -> None:
        """Merge the adapters into the target matrices, and remove the adapters."""
        for weight, adapter in self._adapters:
            weight.data = adapter(weight).detach()
            adapter.lora_b.data.zero_()
        for owner, attribute in self._adapted_matrices:
            torch.nn.utils.parametrize.remove_parametrizations(owner, attribute, leave_parametrized=False)
        self._adapters, self._adapted_matrices = [], []

    def optional_weights(self) -> list[str]:
        """Return the parameters that a `weights` file need not have."""
        return []

    def translate(self, arrays: dict[str, Any], _shapes: weights.Shapes, _folder: Path) -> dict[str, Any]:
        """Map the array names of a `state_dict` or of a run to this network's names."""
        names = {dotted_name(name): name.partition("/")[2] for name in self.state} | self._tied
        for name, first in self._tied.items():
            if name != first and {name, first} <= arrays.keys() and not np.array_equal(arrays[name], arrays[first]):
                raise ValueError(f"expected {name} to equal {first}, to which the model ties it")
        return {names.get(name, name): array for name, array in arrays.items()}

    def writers(self) -> dict[str, Callable[[Path], None]]:
        """Return a function for each format that the module can be saved in."""
        return {"safetensors": self._save_state_dict}

    # --- weights ----------------------------------------------------------------------------------------------

    def tune(self, tuning: Tuning) -> None:
        """Apply a scenario's tuning keys; by default, `requires_grad` selects the trained parameters."""
        named = [self._tied[name] for name in match_patterns("trainable", tuning.trainable or (), self._tied)]
        if tuning.weights == weights.ZEROS:
            self.assign({name: np.zeros(param.shape, np.float32) for name, param in self.parameters.items()})
        adapters = {} if tuning.lora is None else self.add_adapters(tuning.lora)
        self.parameters |= adapters
        if tuning.freezes:
            for name, parameter in self.parameters.items():
                is_fixed = tuning.lora is not None and tuning.lora.freeze_a and name.endswith(_RANDOM_FACTORS)
                parameter.requires_grad_((name in adapters and not is_fixed) or name in named)
        self.state = [name for name in self.state if name.partition("/")[2] not in self.trained]
        if tuning.weights not in (None, weights.ZEROS):
            frozen = self.parameters.keys() - self.trained  # a module may have loaded them itself
            self._load_weights(tuning, [*named, *adapters, *frozen, *self.optional_weights()])
        self.state = [self._count_from_origin(name) for name in self.state]

    def _count_from_origin(self, name: str) -> str:
        """Keep the origin of a large integer buffer, and return the buffer's name in `state`."""
        tensor = self.tensor(name)
        if tensor.dtype not in (torch.int32, torch.int64) or not (tensor.abs() >= _LARGE_COUNT).any():
            return name
        self.origins[name + _CHANGE_SUFFIX] = tensor.detach().clone()
        return name + _CHANGE_SUFFIX

    def _with_whole_counts(self, arrays: dict[str, Any], inherited: Mapping[str, Any]) -> dict[str, Any]:
        """Add the changes that a run has saved to the origins of their buffers."""
        whole = {name: array for name, array in arrays.items() if not name.endswith(_CHANGE_SUFFIX)}
        for name in arrays.keys() - whole.keys():
            buffer = name.removeprefix(f"{STATE_KEY}.").removesuffix(_CHANGE_SUFFIX)
            origin = whole.get(buffer, inherited.get(buffer, to_numpy(self.tensor(buffer))))
            whole[buffer] = origin + np.rint(arrays[name]).astype(np.int64)
        return whole

    def _load_weights(self, tuning: Tuning, optional: list[str]) -> None:
        state_names = (name.partition("/")[2] for name in self.state)
        buffers = [name for name in (*self._state_dict_names, *state_names) if name not in self._tied]
        shapes = {name: tuple(self.tensor(name).shape) for name in (*self.parameters, *buffers)}

        def translate(arrays: dict[str, Any], shapes: weights.Shapes, folder: Path) -> dict[str, Any]:
            return self.translate(self._with_whole_counts(arrays, tuning.inherited), shapes, folder)

        arrays, notes = weights.load(str(tuning.weights), shapes, [*optional, *buffers], translate, tuning.inherited)
        bases = set(self._tied.values()) - arrays.keys() - self.trained.keys() - set(self.optional_weights())
        if bases and any(".lora_" in name for name in arrays):
            self.warnings.append(
                Diagnostic(
                    "weights-mismatch",
                    f"weights: {tuning.weights} has adapters without the frozen {format_names(sorted(bases), 3)}; "
                    "unless the module loads these itself, give the folder of the run",
                )
            )
        self.assign(arrays)
        self.notes += notes

    def assign(self, arrays: Mapping[str, Any]) -> None:
        """Replace parameters and buffers permanently."""
        for name, array in arrays.items():
            self.tensor(name).data = self.to_module(name, to_tensor(array))
        self.loaded += arrays

    @functools.cached_property
    def trained(self) -> Tensors:
        """The parameters that are trained; fixed at the first access, so `tune` comes first."""
        return {name: parameter for name, parameter in self.parameters.items() if parameter.requires_grad}

    def tensor(self, name: str) -> Tensor:
        """Return a parameter or a buffer; a module may have replaced a buffer since the last call."""
        name = _module_name(name)
        name = self._tied.get(name, name)
        return self.parameters[name] if name in self.parameters else getattr(*self._owners[name])

    def to_module(self, name: str, value: Tensor) -> Tensor:
        """Return the value of a parameter or of a state array as the module holds it."""
        cast = cast_like(value, self.tensor(name))
        return self.origins[name] + cast if name in self.origins else cast

    def from_module(self, name: str) -> Tensor:
        """Return the module's tensor as the value of a parameter or of a state array."""
        tensor = self.tensor(name).detach()
        return tensor - self.origins[name] if name in self.origins else tensor

    @functools.cached_property
    def constants(self) -> list[str]:
        """The frozen parameters and the saved buffers that training does not change."""
        names = (*self.parameters, *(name for name in self._state_dict_names if name not in self._tied))
        changing = {id(self.tensor(name)) for name in (*self.trained, *self.state)}
        return [name for name in names if id(self.tensor(name)) not in changing]

    def frozen_arrays(self) -> dict[str, Any]:
        """Return the arrays that training does not change."""
        tensors = {name: self.tensor(name) for name in self.constants}
        tensors |= {_module_name(name): origin for name, origin in self.origins.items()}
        return {name: to_numpy(tensor) for name, tensor in tensors.items() if tensor.layout == torch.strided}

    def _save_state_dict(self, path: Path) -> None:
        self.merge_adapters()
        weights.save(path, {name: to_numpy(self.tensor(name).to_dense()) for name in self._state_dict_names})

    def _locate_attribute(self, name: str) -> tuple[Any, str]:
        path, _, attribute = name.rpartition(".")
        return self.module.get_submodule(path), attribute

    # --- computing --------------------------------------------------------------------------------------------

    def set_mode(self, *, is_training: bool) -> None:
        """Call `train` or `eval` when the mode changes, as a training loop does."""
        if not self._mode == self.module.training == is_training:
            self._mode = is_training
            self.module.train(is_training)

    def convert_batch(self, tensor: Tensor) -> Tensor:
        """Return a copy of a batch on the module's device: floats in the module's dtype, integers as int64."""
        return tensor.to(self.device, self._dtype if tensor.is_floating_point() else torch.int64, copy=True)

    def outputs(self, inputs: Tensor, *, is_training: bool) -> Tensor:
        """Return the outputs for a batch in psgdsim's layout."""
        self.set_mode(is_training=is_training)
        result = self.forward(self.convert_batch(inputs))
        outputs = getattr(result, "logits", result)
        if isinstance(outputs, torch.Tensor) and outputs.ndim == 0 and len(inputs) == 1:  # after `squeeze()`
            outputs = outputs[None]
        if not isinstance(outputs, torch.Tensor) or outputs.shape[:1] != inputs.shape[:1]:
            got = (
                f"shape {tuple(outputs.shape)}" if isinstance(outputs, torch.Tensor) else f"a {type(outputs).__name__}"
            )
            raise ValueError(
                f"expected the module to return one tensor with {len(inputs)} rows; got {got}; other modules need loss="
            )
        if self.problem.has_masks and outputs.ndim == 3 and outputs.shape[1] < self.problem.targets.shape[1]:
            outputs = torch.nn.functional.pad(outputs, (0, 0, 0, self.problem.targets.shape[1] - outputs.shape[1]))
        outputs = (outputs[:, None] if outputs.ndim == 1 else outputs).float()
        return probabilities.to_logits(outputs) if is_training in self.probability_modes else outputs

    def gradient(self, loss: Tensor) -> Tensors:
        """Return the gradient of each trained parameter; None for parameters that do not affect the loss."""
        try:
            loss.backward()  # reentrant checkpointing fails with `autograd.grad`, or is left out
            return {name: parameter.grad for name, parameter in self.trained.items()}
        finally:
            for parameter in self.trained.values():
                parameter.grad = None

    def read_rows(self, ids: np.ndarray) -> tuple[Any, Any]:
        """Return the inputs and targets of the training samples `ids`; None if `loss` redraws the samples."""
        if self.problem.reader is not None and not self.problem.has_batches:
            return None, None
        inputs, targets = (to_tensor(rows[ids]) for rows in self.problem.train_rows)
        return inputs, targets.float() if targets.dtype == torch.float64 else targets  # jax has no float64

    def loss_on_samples(self, ids: np.ndarray) -> Tensor:
        """Return the mean training loss of the training samples `ids`."""
        return self.loss(*self.read_rows(ids), torch.from_numpy(ids))

    def learnt_buffers(self) -> list[str]:
        """Return the state that training itself may read: all but the running means of a normalisation."""
        means = ("running_mean", "running_var", "num_batches_tracked")
        return [name for name in map(_module_name, self.state) if not name.endswith(means)]

    def current_state(self) -> Tensors:
        """Return the buffers that training changes."""
        return {name: self.from_module(name) for name in self.state}

    @contextlib.contextmanager
    def forbid_mutation(self, *, may_train: bool = False) -> Iterator[None]:
        """Refuse a change to a tensor that nothing would carry to the next step, or that the next worker would see."""
        names = [*self.constants, *(() if may_train else self.trained)]
        watch = MutationWatcher(lambda: {name: self.tensor(name) for name in names}, counts_writes=not may_train)
        yield
        name = watch.first_changed()
        if name in self.trained:
            raise PsgdsimError(
                f"the forward pass changes the trained parameter {name!r}, as Embedding(max_norm=) does, but a "
                "gradient cannot carry that change. Compute with a changed copy, or give from_torch train=, which "
                "keeps it"
            )
        if name is not None:
            raise PsgdsimError(
                f"a step changes {name!r}, which the steps that were tried before the run did not. To keep such "
                f"changes and average them over the workers, give from_torch state=[{name!r}]"
            )

    @contextlib.contextmanager
    def use_tensors(self, arrays: Tensors, *, is_changed: bool = False) -> Iterator[None]:
        """Swap `arrays` into the module within a block; other trained and state tensors get temporary copies.

        Swapping the memory of a parameter keeps ties, hooks and recomputed activations working. With `is_changed`, the
        parameters in `arrays` are copied too.
        """
        originals = self.original_data = {name: self.tensor(name).data for name in (*self.trained, *self.state)}
        try:
            for name, data in originals.items():
                value = self.to_module(name, arrays[name]) if name in arrays else data
                is_shared = name in arrays and name in self.trained and not is_changed
                self.tensor(name).data = value if is_shared else value.clone()
            yield
        finally:
            for name, data in originals.items():
                self.tensor(name).data = data


def _module_name(name: str) -> str:
    """Return the name that a parameter or a state array has in the module."""
    return name.removeprefix(f"{STATE_KEY}/").removesuffix(_CHANGE_SUFFIX)


@functools.cache
def _adapter_class() -> Any:
    class Adapter(torch.nn.Module):  # type: ignore[misc]
        """Adds a low-rank matrix to a weight whose first axis is the output axis."""

        def __init__(self, weight: Tensor, lora: Lora) -> None:
            super().__init__()
            outputs, inputs = len(weight), weight[0].numel()
            self.lora_a = torch.nn.Parameter(torch.empty(lora.rank, inputs).uniform_(-1, 1) / math.sqrt(inputs))
            self.lora_b = torch.nn.Parameter(torch.zeros(outputs, lora.rank))
            self.scale = lora.scale

        def forward(self, weight: Tensor) -> Tensor:
            """Return the adapted weight."""
            return weight + (self.scale * self.lora_b @ self.lora_a).reshape(weight.shape).to(weight.dtype)

    return Adapter
