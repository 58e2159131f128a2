"""A PyTorch module as functions of named tensors; its frozen parameters never leave it."""

from __future__ import annotations

import contextlib
import functools
import math
import os
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from psgdsim.base.lazy import LazyModule, np
from psgdsim.models import weights
from psgdsim.models.base import STATE, Problem
from psgdsim.models.tuning import Lora, Tuning, dotted, matching

torch: Any = LazyModule("torch")

Tensor = Any
Tensors = dict[str, Tensor]

ROWS: Final = 64
"""The maximum number of samples per forward pass in an evaluation; it bounds the memory for activations."""

SHARED_NBYTES: Final = 4 << 20
"""From this size, PyTorch reads a parameter in jax's memory; smaller ones are copied, in case a module changes them."""

ALIGNMENT: Final = 64
"""That of PyTorch's own tensors [byte]; its kernels may add in another order at other addresses."""


def num_threads() -> int:
    """Return PyTorch's number of threads. It changes the rounding, so it does not follow a process's share of cores."""
    asked = os.environ.get("OMP_NUM_THREADS", "")
    return max(1, int(asked)) if asked.isdecimal() else 1


@contextlib.contextmanager
def computing(seed: int) -> Iterator[None]:
    """Give a block exclusive use of PyTorch, with the same random numbers and threads in every process."""
    from psgdsim.base.global_rng import seeded

    with seeded(seed):
        before = torch.get_num_threads()
        torch.set_num_threads(num_threads())
        if torch.cuda.is_initialized():
            torch.cuda.manual_seed(seed)
        try:
            yield
        finally:
            torch.set_num_threads(before)


def to_numpy(tensor: Tensor) -> Any:
    """Return a tensor as a numpy array, without a copy if it is on the CPU."""
    import ml_dtypes

    tensor = tensor.detach().cpu()
    return (
        tensor.view(torch.int16).numpy().view(ml_dtypes.bfloat16) if tensor.dtype == torch.bfloat16 else tensor.numpy()
    )


def to_tensor(array: Any) -> Tensor:
    """Return a copy of an array as a tensor; floats that numpy lacks become float32."""
    array = np.asarray(array)
    return torch.tensor(array.astype(np.float32) if array.dtype.kind == "V" else array)


class Network:
    """A module and its arrays by name. Use it within `computing`.

    Args:
        module: any `torch.nn.Module`; it belongs to this object from now on.
        problem: the data that it is for.

    Attributes:
        parameters: all parameters, adapters included; a tied one has the first of its names.
        state: the buffers that training changes, such as running means, by their names among a model's parameters.
        output_shape: the shape of one sample's outputs.
        notes: what the user should know, one line each.
    """

    def __init__(self, module: Any, problem: Problem) -> None:
        self.module, self.problem = module, problem
        self.notes: list[str] = []
        self._dtype = next((each.dtype for each in module.parameters() if each.is_floating_point()), torch.float32)
        samples = to_tensor(problem.inputs)
        with torch.no_grad():  # first of all, because lazy modules get their parameters in their first call
            self.output_shape = tuple(self._outputs(samples, is_training=False).shape[1:])
        self.parameters: Tensors = dict(module.named_parameters())
        first = {id(parameter): name for name, parameter in self.parameters.items()}
        self._tied = {name: first[id(each)] for name, each in module.named_parameters(remove_duplicate=False)}
        # Adapters rename what they wrap, so owners are looked up before any is added.
        self._owners = {
            name: self._owner(name) for name in (*self._tied, *dict(module.named_buffers(remove_duplicate=False)))
        }
        self._saved = [name for name in module.state_dict() if name in self._owners]
        self.state = [f"{STATE}/{name}" for name in self._changed_buffers(samples)]
        self._adapters: list[tuple[Tensor, Any]] = []
        self.loaded: list[str] = []

    # --- what subclasses change -------------------------------------------------------------------------------

    def forward(self, inputs: Tensor) -> Any:
        """Call the module on a batch in psgdsim's layout."""
        return self.module(channels_first(inputs) if self.problem.has_images else inputs)

    def add_adapters(self, lora: Lora) -> Tensors:
        """Add LoRA adapters, and return their parameters; unlike a hook, a parametrization is never bypassed."""
        matrices = [name for name, first in self._tied.items() if self.parameters[first].ndim >= 2]
        added: Tensors = {}
        for name in dict.fromkeys(map(self._tied.get, matching("lora.targets", lora.targets or ["*"], matrices))):
            weight = self.parameters[str(name)]
            adapter = _adapter_class()(weight, lora)
            for owner, attribute in {self._owners[each] for each, first in self._tied.items() if first == name}:
                torch.nn.utils.parametrize.register_parametrization(owner, attribute, adapter)
            self._adapters.append((weight, adapter))
            added |= dict(adapter.named_parameters(prefix=name))
        return added

    def merge_adapters(self) -> None:
        """Add the adapters to their matrices."""
        for weight, adapter in self._adapters:
            weight.data = adapter(weight).detach()
            adapter.lora_b.data.zero_()

    def optional(self) -> list[str]:
        """Return the parameters that a `weights` file need not have."""
        return []

    def translate(self, arrays: dict[str, Any], _shapes: weights.Shapes, _folder: Path) -> dict[str, Any]:
        """Rename the arrays of a `state_dict` or of a run to those of this network."""
        names = {dotted(name): name.partition("/")[2] for name in self.state} | self._tied
        return {names.get(name, name): array for name, array in arrays.items()}

    def writers(self) -> dict[str, Callable[[Path], None]]:
        """Return a function for each format that the module can be saved in."""
        return {"safetensors": self._save_state_dict}

    # --- weights ----------------------------------------------------------------------------------------------

    def tune(self, tuning: Tuning) -> None:
        """Apply a scenario's keys; without them, `requires_grad` says what is trained."""
        named = [self._tied[name] for name in matching("trainable", tuning.trainable or (), self._tied)]
        if tuning.weights == weights.ZEROS:
            self.assign({name: np.zeros(each.shape, np.float32) for name, each in self.parameters.items()})
        adapters = {} if tuning.lora is None else self.add_adapters(tuning.lora)
        self.parameters |= adapters
        if tuning.freezes:
            for name, parameter in self.parameters.items():
                parameter.requires_grad_(name in adapters or name in named)
        if tuning.weights not in (None, weights.ZEROS):
            frozen = self.parameters.keys() - self.trained  # a module may have loaded them itself
            self._load(str(tuning.weights), [*named, *adapters, *frozen, *self.optional()])

    def _load(self, source: str, optional: list[str]) -> None:
        buffers = [
            name for name in (*self._saved, *(name.partition("/")[2] for name in self.state)) if name not in self._tied
        ]
        shapes = {name: tuple(self.tensor(name).shape) for name in (*self.parameters, *buffers)}
        arrays, notes = weights.load(source, shapes, [*optional, *buffers], self.translate)
        self.assign(arrays)
        self.notes += notes

    def assign(self, arrays: Mapping[str, Any]) -> None:
        """Replace parameters and buffers for good."""
        for name, array in arrays.items():
            tensor = self.tensor(name)
            tensor.data = _like(to_tensor(array), tensor)
        self.loaded += arrays

    @functools.cached_property
    def trained(self) -> Tensors:
        """The parameters that are trained; fixed at the first access, so `tune` comes first."""
        return {name: parameter for name, parameter in self.parameters.items() if parameter.requires_grad}

    def tensor(self, name: str) -> Tensor:
        """Return a parameter or a buffer; a module may have replaced a buffer since the last call."""
        name = self._tied.get(name, name)
        return (
            self.parameters[name] if name in self.parameters else getattr(*self._owners[name.removeprefix(f"{STATE}/")])
        )

    def _save_state_dict(self, path: Path) -> None:
        self.merge_adapters()
        weights.save(path, {name: to_numpy(self.tensor(name)) for name in self._saved})

    def _owner(self, name: str) -> tuple[Any, str]:
        path, _, attribute = name.rpartition(".")
        return self.module.get_submodule(path), attribute

    def _changed_buffers(self, samples: Tensor) -> list[str]:
        """Return the buffers that a training step changes; masks and other constants need not be sent."""
        before = {name: buffer.clone() for name, buffer in self.module.named_buffers()}
        if before:
            with torch.no_grad():
                self._outputs(samples, is_training=True)
        changed = [name for name, old in before.items() if not torch.equal(self.tensor(name), old)]
        changed = [name for name in changed if self.tensor(name).shape == before[name].shape]  # others are caches
        for name in changed:
            self.tensor(name).data = before[name]
        return changed

    # --- computing --------------------------------------------------------------------------------------------

    def outputs(self, arrays: Tensors, inputs: Tensor, *, is_training: bool) -> tuple[Tensor, Tensors]:
        """Return the outputs of a batch, and the state after it."""
        with torch.no_grad(), self._holding(arrays, inputs.device):
            parts = [self._outputs(part, is_training=is_training) for part in _split(inputs, is_whole=is_training)]
            return parts[0] if len(parts) == 1 else torch.cat(parts), self._current_state()

    def loss_and_gradient(
        self, loss_of: Callable[[Tensor, Tensor], Tensor], arrays: Tensors, inputs: Tensor, targets: Tensor
    ) -> tuple[Tensor, Tensors, Tensors]:
        """Return the mean training loss of a batch, the state after it, and the gradient."""
        with torch.enable_grad(), self._holding(arrays, inputs.device):
            loss = loss_of(self._outputs(inputs, is_training=True), targets)
            return loss.detach(), self._current_state(), self._gradient(loss)

    def pull_back(self, arrays: Tensors, inputs: Tensor, slopes: Tensor, *, is_training: bool) -> Tensors:
        """Return the gradient of a function of the outputs, given its gradient in them; repeats the forward pass."""
        total: Tensors = {}
        with torch.enable_grad(), self._holding(arrays, inputs.device):
            for part, slope in zip(*(_split(each, is_whole=is_training) for each in (inputs, slopes)), strict=True):
                gradient = self._gradient((self._outputs(part, is_training=is_training) * slope).sum())
                total = {name: total.get(name, 0) + each for name, each in gradient.items()}
        return total

    def _outputs(self, inputs: Tensor, *, is_training: bool) -> Tensor:
        self.module.train(is_training)
        found = self.forward(inputs.to(self._dtype if inputs.is_floating_point() else torch.int64, copy=True))
        outputs = getattr(found, "logits", found)
        if not isinstance(outputs, torch.Tensor) or outputs.shape[:1] != inputs.shape[:1]:
            got = (
                f"shape {tuple(outputs.shape)}" if isinstance(outputs, torch.Tensor) else f"a {type(outputs).__name__}"
            )
            raise ValueError(f"expected the module to return one tensor with {len(inputs)} rows; got {got}")
        return (outputs[:, None] if outputs.ndim == 1 else outputs).float()

    def _gradient(self, loss: Tensor) -> Tensors:
        gradients = torch.autograd.grad(loss, list(self.trained.values()), materialize_grads=True)
        return {name: gradient.to_dense() for name, gradient in zip(self.trained, gradients, strict=True)}

    def _current_state(self) -> Tensors:
        return {name: self.tensor(name).detach() for name in self.state}

    @contextlib.contextmanager
    def _holding(self, arrays: Tensors, device: Any) -> Iterator[None]:
        """Put arrays into the module for a block; state that they lack starts as the module's own.

        Swapping the memory of a parameter keeps ties, hooks and recomputed activations working.
        """
        if next(iter(self.trained.values())).device != device:
            self.module.to(device)
        own = {name: self.tensor(name).data for name in (*self.trained, *self.state)}
        try:
            for name, data in own.items():
                given = _like(arrays.get(name, data), data)
                is_shared = name in self.trained and given.nbytes >= SHARED_NBYTES and given.data_ptr() % ALIGNMENT == 0
                self.tensor(name).data = given if is_shared else given.clone()
            yield
        finally:
            for name, data in own.items():
                self.tensor(name).data = data


def channels_first(images: Tensor) -> Tensor:
    """Convert `(samples, height, width)` or `(samples, height, width, channels)` to PyTorch's layout."""
    return images[:, None] if images.ndim == 3 else images.permute(0, 3, 1, 2).contiguous()


def _split(rows: Tensor, *, is_whole: bool) -> Any:
    return [rows] if is_whole else rows.tensor_split(math.ceil(len(rows) / ROWS))


def _like(tensor: Tensor, like: Tensor) -> Tensor:
    """Convert a tensor; integers are rounded, as a mean of equal counters can fall slightly short."""
    is_rounded = tensor.is_floating_point() and not like.is_floating_point()
    return (tensor.round() if is_rounded else tensor).to(like.device, like.dtype)


@functools.cache
def _adapter_class() -> Any:
    class Adapter(torch.nn.Module):  # type: ignore[misc]
        """Adds a low-rank matrix to a weight, whose first axis is that of its outputs."""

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
