"""Simulated runs on data that stays at its sites: what the sites agree on, what is refused, and what is reported."""

from __future__ import annotations

import csv
import json
import shutil
from pathlib import Path

import numpy as np
import pytest
from builders.site_files import (
    DATA,
    FEDAVG,
    MARKER,
    SITES,
    SPECIES,
    edit_site,
    read_rows,
    scenario,
    set_cell,
    write_rows,
    write_sites,
)
from PIL import Image

import psgdsim
from psgdsim.base.errors import SiteError
from psgdsim.cli import main
from psgdsim.data import Dataset, sample_hash
from psgdsim.data.sites.agreement import read_agreement
from psgdsim.data.streams import StreamedRows
from psgdsim.errors import PsgdsimError
from psgdsim.scenario import from_dict
from psgdsim.scenario.building.sites import access_for_timing
from psgdsim.scenario.experiment import build

PRIVATE = {**FEDAVG, "privacy": {"clip": 1.0, "noise": 1.0}}
WRITTEN = {
    "classes": SPECIES[::-1],
    "categories": {"sex": ["male", "female", "other"]},
    "scales": {
        "bill_length_mm": [44, 5],
        "bill_depth_mm": [17, 2],
        "flipper_length_mm": [200, 14],
        "body_mass_g": [4e3, 800],
    },
}


@pytest.fixture(autouse=True)
def _islands(tmp_path, monkeypatch):
    write_sites(tmp_path)
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def command(capsys):
    def command(*arguments, **changes):
        """Return the exit code and all output of a command; `s.yaml` has the scenario."""
        Path("s.yaml").write_text(json.dumps(scenario(**changes)), encoding="utf-8")
        capsys.readouterr()
        with pytest.raises(SystemExit) as ended:
            main(list(arguments))
        return ended.value.code, "".join(capsys.readouterr())

    return command


def bits(**changes):
    return psgdsim.run(scenario(**changes)).summary["params_sha256"]


def without(column):
    return lambda row: {name: cell for name, cell in row.items() if name != column}


def remove_sites(*sites):
    for site in sites:
        shutil.rmtree(site)


@pytest.mark.parametrize("site", ["biscoe", "torgersen"])
def test_the_order_of_columns_and_the_dialect_of_one_site_change_nothing(tmp_path, site):
    expected = bits()

    def as_in_germany(row):
        return {name: row[name].replace(".", ",").replace("NA", "") for name in reversed(row)}

    edit_site(tmp_path, site, as_in_germany, delimiter=";", quoting=csv.QUOTE_ALL)
    assert bits() == expected


def test_a_column_that_only_one_site_has_can_be_left_out(tmp_path):
    expected = bits()
    edit_site(tmp_path, "dream", lambda row: {"ring": row["body_mass_g"] + "x", **row})
    assert bits(data=DATA | {"leave_out": ["ring"]}) == expected


def test_a_column_that_is_empty_at_one_site_is_filled_and_reported(tmp_path):
    edit_site(tmp_path, "torgersen", lambda row: row | {"sex": "", "body_mass_g": ""})
    run = psgdsim.run(scenario())
    filled = run.summary["sites"]["torgersen"]["filled"]
    assert (filled["sex"], filled["body_mass_g"], run.params["weight"].shape) == (52, 52, (6, 3))
    assert "data: site torgersen: columns without any value: body_mass_g, sex" in run.summary["remarks"]


@pytest.mark.parametrize(
    ("edit", "error"),
    [
        (without("sex"), "the column 'sex' is missing at site dream, but not at biscoe, torgersen"),
        (lambda row: without("sex")(row) | {"SEX": row["sex"]}, "'sex' is missing at site dream.*rename 'SEX' there"),
        (without("species"), "site dream: .*species"),
        (lambda row: row | {"body_mass_g": "heavy"}, "got numbers at site biscoe and words at site dream"),
        (
            lambda row: row | {"sex": "x" + "".join(row.values())},
            "site dream: .*the column 'sex' may identify persons",
        ),
    ],
    ids=["input", "title", "target", "kind", "names"],
)
def test_a_table_that_does_not_fit_is_refused_with_its_site(tmp_path, edit, error):
    edit_site(tmp_path, "dream", edit)
    with pytest.raises(PsgdsimError, match=error):
        psgdsim.run(scenario())


@pytest.mark.parametrize(
    ("changes", "error"),
    [
        ({"world_size": 4}, "data.sites: expected a name for each of the 4 workers"),
        ({"data": DATA | {"sites": []}}, r"data.path: \${site} needs the names of the sites"),
        ({"data": DATA | {"sites": ["biscoe", "dream", "dream"]}}, "data.sites: .*dream"),
        ({"data": DATA | {"sites": ["biscoe", "dream", "anvers"]}}, "site anvers: .*anvers/train.csv: no such file"),
        ({"data": DATA | {"partition": {"kind": "dirichlet", "alpha": 1}}}, "data.partition: expected none with sites"),
        ({"data": DATA | {"classes": SPECIES[:2]}}, "site biscoe: .*expected one of data.classes.*got 'Gentoo'"),
        ({"strategy": {"kind": "coded_shuffle", "redundancy": 2}}, "needs blocks of samples that several workers"),
        ({"strategy": {"kind": "gradient_coding", "stragglers": 1}}, "needs blocks of samples that several workers"),
        ({"evaluate": {"metrics": ["gradient_norm"], "keep_best": "gradient_norm"}}, "cannot be merged from the sites"),
    ],
)
def test_what_does_not_go_with_sites_is_refused(changes, error):
    with pytest.raises(PsgdsimError, match=error):
        psgdsim.run(scenario(**changes))


@pytest.mark.parametrize("sites", [SITES, ()], ids=["sites", "one table"])
def test_written_classes_categories_and_scales_replace_those_of_the_data(sites):
    paths = {} if sites else {"path": "biscoe/train.csv", "test_path": "biscoe/test.csv"}
    data = build(from_dict(scenario(data=DATA | WRITTEN | paths | {"sites": sites}))).task.dataset
    first = np.arange(1)  # Adelie,37.7,18.7,180,3600,male
    np.testing.assert_allclose(data.train_inputs[first][0], [-1.26, 0.85, -20 / 14, -0.5, 1, 0, 0], rtol=1e-6)
    assert (data.train_targets[first].tolist(), data.num_outputs) == ([2], 3)


@pytest.mark.parametrize("keys", [{}, {"as_text": ["heavy"], "predict": "class"}], ids=["as read", "as words"])
def test_truth_values_are_the_same_in_any_spelling(tmp_path, keys):
    def trained(*spellings):
        write_sites(tmp_path)
        for site, words in zip(SITES, spellings, strict=True):

            def edit(row, words=words):
                return row | {"heavy": words[row["body_mass_g"] > "4"], "sex": words[row["sex"] == "male"]}

            edit_site(tmp_path, site, edit)
        run = psgdsim.run(scenario(data=DATA | {"target": "sex"} | keys))
        return run.summary["params_sha256"], (run.folder / "meaning.json").read_bytes()

    assert trained(["FALSE", "TRUE"], ["0", "1"], ["false", "true"]) == trained(*[["False", "True"]] * 3)


def test_sites_without_a_common_category_are_refused(tmp_path):
    edit_site(tmp_path, "dream", lambda row: row | {"sex": row["sex"].replace("NA", "male")[0].upper()})
    with pytest.raises(PsgdsimError, match="two sites have no word in common in the column 'sex'"):
        psgdsim.run(scenario())


def saved_bytes(folder):
    return b"".join(path.read_bytes() for path in Path(folder).rglob("*") if path.is_file())


def give_cells(site, column, cells):
    """Replace the first cells of a column in a site's training file."""
    rows = read_rows(Path(site, "train.csv"))
    for row, cell in zip(rows, cells, strict=False):
        row[column] = cell
    write_rows(Path(site, "train.csv"), rows)


def agreed(**keys):
    return build(from_dict(scenario(data=DATA | keys))).task.dataset.agreement.summary


def test_a_rare_category_stays_at_its_site_and_counts_as_missing(command):
    give_cells("dream", "sex", [""] * 9)
    expected = bits()
    give_cells("dream", "sex", [MARKER] * 9)
    code, said = command("check", "s.yaml", "--site", "dream")
    assert (code, [line.split(",")[0] for line in said.splitlines() if MARKER in line]) == (0, ["stays at the site"])
    run = psgdsim.run("s.yaml", out="run")
    assert run.summary["params_sha256"] == expected
    assert "'sex' has 1 word that fewer than 10 samples share" in " ".join(said.split())
    assert MARKER.encode() not in saved_bytes("run")


def test_a_rare_category_counts_if_it_is_listed_or_frequent_at_another_site():
    def num_rows_with_it(**keys):
        data = build(from_dict(scenario(data=DATA | keys))).task.dataset
        return data.train_inputs[np.arange(len(data.train_inputs))][:, 6:].sum()

    give_cells("dream", "sex", ["other"])
    assert (num_rows_with_it(), num_rows_with_it(categories=WRITTEN["categories"])) == (0, 1)
    give_cells("biscoe", "sex", ["other"] * 10)
    assert num_rows_with_it() == 11


def test_a_scenario_cannot_count_rows_twice_by_testing_on_the_training_file():
    give_cells("dream", "sex", [MARKER] * 9)
    for site in SITES:
        shutil.copytree(site, f"copies/{site}")
    assert agreed(test_path="copies/${site}/train.csv").columns[-1].words == ("female", "male")


def test_check_names_the_files_of_a_site_and_the_command_that_pins_the_scenario(command):
    lines = command("check", "s.yaml", "--site", "dream")[1].splitlines()
    assert "site dream reads dream/train.csv, dream/test.csv" in lines
    pinned = "start the site with: psgdsim worker --scenario s.yaml --site dream --connect HOST:PORT"
    assert f"to accept only this scenario, {pinned}" in lines
    assert f"into the file, and {pinned}" in command("check", "s.yaml", "--site", "dream", "--set", "seed=1")[1]


def test_a_run_is_timed_again_with_its_own_agreement_and_only_with_its_own_files():
    folder = psgdsim.run(scenario(), out="run").folder
    assert access_for_timing(from_dict(scenario()), folder) == (None, read_agreement(folder))
    give_cells("dream", "sex", [MARKER])
    assert access_for_timing(from_dict(scenario()), folder) == ((), read_agreement(folder))


def test_the_rows_of_one_patient_do_not_make_a_word_frequent():
    for site in SITES:
        edit_site(Path(), site, lambda row: row | {"who": row["bill_length_mm"]})
    give_cells("dream", "sex", [MARKER] * 50)
    give_cells("dream", "who", ["Jane"] * 50)
    assert agreed(group="who", classes=list(SPECIES)).columns[-1].words == ("female", "male")


def test_a_site_of_one_patient_sends_none_of_her_values(command):
    for site in SITES:
        edit_site(Path(), site, lambda row: row | {"who": row["bill_length_mm"], "species": str(len(row["sex"]) // 6)})
    edit_site(Path(), "dream", lambda row: row | {"who": "Jane", "body_mass_g": "4321", "species": "1"})
    code, said = command("check", "s.yaml", "--site", "dream", data=DATA | {"group": "who"})
    sent = " ".join(line for line in said.splitlines() if line.startswith("leaves"))
    assert (code, "mean" in sent, "test samples: none" in sent) == (0, False, True)


def test_a_rare_class_needs_a_list_or_another_site_that_has_it_often(command):
    give_cells("dream", "species", ["Gentoo", MARKER, MARKER])
    code, said = command("check", "s.yaml", "--site", "dream")
    assert (code, "too rare to leave the site" in said) == (0, True)
    assert not any("Gentoo" in line for line in said.splitlines() if line.startswith("leaves"))
    with pytest.raises(SiteError, match=r"site dream: .*a list of all in data\.classes") as refusal:
        agreed()
    assert (MARKER in str(refusal.value), MARKER in refusal.value.public) == (True, False)
    assert agreed(classes=[*SPECIES, MARKER]).classes.counts is None
    give_cells("dream", "species", ["Gentoo"] * 3)
    assert agreed().classes.names == SPECIES


@pytest.mark.parametrize("keys", [{}, {"target": "key"}, {"as_text": ["key"]}], ids=["input", "target", "as_text"])
@pytest.mark.parametrize(
    ("name", "num_patients", "num_rows"), [("p{}", 60, 2), ("p{}", 21, 10), ("p{}", 21, 50), ("MRN-7100{}", 4, 50)]
)
def test_identifiers_are_refused_however_many_rows_a_patient_has(name, num_patients, num_rows, keys):
    rows = [
        {"key": name.format(i), "x": str(i + j), "y": "ab"[j % 2]} for i in range(num_patients) for j in range(num_rows)
    ]
    write_rows(Path("all.csv"), rows)
    with pytest.raises(SiteError, match=r"the column 'key' may identify persons.*; write ") as refusal:
        agreed(**{"path": "all.csv", "test_path": None, "target": "y"} | keys)
    assert name.format(1) not in refusal.value.public


def test_few_patients_are_recognized_by_the_title_of_their_column():
    for site in SITES:
        edit_site(Path(), site, lambda row: row | {"Patient ID": row["species"], "firstname": row["species"]})
    with pytest.raises(SiteError, match=r"write data.leave_out: \[Patient ID, firstname\]"):
        agreed()


@pytest.mark.parametrize(
    ("usual", "sent"), [("", None), ("7", "99 values, mean 7, variance 0")], ids=["few values", "few unusual values"]
)
def test_no_mean_gives_a_few_values_away(command, usual, sent):
    edit_site(Path(), "dream", lambda row: row | {"body_mass_g": usual})
    give_cells("dream", "body_mass_g", [str(4321 + i) for i in range(9)])
    code, said = command("check", "s.yaml", "--site", "dream")
    lines = [line.rpartition(": ")[2] for line in said.splitlines() if line.startswith("leaves the site: body_mass_g")]
    assert (code, lines) == (0, [sent] if sent else [])


def test_a_column_of_which_no_site_sends_a_mean_needs_a_scale():
    for site in SITES:
        edit_site(Path(), site, lambda row: row | {"body_mass_g": ""})
    give_cells("dream", "body_mass_g", ["4321"])
    with pytest.raises(SiteError, match=r"no site has 10 training rows with a number in body_mass_g.*data\.scales"):
        agreed()
    assert agreed(scales=WRITTEN["scales"]).columns[3].moments.mean == 4e3


def test_sites_with_images_show_what_leaves_and_notice_a_change(command):
    def save(site, pixel):
        np.savez(site, images=np.full((20, 4, 4), pixel, np.uint8), labels=np.arange(20) % 2)

    for site in SITES:
        save(site, 51)
    data = {"kind": "images", "path": "${site}.npz", "sites": SITES, "standardize": True}
    code, said = command("check", "s.yaml", "--site", "dream", data=data, checkpoint={"every": "2 steps"})
    assert (code, "a channel's mean 0.2 and mean square 0.04" in said) == (0, True)
    psgdsim.run("s.yaml", out="run")
    save("dream", 52)
    with pytest.raises(PsgdsimError, match=r"dream.* has changed"):
        psgdsim.resume("run", overrides=["max_steps=6"])


def test_wrong_labels_are_only_those_of_the_faulty_site():
    def losses(**changes):
        run = psgdsim.run(scenario(strategy="all_reduce", max_steps=1, **changes))
        return run.steps["loss"][np.argsort(run.steps["rank"])]

    flipped = losses(faults=[{"kind": "byzantine", "ranks": [1], "attack": {"kind": "label_flip"}}])
    assert (flipped == losses()).tolist() == [True, False, True]


def test_a_folder_with_few_images_is_refused():
    for site in SITES:
        for i, name in enumerate(["ant", "bee"] * 10 + [MARKER] * 9 * (site == "dream")):
            (folder := Path("images", site, name)).mkdir(parents=True, exist_ok=True)
            Image.new("L", (4, 4), i).save(folder / f"{i}.png")
    with pytest.raises(PsgdsimError, match=f"site dream: .*a list of all in data.classes; got '{MARKER}'"):
        psgdsim.run(scenario(data={"kind": "images", "path": "images/${site}", "sites": SITES}))


@pytest.mark.parametrize(
    ("text", "header"),
    [("Jane,3,a\n1,2,b\n4,5,a\n", None), ("Jane,no,c\nx,yes,b\nx,yes,a\n", None), ("7,3,a\n1,2,b\n4,5,a\n", True)],
    ids=["a bad cell", "words", "no header"],
)
def test_a_first_row_that_may_be_a_sample_does_not_become_the_titles(tmp_path, text, header):
    (tmp_path / "all.csv").write_text(text, encoding="utf-8")
    with pytest.raises(PsgdsimError, match="the first row may be titles, which leave the site, or a sample"):
        psgdsim.run(scenario(data={"kind": "table", "path": "all.csv", "header": header, "sites": SITES}))


def test_a_scenario_cannot_make_a_sample_the_titles_by_naming_one_of_its_cells(tmp_path):
    (tmp_path / "all.csv").write_text("Jane,71,yes\nAnn,52,no\nEve,60,yes\n", encoding="utf-8")
    with pytest.raises(SiteError, match="the first row may be titles"):
        agreed(path="all.csv", test_path=None, header=True, target="yes")


def test_format_1_of_the_agreement_is_read_and_holds_the_same_hashes():
    agreement = read_agreement(Path(__file__).parents[1] / "migrate" / "sites_of_0_24_0")
    assert [(site.name, site.num_train) for site in agreement.sites] == [*zip(SITES, (134, 99, 41), strict=True)]
    today = read_agreement(psgdsim.run(scenario(max_steps=0)).folder)
    assert (today.sites, today.summary.classes) == (agreement.sites, agreement.summary.classes)


def test_a_private_run_needs_the_classes_categories_and_scales_in_its_scenario():
    with pytest.raises(PsgdsimError, match=r"(?s)data.categories: \{sex: .*data.scales: \{bill_length_mm: "):
        psgdsim.run(scenario(strategy=PRIVATE, data=DATA | {"classes": SPECIES}))
    assert psgdsim.run(scenario(strategy=PRIVATE, data=DATA | WRITTEN)).summary["privacy"]["unit"] == "site"


def test_a_metric_without_sums_has_only_the_scores_of_the_sites(tmp_path, command):
    for site in SITES:
        edit_site(tmp_path, site, lambda row: row | {"sex": row["sex"].replace("NA", "male")})
    _, said = command("run", "s.yaml", "--out", "run", data=DATA | {"target": "sex"}, evaluate={"metrics": ["auc"]})
    summary = psgdsim.load_run("run").summary
    assert "auc cannot be merged from the sites' sums, so it has no total" in said
    assert summary["final"].get("auc") is None
    assert summary["final"]["auc_mean"] == pytest.approx(
        np.mean([own["final"]["auc"] for own in summary["sites"].values()])
    )


def test_an_evaluation_without_a_site_has_no_total_and_reaches_no_target(command):
    changes = {
        "strategy": {**FEDAVG, "on_peer_loss": "drop", "quorum": 0.5},
        "faults": [{"kind": "crash", "rank": 1, "at_step": 2}],
        "target": {"metric": "test_accuracy", "value": 0.5},
    }
    _, said = command("run", "s.yaml", "--out", "run", **changes)
    summary = psgdsim.load_run("run").summary
    assert (summary["ended_by"], summary["final"]["missing_sites"]) == ("max_steps", 1)
    assert summary["sites"]["dream"]["final"]["test_accuracy"] is None
    assert summary["final"]["test_accuracy"] is summary["final"]["train_loss"] is None
    assert "no totals" in said


def test_a_strategy_of_ones_own_cannot_read_another_sites_block():
    async def program(node, task):
        params = (await node.compute(task.init, 0, None)).params
        await node.compute(task.gradients, [params], [task.blocks(3).ids(1, (node.rank + 1) % 3)])

    psgdsim.register_strategy("peeking_at_sites")(lambda: psgdsim.strategies.Strategy(program))
    with pytest.raises(PsgdsimError, match="a rank computes the block of another one"):
        psgdsim.run(scenario(strategy={"kind": "peeking_at_sites"}))


def test_check_site_needs_only_that_sites_files_and_shows_what_leaves(command):
    remove_sites("biscoe", "dream")
    code, said = command("check", "s.yaml", "--site", "torgersen")
    assert code == 0
    assert "leaves the site: classes, with their training + test samples: Adelie (41 + 11)" in said
    assert "leaves the site: categories of sex: female, male" in said
    assert "another class" not in said
    set_cell(Path("torgersen/train.csv"), "body_mass_g", MARKER)
    code, said = command("check", "s.yaml", "--site", "torgersen")
    assert (code, MARKER in said) == (2, True)


def test_resume_gives_the_same_bits_and_notices_a_changed_file():
    psgdsim.run(scenario(checkpoint={"every": "2 steps"}), out="run")
    assert psgdsim.resume("run", overrides=["max_steps=6"]).summary["params_sha256"] == bits(max_steps=6)
    set_cell(Path("dream/train.csv"), "body_mass_g", "4000")
    with pytest.raises(PsgdsimError, match="dream"):
        psgdsim.resume("run", overrides=["max_steps=8"])


def own_dataset(kind):
    """Register a data set that reads each site's rows on demand, from a file that psgdsim does not know."""

    def factory(name: str):
        def load(_seed):
            rows = np.load(f"{name}.npy")
            inputs, labels = StreamedRows(rows.__getitem__, np.arange(len(rows))), np.arange(len(rows)) % 2
            return Dataset(inputs, labels, rows[:4], labels[:4], num_outputs=2)

        return psgdsim.data.DatasetPart(load)

    for rank, site in enumerate(SITES):
        np.save(site, np.random.default_rng(rank).random((40, 2), np.float32))
    psgdsim.register_dataset(kind)(factory)
    return {"kind": kind, "name": "${site}", "sites": SITES}


def test_resume_notices_a_change_of_the_last_row_that_ones_own_code_reads():
    psgdsim.run(scenario(data=own_dataset("rows_on_demand"), checkpoint={"every": "2 steps"}), out="run")
    assert "remarks" not in psgdsim.resume("run", overrides=["max_steps=6"]).summary
    rows = np.load("dream.npy")
    rows[-1] += 1
    np.save("dream", rows)
    with pytest.raises(PsgdsimError, match="site dream: its data has changed"):
        psgdsim.resume("run", overrides=["max_steps=8"])


def test_resume_says_if_it_compares_only_some_samples(monkeypatch):
    monkeypatch.setattr(sample_hash, "MAX_HASHED_SAMPLES", 10)
    psgdsim.run(scenario(data=own_dataset("many_rows_on_demand"), checkpoint={"every": "2 steps"}), out="run")
    remarks = psgdsim.resume("run", overrides=["max_steps=6"]).summary["remarks"]
    assert any(line.startswith("data: site dream: a change is noticed only in the 14 samples") for line in remarks)


@pytest.mark.parametrize(
    "arguments",
    [
        "explain run",
        "plot run --out p.png",
        "report run",
        "compare run run",
        "export run --to safetensors --out m.safetensors",
    ],
)
def test_the_tools_need_no_sites_files(command, arguments):
    psgdsim.run(scenario(), out="run")
    remove_sites(*SITES)
    code, said = command(*arguments.split())
    assert code == 0, said


def test_a_sweep_repeats_its_runs_when_a_sites_file_has_changed():
    def swept(folder):
        sweep = psgdsim.sweep(scenario(sweep={"grid": {"optimizer.learning_rate": [0.1, 0.2]}}), out=folder)
        return [run.summary["params_sha256"] for run in sweep.runs]

    before = swept("first")
    set_cell(Path("dream/train.csv"), "body_mass_g", "4000")
    assert before[0] != bits() == swept("first")[0]


def test_65_sites_are_listed_in_full_only_in_the_summary(tmp_path, command):
    names = [f"s{i}" for i in range(65)]
    for i, name in enumerate(names):
        write_rows(tmp_path / f"{name}.csv", [{"x": str(i + j), "label": "ab"[j % 2]} for j in range(20 + i % 3)])
    data = {"kind": "table", "path": "${site}.csv", "sites": names}
    code, said = command("run", "s.yaml", "--out", "run", world_size=65, data=data, max_steps=1, batch_size=4)
    assert (code, said.count("45 more sites")) == (0, 2)
    assert list(psgdsim.load_run("run").summary["sites"]) == names


def test_a_site_scores_its_personal_model_on_its_own_test_samples():
    run = psgdsim.run(scenario(strategy=FEDAVG | {"local_parameters": ["bias"]}, evaluate={"per_worker": True}))
    for rank, site in enumerate(run.summary["sites"].values()):
        num_right = site["test"] * run.steps["own_test_accuracy"][run.steps["rank"] == rank][-1]
        assert num_right == pytest.approx(round(num_right), abs=1e-4)
        assert num_right > site["test"] / 2


def test_resume_notices_a_changed_cell_of_a_table_that_ones_own_code_opens():
    @psgdsim.register_dataset("tables_by_name")
    def tables_by_name(name: str):
        return psgdsim.data.table(f"{name.removeprefix('at ')}/train.csv", target="species", hold_out="rows")

    data = {"kind": "tables_by_name", "name": "at ${site}", "sites": SITES}
    psgdsim.run(scenario(data=data, checkpoint={"every": "2 steps"}), out="run")
    set_cell(Path("dream/train.csv"), "body_mass_g", "4000")
    with pytest.raises(PsgdsimError, match="site dream: its data has changed"):
        psgdsim.resume("run", overrides=["max_steps=6"])
