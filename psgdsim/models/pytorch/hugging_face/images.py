"""The preprocessing of images for a checkpoint of `transformers`, in training and as an exported image processor."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any, Final

from psgdsim.base.lazy import np
from psgdsim.base.output.log import warn
from psgdsim.models import hub
from psgdsim.models.base import ModelContext
from psgdsim.models.pytorch.tensors import Tensor, channels_first, to_tensor, torch

_BILINEAR: Final = 2
"""Pillow's number for this filter."""

_OVERSHOOT: Final = 0.2
"""How far bicubic resizing may take a pixel beyond 0 or 1."""


class ImagePreprocessor:
    """Brings images into the form that a checkpoint was trained on; the whole image is resized, never cropped."""

    def __init__(self, folder: Path, config: Any, *, is_on: bool) -> None:
        file = folder / hub.PREPROCESSOR
        stored = json.loads(file.read_bytes()) if is_on and file.is_file() else {}
        size = (stored.get("do_center_crop") and stored.get("crop_size")) or stored.get("size")
        size = size or (getattr(config, "image_size", None) if is_on else None)
        if isinstance(size, dict):
            size = (size["height"], size["width"]) if "height" in size else size.get("shortest_edge")
        self._size = (size, size) if isinstance(size, int) else size
        self._channels = getattr(config, "num_channels", 3)
        self._moments = [
            stored[key] for key in ("image_mean", "image_std") if key in stored and stored.get("do_normalize", True)
        ]
        steps = [f"resized to {self._size[0]} x {self._size[1]}"] if self._size else []
        if len(self._moments) == 2:
            steps.append("normalised from [0, 1]")
        self.notes = [f"images are {' and '.join(steps)}; preprocess: false leaves them as they are"] if steps else []

    def scale_problems(self, problem: ModelContext) -> list[str]:
        """Return a refusal if the checkpoint's normalisation gets pixels that are not from 0 to 1."""
        if len(self._moments) != 2:
            return []
        (shift, scale), pixels = problem.pixel_moments, np.asarray(problem.inputs)
        is_standardized = np.any(shift) or np.any(np.not_equal(scale, 1))
        is_made_up = problem.first_trial_id > 0
        if not is_standardized and (is_made_up or np.allclose(pixels, pixels.clip(0, 1), atol=_OVERSHOOT)):
            return []
        return [
            "the checkpoint's normalisation expects pixels from 0 to 1, but the data has scaled them otherwise; remove "
            "that scaling, such as data.standardize, or set model.preprocess: false"
        ]

    def preprocess(self, images: Tensor) -> Tensor:
        """Convert `(samples, channels, height, width)`; grey images are repeated in each channel."""
        if self._size and tuple(images.shape[2:]) != tuple(self._size):
            resized = torch.nn.functional.interpolate(
                images.float(), tuple(self._size), mode="bilinear", antialias=True
            )
            images = resized.to(images.dtype)
        if images.shape[1] == 1:
            images = images.expand(-1, self._channels, -1, -1)
        if len(self._moments) == 2:
            mean, std = (images.new_tensor(moment).reshape(-1, 1, 1) for moment in self._moments)
            images = (images - mean) / std
        return images

    def save(self, folder: Path, problem: ModelContext) -> None:
        """Write the settings of an image processor that reproduces the data's transforms and `preprocess`.

        Every model gets ViT's processor, because the other processors always crop.
        """
        height, width = self._size or problem.inputs.shape[1:3]
        (shift, scale), (mean, std) = problem.pixel_moments, self._moments if len(self._moments) == 2 else (0, 1)
        ones = np.ones(self._channels)
        stored = {
            "image_processor_type": "ViTImageProcessor",
            "do_convert_rgb": self._channels == 3,
            "do_resize": True,
            "size": {"height": height, "width": width},
            "resample": _BILINEAR,
            "do_rescale": True,
            "rescale_factor": 1 / 255,
            "do_normalize": True,
            "image_mean": (ones * shift + ones * scale * mean).tolist(),
            "image_std": (ones * scale * std).tolist(),
        }
        (folder / hub.PREPROCESSOR).write_text(json.dumps(stored, indent=2) + "\n", encoding="utf-8")

    def check(self, load: Any, problem: ModelContext) -> bool:
        """Compare the processor that `load()` returns with training; return whether that was possible.

        Raises:
            ValueError: the processed images differ by more than the rounding of pixels to bytes.
        """
        shift, scale = problem.pixel_moments
        pixels = np.round(255 * (np.asarray(problem.inputs, np.float32) * scale + shift))
        if pixels.min() < 0 or pixels.max() > 255:
            warn(
                "export-differs",
                "the image processor scales pixels to [0, 1], unlike the run's data; scale images yourself",
            )
            return False
        try:
            from PIL import Image

            processor = load()
        except ImportError as error:
            warn("export-differs", f"the image processor is not checked: {' '.join(str(error).split())}")
            return False
        files = [
            Image.fromarray(image.squeeze(-1) if image.shape[2:] == (1,) else image)
            for image in pixels.astype(np.uint8)
        ]
        got = processor(files, return_tensors="pt")["pixel_values"]
        expected = self.preprocess(channels_first(to_tensor((pixels / 255 - shift) / scale).float()))
        if got.shape != expected.shape or (got - expected).abs().max() > 2 / 255 / min(processor.image_std):
            raise ValueError("its image processor does not prepare images as the training did")
        return True
