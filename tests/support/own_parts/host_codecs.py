"""Codecs as users of numpy and PyTorch write them: with updates in place, Python state and the global generators."""

from __future__ import annotations

import random

import numpy as np

from psgdsim.codecs import Codec, flat, on_host, register_codec


class Sparse:
    """Sends about a third of the large values, with error feedback; the receiver smooths what it gets."""

    def __init__(self):
        self.residual = None
        self.seen = []

    def encode(self, update):
        if self.residual is None:
            self.residual = np.zeros(update.shape)
        self.residual += update
        is_large = np.abs(self.residual) >= np.abs(self.residual).mean()
        indices = np.flatnonzero(is_large & (np.random.rand(*update.shape) < 0.6))
        values = self.residual.flat[indices]
        self.residual.flat[indices] = 0
        update[...] = np.nan
        return {"values": values, "indices": indices, "scale": 1 + random.random() / 100}

    def decode(self, payload, like):
        assert (payload["values"].dtype, payload["indices"].dtype) == (np.float64, np.int64)
        self.seen.append(len(payload["indices"]))
        payload["values"] *= payload["scale"] * (1 - 0.1 / len(self.seen))
        like.flat[payload["indices"]] = payload["values"]
        return like


@register_codec("numpy_sparse")
def numpy_sparse() -> Codec:
    """Send some large values of all arrays."""
    return flat(on_host(Sparse))


@register_codec("numpy_sparse_array")
def numpy_sparse_array() -> Codec:
    """Send some large values of one array."""
    return on_host(Sparse)


class Learned:
    """Sends random values in bfloat16, and trains their scale by Adam."""

    def __init__(self):
        import torch

        self.net = torch.nn.Linear(1, 1)
        self.optimizer = torch.optim.Adam(self.net.parameters(), lr=0.1)

    def encode(self, update):
        import torch

        self.optimizer.zero_grad()
        scale = self.net(torch.ones(1))
        (scale - 1).square().backward()
        self.optimizer.step()
        indices = torch.randperm(len(update))[: len(update) // 2]
        return indices, update.mul_(scale.detach())[indices].bfloat16(), update.shape

    def decode(self, payload, like):
        indices, values, shape = payload
        return like.index_put_((indices,), values.float()).view(shape)


@register_codec("torch_learned")
def torch_learned() -> Codec:
    """Send half of the values."""
    return flat(on_host(Learned, arrays="torch"))
