"""Models: pure functions of parameters and a batch of samples. `base` defines the interface."""

from psgdsim.base.layout import Layout as Layout
from psgdsim.base.types import Params as Params
from psgdsim.models.base import Facts as Facts
from psgdsim.models.base import Model as Model
from psgdsim.models.base import Stage as Stage
from psgdsim.models.base import compose as compose
from psgdsim.models.base import models as models
from psgdsim.models.base import register_model as register_model
from psgdsim.models.binary_linear import binary_linear as binary_linear
from psgdsim.models.cnn import cnn as cnn
from psgdsim.models.layers import classifier as classifier
from psgdsim.models.linear_regression import linear_regression as linear_regression
from psgdsim.models.mlp import mlp as mlp
from psgdsim.models.modules import from_equinox as from_equinox
from psgdsim.models.modules import from_flax as from_flax
from psgdsim.models.modules import from_haiku as from_haiku
from psgdsim.models.modules import from_nnx as from_nnx
from psgdsim.models.precision import in_precision as in_precision
from psgdsim.models.pytorch.hugging_face.model import hugging_face as hugging_face
from psgdsim.models.pytorch.modules import from_torch as from_torch
from psgdsim.models.quadratic import quadratic as quadratic
from psgdsim.models.resnet import resnet as resnet
from psgdsim.models.sized import sized as sized
from psgdsim.models.softmax_regression import softmax_regression as softmax_regression
from psgdsim.models.transformer import transformer as transformer
