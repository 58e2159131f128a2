"""`softmax_regression` with parameters of other classes, or of other types; a plugin for scenarios."""

from __future__ import annotations

import dataclasses
from collections import OrderedDict
from types import SimpleNamespace
from typing import Any, NamedTuple

import jax

from psgdsim.models import Model, Stage, register_model, softmax_regression
from psgdsim.models.layers import first_dense


class Pair(NamedTuple):
    """Named, as flax.struct and optax have them."""

    weight: Any
    bias: Any


@jax.tree_util.register_pytree_node_class
class Line:
    """A class of one's own, without names."""

    def __init__(self, weight, bias):
        self.weight, self.bias = weight, bias

    def tree_flatten(self):
        """Return what jax sees."""
        return (self.weight, self.bias), None

    @classmethod
    def tree_unflatten(cls, _, children):
        """Return the object again."""
        return cls(*children)


@jax.tree_util.register_dataclass
@dataclasses.dataclass
class Module:
    """With a function and a number among the parameters, as equinox has them."""

    weight: Any
    bias: Any
    activation: Any = jax.nn.relu
    width: int = 64


def _parts(params: Any) -> dict[str, Any]:
    if isinstance(params, dict):
        params = SimpleNamespace(**{str(key): child for key, child in params.items()})
    return {"weight": params.weight, "bias": params.bias}


FORMS = {
    "named_tuple": Pair,
    "class": Line,
    "module": Module,
    "ordered_dict": lambda weight, bias: OrderedDict(weight=weight, bias=bias),
}


def _register(name: str, make: Any) -> None:
    def factory() -> Model:
        base = softmax_regression()

        def init(key, input_shape, num_outputs):
            return make(**base.init(key, input_shape, num_outputs))

        def apply(params, inputs):
            return first_dense(_parts(params), inputs)

        return dataclasses.replace(base, init=init, apply=apply, stages=(Stage((), apply),))

    factory.__doc__ = f"Classify with one linear layer whose parameters are a {name}."
    register_model(f"{name}_for_test")(factory)


for _name, _make in FORMS.items():
    _register(_name, _make)


@register_model("typed_for_test")
def typed(weight: str = "bfloat16", bias: str = "bfloat16") -> Model:
    """Classify with one linear layer in other types.

    Args:
        weight: the type of the matrix.
        bias: of the rest.
    """
    base = softmax_regression()

    def init(key, input_shape, num_outputs):
        params = base.init(key, input_shape, num_outputs)
        return {"weight": params["weight"].astype(weight), "bias": params["bias"].astype(bias)}

    def apply(params, inputs):
        return first_dense(params, inputs.astype(weight)).astype("float32")

    return Model(init, apply, base.loss, base.is_correct)
