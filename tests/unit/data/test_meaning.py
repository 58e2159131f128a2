"""A mistake in the data is repaired where psgdsim can know what is meant, and refused where it cannot."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from builders.scenarios import small_scenario
from PIL import Image
from sklearn.datasets import load_digits, load_iris, load_wine

from psgdsim import data, scenario
from psgdsim.data.base import DataDemand
from psgdsim.data.labels import usual_spellings
from psgdsim.data.tabular.moments import ColumnMoments
from psgdsim.data.tabular.units import check_units
from psgdsim.errors import DatasetError, PsgdsimError
from psgdsim.runs.sweeps.plan import plan
from psgdsim.scenario.building.model import load_data
from psgdsim.scenario.building.training_checks import data_problems
from psgdsim.scenario.reading.inputs import data_files

NUM = 60
ROWS = np.arange(NUM)
A, B = np.random.default_rng(0).normal(size=(2, NUM)).round(3)
ODD = ROWS % 2
REGRESSION = {"model": {"kind": "linear_regression"}}


@pytest.fixture(autouse=True)
def _here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def write(name="t.csv", /, **columns):
    Path(name).parent.mkdir(exist_ok=True)
    pd.DataFrame(columns).to_csv(name, index=False)


def resolved(changes=None, /, **keys):
    return scenario.read(small_scenario(data={"kind": "table", "path": "t.csv", **keys}, **(changes or {})))


def load(changes=None, /, **keys):
    """Return the data that a new run would train on."""
    wanted = resolved(changes, **keys)
    dataset = load_data(wanted)
    for problem in data_problems(wanted, dataset):
        raise DatasetError(problem)
    return dataset


def assert_refused(message, changes=None, /, **keys):
    with pytest.raises(PsgdsimError, match=message):
        load(changes, **keys)


# --- columns --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("titles", "target"),
    [
        ("label a b", "label"),
        ("a Target b", "Target"),
        ("class LABEL y", "LABEL"),
        ("class a b", "class"),
        ("class a y", "y"),
        ("y x b", "y"),
        ("x y activity", "activity"),
    ],
)
def test_the_title_tells_the_target(titles, target):
    write(**{title: ODD if title == target else A for title in titles.split()})
    assert load().source.target == target


def test_the_column_that_a_test_file_lacks_may_be_the_target():
    write("train.csv", Survived=ODD, a=A, b=B)
    write("test.csv", a=A, b=B)
    assert_refused("write `data.target: Survived`", path="train.csv")


@pytest.mark.parametrize(("categories", "names"), [([1, 0], ("0", "1")), (["low", "unused", "high"], ("low", "high"))])
def test_a_categorical_target_has_its_own_order_unless_it_has_numbers(categories, names):
    labels = pd.Categorical(np.where(ODD, categories[0], categories[-1]), categories)
    pd.DataFrame({"a": A, "y": labels}).to_feather("t.feather")
    assert load(path="t.feather").class_names == names


def test_two_titles_of_a_target_are_refused():
    write(label=ODD, a=A, target=ODD)
    assert_refused("data.target: required, because 'label' and 'target'")


def test_titles_match_in_any_letter_case_unless_a_file_has_both():
    write(CLASS=ODD, Age=A, ID=B, id=B)
    write("u.csv", Class=ODD, AGE=A, ID=B, id=B)
    dataset = load(target="class", leave_out=["id"], test_path="u.csv")
    assert (dataset.source.inputs, dataset.test_targets.tolist()) == (["Age", "ID"], ODD.tolist())


@pytest.mark.parametrize(
    ("title", "cells", "is_input"),
    [
        ("Id", 2 * ROWS, False),
        ("PassengerId", ROWS[::-1] + 900, False),
        ("Unnamed: 0", 7 * ROWS % NUM, False),
        ("customerID", [f"C-{row}" for row in ROWS], False),
        ("sample", ROWS + 1, False),
        ("day", ROWS + 1, True),
        ("x", ROWS, True),
        ("store_id", ROWS % 5, True),
        ("index", B, True),
        ("income", 1000 + 7 * ROWS % NUM, True),
    ],
)
def test_a_row_number_is_no_input(title, cells, is_input):
    write(**{title: cells}, a=A, y=ODD)
    assert load().source.inputs == [title] * is_input + ["a"]
    assert load(keep=[title]).source.inputs == [title, "a"]


def test_names_are_refused_as_inputs_and_as_classes():
    write(who=[f"u{row}" for row in ROWS], a=A, y=ODD)
    assert_refused(r"'who' has a new word in most rows.*data.leave_out: \['who'\]")
    assert_refused("the target has a new word in most samples", target="who")


@pytest.mark.parametrize("column", ["a", "y"])
def test_infinite_cells_are_refused(column):
    write(**{"a": A, "y": B} | {column: np.where(ROWS == 3, np.inf, A)})
    assert_refused("expected finite numbers", REGRESSION)


def test_a_large_offset_of_the_target_is_subtracted():
    write(a=A, y=1.7e9 + A)
    dataset = load(REGRESSION, test_share=0, in_order=True)
    np.testing.assert_allclose(dataset.train_targets, A - A.mean(), atol=1e-5)
    assert dataset.target_scale.spreads == (1.0,)
    assert_refused("data.scale_target: true", REGRESSION, scale_target=False)


# --- classes --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("usual", "other"), [("NORMAL", "normal"), ("Y", "y"), (">50K", ">50K."), ("a b", "A  B")])
def test_spellings_are_one_word_within_a_file_and_between_splits(usual, other):
    words = np.where(ODD, "else", np.where(ROWS % 10, usual, other))
    write(w=words, y=words)
    write("u.csv", w=[other, "ELSE"], y=[other, "ELSE"])
    dataset = load(test_path="u.csv")
    assert sorted(dataset.class_names) == sorted([usual, "else"])
    assert [dataset.class_names[number] for number in dataset.test_targets] == [usual, "else"]
    np.testing.assert_array_equal(dataset.test_inputs, dataset.train_inputs[:2])
    assert load(as_text=["y"]).num_outputs == load(classes=[usual, other, "else"]).num_outputs == 3
    assert load(categories={"w": [usual, "else"]}).input_shape == (2,)


@pytest.mark.parametrize("words", [["AA", "Aa", "aa"], [*"abcdefghijABCDEFGHIJ"], [".", "..", "a"]])
def test_letter_case_that_carries_the_meaning_is_kept(words):
    assert list(usual_spellings(dict.fromkeys(words, 1)).values()) == words


def test_codes_with_capitals_inside_stay_apart():
    vowels = ["hid", "hId", "had", "hAd", "hod"]  # as in Deterding's data
    assert list(usual_spellings(dict.fromkeys(vowels, 90)).values()) == vowels
    assert usual_spellings({"iPhone": 9, "iphone": 3, "other": 5})["iphone"] == "iPhone"


def test_test_data_with_other_classes_is_refused():
    write(a=A, y=np.where(ODD, "yes", "no"))
    write("u.csv", a=A, y=ODD)
    assert_refused("60 of 60 test samples have classes that training lacks: 0, 1", test_path="u.csv")
    assert load(test_path="u.csv", classes=["no", "yes", 0, 1]).num_outputs == 4


@pytest.mark.parametrize("mark", ["NA", "-"])
def test_a_class_that_may_be_missing_needs_a_decision(mark):
    write(a=A, y=np.array(["EU", "AS", mark])[ROWS % 3])
    assert_refused(f"'y' is '{mark}' in 20 rows")
    assert load(as_text=["y"]).num_outputs == 3
    assert load(classes=["EU", "AS"]).source.dropped == {"no value in the column 'y'": 20}


def test_the_model_decides_between_classes_and_numbers():
    write(a=A, y=ROWS % 3 + 4)
    assert load().class_names == ("4", "5", "6")
    assert sorted(set(load(REGRESSION).train_targets)) == [4.0, 5.0, 6.0]
    write(a=A, y=ROWS // 2 + 18)
    assert_refused("30 whole numbers from 18 to 47, which look like quantities")
    assert load(predict="class", test_share=0).num_outputs == 30
    write(a=np.arange(1500) / 7, y=np.arange(1500) % 150)
    assert load().num_outputs == 150


# --- splits and order -----------------------------------------------------------------------------------------


def groups_of(dataset):
    return set(dataset.train_groups.tolist()), set(dataset.test_groups.tolist())


def test_whole_groups_are_held_out():
    write(patient=ROWS // 3, a=A, y=ODD)
    train, test = groups_of(load(group="patient"))
    assert (len(train), len(test), train & test) == (16, 4, set())


@pytest.mark.parametrize(
    ("changes", "keys"),
    [
        ({"evaluate": {"per_worker": True}}, {}),
        ({"world_size": 5}, {"partition": "by_group"}),
        ({}, {"hold_out": "rows"}),
        ({}, {"in_order": True}),
    ],
)
def test_rows_are_held_out_for_known_groups(changes, keys):
    write(clinic=ROWS % 5, a=A, y=ODD)
    train, test = groups_of(load(changes, group="clinic", **keys))
    assert len(train) == 5
    assert test <= train


def test_a_sweep_tests_all_runs_on_rows_if_some_score_their_clients():
    write(clinic=ROWS % 5, a=A, y=ODD)
    jobs, _ = plan(resolved(group="clinic"), {"evaluate.per_worker": ["false", "true"]}, None, "sim")
    shared, personal = (load_data(job.resolved).test_inputs for job in jobs)
    np.testing.assert_array_equal(shared, personal)


def test_a_dominant_group_is_not_held_out():
    write(clinic=np.maximum(ROWS - 49, 0), a=A, y=ODD)
    assert len(load(group="clinic").test_targets) == 10


def test_contiguous_blocks_follow_the_file():
    write(a=A, y=ROWS + 0.5)
    dataset = load(REGRESSION, partition="contiguous")
    assert (np.diff(dataset.train_targets) > 0).all()
    assert dataset.test_targets.min() < 30


def test_a_series_is_sorted_by_its_dates_or_refused():
    shuffled = np.random.default_rng(0).permutation(NUM)
    days = pd.date_range("2024-01-01", periods=NUM)[shuffled]
    write(day=days, y=shuffled + 0.5)
    assert load(REGRESSION, in_order=True).test_targets.tolist() == (ROWS[48:] + 0.5).tolist()
    assert load(REGRESSION, in_order=True, sort_by=False).test_targets.tolist() == (shuffled[48:] + 0.5).tolist()
    write(born=days[::-1], day=days, y=shuffled + 0.5)
    assert_refused("not in the order of born, day", REGRESSION, in_order=True)
    assert load(REGRESSION, in_order=True, sort_by="day", leave_out=["day"]).test_targets.min() == 48.5
    write(day=days.where(ROWS != 5), y=A)
    assert_refused("1 have no value there", REGRESSION, window=2)
    write(year=1950 + shuffled, y=A)
    assert_refused("data.sort_by: 'year'", REGRESSION, window=2)


@pytest.mark.parametrize(("title", "form"), [("month", "%m/%d/%y"), ("Date", "week %W of %Y")])
def test_a_series_whose_dates_cannot_be_read_is_not_trained_backwards(title, form):
    write(**{title: pd.date_range("1985-01-01", periods=NUM, freq="MS").strftime(form)[::-1]}, y=A)
    assert_refused("the order of the rows is unknown", REGRESSION, window=2, leave_out=[title])
    assert load(REGRESSION, window=2, leave_out=[title], sort_by=False).test_targets[-1] == np.float32(A[-1])


def test_dates_are_the_target_only_by_name():
    write(degrees=A, day=pd.date_range("2024-01-01", periods=NUM))
    assert_refused("the target would be the dates in 'day'", REGRESSION)
    assert load(REGRESSION, target="day").input_shape == (1,)


def test_dates_as_numbers_are_no_guessed_target_but_a_duration_is():
    write(degrees=A, Date=pd.date_range("2024-01-01", periods=NUM).strftime("%Y%m%d"))
    assert_refused("the target would be the dates in 'Date'", REGRESSION)
    write(degrees=A, time=np.arange(NUM) / 2)
    assert_refused("the target would be the dates in 'time'", REGRESSION, window=2)
    assert load(REGRESSION).input_shape == (1,)


# --- files ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("train", "test"), [("train.csv", "test.csv"), ("adult.data", "adult.test")])
def test_a_test_file_beside_the_table_is_used_and_watched(train, test):
    write(train, a=A, y=ODD)
    write(test, a=A[:4], y=ODD[:4])
    assert len(load(path=train).test_targets) == 4
    assert list(data_files(resolved(path=train))) == [train, test]
    assert len(load(path=train, hold_out="rows").test_targets) == 12
    write(test, a=A[:4])
    assert len(load(path=train).test_targets) == 12


def test_a_split_within_a_word_is_not_pooled():
    write("d/datatraining.csv", a=A, y=ODD)
    write("d/datatest.csv", a=B[:10], y=ODD[:10])
    assert_refused("datatest.csv would be trained on: name datatraining.csv as data.path", path="d")
    assert len(load(path="d/datatraining.csv").test_targets) == 10


@pytest.mark.parametrize("order", [ROWS, np.argsort(ROWS % 3, kind="stable")], ids=["by date", "by shop"])
@pytest.mark.parametrize("shops", [["a", "b", "c"], [7, 8, 9]])
def test_windows_do_not_mix_series(order, shops):
    days = pd.date_range("2024-01-01", periods=NUM // 3).repeat(3)[order]
    write(shop=np.array(shops)[ROWS % 3][order], date=days, y=A[order])
    assert_refused("windows would mix them: write `data.group: 'shop'`", REGRESSION, window=2)
    assert load(REGRESSION, window=2, group="shop").input_shape == (2, 2)
    assert load(REGRESSION, window=2, sort_by=False).input_shape[0] == 2


def test_hours_of_a_date_are_one_series():
    write(date=pd.date_range("2024-01-01", periods=NUM // 3).repeat(3), hr=8 * (ROWS % 3), a=B, y=A)
    assert load(REGRESSION, window=2).input_shape == (2, 4)


def test_a_folder_gives_the_rows_of_all_formats_once():
    frame = pd.DataFrame({"a": A, "y": ODD})
    write("d/early.csv", **frame[:10])
    write("d/middle.txt", **frame[10:20])
    Path("d/notes.txt").write_text("Collected in May, by hand.\n")
    write("d/copy.csv", **frame[20:])
    frame[20:].to_parquet("d/late.parquet", index=False)
    Path("d/about.json").write_text('{"version": 1}')
    dataset = load(path="d", test_share=0, standardize=False)
    np.testing.assert_allclose(np.sort(dataset.train_inputs[:, 0]), np.sort(A), atol=1e-6)


def test_files_that_would_not_be_read_are_refused():
    for name in ("train", "test", "2021", "2022", "2023"):
        write(f"d/{name}.csv", a=A, y=ODD)
    assert_refused("most files are in no split", path="d")
    write("e/2021.csv", a=A, y=ODD)
    Path("e/2022.xls").write_bytes(b"\xd0\xcf\x11\xe0")
    assert_refused("2022.xls is a table that psgdsim does not read", path="e")


# --- images ---------------------------------------------------------------------------------------------------

PIXELS = np.random.default_rng(0).integers(256, size=(NUM, 5, 5))


@pytest.mark.parametrize("dtype", ["uint8", "int64", "float32"])
def test_pixels_from_0_to_255_are_scaled_in_any_type(dtype):
    np.savez("i.npz", x_train=PIXELS.astype(dtype), y_train=ODD, x_test=PIXELS[:4].astype(dtype), y_test=ODD[:4])
    np.testing.assert_allclose(load(kind="images", path="i.npz").test_inputs, PIXELS[:4] / 255, atol=1e-6)


def test_large_values_are_standardized_and_infinite_ones_refused():
    np.savez("i.npz", x=8 * PIXELS - 1000, y=ODD)
    inputs = load(kind="images", path="i.npz").train_inputs
    assert (inputs.mean(), inputs.std()) == pytest.approx((0, 1), abs=1e-4)
    np.savez("i.npz", x=np.where(PIXELS == 3, np.inf, PIXELS / 255), y=ODD)
    assert_refused("expected finite pixels", kind="images", path="i.npz")


@pytest.mark.parametrize(("shape", "is_first"), [((2, 8, 8), True), ((13, 16, 16), True), ((8, 8, 13), False)])
def test_the_channels_of_an_array_are_found(shape, is_first):
    np.savez("i.npz", x=np.zeros((NUM, *shape), "f"), y=ODD)
    assert load(kind="images", path="i.npz").input_shape == ((*shape[1:], shape[0]) if is_first else shape)


def test_images_may_have_numbers_to_predict():
    np.savez("i.npz", x=PIXELS, y=ROWS)
    assert sorted(load(REGRESSION, kind="images", path="i.npz", test_share=0).train_targets) == list(ROWS)


def test_class_folders_match_in_any_letter_case():
    for folder in ("train/NORMAL", "train/ILL", "test/normal"):
        Path(folder).mkdir(parents=True)
        for number in range(2 if "train" in folder else 1):
            Image.new("L", (2, 2)).save(f"{folder}/{number}.png")
    dataset = data.images(".").load(0, demand=DataDemand(1, 1))
    assert (dataset.class_names, dataset.test_targets.tolist()) == (("ILL", "NORMAL"), [1])
    Path("train/ILL/2.heic").touch()
    assert_refused("does not read the format of .*2.heic", kind="images", path=".")


# --- sites ----------------------------------------------------------------------------------------------------

SITES = {"path": "${site}.csv", "target": "y", "sites": ["a", "b", "c"]}
NORTH = {"height": 170 + 9 * A, "sex": np.where(B > 0, "F", "M"), "y": np.where(ODD, "Y", "N")}


def write_sites(**changes):
    for name in "ab":
        write(f"{name}.csv", **NORTH)
    write("c.csv", **NORTH | changes)


def test_sites_agree_on_one_spelling():
    write_sites(sex=np.where(B > 0, "f", "m"), y=np.where(ODD, "y", "n."))
    dataset = load(**SITES)
    first, _, last = (np.array(site.train_ids) for site in dataset.sites)
    assert (dataset.class_names, dataset.input_shape) == (("N", "Y"), (3,))
    np.testing.assert_array_equal(dataset.train_inputs[first], dataset.train_inputs[last])
    np.testing.assert_array_equal(dataset.train_targets[first], dataset.train_targets[last])


@pytest.mark.parametrize(
    ("changes", "message", "way_out"),
    [
        ({"y": np.where(ODD, "ill", "well")}, "sites a and c share no class", {"classes": ["Y", "N", "ill", "well"]}),
        ({"sex": np.where(B > 0, "w", "h")}, "no word in common in the column 'sex'", {"leave_out": ["sex"]}),
        ({"height": 1.7 + 0.1 * B}, "the same unit in 'height'", {"scales": {"height": [100, 50]}}),
        ({"height": np.where(ODD, np.inf, 170 + A)}, "site c: data: .*finite", {"leave_out": ["height"]}),
    ],
)
def test_sites_that_do_not_fit_together_are_refused(changes, message, way_out):
    write_sites(**changes)
    assert_refused(message, **SITES)
    assert len(load(**SITES, **way_out).sites) == 3


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ((172, 9), (67, 4)),
        ((5.6, 1.4), (104, 30)),
        ((72, 13), (165, 33)),
        ((37, 0.6), (98.4, 1.2)),
        ((45, 60), (5e4, 7e4)),
    ],
)
def test_other_units_are_found(first, second):
    moments = {site: ColumnMoments(99, mean, std**2) for site, (mean, std) in zip("ab", (first, second), strict=True)}
    with pytest.raises(DatasetError, match="expected the same unit"):
        check_units("x", moments)


@pytest.mark.parametrize("load_public", [load_iris, load_wine, load_digits])
def test_sites_with_one_class_each_are_not_taken_for_other_units(load_public):
    inputs, labels = load_public(return_X_y=True)
    for column in inputs.T:
        parts = {str(label): column[labels == label] for label in np.unique(labels)}
        assert check_units("x", {site: ColumnMoments(len(x), x.mean(), x.var()) for site, x in parts.items()}) is None
