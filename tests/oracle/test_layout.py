"""A model that stores its outputs first, and declares it, trains as its twin with the outputs last."""

from __future__ import annotations

import jax
import jax.numpy as jnp
import numpy as np
import pytest

import psgdsim
from psgdsim.base.arrays.layout import from_matrix, to_matrix
from psgdsim.errors import ScenarioError
from psgdsim.models import Facts, Layout, Model, layers, register_model
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.scenario.warnings import rules as warnings

SHAPES = {"conv": (4, 4, 4, 12), "head": (12, 10)}


@register_model("twin_of_a_layout_test")
def twin(axis: int = -1, declared: dict[str, int] | None = None):
    """Classify digits with weights whose outputs are on this axis."""

    def init(key, _shape, _outputs):
        return {name: jnp.moveaxis(0.2 * jax.random.normal(key, shape), -1, axis) for name, shape in SHAPES.items()}

    def apply(params, images):
        conv, head = (jnp.moveaxis(params[name], axis, -1) for name in SHAPES)
        return jnp.tanh(images.reshape(-1, 64) @ conv.reshape(64, 12)) @ head

    layout = Layout(declared or dict.fromkeys(SHAPES, axis))
    return Model(init, apply, layers.cross_entropy, facts=Facts(layout=layout))


def with_twin(tiny, **keys):
    return tiny | {"model": {"kind": "twin_of_a_layout_test", **keys}, "world_size": 2, "max_steps": 2}


POWER_SGD, ONE_BIT, MUON = {"kind": "power_sgd"}, {"kind": "one_bit"}, {"kind": "muon"}
FEEDBACK = {"kind": "error_feedback", "codec": POWER_SGD}
CHAIN = {"kind": "chain", "codecs": [ONE_BIT, {"kind": "threshold", "value": 1e-6}]}
BROADCAST = {"kind": "all_reduce", "algorithm": "broadcast"}
FRAGMENTS = {"period": 2, "fragments": 2, "outer_optimizer": MUON}
USES = {
    "reduction": {"codec": FEEDBACK, "optimizer": MUON},
    "many ranks": {"codec": FEEDBACK, "world_size": 66, "batch_size": 2},
    "layers": {"codec": {"layers": {"conv": POWER_SGD, "default": ONE_BIT}}, "strategy": BROADCAST},
    "packed chain": {"codec": CHAIN, "strategy": BROADCAST},
    "downlink": {"strategy": {"kind": "bidirectional", "downlink": POWER_SGD}},
    "asynchronous": {"strategy": {"kind": "parameter_server", "sync": "async"}, "codec": FEEDBACK, "optimizer": MUON},
    "federated": {
        "strategy": {"kind": "fedavg", "local_steps": 1, "server_optimizer": MUON, "control_variates": True},
        "codec": POWER_SGD,
    },
    "outer optimizer": {"strategy": {"kind": "diloco", "period": 1, "outer_optimizer": MUON}},
    "streaming": {"strategy": {"kind": "streaming_diloco", "delay": 0, **FRAGMENTS}, "codec": ONE_BIT},
    "decoupled": {"strategy": {"kind": "decoupled_diloco", **FRAGMENTS}, "codec": ONE_BIT},
    "demo": {"strategy": {"kind": "demo", "k": 4, "chunk": 8}},
    "sparse_loco": {"strategy": {"kind": "sparse_loco", "period": 1, "chunk": 8, "bits": None}},
    "timed_as": {"codec": FEEDBACK, "optimizer": MUON, "timed_as": {"parameters": 100_000}},
}


@pytest.mark.parametrize("use", USES)
def test_transposed_layouts_give_the_same_bytes_time_and_weights(use, tiny, tmp_path):
    first, last = (psgdsim.run(with_twin(tiny, axis=it) | USES[use], out=tmp_path / str(it)) for it in (0, -1))
    assert (first.summary["bytes"], first.summary["time_s"]) == (last.summary["bytes"], last.summary["time_s"])
    assert not any("engine" in line for line in first.summary.get("remarks", ()))
    for name in SHAPES:
        np.testing.assert_allclose(np.moveaxis(first.params[name], 0, -1), last.params[name], atol=2e-5)


@pytest.mark.parametrize("axis", [0, 1, -2, -1])
def test_a_column_holds_the_weights_of_one_output(axis):
    array = np.arange(24, dtype="f").reshape(2, 3, 4)
    matrix = to_matrix(array, axis)
    np.testing.assert_array_equal(matrix[:, 1], array.take(1, axis).ravel())
    np.testing.assert_array_equal(from_matrix(matrix, array.shape, axis), array)


@pytest.mark.parametrize(
    ("declared", "message"),
    [({"haed": 0}, "layout: the model has no array 'haed'; did you mean 'head'"), ({"head": 2}, r"\[12, 10\]; got 2")],
)
def test_a_layout_must_fit_its_model(declared, message, tiny):
    with pytest.raises(ScenarioError, match=message):
        build(from_dict(with_twin(tiny, declared=declared)))


RANK_6 = {"kind": "power_sgd", "rank": 6}


@pytest.mark.parametrize(
    ("changes", "path"),
    [({"codec": RANK_6}, "codec"), ({"strategy": {"kind": "asgd", "downlink": RANK_6}}, "strategy")],
)
def test_power_sgd_warns_if_it_compresses_next_to_nothing(changes, path, tiny):
    def said(**keys):
        return list(warnings.warnings_before(build(from_dict(with_twin(tiny, axis=0, **keys) | changes))))

    [line] = said(declared=dict.fromkeys(SHAPES, -1))
    assert line.startswith(path)
    assert "power_sgd sends 100 % of the model's bytes" in line
    assert said() == []
