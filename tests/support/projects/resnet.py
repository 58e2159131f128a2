"""ResNet-18, narrow, with batch normalisation and random crops and flips."""

import torch
from torch import nn
from torch.nn import functional
from torch.utils.data import Dataset

import psgdsim
from projects import generator


class Block(nn.Module):
    def __init__(self, inputs, outputs, stride):
        super().__init__()
        self.conv1, self.bn1 = nn.Conv2d(inputs, outputs, 3, stride, 1, bias=False), nn.BatchNorm2d(outputs)
        self.conv2, self.bn2 = nn.Conv2d(outputs, outputs, 3, 1, 1, bias=False), nn.BatchNorm2d(outputs)
        self.shortcut = nn.Sequential()
        if stride > 1:
            self.shortcut = nn.Sequential(nn.Conv2d(inputs, outputs, 1, stride, bias=False), nn.BatchNorm2d(outputs))

    def forward(self, x):
        out = self.bn2(self.conv2(functional.relu(self.bn1(self.conv1(x)))))
        out += self.shortcut(x)
        return functional.relu(out)


def make_net():
    sizes = (4, 4, 1), (4, 4, 1), (4, 6, 2), (6, 6, 1), (6, 8, 2), (8, 8, 1), (8, 10, 2), (10, 10, 1)
    stem = nn.Conv2d(3, 4, 3, 1, 1, bias=False), nn.BatchNorm2d(4), nn.ReLU(inplace=True)
    return nn.Sequential(*stem, *(Block(*each) for each in sizes), nn.AvgPool2d(2), nn.Flatten(), nn.Linear(10, 10))


class Images(Dataset):
    def __init__(self):
        self.data = torch.randint(256, (20, 16, 16, 3), generator=generator(), dtype=torch.uint8).numpy()
        self.targets = [i % 10 for i in range(20)]

    def __len__(self):
        return len(self.data)

    def __getitem__(self, index):
        image = functional.pad(torch.from_numpy(self.data[index]).permute(2, 0, 1) / 255, (2, 2, 2, 2))
        top, left = torch.randint(5, (2,))
        image = image[:, top : top + 16, left : left + 16]
        return image.flip(2) if torch.rand(()) < 0.5 else image, self.targets[index]


train, LOADER, criterion = Images(), {}, nn.CrossEntropyLoss()
OPTIMIZER = {"kind": "momentum", "learning_rate": 0.001, "weight_decay": 5e-4}


def make_optimizer(net):
    return torch.optim.SGD(net.parameters(), 0.001, momentum=0.9, weight_decay=5e-4)


def backward(net, batch):
    inputs, targets = batch
    criterion(net(inputs), targets).backward()


# psgdsim
model = psgdsim.models.from_torch(make_net)
data = psgdsim.data.from_torch(train, train)
