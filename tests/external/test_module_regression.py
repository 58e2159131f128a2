"""A user's module without `predict` or `loss` fits numbers where its outputs or the targets say so."""

from __future__ import annotations

import copy

import numpy as np
import pytest

import psgdsim
from psgdsim import models
from psgdsim.errors import ScenarioError

torch = pytest.importorskip("torch")
pd = pytest.importorskip("pandas")
linen = pytest.importorskip("flax.linen")
nn = torch.nn

X = np.random.default_rng(0).normal(size=(240, 3)).astype("float32")
SIGNAL = X @ np.array([1.0, -2.0, 0.5], "float32")
TARGETS = {
    "fractions": SIGNAL,
    "whole floats": np.round(100 * SIGNAL + 900),
    "grades": np.clip(np.round(SIGNAL + 5), 3, 8).astype(int),
    "negative integers": np.round(SIGNAL).astype(int),
}
LINE = "it is taken for a regression; the loss is half the squared error"


@pytest.fixture
def run(tiny, tmp_path, monkeypatch):
    """Run full batches, so that a plain loop needs no order of samples."""
    monkeypatch.chdir(tmp_path)
    del tiny["model"], tiny["data"]
    tiny |= {"world_size": 2, "batch_size": 120, "optimizer": {"kind": "sgd", "learning_rate": 0.1}, "max_steps": 3}
    return lambda model, data, **changes: psgdsim.run(tiny | changes, model=model, data=data)


def pairs(targets):
    samples = torch.utils.data.TensorDataset(torch.tensor(X), torch.tensor(targets))
    return psgdsim.data.from_torch(samples, samples)


def arrays(targets):
    return (X, targets), (X, targets)


def half_mse(outputs, targets):
    return 0.5 * np.mean((np.asarray(outputs).reshape(-1) - targets) ** 2)


@pytest.mark.parametrize(
    ("form", "kind"),
    [*((arrays, kind) for kind in TARGETS), (pairs, "fractions"), (pairs, "grades")],
)
def test_one_output_trains_as_a_plain_loop_with_half_the_mse(form, kind, run, capsys):
    start, targets = nn.Linear(3, 1), TARGETS[kind]
    result = run(models.from_torch(lambda: start), form(targets))
    net, inputs = copy.deepcopy(start), torch.tensor(X)
    optimizer = torch.optim.SGD(net.parameters(), 0.1)
    for _ in range(3):
        optimizer.zero_grad()
        (0.5 * nn.functional.mse_loss(net(inputs)[:, 0], torch.tensor(targets).float())).backward()
        optimizer.step()
    expected = net(inputs).detach()
    np.testing.assert_allclose(result.module()(inputs).detach(), expected, rtol=1e-4, atol=1e-4)
    assert result.summary["final"]["test_loss"] == pytest.approx(half_mse(expected, targets), rel=1e-4)
    assert LINE in capsys.readouterr().err


def test_one_output_decides_for_a_frame(run):
    frame = pd.DataFrame(X, columns=[*"abc"]).assign(grade=TARGETS["grades"])
    result = run(models.from_torch(lambda: nn.Linear(3, 1)), ((frame, "grade"), (frame[:50], "grade")))
    outputs = result.module()(frame[:50]).detach()
    assert result.summary["final"]["test_loss"] == pytest.approx(half_mse(outputs, TARGETS["grades"][:50]), rel=1e-4)


def test_one_output_decides_for_images_whose_channels_are_moved(run):
    images = np.tile(X[:, None, None, :], (1, 5, 5, 1))
    model = models.from_torch(lambda: nn.Sequential(nn.Conv2d(3, 1, 5), nn.Flatten(0)))
    result = run(model, ((images, TARGETS["grades"]),) * 2, max_steps=0)
    outputs = result.module()(torch.tensor(images)).detach()
    assert result.summary["final"]["test_loss"] == pytest.approx(half_mse(outputs, TARGETS["grades"]), rel=1e-4)


@pytest.mark.parametrize(
    ("make", "kind"),
    [(linen.Dense, "fractions"), (linen.Dense, "whole floats"), (lambda _: linen.Dense(1), "grades")],
)
def test_a_jax_module_trains_as_with_predict_number(make, kind, run):
    got, expected = (run(models.from_flax(make, predict), arrays(TARGETS[kind])) for predict in (None, "number"))
    assert got.summary["final"] == expected.summary["final"]


def test_the_loss_of_several_targets_is_summed(run):
    result = run(models.from_torch(lambda: nn.Linear(3, 3)), arrays(2 * X))
    outputs = result.module()(torch.tensor(X)).detach()
    assert result.summary["final"]["test_loss"] == pytest.approx(3 * half_mse(outputs, 2 * X.reshape(-1)), rel=1e-4)


def test_a_module_may_squeeze_a_batch_of_one_sample(run):
    class Squeezed(nn.Linear):
        def forward(self, rows):
            return super().forward(rows).squeeze()

    got, expected = (
        run(models.from_torch(lambda kind=kind: kind(3, 1)), arrays(SIGNAL), batch_size=1)
        for kind in (Squeezed, nn.Linear)
    )
    assert got.summary["final"] == expected.summary["final"]


def test_counts_in_a_dataset_are_classes_only_if_the_user_states_their_number(run):
    counts = TARGETS["whole floats"].astype(int)
    with pytest.raises(ScenarioError, match=r"which look like quantities.*give data\.from_torch the number of classes"):
        run(models.from_torch(lambda num: nn.Linear(3, num)), pairs(counts))
    result = run(models.from_torch(lambda: nn.Linear(3, counts.max() + 1)), pairs(counts))
    assert result.summary["final"]["test_accuracy"] is not None


def test_a_module_that_takes_its_width_from_few_whole_numbers_classifies(run, capsys):
    result = run(models.from_torch(lambda num: nn.Linear(3, num)), arrays(TARGETS["grades"].astype(float)))
    assert result.module()(torch.tensor(X)).shape == (240, 9)
    assert "the target's whole numbers are classes" in capsys.readouterr().err
    assert result.summary["final"]["test_accuracy"] is not None


def test_many_numbered_classes_of_a_frame_may_have_gaps(run):
    labels = np.repeat(np.delete(np.arange(120), [7, 50]), 10)
    frame = pd.DataFrame({"a": np.sin(labels), "b": np.cos(labels), "label": labels})
    result = run(models.from_torch(lambda num: nn.Linear(2, num)), (frame, "label"))
    assert result.summary["final"]["test_accuracy"] is not None


def test_zeros_and_ones_are_numbers_if_the_scenario_says_so(tiny, tmp_path):
    labels, path = (SIGNAL > 0).astype(int), tmp_path / "table.csv"
    pd.DataFrame(X, columns=[*"abc"]).assign(y=labels).to_csv(path, index=False)
    del tiny["model"]
    tiny["data"] = {"kind": "table", "path": str(path), "test_share": 0, "predict": "number"}
    result = psgdsim.run(tiny, model=models.from_torch(lambda: nn.Linear(3, 1)), out=tmp_path / "run")
    outputs = result.module()(torch.tensor(X)).detach()
    assert result.summary["final"]["train_loss"] == pytest.approx(half_mse(outputs, labels), rel=1e-4)


@pytest.mark.parametrize(
    ("make", "targets", "message"),
    [
        (lambda: nn.Linear(3, 1), np.array([*"abc"] * 80), "it has one output, but the data's labels need 3"),
        (lambda: nn.Linear(3, 1), 1 + (SIGNAL > 0), "it has one output, but the data's labels need 3"),
        (lambda: nn.Sequential(nn.Linear(3, 1), nn.Sigmoid()), TARGETS["grades"], "whose largest label is 8; got"),
        (lambda: nn.Linear(3, 3), (X > 0).astype(float), "expected one class for each sample; got floats"),
        (lambda: nn.Linear(3, 3), X**2 / (X**2).sum(1, keepdims=True), "expected one class for each sample; got f"),
    ],
    ids=["words", "two classes from 1", "a sigmoid", "several labels", "soft labels"],
)
def test_classes_are_never_taken_for_numbers(make, targets, message, run):
    with pytest.raises(ScenarioError, match=message):
        run(models.from_torch(make), arrays(targets))


CODES = np.repeat(np.arange(120) * 37 + 1000, 10)
CODED = np.sin(CODES)[:, None] * np.ones(3)


@pytest.mark.parametrize(
    "data",
    [
        lambda: pairs(TARGETS["grades"].astype("float32")),
        lambda: (CODED, CODES.astype(float)),
        lambda: (pd.DataFrame(CODED, columns=[*"abc"]).assign(label=CODES), "label"),
    ],
    ids=["float labels", "codes in an array", "codes in a frame"],
)
def test_repeated_whole_numbers_are_numbers_only_if_the_module_says_so(data, run):
    with pytest.raises(ScenarioError, match="whole numbers that repeat, so they may be classes or numbers"):
        run(models.from_torch(lambda num: nn.Linear(3, num)), data())
    assert (
        run(models.from_torch(lambda: nn.Linear(3, 1)), data(), max_steps=0).summary["final"]["test_accuracy"] is None
    )


def test_a_few_rare_numbers_that_are_far_apart_are_no_classes(run):
    pulses = np.array([46, 50, 50, 52, 52, 54, 54, 56, 56, 58, 60, 62, 64, 68, 74] * 2)
    with pytest.raises(ScenarioError, match="11 whole numbers from 46 to 74, which look like quantities"):
        run(models.from_torch(lambda num: nn.Linear(3, num)), (X[:30], pulses), batch_size=4)


def test_float_labels_of_minus_and_plus_one_are_no_regression(run):
    with pytest.raises(ScenarioError, match="expected one class for each sample; got floats"):
        run(models.from_torch(lambda: nn.Linear(3, 1)), pairs(np.sign(SIGNAL)))


def test_sites_need_a_module_or_a_key_that_states_numbers(tiny, tmp_path):
    for site, rows in {"a": slice(120), "b": slice(120, None)}.items():
        pd.DataFrame(X[rows], columns=[*"abc"]).assign(y=SIGNAL[rows]).to_csv(tmp_path / f"{site}.csv", index=False)
    del tiny["model"]
    tiny |= {"world_size": 2, "data": {"kind": "table", "path": str(tmp_path / "${site}.csv"), "sites": ["a", "b"]}}
    model = models.from_torch(lambda num: nn.Linear(3, num))
    with pytest.raises(ScenarioError, match="the targets stay at their sites"):
        psgdsim.run(tiny, model=model, out=tmp_path / "refused")
    result = psgdsim.run(tiny, model=model, overrides={"data.predict": "number"}, out=tmp_path / "run")
    assert result.summary["final"]["test_accuracy"] is None


def test_what_the_user_states_holds(run):
    with pytest.raises(ScenarioError, match="expected one class for each sample; got floats"):
        run(models.from_torch(lambda: nn.Linear(3, 1), predict="class"), arrays(SIGNAL))
    with pytest.raises(ScenarioError, match="target_accuracy: needs test samples and a model that classifies"):
        run(models.from_flax(linen.Dense), arrays(SIGNAL), target_accuracy=0.9)
    stated = pd.DataFrame(X, columns=[*"abc"]).assign(grade=pd.Categorical(TARGETS["grades"]))
    with pytest.raises(ScenarioError, match="it has one output, but the data's labels need 6"):
        run(models.from_torch(lambda: nn.Linear(3, 1)), (stated, "grade"), batch_size=8)
