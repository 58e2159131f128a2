"""Hooks that let a trained module take the user's samples, and answer in the user's terms.

A run scales columns and pixels, encodes words, and numbers classes. The hooks repeat that with `sample_layers`, and
leave the module's class and `state_dict` as they are.
"""

from __future__ import annotations

import copy
import sys
from collections.abc import Callable, Mapping, MutableMapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from psgdsim.base.errors import PsgdsimError, format_list
from psgdsim.base.lazy import np
from psgdsim.models.pytorch.tensors import Tensor, torch


@dataclass(frozen=True)
class ArrayInputs:
    """Turns an array or a tensor into a module's inputs; anything else is what a user's loss has made of them."""

    layer: Any

    def __call__(self, samples: Any) -> Any:
        """Return the inputs."""
        is_array = torch.is_tensor(samples) or isinstance(samples, np.ndarray)
        return self.layer(_as_tensor(samples)) if is_array else samples


@dataclass(frozen=True)
class ImageInputs(ArrayInputs):
    """Turns images, also as a list of arrays, into a module's inputs."""

    def __call__(self, samples: Any) -> Tensor:
        """Return the inputs."""
        return self.layer(_as_tensor(samples))


@dataclass(frozen=True)
class TableInputs(ArrayInputs):
    """Turns a data frame, or an array in the columns' own units, into a module's inputs.

    Attributes:
        names: the names of the inputs.
        encode_frame: `(data frame) -> (rows, windows)`: an array with a column for each input, and for a time series
            the rows that each row is predicted from, which are -1 before the series begins.
    """

    names: Sequence[str]
    encode_frame: Callable[[Any], tuple[np.ndarray, np.ndarray | None]]

    def __call__(self, samples: Any) -> Tensor:
        """Return the inputs; those of a row without enough earlier rows are NaN."""
        if not hasattr(samples, "columns"):
            return self._scaled(samples)
        rows, windows = self.encode_frame(samples)
        scaled = self._scaled(rows)
        if windows is None:
            return scaled
        inputs = scaled[torch.from_numpy(windows)]
        inputs[torch.from_numpy((windows < 0).any(axis=1))] = torch.nan
        return inputs

    def _scaled(self, samples: Any) -> Tensor:
        rows = _as_tensor(samples)
        if rows.shape[-1:] != (len(self.names),):
            raise PsgdsimError(
                f"the module expects a data frame, or the {len(self.names)} unscaled inputs "
                f"{format_list(self.names)} on the last axis; got the shape {tuple(rows.shape)}"
            )
        return self.layer(rows)


def _as_tensor(samples: Any) -> Tensor:
    if torch.is_tensor(samples):
        return samples
    array = samples.astype(float).filled(np.nan) if np.ma.is_masked(samples) else samples
    return torch.from_numpy(np.array(array))


def with_hooks(module: Any, inputs: ArrayInputs | None, output_layer: Any | None) -> Any:
    """Return a module with the same layers that converts its inputs and outputs; the original is unchanged."""
    if inputs is None and output_layer is None:
        return module
    hooked = object.__new__(type(module))  # a module that cannot be copied is the user's own object
    own_hooks = {name: copy.copy(value) for name, value in vars(module).items() if name.startswith("_forward_")}
    vars(hooked).update(vars(module) | own_hooks)
    if inputs is not None:
        hooked.register_forward_pre_hook(_InputHook(inputs), with_kwargs=True)
    if output_layer is not None:
        hooked.register_forward_hook(_OutputHook(output_layer))
    hooked.__prepare_scriptable__ = partial(_as_sequence, hooked, module, inputs, output_layer)
    return hooked


def _as_sequence(hooked: Any, module: Any, inputs: ArrayInputs | None, output_layer: Any | None) -> Any:
    """Return what `torch.jit.script` compiles in place of a module whose hooks are objects."""
    from psgdsim.models.pytorch import sample_layers

    module.training = hooked.training  # the two share everything else
    if output_layer is None and inputs is not None and isinstance(inputs.layer, sample_layers.NumberType):
        return module  # keeps its methods and its further arguments
    before = [] if inputs is None else [inputs.layer, sample_layers.CastLike(float_parameter(module))]
    after = [] if output_layer is None else [output_layer]
    return torch.nn.Sequential(*before, module, *after)


def float_parameter(module: Any) -> Tensor:
    """Return the parameter whose type and device a module's inputs get."""
    return next(parameter for parameter in module.parameters() if parameter.is_floating_point())


@dataclass(frozen=True)
class _InputHook:
    """A forward pre-hook with keywords that converts a module's first argument."""

    convert: ArrayInputs

    def __call__(self, module: Any, arguments: Sequence[Any], keywords: Mapping[str, Any]) -> Any:
        """Return the arguments with the converted samples, in the type and on the device of the module."""
        if arguments:
            return (self._for_module(module, arguments[0]), *arguments[1:]), keywords
        names = ["pixel_values"] if "pixel_values" in keywords else list(keywords)[:1]
        return (), {**keywords, **{name: self._for_module(module, keywords[name]) for name in names}}

    def _for_module(self, module: Any, samples: Any) -> Any:
        convert = self.convert.__call__
        # `torch.compile` cannot follow pandas or numpy here; `disable` would import it, which takes a second.
        if not isinstance(samples, torch.Tensor) and "torch._dynamo" in sys.modules:
            convert = torch.compiler.disable(convert)
        inputs = convert(samples)
        if not torch.is_tensor(inputs):
            return inputs
        like = float_parameter(module)
        return inputs.to(like if inputs.is_floating_point() else like.device)


@dataclass(frozen=True)
class _OutputHook:
    """A forward hook that converts a module's outputs, or their `logits`."""

    convert: Callable[[Tensor], Tensor]

    def __call__(self, module: Any, inputs: Any, outputs: Any) -> Any:
        """Return the result in its own form."""
        if isinstance(outputs, MutableMapping):
            outputs["logits"] = self.convert(outputs["logits"])
            return outputs
        if isinstance(outputs, tuple | list):
            return self(module, inputs, outputs[0]), *outputs[1:]
        return self.convert(outputs)
