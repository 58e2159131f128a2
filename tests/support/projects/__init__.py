"""Twelve small PyTorch projects, each as people write one of its kind, and with the lines that bring it into psgdsim.

A project has `make_net`, `train`, `LOADER` (its `DataLoader`'s arguments), `make_optimizer` and `backward`, which its
own loop uses. `OPTIMIZER` is the scenario's section. The glue is below the comment `# psgdsim`.
"""

import torch


def generator(seed=0):
    return torch.Generator().manual_seed(seed)
