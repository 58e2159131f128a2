"""Data sets, their partition into blocks, and the order of samples.

A registered factory returns a `DatasetPart`, whose `load` generates or reads samples (`tabular`, `vision`,
`language`, `pytorch`) into a `Dataset`. A `Partition` splits the training sample ids into blocks, and `SampleOrder`
gives each block's ids in each step. Programs pass only ids around; kernels look up the samples.

Read `base` first: it defines a data set.
"""

from psgdsim.data.base import Dataset, DatasetPart, Partition, register_dataset, register_partition
from psgdsim.data.blocks.assignment import register_assignment
from psgdsim.data.blocks.order import SampleOrder
from psgdsim.data.blocks.partition import (
    by_group,
    contiguous,
    dirichlet,
    dirichlet_per_class,
    iid,
    label_shards,
    power_law,
    repeated,
)
from psgdsim.data.blocks.quantity import quantity_skew
from psgdsim.data.digits import digits
from psgdsim.data.language.chat import chat
from psgdsim.data.language.text import text
from psgdsim.data.pytorch.datasets import from_torch
from psgdsim.data.streams import some_rows
from psgdsim.data.synthetic import none, synthetic_classification, synthetic_linear
from psgdsim.data.tabular.table import table
from psgdsim.data.vision.cifar import cifar10
from psgdsim.data.vision.images import images
from psgdsim.data.vision.mnist import fashion_mnist, mnist

__all__ = [
    "Dataset",
    "DatasetPart",
    "Partition",
    "SampleOrder",
    "by_group",
    "chat",
    "cifar10",
    "contiguous",
    "digits",
    "dirichlet",
    "dirichlet_per_class",
    "fashion_mnist",
    "from_torch",
    "iid",
    "images",
    "label_shards",
    "mnist",
    "none",
    "power_law",
    "quantity_skew",
    "register_assignment",
    "register_dataset",
    "register_partition",
    "repeated",
    "some_rows",
    "synthetic_classification",
    "synthetic_linear",
    "table",
    "text",
]
