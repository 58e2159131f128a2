"""Plugins that are edited while this process lives."""

from __future__ import annotations

import importlib
import os
import shutil
import sys
from pathlib import Path

import numpy as np
import pytest
from harness.own_code import CODEC, HALVED, SCENARIO, bits, cell, workspace, write

import psgdsim
from psgdsim import scenario
from psgdsim.base.output.log import messages_to
from psgdsim.errors import ScenarioError
from psgdsim.runs.results.identity import compute_identity, read_identity

LISTED = {**SCENARIO, "plugins": ["own_part"]}
BORROWING = CODEC.replace("FACTOR = 1.0", "from own_helper import FACTOR")
LAZY = CODEC.replace("    return FACTOR", "    from own_helper import FACTOR\n    return FACTOR")
MODEL = "from psgdsim.models import mlp\nmodel = mlp(hidden=(2,))\n"


@pytest.fixture(autouse=True)
def _workspace(tmp_path):
    with workspace(tmp_path):
        yield


def factor(source) -> float:
    """Return the factor of the codec that a scenario would run."""
    codec = scenario.read(source).codec.build()
    one = np.ones(())
    return float(codec.decode([one], codec.init(one), one)[0])


def said(source) -> list[str]:
    lines: list[str] = []
    with messages_to(lines.append):
        scenario.read(source)
    return lines


def test_a_run_has_the_code_and_the_hash_of_the_edited_file_and_says_so_once():
    write(own_part=CODEC)
    read = scenario.read(LISTED)
    before = psgdsim.run(read)
    write(own_part=HALVED)
    lines: list[str] = []
    after = psgdsim.run(read, announce=lines.append)
    halved = psgdsim.run(SCENARIO, overrides=["codec={kind: identity}", "optimizer.learning_rate=0.25"])
    assert after.summary["final"]["test_loss"] == pytest.approx(halved.summary["final"]["test_loss"])
    assert read_identity(before.folder).key != read_identity(after.folder).key
    assert [line for line in lines if "reloaded" in line] == ["reloaded after an edit: own_part"]
    assert said(LISTED) == []


@pytest.mark.parametrize("source", [LISTED, SCENARIO], ids=["listed", "unlisted"])
def test_an_edit_that_keeps_size_and_time_of_a_module_that_the_user_has_imported(source):
    write(own_part=CODEC)
    stamp = Path("own_part.py").stat().st_mtime_ns
    importlib.import_module("own_part")
    assert list(Path("__pycache__").iterdir())
    write(own_part=HALVED)
    os.utime("own_part.py", ns=(stamp, stamp))
    assert factor(source) == 0.5


@pytest.mark.parametrize("text", [BORROWING, LAZY], ids=["at the top", "in a function"])
def test_an_edited_sibling_counts(text):
    write(own_part=text, own_helper="FACTOR = 1.0")
    assert factor(LISTED) == 1
    write(own_helper="FACTOR = 0.5")
    assert factor(LISTED) == 0.5
    assert said(LISTED) == []


def test_unchanged_siblings_and_libraries_stay():
    write(own_part=f"import optax\n{BORROWING}", own_helper="FACTOR = 1.0")
    scenario.read(LISTED)
    before = dict(sys.modules)
    write(own_part=f"import optax\n{BORROWING}\n# edited")
    scenario.read(LISTED)
    assert [name for name, module in before.items() if sys.modules[name] is not module] == ["own_part"]


@pytest.mark.parametrize("has_bytecode", [True, False])
def test_a_sibling_that_was_imported_and_edited_before_its_plugin(monkeypatch, has_bytecode):
    monkeypatch.setattr(sys, "dont_write_bytecode", not has_bytecode)
    helper = "FACTOR = 1.0" if has_bytecode else "def get():\n    return 1.0\nFACTOR = get()"
    write(own_part=BORROWING, own_helper=helper)
    importlib.import_module("own_helper")
    write(own_helper=helper.replace("1.0", "0.5"))
    later = Path("own_helper.py").stat().st_mtime + 1  # the clock of a file system ticks slowly
    os.utime("own_helper.py", (later, later))
    assert factor(LISTED) == 0.5


def test_a_submodule_of_a_package_counts():
    write(own_part____init__="from . import codec", own_part__values="FACTOR = 1.0")
    write(own_part__codec=CODEC.replace("FACTOR = 1.0", "from .values import FACTOR"))
    assert factor(LISTED) == 1
    write(own_part__values="FACTOR = 0.5")
    assert factor(LISTED) == 0.5


def test_a_new_part_of_an_unlisted_module_is_found():
    write(own_part=CODEC)
    importlib.import_module("own_part")
    write(own_part=HALVED.replace("own_scaled", "own_new"))
    assert factor({**SCENARIO, "codec": {"kind": "own_new"}}) == 0.5


def test_a_package_is_checked_only_for_a_scenario_that_uses_it():
    write(own_part=BORROWING, own_helper="FACTOR = 1.0")
    importlib.import_module("own_part")
    write(own_helper="FACTOR = 0.5")
    assert said({**SCENARIO, "codec": {"kind": "identity"}}) == []
    assert factor(SCENARIO) == 0.5


def test_code_that_an_import_hook_has_rewritten_is_no_edit():
    write(own_part____init__="", own_part__codec=CODEC, own_part__checks="def check(x):\n    assert x == 1")
    pytest.register_assert_rewrite("own_part.checks")
    importlib.import_module("own_part.checks")
    importlib.import_module("own_part.codec")
    assert said(SCENARIO) == []


def test_a_part_may_be_renamed_or_moved_and_its_old_name_is_gone():
    both = {**SCENARIO, "plugins": ["own_other", "own_part"]}
    write(own_part=CODEC, own_other="")
    scenario.read(both)
    write(own_part="", own_other=HALVED)
    assert factor(both) == 0.5
    write(own_other=CODEC.replace("scaled", "renamed"))
    with pytest.raises(ScenarioError, match="no codec is called 'own_scaled'"):
        scenario.read(both)
    assert factor({**both, "codec": {"kind": "own_renamed"}}) == 1


@pytest.mark.parametrize("source", [LISTED, SCENARIO], ids=["listed", "unlisted"])
@pytest.mark.parametrize(("flaw", "error"), [("def (", "SyntaxError"), ("1 / 0", "ZeroDivisionError")])
def test_a_broken_edit_is_one_error_until_it_is_mended(source, flaw, error):
    write(own_part=CODEC)
    importlib.import_module("own_part")
    write(own_part=CODEC + flaw)
    for _ in range(2):
        with pytest.raises(ScenarioError, match=rf"^[^\n]*cannot import 'own_part': {error}[^\n]*$"):
            scenario.read(source)
    assert said({**SCENARIO, "codec": {"kind": "identity"}}) == []
    write(own_part=HALVED)
    assert said(source) == ["reloaded after an edit: own_part"]
    assert factor(source) == 0.5


def test_the_users_variable_follows_and_can_still_be_reloaded(monkeypatch):
    write(own_part=CODEC)
    main = sys.modules["__main__"]
    monkeypatch.setattr(main, "own_part", importlib.import_module("own_part"), raising=False)
    write(own_part=HALVED)
    scenario.read(LISTED)
    assert main.own_part.FACTOR == 0.5
    write(own_part=CODEC.replace("def scaled", "def renamed"))
    importlib.reload(main.own_part)
    assert factor(LISTED) == 1


def test_a_plugin_of_the_same_name_takes_the_place_of_a_deleted_one(tmp_path, monkeypatch):
    for name, text, expected in (("a", CODEC, 1), ("b", HALVED, 0.5)):
        (tmp_path / name).mkdir()
        monkeypatch.chdir(tmp_path / name)
        write(own_part=text)
        assert factor(LISTED) == expected
        monkeypatch.chdir(tmp_path)
        shutil.rmtree(name)


def test_a_factory_from_another_folder_counts(tmp_path, monkeypatch):
    write(lib__own_helper=CODEC.replace('@register_codec("own_scaled")', ""))
    write(own_part="import psgdsim, own_helper\npsgdsim.register_codec('own_scaled')(own_helper.scaled)")
    monkeypatch.syspath_prepend(tmp_path / "lib")
    assert factor(LISTED) == 1
    write(lib__own_helper=HALVED.replace('@register_codec("own_scaled")', ""))
    assert factor(LISTED) == 0.5


def test_a_given_object_is_not_replaced_by_that_of_its_edited_module():
    write(own_part=CODEC + MODEL)
    model = importlib.import_module("own_part").model
    before = psgdsim.run(LISTED, model=model)
    write(own_part=CODEC + MODEL.replace("2", "3"))
    lines: list[str] = []
    with messages_to(lines.append):
        after = psgdsim.run(LISTED, model=model)
    assert bits(after) == bits(before)
    assert "own_part has been edited since it created this object" in lines[0]
    assert read_identity(after.folder).settings["model"] == {"kind": "<object>"}


def test_a_scenario_that_names_an_object_gets_the_edited_one():
    write(own_part=CODEC + MODEL)
    read = scenario.read({**LISTED, "model": {"kind": "own_part.model"}})
    before = compute_identity(read, "sim").inputs
    write(own_part=CODEC + MODEL.replace("2", "3"))
    after = compute_identity(scenario.read(read), "sim").inputs
    assert before["the object given as model"] != after["the object given as model"]


def test_a_cell_can_move_to_a_file_and_be_run_again():
    cell(CODEC)
    write(own_part=HALVED)
    assert said(LISTED) == ["codec 'own_scaled': own_part.scaled replaces __main__.scaled"]
    assert factor(LISTED) == 0.5
    with messages_to(lambda _: None):
        cell(CODEC)
        cell(CODEC)
    assert factor(SCENARIO) == 1
    assert said(LISTED) == ["codec 'own_scaled': own_part.scaled replaces __main__.scaled"]
    assert factor(LISTED) == 0.5
