"""Accuracies that others have published, on MNIST; skipped where its files are not at hand."""

from __future__ import annotations

import functools
import os

import pytest
from builders.scenarios import star
from ground_truth.bounds import at_least

import psgdsim
from psgdsim.cli.verify.checks import at_most
from psgdsim.testing.training import run_scenario

pytestmark = pytest.mark.skipif(
    not os.environ.get("PSGDSIM_DATA_DIR"), reason="set PSGDSIM_DATA_DIR to test with MNIST"
)


def test_one_rank_with_adam_reaches_the_platform_s_published_accuracy(tmp_path):
    # EngineerDDP/Parallel-SGD, README: mlp 128-128 tanh, Adam, batch 64, 2 epochs, one worker: 95.4 to 95.8 %.
    overrides = [
        "world_size=1",
        "batch_size=64",
        "data={kind: mnist, scale: centered}",
        "optimizer={kind: adam, learning_rate: 0.001}",
        "epochs=2",
    ]
    result = psgdsim.run("scenarios/plain_8nodes.yaml", out=tmp_path / "run", overrides=overrides)
    assert result.summary["final"]["test_accuracy"] >= 0.954


def test_eight_ranks_with_plain_sgd_pass_ninety_percent_in_two_epochs(tmp_path):
    overrides = ["data.kind=mnist", "optimizer.learning_rate=0.1", "epochs=2"]
    result = psgdsim.run("scenarios/plain_8nodes.yaml", out=tmp_path / "run", overrides=overrides)
    assert result.summary["final"]["test_accuracy"] >= 0.90


# --- the 10,000 test images, of which 8,000 are trained on ------------------------------------------------------------

SMALL = {
    "name": "accuracy",
    "model": {"kind": "mlp", "hidden": [128], "activation": "relu"},
    "data": {"kind": "mnist", "split": "t10k"},
    "batch_size": 32,
    "optimizer": {"kind": "sgd", "learning_rate": 0.1},
    "topology": star(None, "0 s"),
    "compute": {"kind": "constant", "time": "1 s"},
    "evaluate": {"every": None},
    "trace": "off",
}


def label(codec):
    """Return a codec in a few words."""
    settings = [f"{name}={value}" for name, value in codec.items() if name not in ("kind", "feedback")]
    return " ".join([codec["kind"], *settings, *["with error feedback"] * codec.get("feedback", False)])


def accuracy(seed=1, **changes):
    """Return the test accuracy at the end of training [percent]."""
    return 100 * float(run_scenario({**SMALL, **changes, "seed": seed}).evals[-1]["test_accuracy"])


@functools.cache
def with_codec(kind, *, feedback=False, **parameters):
    """Return the accuracy of 620 steps of synchronous SGD of 8 workers."""
    codec = {"kind": kind, **parameters}
    codec = {"kind": "error_feedback", "codec": codec} if feedback else codec
    return accuracy(world_size=8, max_steps=620, strategy={"kind": "parameter_server"}, codec=codec)


@pytest.mark.parametrize(
    ("codec", "most", "source"),
    [
        ({"kind": "scaled_sign", "feedback": True}, 0.6, "arXiv 1901.09847"),
        ({"kind": "one_bit", "feedback": True}, 0.6, "arXiv 1901.09847"),
        ({"kind": "top_k", "ratio": 0.01, "feedback": True}, 0.6, "arXiv 1901.09847"),
        ({"kind": "top_k", "ratio": 0.001, "feedback": True}, 1.0, "arXiv 1901.09847"),
        ({"kind": "qsgd", "levels": 4, "bucket_size": 512}, 0.6, "arXiv 1610.02132"),
    ],
)
def test_a_few_bits_train_as_well_as_32(codec, most, source, row):
    row(at_most(f"dense - {label(codec)} [points]", most, with_codec("identity") - with_codec(**codec), source))


@pytest.mark.parametrize(("codec", "least"), [({"kind": "top_k", "ratio": 0.001}, 5.0), ({"kind": "scaled_sign"}, 2.0)])
def test_biased_codecs_lose_accuracy_without_error_feedback(codec, least, row):
    loss = with_codec("identity") - with_codec(**codec)
    row(at_least(f"dense - {label(codec)} alone [points]", least, loss, "arXiv 1901.09847"))


def test_delay_compensation_trains_where_stale_gradients_do_not(row):
    """With 16 workers in turn, gradients are 15 updates old: at the edge where plain ASGD fails, DC-ASGD does not."""
    plain, compensated = (
        sum(
            accuracy(seed, world_size=16, max_steps=62, strategy={"kind": "parameter_server", "sync": "async", **more})
            for seed in range(1, 5)
        )
        / 4
        for more in ({}, {"delay_compensation": {"kind": "adaptive"}})
    )
    name = "N=16 in turn, 992 updates: DC-ASGD-a - ASGD [points]"
    row(at_least(name, 30.0, compensated - plain, "arXiv 1609.08326"))
