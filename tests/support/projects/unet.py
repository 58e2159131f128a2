"""A U-Net with a Dice loss, whose Dataset flips an image and its mask together."""

import random

import torch
from torch import nn
from torch.nn import functional
from torch.utils.data import Dataset

import psgdsim
from projects import generator


def double(inputs, outputs):
    return nn.Sequential(nn.Conv2d(inputs, outputs, 3, padding=1, bias=False), nn.BatchNorm2d(outputs), nn.ReLU())


class UNet(nn.Module):
    def __init__(self, channels, classes):
        super().__init__()
        self.inc, self.down, self.up = double(channels, 4), double(4, 8), nn.ConvTranspose2d(8, 4, 2, 2)
        self.merge, self.outc = double(8, 4), nn.Conv2d(4, classes, 1)

    def forward(self, x):
        x = self.inc(x)
        return self.outc(self.merge(torch.cat([x, self.up(self.down(functional.max_pool2d(x, 2)))], dim=1)))


class Scans(Dataset):
    images = torch.randn(20, 3, 8, 8, generator=generator())

    def __len__(self):
        return len(self.images)

    def __getitem__(self, index):
        image = self.images[index].flip(2) if random.random() < 0.5 else self.images[index]
        return {"image": image, "mask": (image[0] > 0).long()}


def losses(logits, mask):
    found = logits.softmax(1)[:, 1]
    dice = 2 * (found * mask).sum() / (found.sum() + mask.sum())
    return {"loss": functional.cross_entropy(logits, mask) + 1 - dice, "dice": dice}


def make_net():
    return UNet(3, 2)


train, LOADER = Scans(), {}
OPTIMIZER = {"kind": "rmsprop", "learning_rate": 1e-4, "momentum": 0.9, "weight_decay": 1e-8}


def make_optimizer(net):
    return torch.optim.RMSprop(net.parameters(), lr=1e-4, momentum=0.9, weight_decay=1e-8)


def backward(net, batch):
    losses(net(batch["image"]), batch["mask"])["loss"].backward()


# psgdsim
model = psgdsim.models.from_torch(lambda: UNet(3, 2), loss=lambda net, b: losses(net(b["image"]), b["mask"]))
data = psgdsim.data.from_torch(train, train)
