"""The manual's paths `scenarios/...` work without a clone."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest

from psgdsim.base.errors import ScenarioError
from psgdsim.scenario import load
from psgdsim.scenario.examples import bundled_file, copy_example, use_bundled_files

ROOT = Path(__file__).parents[3]


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_a_wheel_has_every_file_of_the_scenarios_in_its_folder():
    places = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]["data-files"]
    shipped = {
        Path(place.removeprefix("share/psgdsim/"), file.name)
        for place, patterns in places.items()
        for pattern in patterns
        for file in ROOT.glob(pattern)
    }
    files = (file for file in (ROOT / "scenarios").rglob("*.*") if file.suffix not in (".pyc", ".md"))
    assert shipped == {file.relative_to(ROOT) for file in (*files, *ROOT.glob("notebooks/*.ipynb"))}


def test_scenarios_in_folders_are_found_with_their_script():
    assert load("scenarios/papers/fedavg_mnist.yaml").strategy.kind == "fedavg"
    assert load("scenarios/scripts/hooks_sweep.yaml").script.path == str(ROOT / "scenarios/scripts/train.py")


def test_bundled_data_is_found():
    data = {"data": {"path": "scenarios/pretrained/requests.csv"}}
    use_bundled_files(data)
    assert data["data"]["path"] == str(ROOT / "scenarios/pretrained/requests.csv")


def test_a_folder_of_the_user_hides_the_bundled_files():
    Path("scenarios").mkdir()
    assert bundled_file(Path("scenarios/ring_8nodes.yaml")) is None


@pytest.mark.parametrize(
    ("name", "needed"),
    [("hooks_sweep", "train.py"), ("scenarios/pretrained/distilbert_lora_fedavg.yaml", "requests.csv")],
)
def test_init_copies_what_a_scenario_reads(name, needed):
    file = copy_example(name)
    assert {each.name for each in Path().iterdir()} == {file.name, needed}
    assert f"path: {needed}" in file.read_text()


def test_init_writes_nothing_beside_another_script_of_that_name():
    Path("train.py").write_text("mine")
    with pytest.raises(ScenarioError, match=r"^train\.py: cannot be written: File exists$"):
        copy_example("hooks_sweep")
    assert [(each.name, each.read_text()) for each in Path().iterdir()] == [("train.py", "mine")]
