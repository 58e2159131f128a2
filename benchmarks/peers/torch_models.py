"""The built-in models as one writes them in PyTorch, with random samples of the same shapes."""

from __future__ import annotations

import itertools
from typing import Any

import torch
from torch import nn
from torch.nn import functional

NUM_TOKENS, NUM_CLASSES, SIDE = 256, 10, 28


def mlp(hidden: list[int]) -> nn.Module:
    """Return a perceptron with ReLU."""
    return nn.Sequential(nn.Flatten(), *dense_layers([SIDE * SIDE, *hidden]))


def dense_layers(widths: list[int]) -> list[nn.Module]:
    """Return hidden layers of these widths, and the output layer."""
    hidden = [layer for pair in itertools.pairwise(widths) for layer in (nn.Linear(*pair), nn.ReLU())]
    return [*hidden, nn.Linear(widths[-1], NUM_CLASSES)]


def cnn(channels: list[int], hidden: list[int]) -> nn.Module:
    """Return two 5 x 5 convolutions with pooling, and dense layers."""
    pairs = itertools.pairwise([1, *channels])
    layers = [layer for pair in pairs for layer in (nn.Conv2d(*pair, 5, padding=2), nn.ReLU(), nn.MaxPool2d(2))]
    return nn.Sequential(*layers, nn.Flatten(), *dense_layers([(SIDE // 4) ** 2 * channels[1], *hidden]))


def convolution(inputs: int, outputs: int, stride: int = 1) -> nn.Module:
    """Return a 3 x 3 convolution with group normalisation."""
    return nn.Sequential(nn.Conv2d(inputs, outputs, 3, stride, padding=1, bias=False), nn.GroupNorm(8, outputs))


class Residual(nn.Module):
    """A block of a residual network; its shortcut has no parameters."""

    def __init__(self, inputs: int, outputs: int) -> None:
        super().__init__()
        self.padding = (outputs - inputs) // 2
        first = convolution(inputs, outputs, 2 if self.padding else 1)
        self.layers = nn.Sequential(first, nn.ReLU(), convolution(outputs, outputs))

    def forward(self, images: torch.Tensor) -> torch.Tensor:
        """Return the block's output."""
        padding = (0, 0, 0, 0, self.padding, self.padding)
        shortcut = functional.pad(images[:, :, ::2, ::2], padding) if self.padding else images
        return functional.relu(shortcut + self.layers(images))


def resnet(depth: int, width: int) -> nn.Module:
    """Return a residual network for small images."""
    widths = [width, *(width * 2**i for i in range(3) for _ in range(depth // 6))]
    blocks = itertools.starmap(Residual, itertools.pairwise(widths))
    head = nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(widths[-1], NUM_CLASSES)
    return nn.Sequential(convolution(1, width), nn.ReLU(), *blocks, *head)


class Block(nn.Module):
    """Causal attention, with PyTorch's fused kernel, and a perceptron."""

    def __init__(self, width: int, heads: int) -> None:
        super().__init__()
        self.heads = heads
        self.inputs = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, 3 * width, bias=False))
        self.outputs = nn.Linear(width, width, bias=False)
        self.perceptron = nn.Sequential(
            nn.LayerNorm(width), nn.Linear(width, 4 * width), nn.GELU("tanh"), nn.Linear(4 * width, width, bias=False)
        )

    def forward(self, values: torch.Tensor) -> torch.Tensor:
        """Return the block's output."""
        mixed = self.inputs(values).unflatten(-1, (3, self.heads, -1)).permute(2, 0, 3, 1, 4)
        taken = functional.scaled_dot_product_attention(*mixed, is_causal=True)
        values = values + self.outputs(taken.transpose(1, 2).flatten(2))
        return values + self.perceptron(values)


class Transformer(nn.Module):
    """A decoder like GPT-2, whose output layer is tied to the embedding."""

    def __init__(self, context: int, width: int, depth: int, heads: int) -> None:
        super().__init__()
        self.tokens = nn.Parameter(0.02 * torch.randn(NUM_TOKENS, width))
        self.positions = nn.Parameter(0.02 * torch.randn(context, width))
        self.layers = nn.Sequential(*(Block(width, heads) for _ in range(depth)), nn.LayerNorm(width))

    def forward(self, inputs: torch.Tensor) -> torch.Tensor:
        """Return the logits."""
        return self.layers(functional.embedding(inputs, self.tokens) + self.positions) @ self.tokens.T


def model_of(scenario: dict[str, Any]) -> nn.Module:
    """Return a new model for a scenario."""
    model = scenario["model"]
    if model["kind"] == "transformer":
        return Transformer(scenario["data"]["context"], model["width"], model["depth"], model["heads"])
    if model["kind"] == "resnet":
        return resnet(model["depth"], model["width"])
    return cnn(model["channels"], model["hidden"]) if model["kind"] == "cnn" else mlp(model["hidden"])


def optimizer_of(scenario: dict[str, Any], model: nn.Module) -> torch.optim.Optimizer:
    """Return a scenario's optimizer."""
    kind = {"sgd": torch.optim.SGD, "adamw": torch.optim.AdamW}[scenario["optimizer"]["kind"]]
    return kind(model.parameters(), scenario["optimizer"]["learning_rate"])


def samples_of(scenario: dict[str, Any], num: int) -> tuple[torch.Tensor, torch.Tensor]:
    """Return random inputs and targets."""
    if scenario["model"]["kind"] == "transformer":
        inputs, targets = torch.randint(NUM_TOKENS, (2, num, scenario["data"]["context"]))
        return inputs, targets
    return torch.rand(num, 1, SIDE, SIDE), torch.randint(NUM_CLASSES, (num,))


def train(model: nn.Module, optimizer: torch.optim.Optimizer, inputs: torch.Tensor, targets: torch.Tensor) -> None:
    """Make one step on a batch."""
    optimizer.zero_grad()
    functional.cross_entropy(model(inputs).flatten(0, -2), targets.flatten()).backward()
    optimizer.step()
