"""Three steps by a library that starts the process group and steps the optimizer; the script asks it for GPUs."""

import sys
import tempfile

import torch
from torch import nn

rows = torch.utils.data.TensorDataset(torch.ones(24, 8))


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.layer = nn.Linear(8, 100)

    def forward(self, inputs):
        return {"loss": self.layer(inputs).float().square().mean()}


def by_lightning():
    import lightning

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.net = Net()

        def training_step(self, batch):
            return self.net(*batch)

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), lr=0.1)

    options = {"max_epochs": 1, "logger": False, "enable_checkpointing": False}
    lightning.Trainer(accelerator="gpu", devices=-1, **options).fit(Module(), torch.utils.data.DataLoader(rows, 4))


def by_fabric():
    """It is written for `fabric run`, and so does not call `launch`."""
    import lightning

    fabric = lightning.Fabric()
    net = Net()
    net, optimizer = fabric.setup(net, torch.optim.SGD(net.parameters(), lr=0.1))
    for batch in fabric.setup_dataloaders(torch.utils.data.DataLoader(rows, 4)):
        optimizer.zero_grad()
        fabric.backward(net(*batch)["loss"])
        optimizer.step()


def by_accelerate():
    import accelerate

    accelerator = accelerate.Accelerator()
    net = Net()
    optimizer = torch.optim.SGD(net.parameters(), lr=0.1)
    net, optimizer, batches = accelerator.prepare(net, optimizer, torch.utils.data.DataLoader(rows, 4))
    for batch in batches:
        optimizer.zero_grad()
        accelerator.backward(net(*batch)["loss"])
        optimizer.step()


def by_transformers():
    import transformers

    options = {"num_train_epochs": 1, "per_device_train_batch_size": 4, "report_to": [], "save_strategy": "no"}
    with tempfile.TemporaryDirectory() as folder:
        arguments = transformers.TrainingArguments(folder, bf16=True, tf32=True, learning_rate=0.01, **options)
        transformers.Trainer(Net(), arguments, train_dataset=[{"inputs": row} for (row,) in rows]).train()


globals()[f"by_{sys.argv[1].rpartition('.')[2]}"]()
