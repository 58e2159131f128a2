"""Parameters keep their types: in the optimizer's steps, on the wire, and in the files of a run."""

from __future__ import annotations

import jax
import numpy as np
import pytest
from builders.variants import VARIANTS
from ground_truth.codec_table import ROWS
from own_parts import plugin_models  # noqa: F401 - registers the models

import psgdsim

STRATEGIES = [pytest.param(variant, id=variant.label) for variant in VARIANTS]
PLAIN = [row for row in ROWS if row.label == row.name]


def run(scenario, folder, strategy, codec=None, **types):
    """Run a scenario with a model of these types."""
    model = {"kind": "typed_for_test", **types}
    changes = {"model": model, "strategy": strategy, "codec": codec or {"kind": "identity"}, "trace": "off"}
    return psgdsim.run({**scenario, **changes, "max_steps": 3}, out=folder)


@pytest.mark.parametrize("variant", STRATEGIES)
def test_every_strategy_trains_in_the_types_of_the_model(variant, tiny, tmp_path):
    done = run({**tiny, "world_size": variant.world_size}, tmp_path / "run", variant.spec)
    assert {str(array.dtype) for array in done.params.values()} == {"bfloat16"}
    assert done.summary["final"]["train_loss"] < 3


@pytest.mark.parametrize("strategy", [{"kind": "all_reduce"}, {"kind": "parameter_server"}, {"kind": "local_sgd"}])
def test_half_the_size_takes_half_the_bytes(strategy, tiny, tmp_path):
    half, whole = (
        run(tiny, tmp_path / kind, strategy, weight=kind, bias=kind).summary["bytes"]["payload_total"]
        for kind in ("float16", "float32")
    )
    assert half == whole / 2


@pytest.mark.parametrize("algorithm", ["ring", "tree", "broadcast"])
def test_types_may_differ_from_array_to_array(algorithm, tiny, tmp_path):
    strategy = {"kind": "all_reduce", "algorithm": algorithm}
    params = run(tiny, tmp_path / "run", strategy, weight="bfloat16", bias="float32").params
    assert {name: str(array.dtype) for name, array in params.items()} == {"weight": "bfloat16", "bias": "float32"}


@pytest.mark.parametrize("row", PLAIN, ids=lambda row: row.label)
def test_every_codec_returns_the_types_it_was_given(row):
    codec, key = row.make(), jax.random.key(0)
    update = {"a": jax.random.normal(key, (8, 16), "bfloat16"), "b": jax.random.normal(key, (4,), "bfloat16")}
    payload, _ = codec.encode(update, codec.init(update), key)
    if codec.pack is not None:
        payload = codec.unpack(codec.pack(jax.tree.map(np.asarray, payload), update), update)
    decoded, _ = codec.decode(payload, codec.init(update), update)
    assert {str(leaf.dtype) for leaf in jax.tree.leaves(decoded)} == {"bfloat16"}


@pytest.mark.real
def test_mixed_dtypes_give_the_same_bits_and_bytes_in_real_mode(tiny, tmp_path):
    scenario = {**tiny, "model": {"kind": "typed_for_test", "bias": "float32"}, "plugins": ["own_parts.plugin_models"]}
    simulated = psgdsim.run({**scenario, "execution": "exact"}, out=tmp_path / "sim").summary
    real = psgdsim.run(scenario, out=tmp_path / "real", mode="real").summary
    assert real["params_sha256"] == simulated["params_sha256"]
    assert real["bytes"]["payload_total"] == simulated["bytes"]["payload_total"]
