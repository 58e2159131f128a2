"""A plugin with the peers' PyTorch modules and samples as psgdsim's model and data."""

from __future__ import annotations

import json
from typing import Any

from psgdsim import data, models


def through_pytorch(scenario: dict[str, Any], *, has_train: bool = False) -> dict[str, Any]:
    """Return a scenario in which PyTorch's version of the built-in model trains on random samples."""
    written = json.dumps({key: scenario[key] for key in ("model", "data")})
    parts = {"model": {"kind": "peer", "scenario": written}, "data": {"kind": "peer", "scenario": written}}
    if has_train:
        parts["model"]["optimizer"] = scenario["optimizer"]["kind"]
        parts["optimizer"] = scenario["optimizer"] | {"kind": "sgd"}
    return scenario | parts | {"plugins": [__name__]}


@models.register_model("peer")
def module(scenario: str, optimizer: str | None = None) -> models.Model:
    """Train the module of a scenario, which is given as JSON; with an optimizer's kind, by `train=`."""

    def make() -> Any:
        from peers.torch_models import model_of

        return model_of(json.loads(scenario))

    def loss(net: Any, batch: Any) -> Any:
        from torch.nn.functional import cross_entropy

        return cross_entropy(net(batch[0]).flatten(0, -2), batch[1].flatten())

    def train(net: Any, batches: models.Batches, worker: models.Worker) -> None:
        from torch import optim

        stepper = {"sgd": optim.SGD, "adamw": optim.AdamW}[optimizer](net.parameters(), worker.learning_rate)
        if worker.state:
            stepper.load_state_dict(worker.state)
        for batch in batches:
            stepper.zero_grad()
            loss(net, batch).backward()
            stepper.step()
        worker.state.update(stepper.state_dict() if stepper.state else {})

    return models.from_torch(make, loss=loss, train=train if optimizer else None)


@data.register_dataset("peer")
def samples(scenario: str) -> data.DatasetPart:
    """Draw samples for the module of a scenario, which is given as JSON."""

    def make() -> Any:
        from peers.torch_models import samples_of
        from torch.utils.data import TensorDataset

        written = json.loads(scenario)
        return TensorDataset(*samples_of(written, written["data"].get("subset", 6000)))

    return data.from_torch(make, test_share=0)
