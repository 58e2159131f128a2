"""Layers that repeat what a run does to inputs and targets; TorchScript compiles all of them.

This module imports PyTorch, so import it only once there is a trained module.
"""

from typing import Any, Final

import torch
from torch import Tensor, nn

from psgdsim.base.io.model_metadata import ColumnScale

_LUMA: Final = (0.299, 0.587, 0.114)
"""The weights of red, green and blue in Pillow's greyscale."""


class ConversionLayer(nn.Module):  # type: ignore[misc]
    """A module without parameters."""


class ScaleColumns(ConversionLayer):
    """Replaces missing values by the columns' means, and standardizes the columns if the run has."""

    def __init__(self, scale: ColumnScale, *, is_scaled: bool) -> None:
        super().__init__()
        self.means = torch.tensor(scale.means, dtype=torch.float64)
        self.spreads = torch.tensor(scale.spreads, dtype=torch.float64)
        self.is_scaled = is_scaled

    def forward(self, samples: Tensor) -> Tensor:
        """Return the inputs as float64, because float32 would lose the differences between dates."""
        rows = samples.cpu().double()
        assert rows.shape[-1] == self.means.shape[0], "expected one input for each column"
        filled = torch.where(rows.isfinite(), rows, self.means)
        return (filled - self.means) / self.spreads if self.is_scaled else filled


class ScalePixels(ConversionLayer):
    """Divides images by `Dataset.pixel_unit`; with None, integers are bytes, and floats are from 0 to 1."""

    def __init__(self, unit: int | None) -> None:
        super().__init__()
        self.unit_of_floats = unit or 1
        self.unit_of_integers = unit or 255

    def forward(self, images: Tensor) -> Tensor:
        """Return the images as float32."""
        return images.float() / (self.unit_of_floats if images.is_floating_point() else self.unit_of_integers)


class ChannelsFirst(ConversionLayer):
    """Gives images PyTorch's layout, unless they have it; `shape` is `(channels, height, width)`."""

    def __init__(self, shape: tuple[int, int, int]) -> None:
        super().__init__()
        self.channels, self.height, self.width = shape

    def forward(self, images: Tensor) -> Tensor:
        """Return `(samples, channels, height, width)`; colour images may still be made grey, or resized."""
        if images.dim() == 3:
            return images[:, None]
        shape = list(images.shape[1:])
        if shape == [self.channels, self.height, self.width]:
            return images
        is_last = shape == [self.height, self.width, self.channels] or shape[0] not in [self.channels, 3]
        return images.permute(0, 3, 1, 2).contiguous() if is_last else images


class ResizeImages(ConversionLayer):
    """Converts images with pixels from 0 to 1 to `(channels, height, width)`, as Pillow does."""

    def __init__(self, shape: tuple[int, int, int]) -> None:
        super().__init__()
        self.is_grey = shape[0] == 1
        self.size = list(shape[1:])
        self.luma = torch.tensor(_LUMA).reshape(-1, 1, 1)

    def forward(self, images: Tensor) -> Tensor:
        """Return the converted images."""
        if self.is_grey and images.shape[1] == 3:
            images = (images * self.luma.to(images)).sum(1, keepdim=True)
        if list(images.shape[2:]) == self.size:
            return images
        return nn.functional.interpolate(images, self.size, mode="bicubic", antialias=True).clamp(0, 1)


class StandardizeChannels(ConversionLayer):
    """Subtracts a shift from each channel, and divides by a spread."""

    def __init__(self, shift: Any, spread: Any) -> None:
        super().__init__()
        self.shift = torch.tensor(shift).reshape(-1, 1, 1)
        self.spread = torch.tensor(spread).reshape(-1, 1, 1)

    def forward(self, images: Tensor) -> Tensor:
        """Return the standardized images."""
        return (images - self.shift.to(images)) / self.spread.to(images)


class NumberType(ConversionLayer):
    """Gives an array the number type that the run has given it."""

    def __init__(self, *, has_floats: bool) -> None:
        super().__init__()
        self.has_floats = has_floats

    def forward(self, samples: Tensor) -> Tensor:
        """Return float32 or int64."""
        return samples.float() if self.has_floats or samples.is_floating_point() else samples.long()


class CastLike(ConversionLayer):
    """Moves inputs to a parameter's device, and gives floats its type."""

    def __init__(self, parameter: Tensor) -> None:
        super().__init__()
        self.register_buffer("like", parameter.detach().new_empty(0))

    def forward(self, inputs: Tensor) -> Tensor:
        """Return the inputs for the module."""
        return inputs.to(self.like) if inputs.is_floating_point() else inputs.to(self.like.device)


class InTargetUnits(ConversionLayer):
    """Undoes `scale_target`."""

    def __init__(self, scale: ColumnScale) -> None:
        super().__init__()
        self.mean, self.spread = float(scale.means[0]), float(scale.spreads[0])

    def forward(self, outputs: Tensor) -> Tensor:
        """Return the predicted targets."""
        return self.mean + self.spread * outputs


class AtLabels(ConversionLayer):
    """Moves each logit or probability to the index that is its label, as PyTorch has them."""

    def __init__(self, labels: list[int], *, are_probabilities: bool) -> None:
        super().__init__()
        self.labels = torch.tensor(labels)
        self.num_outputs = max(labels) + 1
        self.impossible = 0.0 if are_probabilities else float("-inf")

    def forward(self, logits: Tensor) -> Tensor:
        """Return the logits; a label that does not occur is impossible."""
        shape = list(logits.shape)
        shape[-1] = self.num_outputs
        impossible = logits.new_full(shape, self.impossible)
        return impossible.index_copy(logits.dim() - 1, self.labels.to(logits.device), logits)
