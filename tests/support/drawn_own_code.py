"""A plugin for the combinations test: a PyTorch model with each kind of own code. Only a run imports PyTorch."""

from __future__ import annotations

import math
from typing import Literal

from psgdsim import models


def _make(input_shape, num_outputs):
    from torch import nn

    return nn.Sequential(nn.Flatten(), nn.Dropout(0.1), nn.Linear(math.prod(input_shape), num_outputs))


def _loss(net, batch):
    from torch.nn.functional import cross_entropy

    return cross_entropy(net(batch[0]), batch[1])


def _optimizer(net, learning_rate):
    import torch

    optimizer = torch.optim.SGD(net.parameters(), learning_rate, momentum=0.5)
    return optimizer, torch.optim.lr_scheduler.StepLR(optimizer, 2, 0.9)


def _train(net, batches, worker):
    optimizer, _ = _optimizer(net, worker.learning_rate)
    if worker.state:
        optimizer.load_state_dict(worker.state)
    for batch in batches:
        optimizer.zero_grad()
        (loss := _loss(net, batch)).backward()
        optimizer.step()
    worker.state.update(optimizer.state_dict())
    return loss


@models.register_model("own_code")
def own_code(brings: Literal["train", "optimizer"]) -> models.Model:
    """Classify with one layer."""
    code = {"train": _train} if brings == "train" else {"optimizer": _optimizer}
    return models.from_torch(_make, loss=_loss, **code)
