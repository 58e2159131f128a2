"""Models: pure functions of parameters and a batch of samples.

A registered factory (`mlp`, `transformer`, ...) or a wrapper (`from_flax`, `from_torch`, ...) returns a `Model`. Once
the data is known, `plain` converts a jax model's parameters to arrays that can be sent, and `frozen` applies
initial weights, freezing and LoRA; `pytorch` does both for PyTorch modules. Gradients come from `Model.train_loss`.

Read `base` first: it defines the interface.
"""

from psgdsim.base.arrays.layout import Layout
from psgdsim.models.base import Facts, Model, Stage, compose, register_model
from psgdsim.models.binary_linear import binary_linear
from psgdsim.models.cnn import cnn
from psgdsim.models.layers import classifier
from psgdsim.models.linear_regression import linear_regression
from psgdsim.models.mlp import mlp
from psgdsim.models.modules import from_equinox, from_flax, from_haiku, from_nnx
from psgdsim.models.precision import in_precision
from psgdsim.models.pytorch.hugging_face.model import hugging_face
from psgdsim.models.pytorch.modules import from_torch
from psgdsim.models.pytorch.server import Reply, Server
from psgdsim.models.pytorch.worker import Batches, EvaluatedWorker, Worker
from psgdsim.models.quadratic import quadratic
from psgdsim.models.resnet import resnet
from psgdsim.models.sized import sized
from psgdsim.models.softmax_regression import softmax_regression
from psgdsim.models.transformer import transformer

__all__ = [
    "Batches",
    "EvaluatedWorker",
    "Facts",
    "Layout",
    "Model",
    "Reply",
    "Server",
    "Stage",
    "Worker",
    "binary_linear",
    "classifier",
    "cnn",
    "compose",
    "from_equinox",
    "from_flax",
    "from_haiku",
    "from_nnx",
    "from_torch",
    "hugging_face",
    "in_precision",
    "linear_regression",
    "mlp",
    "quadratic",
    "register_model",
    "resnet",
    "sized",
    "softmax_regression",
    "transformer",
]
