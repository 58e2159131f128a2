"""Hooks that let a trained module take the user's samples, and answer in the user's terms.

A run scales columns and pixels, encodes words, and numbers classes. These hooks repeat that around the module.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, MutableMapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from psgdsim.base.errors import PsgdsimError, format_list
from psgdsim.base.io.model_metadata import ColumnScale
from psgdsim.base.lazy import np
from psgdsim.models.pytorch.tensors import Tensor, torch

_MAX_UNIT_PIXEL: Final = 2
"""Images with larger values are bytes, whatever their type; resizing takes others a little beyond 1."""

_LUMA: Final = (0.299, 0.587, 0.114)
"""The weights of red, green and blue in Pillow's greyscale."""


@dataclass(frozen=True)
class TableInputs:
    """Turns a data frame, or an array in the columns' own units, into a module's inputs.

    Attributes:
        scale: the inputs, with the means that replace missing values.
        is_scaled: whether the run has standardized the inputs.
        window: the rows of a time series that make one sample.
        encode_frame: `(data frame) -> array` with a column for each input.
    """

    scale: ColumnScale
    is_scaled: bool
    window: int | None
    encode_frame: Callable[[Any], np.ndarray]

    def __call__(self, samples: Any) -> Tensor:
        """Return the inputs as float64."""
        if hasattr(samples, "columns"):
            rows = torch.from_numpy(self.encode_frame(samples))
            samples = rows if self.window is None else rows.unfold(0, self.window, 1).transpose(1, 2)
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
        unit: the value of white in images of bytes.
        moments: what is then subtracted from each channel, and by what it is divided.
        resizes: whether the run has converted its images to one size, or to grey.
    """

    shape: tuple[int, int, int] | None
    unit: int
    moments: tuple[Any, Any]
    resizes: bool

    def __call__(self, samples: Any) -> Tensor:
        """Return the inputs as float32."""
        images = _as_tensor(samples)
        are_bytes = not images.is_floating_point() or bool((images > _MAX_UNIT_PIXEL).any())
        images = images.float() / (self.unit if are_bytes else 1)
        if self.shape is None:
            return images
        images = _with_channels_first(images, self.shape)
        images = _resized(images, self.shape) if self.resizes else images
        shift, spread = (images.new_tensor(np.reshape(moment, (-1, 1, 1))) for moment in self.moments)
        return ((images - shift) / spread).contiguous()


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


@dataclass(frozen=True)
class InputHook:
    """A forward pre-hook with keywords that converts a module's first argument."""

    convert: Callable[[Any], Tensor]

    def __call__(self, module: Any, arguments: Sequence[Any], keywords: Mapping[str, Any]) -> Any:
        """Return the arguments with the converted samples, in the type and on the device of the module."""
        like = next(parameter for parameter in module.parameters() if parameter.is_floating_point())
        if arguments:
            return (self.convert(arguments[0]).to(like), *arguments[1:]), keywords
        name = "pixel_values" if "pixel_values" in keywords else next(iter(keywords))
        return (), {**keywords, name: self.convert(keywords[name]).to(like)}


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
