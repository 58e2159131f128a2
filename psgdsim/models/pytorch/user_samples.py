"""Hooks that let a trained module take the user's samples, and answer in the user's terms.

A run scales columns and pixels, encodes words, and numbers classes. These hooks repeat that around the module.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Mapping, MutableMapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from psgdsim.base.errors import PsgdsimError, format_list
from psgdsim.base.io.model_metadata import ColumnScale
from psgdsim.base.lazy import np
from psgdsim.models.pytorch.tensors import Tensor, torch

_WHITE: Final = 255

_LUMA: Final = (0.299, 0.587, 0.114)
"""The weights of red, green and blue in Pillow's greyscale."""


@dataclass(frozen=True)
class TableInputs:
    """Turns a data frame, or an array in the columns' own units, into a module's inputs.

    Attributes:
        scale: the inputs, with the means that replace missing values.
        is_scaled: whether the run has standardized the inputs.
        encode_frame: `(data frame) -> (rows, windows)`: an array with a column for each input, and for a time series
            the rows that each row is predicted from, which are -1 before the series begins.
    """

    scale: ColumnScale
    is_scaled: bool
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
        rows = _as_tensor(samples).cpu().double()  # float32 would lose the differences between dates
        if rows.shape[-1:] != (len(self.scale.names),):
            raise PsgdsimError(
                f"the module expects a data frame, or the {len(self.scale.names)} unscaled inputs "
                f"{format_list(self.scale.names)} on the last axis; got the shape {tuple(rows.shape)}"
            )
        means, spreads = rows.new_tensor(self.scale.means), rows.new_tensor(self.scale.spreads)
        filled = torch.where(rows.isfinite(), rows, means)
        return (filled - means) / spreads if self.is_scaled else filled


@dataclass(frozen=True)
class ImageInputs:
    """Turns images, as arrays have them or as torchvision's `ToTensor` gives them, into a module's inputs.

    Attributes:
        shape: `(channels, height, width)` of the module's inputs; None if the module gets the samples' own axes.
        unit: as `Dataset.pixel_unit`; with None, integers are bytes, and floats are from 0 to 1.
        moments: what is then subtracted from each channel, and by what it is divided.
        resizes: whether the run has converted its images to one size, or to grey.
    """

    shape: tuple[int, int, int] | None
    unit: int | None
    moments: tuple[Any, Any]
    resizes: bool

    def __call__(self, samples: Any) -> Tensor:
        """Return the inputs as float32."""
        images = _as_tensor(samples)
        unit = self.unit or (1 if images.is_floating_point() else _WHITE)
        images = images.float() / unit
        if self.shape is None:
            return images
        images = _with_channels_first(images, self.shape)
        images = _resized(images, self.shape) if self.resizes else images
        shift, spread = (images.new_tensor(np.reshape(moment, (-1, 1, 1))) for moment in self.moments)
        return ((images - shift) / spread).contiguous()


@dataclass(frozen=True)
class ArrayInputs:
    """Gives an array the number type that a run has given it; what a user's loss has made of it is unchanged."""

    has_floats: bool

    def __call__(self, samples: Any) -> Any:
        """Return an array or a tensor as a tensor."""
        if not (torch.is_tensor(samples) or isinstance(samples, np.ndarray)):
            return samples
        tensor = _as_tensor(samples)
        return tensor.float() if self.has_floats or tensor.is_floating_point() else tensor.long()


def _with_channels_first(images: Tensor, shape: tuple[int, int, int]) -> Tensor:
    if images.ndim == 3:
        return images[:, None]
    channels = (shape[0], len(_LUMA))
    is_last = images.shape[1:] == (*shape[1:], shape[0]) or images.shape[1] not in channels
    return images.permute(0, 3, 1, 2) if is_last and images.shape[1:] != shape else images


def _resized(images: Tensor, shape: tuple[int, int, int]) -> Tensor:
    if shape[0] == 1 and images.shape[1] == len(_LUMA):
        images = (images * images.new_tensor(_LUMA)[:, None, None]).sum(1, keepdim=True)
    if images.shape[2:] == shape[1:]:
        return images
    return torch.nn.functional.interpolate(images, shape[1:], mode="bicubic", antialias=True).clamp(0, 1)


def _as_tensor(samples: Any) -> Tensor:
    if torch.is_tensor(samples):
        return samples
    array = samples.astype(float).filled(np.nan) if np.ma.is_masked(samples) else samples
    return torch.from_numpy(np.array(array))


def with_own_hooks(module: Any) -> Any:
    """Return a module with the same layers, on which hooks can be registered without changing the original."""
    twin = object.__new__(type(module))
    hooks = {name: copy.copy(value) for name, value in vars(module).items() if name.startswith("_forward_")}
    vars(twin).update(vars(module) | hooks)
    return twin


@dataclass(frozen=True)
class InputHook:
    """A forward pre-hook with keywords that converts a module's first argument."""

    convert: Callable[[Any], Tensor]

    def __call__(self, module: Any, arguments: Sequence[Any], keywords: Mapping[str, Any]) -> Any:
        """Return the arguments with the converted samples, in the type and on the device of the module."""
        if arguments:
            return (self._for_module(module, arguments[0]), *arguments[1:]), keywords
        names = ["pixel_values"] if "pixel_values" in keywords else list(keywords)[:1]
        return (), {**keywords, **{name: self._for_module(module, keywords[name]) for name in names}}

    def _for_module(self, module: Any, samples: Any) -> Any:
        inputs = self.convert(samples)
        if not torch.is_tensor(inputs):
            return inputs
        like = next(parameter for parameter in module.parameters() if parameter.is_floating_point())
        return inputs.to(like if inputs.is_floating_point() else like.device)


@dataclass(frozen=True)
class OutputHook:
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


def in_target_units(mean: float, spread: float, outputs: Tensor) -> Tensor:
    """Undo `scale_target`."""
    return mean + spread * outputs


def at_labels(labels: Sequence[int], logits: Tensor) -> Tensor:
    """Return logits whose indices are the labels, as PyTorch has them; a label that does not occur is impossible."""
    spread_out = logits.new_full((*logits.shape[:-1], max(labels) + 1), -torch.inf)
    spread_out[..., list(labels)] = logits
    return spread_out
