"""A plugin for the combinations test: a PyTorch model with each kind of own code, and a stream.

Only their use imports PyTorch.
"""

from __future__ import annotations

import math
from functools import partial
from typing import Literal

from psgdsim import data, models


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
def own_code(brings: Literal["train", "optimizer"], width: int | None = None) -> models.Model:
    """Classify with one layer; a stream does not tell the `width` of its samples."""
    code = {"train": _train} if brings == "train" else {"optimizer": _optimizer}
    return models.from_torch(_make if width is None else partial(_make, (width,), 2), loss=_loss, **code)


def _make_one_output(input_shape, _num_outputs):
    return _make(input_shape, 1)


@models.register_model("one_output")
def one_output() -> models.Model:
    """Leave it to the one output to tell that whole numbers are no classes."""
    return models.from_torch(_make_one_output)


@data.register_dataset("own_stream")
def own_stream(width: int) -> data.DatasetPart:
    """Draw 600 samples in each pass, from the global generator."""
    import torch

    class Drawn(torch.utils.data.IterableDataset):
        def __len__(self):
            return 600

        def __iter__(self):
            for _ in range(len(self)):
                sample = torch.randn(width)
                yield sample, int(sample[0] > 0)

    return data.from_torch(Drawn(), Drawn())
