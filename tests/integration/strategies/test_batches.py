"""Micro-batches in every strategy, last batches of federated clients, and buckets of models without stages."""

from __future__ import annotations

from dataclasses import replace

import jax
import numpy as np
import pytest

import psgdsim
from psgdsim.data import DatasetPart, register_dataset
from psgdsim.data.digits import digits
from psgdsim.errors import ScenarioError
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.strategies.federated.sharing import ParameterSharing

FEDAVG = {"kind": "fedavg", "client_fraction": 1.0, "local_epochs": 1}
UNEQUAL = {"world_size": 4, "batch_size": 360, "max_steps": 2}
"""Client 0 has 360 samples, and the others 359."""


@register_dataset("digits_in_full_batches")
def digits_in_full_batches():
    """Load the digits with `drop_last`."""
    return DatasetPart(lambda seed: replace(digits().load(seed), drop_last=True))


def assert_close(run, other):
    for name, array in run.params.items():
        np.testing.assert_allclose(other.params[name], array, atol=1e-5)


@pytest.mark.parametrize(
    ("strategy", "changes"),
    [
        ({"kind": "local_sgd", "period": 2}, {}),
        ({"kind": "local_sgd", "period": 2}, {"world_size": 66, "trace": "off"}),
        ({"kind": "asgd"}, {"world_size": 66, "trace": "off"}),
        (
            {"kind": "fedavg", "local_steps": 2},
            {"model": {"kind": "cnn"}, "batch_size": 6, "evaluate": {"every": None}},
        ),
        ({"kind": "ad_psgd"}, {"world_size": 4}),
        ({"kind": "halos", "period": 1, "region_size": 2, "accumulation": 2}, {}),
        ({"kind": "fedbuff", "buffer_size": 2}, {"batch_size": 159}),
        ({"kind": "diloco", "period": 2}, {"timed_as": {"parameters": 100_003, "layers": 3, "width": 32}}),
    ],
    ids=lambda each: each.get("kind", ",".join(each)),
)
def test_accumulation_changes_neither_the_result_nor_the_time(tiny, tmp_path, strategy, changes):
    key = "micro_batches" if strategy["kind"] == "halos" else "accumulation"
    scenarios = [tiny | changes | {"strategy": strategy | {key: num}} for num in (1, 3)]
    whole, parts = (psgdsim.run(each, out=tmp_path / str(i)) for i, each in enumerate(scenarios))
    assert build(from_dict(scenarios[1])).task.accumulation == 3
    assert all(parts.summary[name] == whole.summary[name] for name in ("time_s", "samples"))
    assert_close(whole, parts)


def test_micro_batches_have_the_dropout_of_all_reduce(tiny, tmp_path):
    scenario = tiny | {"model": {"kind": "mlp", "hidden": [8], "dropout": 0.5}}
    runs = [
        psgdsim.run(scenario | {"strategy": {"kind": kind, "accumulation": 3}}, out=tmp_path / kind)
        for kind in ("all_reduce", "pa")
    ]
    assert_close(*runs)


def test_accumulation_needs_less_memory(tiny):
    def nbytes(num):
        changes = {"model": {"kind": "mlp", "hidden": [64]}, "strategy": {"kind": "diloco", "accumulation": num}}
        task = build(from_dict(tiny | changes)).task
        lowered = jax.jit(task.gradients.function).lower([task.backward.shapes], [np.arange(1024)])
        return lowered.compile().memory_analysis().temp_size_in_bytes

    assert nbytes(8) < nbytes(1) / 4


def test_more_micro_batches_than_samples_are_refused(tiny):
    with pytest.raises(ScenarioError, match=r"strategy\.accumulation: expected at most .* per step, 8; got 9"):
        build(from_dict(tiny | {"strategy": FEDAVG | {"accumulation": 9}}))
    whole = FEDAVG | {"accumulation": 9, "full_batch": True}
    assert build(from_dict(tiny | {"strategy": whole})).task.accumulation == 9


@pytest.mark.parametrize("changes", [{}, {"timed_as": {"parameters": 100_003, "layers": 3, "width": 32}}], ids=len)
def test_a_data_set_can_drop_last_batches(tiny, tmp_path, changes):
    scenario = tiny | changes | {"batch_size": 100, "max_steps": 1, "strategy": FEDAVG}
    by_key = psgdsim.run(scenario | {"strategy": FEDAVG | {"drop_last": True}}, out=tmp_path / "key")
    by_data = psgdsim.run(scenario | {"data": {"kind": "digits_in_full_batches"}}, out=tmp_path / "data")
    assert by_key.summary["samples"] == by_data.summary["samples"] == 3 * 400
    assert by_key.summary["time_s"] == by_data.summary["time_s"]
    assert_close(by_key, by_data)


@pytest.mark.parametrize(
    "strategy",
    [
        FEDAVG,
        FEDAVG | {"control_variates": True},
        {"kind": "fedbuff", "client_fraction": 1.0, "buffer_size": 2},
        {"kind": "fedasync"},
    ],
    ids=["fedavg", "scaffold", "fedbuff", "fedasync"],
)
def test_clients_without_a_full_batch_are_refused(tiny, tmp_path, strategy):
    scenario = tiny | UNEQUAL | {"strategy": strategy | {"drop_last": True}}
    with pytest.raises(ScenarioError, match=r"3 of 4 clients have fewer samples than one batch.*remove drop_last"):
        psgdsim.run(scenario, out=tmp_path / "run")


def test_a_robust_rule_counts_only_the_clients_that_train(tiny):
    strategy = FEDAVG | {"drop_last": True, "aggregation": {"kind": "trimmed_mean", "faulty": 1}}
    with pytest.raises(ScenarioError, match="at least 3 workers at a time; got 1"):
        build(from_dict(tiny | UNEQUAL | {"strategy": strategy}))


def test_with_dropout_buckets_follow_the_gradient_as_in_real_mode(tiny, tmp_path):
    def run(name, dropout, bucket_size):
        model = {"kind": "mlp", "hidden": [64] * 11, "dropout": dropout}
        strategy = {"kind": "all_reduce", "bucket_size": bucket_size}
        changes = {"model": model, "strategy": strategy, "compute": {"kind": "constant", "time": "30 ms"}}
        return psgdsim.run(tiny | changes | {"max_steps": 1}, out=tmp_path / name)

    staged, whole, plain = run("staged", 0.0, "16 KiB"), run("whole", 0.1, "16 KiB"), run("plain", 0.1, None)
    assert staged.summary["time_s"] < 0.85 * plain.summary["time_s"]
    assert whole.summary["time_s"] >= plain.summary["time_s"]
    assert_close(plain, whole)


@pytest.mark.parametrize(
    ("pattern", "state"),
    [
        ("params.norm.*", "state/batch_stats/norm/mean"),  # flax.linen
        ("params.norm.*", "state/norm/mean/value"),  # flax.nnx
        ("params/norm/*", "state/norm/~/mean_ema/average"),  # haiku
    ],
)
def test_the_pattern_of_a_layer_takes_its_state(pattern, state):
    others = {"params/head/kernel": 0, state.replace("norm", "other"): 1}
    assert ParameterSharing((pattern,)).shared_params({"params/norm/scale": 2, state: 3, **others}) == others
