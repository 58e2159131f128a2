"""`data=` takes arrays and data frames; scikit-learn's preprocessing is the oracle."""

from __future__ import annotations

import numpy as np
import pandas as pd
import pytest
from builders.scenarios import PATIENT, small_scenario
from scipy import sparse
from sklearn.datasets import load_iris
from sklearn.preprocessing import OneHotEncoder, StandardScaler

import psgdsim
from psgdsim import scenario
from psgdsim.errors import ScenarioError
from psgdsim.scenario.experiment import build
from psgdsim.scenario.reading.objects import SourceWithObjects

X = np.random.default_rng(0).normal(3, 2, size=(40, 3))
Y = (X[:, 0] > 3).astype(int)
FRAME = pd.DataFrame({"a": X[:, 0], "zip": ["01234", "99999"] * 20, "label": np.array(["no", "yes"])[Y]})


@pytest.fixture(autouse=True)
def in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def resolved(data, /, **changes):
    return scenario.read(SourceWithObjects.of_call(small_scenario(**changes), None, data))


def dataset(data):
    return build(resolved(data)).task.dataset


@pytest.mark.parametrize("convert", [np.asarray, np.ndarray.tolist, lambda array: array.astype(object)])
def test_arrays_are_scaled_by_their_training_samples(convert):
    data = dataset(((convert(X[:30]), convert(Y[:30])), (convert(X[30:]), convert(Y[30:]))))
    scaler = StandardScaler().fit(X[:30])
    np.testing.assert_allclose(data.train_inputs, scaler.transform(X[:30]), atol=1e-5)
    np.testing.assert_allclose(data.test_inputs, scaler.transform(X[30:]), atol=1e-5)
    assert [*data.train_targets, *data.test_targets] == Y.tolist()


@pytest.mark.parametrize(
    "pair",
    [
        lambda frame: (frame, "label"),
        lambda frame: (frame.drop(columns="label"), frame["label"].set_axis(frame.index + 100)),
        lambda frame: (frame.drop(columns="label").astype({"zip": "category"}), frame[["label"]]),
        lambda frame: (frame.drop(columns="label"), frame["label"].to_numpy()),
    ],
)
def test_a_data_frame_keeps_the_types_of_its_columns(pair):
    data = dataset((pair(FRAME[:30]), pair(FRAME[30:])))
    numbers = StandardScaler().fit_transform(FRAME[:30][["a"]])
    codes = OneHotEncoder(sparse_output=False).fit_transform(FRAME[:30][["zip"]])
    np.testing.assert_allclose(data.train_inputs, np.hstack([numbers, codes]), atol=1e-5)
    assert (data.class_names, data.train_targets.tolist()) == (("no", "yes"), Y[:30].tolist())


def test_arrays_with_more_axes_are_images():
    data = dataset((np.zeros((40, 4, 4), np.uint8), Y))
    assert (data.has_images, data.train_inputs.shape[:3], len(data.test_inputs)) == (True, (32, 4, 4), 8)


def test_the_scenario_keeps_the_keys_that_do_not_describe_another_file():
    partition = {"kind": "label_shards"}
    kept = resolved((X, Y), data={"test_share": 0.5, "partition": partition}).data
    assert (kept.parameters["test_share"], kept.partition.kind) == (0.5, "label_shards")
    replaced = resolved((X, Y), data={"kind": "table", "path": "a.csv", "target": "b", "partition": partition}).data
    assert (replaced.parameters["target"], replaced.partition.kind) == (None, "label_shards")


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (X, "got a ndarray without a target"),
        (FRAME, "got a DataFrame without a target"),
        ((X, X, Y, Y), "got 4 items"),
        ((X, Y[1:]), "got 40 in X and 39 in y"),
        ((X, None), "y: expected an array"),
        (([[1], [1, 2]], [0, 1]), "X: expected an array"),
        ((FRAME.to_numpy(), Y), "pass a data frame"),
        ((sparse.csr_array(X), Y), r"pass X\.toarray"),
        ((FRAME, "lable"), "did you mean 'label'"),
        ((FRAME, FRAME["label"]), r"pass \(frame, 'label'\)"),
        ((FRAME[["a"]], FRAME["label"][::-1]), r"pass y\.loc\[X\.index\]"),
        ((FRAME, ["a", "label"]), "expected one target column; got 2"),
        (((FRAME, "label"), (X, Y)), "data frames for both"),
    ],
)
def test_other_forms_are_refused(data, message, tmp_path):
    with pytest.raises(ScenarioError, match=message):
        psgdsim.run(small_scenario(), data=data)
    assert not [*tmp_path.iterdir()]


def test_a_run_is_reused_for_equal_samples_and_resumes_without_them():
    keys = small_scenario(checkpoint={"every": "2 steps"}, strategy="asgd")
    first = psgdsim.run(keys, data=(X, Y), out="a")
    assert psgdsim.run(keys | {"data": (X.copy(), Y)}, out="a").summary == first.summary
    with pytest.raises(psgdsim.errors.PsgdsimError, match="differs in data"):
        psgdsim.run(keys, data=(X + 1, Y), out="a")
    with pytest.raises(ScenarioError, match="leave out data="):
        psgdsim.resume("a", data=(X, Y))
    assert psgdsim.resume("a", overrides={"max_steps": 6}).summary["steps"] == 6


@pytest.mark.real
def test_real_ranks_and_the_processes_of_a_sweep_read_the_same_samples():
    keys = small_scenario(world_size=2, execution="exact", **PATIENT)
    real = psgdsim.run(keys, data=(FRAME, "label"), mode="real")
    simulated = psgdsim.sweep(keys, {"seed": [0, 1]}, data=(FRAME, "label"), jobs=2)[0]
    assert real.summary["params_sha256"] == simulated.summary["params_sha256"]


def test_a_data_frame_keeps_names_that_look_like_gaps_and_durations():
    frame = pd.DataFrame({
        "region": ["NA", "EU", None, "EU"] * 10,
        "power": ["1", "?", "3", "2"] * 10,
        "wait": pd.to_timedelta(np.arange(40), "min"),
        "y": Y,
    })  # fmt: skip
    inputs = dataset(((frame, "y"), (frame[:4], "y"))).train_inputs
    np.testing.assert_array_equal(inputs[:3, :2], [[0, 1], [1, 0], [0, 0]])
    numbers = StandardScaler().fit_transform(np.c_[[1, np.nan, 3, 2] * 10, np.arange(40)])
    np.testing.assert_allclose(inputs[:, 2:], np.nan_to_num(numbers), atol=1e-5)


def test_a_data_set_of_scikit_learn_is_its_data_and_target():
    iris = load_iris(as_frame=True)
    assert resolved(iris).data == resolved((iris.data, iris.target)).data


def test_initial_weights_get_their_inputs_in_their_own_order_and_scale():
    first = pd.DataFrame({"a": X[:, 0], "b": X[:, 1], "y": Y})
    trained = psgdsim.run(small_scenario(max_steps=1), data=((first[:30], "y"), (first[30:], "y")))
    second = (first[["b", "a"]] * 3 + 1).assign(y=Y)
    model = small_scenario()["model"] | {"weights": str(trained.folder)}
    data = build(resolved(((second[:30], "y"), (second[30:], "y")), model=model)).task.dataset
    expected = StandardScaler().fit(first[:30][["a", "b"]]).transform(second[:30][["a", "b"]])
    np.testing.assert_allclose(data.train_inputs, expected, atol=1e-4)
