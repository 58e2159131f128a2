"""The plugin with the GPU check's PyTorch model, whose convolution needs cuDNN."""

from __future__ import annotations

from typing import Any

from psgdsim.models.pytorch.modules import from_torch
from psgdsim.models.pytorch.tensors import torch


def _small_cnn() -> Any:
    nn = torch.nn
    return nn.Sequential(nn.Conv2d(1, 8, 3), nn.Tanh(), nn.Flatten(), nn.Linear(8 * 6 * 6, 10))


on_cpu = from_torch(_small_cnn, device="cpu")
on_cuda = from_torch(_small_cnn, device="cuda")
