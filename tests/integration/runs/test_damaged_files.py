"""A finished run lists its files. A reader gives the right result or names the damaged file, and a sweep mends it."""

from __future__ import annotations

import codecs
import shutil
import zlib
from pathlib import Path

import numpy as np
import pytest
from builders.scenarios import small_scenario, star
from harness.commands import exit_code

import psgdsim
from psgdsim.base.errors import PsgdsimError
from psgdsim.base.io import file_list
from psgdsim.report.html import index

SCENARIO = small_scenario(
    world_size=2, max_steps=6, evaluate={"every": "1 step"}, checkpoint={"every": "3 steps"}, trace="full",
    compute={"kind": "constant", "time": "10 ms"}, topology=star("1 Gbit/s", "1 ms"),
)  # fmt: skip
AXES = {"optimizer.learning_rate": [0.1, 0.5]}

TABLES = {"steps.csv": "steps", "evals.csv": "evals", "links.csv": "links"}
DESCRIPTIONS = ("summary.json", "scenario.yaml", "as_written.yaml", "fingerprint.json", "sweep.json")


def without_last_lines(content: bytes) -> bytes:
    lines = content.splitlines(keepends=True)
    return b"".join(lines[: len(lines) // 2])


DAMAGES = {
    "cut off": without_last_lines,
    "empty": lambda _: b"",
    "zeros": lambda content: bytes(len(content)),
    "one bit": lambda content: content[:-2] + bytes([content[-2] ^ 1]) + content[-1:],
    "semicolons": lambda content: content.replace(b",", b";").replace(b".", b","),
    "UTF-16": lambda content: content.decode("latin-1").encode("utf-16"),
}


@pytest.fixture(scope="module")
def original(tmp_path_factory) -> psgdsim.SweepResult:
    return psgdsim.sweep(SCENARIO, AXES, out=tmp_path_factory.mktemp("original") / "sweep", jobs=1)


@pytest.fixture
def run(original, tmp_path, monkeypatch) -> Path:
    """The first run in a copy of the sweep."""
    monkeypatch.chdir(tmp_path)
    shutil.copytree(original.folder, "sweep")
    return Path("sweep", original.runs[0].folder.name)


def damage(file: Path, kind: str) -> None:
    file.write_bytes(DAMAGES[kind](file.read_bytes()))


def remove_lists() -> None:
    """Make the sweep one of an earlier release."""
    for listing in Path("sweep").rglob(file_list.FILE):
        listing.unlink()


def test_the_list_has_every_file_with_its_size_and_checksum(run):
    files = {path.name: path.read_bytes() for path in run.iterdir() if path.is_file() and path.name != file_list.FILE}
    listed = {name: (entry.nbytes, entry.crc32) for name, entry in file_list.read_list(run).items()}
    assert listed == {name: (len(content), zlib.crc32(content)) for name, content in files.items()}
    assert {*TABLES, *DESCRIPTIONS, "params.npz", "trace.json", "log.txt"} < {*listed}


@pytest.mark.parametrize("kind", [*DAMAGES, "missing"])
@pytest.mark.parametrize("name", [*TABLES, *DESCRIPTIONS, "params.npz"])
def test_load_run_names_a_damaged_file(run, name, kind):
    if kind == "missing":
        (run / name).unlink()
    else:
        damage(run / name, kind)
    with pytest.raises(PsgdsimError, match=f"{name}: .*; restore the file from a copy"):
        getattr(psgdsim.load_run(run), TABLES.get(name, "params"))


@pytest.mark.parametrize("kind", ["cut off", "empty", "zeros", "semicolons", "UTF-16"])
@pytest.mark.parametrize("name", [*TABLES, "summary.json", "params.npz"])
def test_damage_is_also_found_without_a_list(run, name, kind):
    remove_lists()
    if (name, kind) == ("summary.json", "UTF-16"):  # JSON may have this encoding
        kind = "one bit"
    damage(run / name, kind)
    with pytest.raises(PsgdsimError, match=f"{name}: .*; restore the file from a copy"):
        getattr(psgdsim.load_run(run), TABLES.get(name, "params"))


def test_a_scenario_that_is_cut_off_between_two_keys_is_named_without_a_list(run):
    remove_lists()
    (run / "scenario.yaml").write_text((run / "scenario.yaml").read_text().partition("\ncodec:")[0])
    with pytest.raises(PsgdsimError, match=r"scenario\.yaml: cut off or changed: expected the key topology"):
        str(psgdsim.compare("sweep"))


def test_a_spreadsheets_empty_rows_are_not_read_as_evaluations(run):
    remove_lists()
    (run / "evals.csv").write_text((run / "evals.csv").read_text() + ",,,,,\n")
    with pytest.raises(PsgdsimError, match=r"evals\.csv: expected a step in each row"):
        _ = psgdsim.load_run(run).evals


def test_an_evaluation_whose_time_was_cleared_is_named(run):
    remove_lists()
    header, first, *others = (run / "evals.csv").read_text().splitlines(keepends=True)
    (run / "evals.csv").write_text("".join([header, first[first.index(",") :], *others]))
    with pytest.raises(PsgdsimError, match=r"evals\.csv: expected a time in each row"):
        _ = psgdsim.load_run(run).evals


@pytest.mark.parametrize("has_list", [True, False])
@pytest.mark.parametrize(("name", "attribute"), TABLES.items())
def test_a_table_that_a_windows_editor_has_saved_is_read(original, run, name, attribute, has_list):
    if not has_list:
        remove_lists()
    (run / name).write_bytes(codecs.BOM_UTF8 + (run / name).read_bytes().replace(b"\n", b"\r\n") + b"\r\n")
    np.testing.assert_equal(getattr(psgdsim.load_run(run), attribute), getattr(original.runs[0], attribute))


@pytest.mark.parametrize(
    ("command", "name"),
    [
        ("compare sweep --target 0.2", "evals.csv"),
        ("compare sweep", "summary.json"),
        ("report sweep", "evals.csv"),
        ("report RUN", "steps.csv"),
        ("report RUN", "trace.json"),
        ("explain RUN", "trace.json"),
        ("explain RUN", "scenario.yaml"),
        ("plot sweep", "evals.csv"),
        ("plot RUN --kind timeline", "trace.json"),
        ("plot RUN --kind utilisation", "link_series.csv"),
        ("export RUN --to safetensors --out model.safetensors", "params.npz"),
        ("resume RUN --set max_steps=9", "scenario.yaml"),
    ],
)
def test_a_command_names_a_damaged_file_and_writes_nothing(run, command, name, capsys):
    damage(run / name, "cut off")
    assert exit_code(command.replace("RUN", run.as_posix())) == 1
    assert f"{run / name}:damaged" in "".join(capsys.readouterr().err.split())
    assert [path.name for path in Path().iterdir()] == ["sweep"]


def test_the_status_names_a_damaged_summary(run):
    damage(run / "summary.json", "cut off")
    assert "summary.json: damaged" in index.read_progress(run).detail


def test_a_run_that_has_lost_its_summary_is_resumed_from_its_checkpoint(original, run):
    (run / "summary.json").unlink()
    assert psgdsim.resume(run).summary["params_sha256"] == original.runs[0].summary["params_sha256"]


def test_explain_and_resume_keep_the_list_true(run):
    assert exit_code(f"explain {run.as_posix()}") == 0
    file_list.check_files(run, listed := file_list.read_list(run), listed)
    psgdsim.resume(run, overrides=["max_steps=9"])
    file_list.check_files(run, listed := file_list.read_list(run), listed)
    assert listed["steps.csv"].nbytes == (run / "steps.csv").stat().st_size


@pytest.mark.parametrize(
    ("name", "has_list"),
    [("evals.csv", True), ("params.npz", True), ("sweep.json", True), ("evals.csv", False), ("scenario.yaml", False)],
)
def test_a_sweep_computes_a_damaged_run_again_and_keeps_it(original, run, name, has_list):
    if not has_list:
        remove_lists()
    damage(run / name, "zeros")
    (run / "notes.txt").write_text("mine")
    again = psgdsim.sweep(SCENARIO, AXES, out="sweep", jobs=1)
    assert len(again.reused) == 1
    for new, old in zip(again.runs, original.runs, strict=True):
        np.testing.assert_equal((new.evals, new.params), (old.evals, old.params))
    assert Path("sweep/damaged", run.name, "notes.txt").read_text() == "mine"


def test_a_sweep_restores_its_table_from_its_runs(run):
    table = Path("sweep/sweep.csv")
    content = table.read_bytes()
    table.write_bytes(content[: content.rindex(b"\n", 0, -1) + 1])
    with pytest.raises(PsgdsimError, match=r"sweep\.csv: damaged"):
        psgdsim.compare("sweep")
    assert len(psgdsim.sweep(SCENARIO, AXES, out="sweep", jobs=1).reused) == 2
    assert table.read_bytes() == content
