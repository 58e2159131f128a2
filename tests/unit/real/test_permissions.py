"""real.worker.permissions: a coordinator cannot make a site read or import what its owner has not allowed."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest
from builders.site_files import DATA, scenario, write_sites
from harness.marks import needs_unix

from psgdsim.base.errors import SiteError
from psgdsim.base.output.log import messages_to
from psgdsim.real import inputs
from psgdsim.real.control.messages import SiteRequest
from psgdsim.real.worker.permissions import WorkerPermissions
from psgdsim.real.worker.site import WorkerSite
from psgdsim.scenario import dump, from_dict
from psgdsim.scenario.yaml.reader import parse

PAYROLL = "salary,species\n" + "".join(f"{41000 + 137 * i},{i % 2}\n" for i in range(30))
MARKING = "open('imported', 'w').close()\n"


@pytest.fixture(autouse=True)
def office(tmp_path, monkeypatch):
    """Work in a study's folder; return the folder beside it, which has a private table."""
    write_sites(tmp_path / "study", ["biscoe"])
    for folder in (tmp_path / "office", tmp_path / "study" / ".private"):
        folder.mkdir()
        (folder / "payroll.csv").write_text(PAYROLL)
    monkeypatch.chdir(tmp_path / "study")
    monkeypatch.setattr(sys, "path", [*sys.path, str(tmp_path / "office")])
    yield tmp_path / "office"
    sys.modules.pop("site_module", None)


def as_sent(raw_changes=(), **changes):
    """Return a scenario's text as a coordinator sends it; `raw_changes` are not validated here."""
    return json.dumps({**parse(dump(from_dict(scenario(**changes))), "sent").data, **dict(raw_changes)})


def ask(text, plugins=None, *, is_watched=True, **permissions):
    """Return the site's first answer."""
    site = WorkerSite(is_watched=is_watched, permissions=WorkerPermissions(**permissions), name="biscoe")
    return site.answer(SiteRequest("outline", 0, "biscoe", text, 10.0, plugins or {}), b"")


def table(path):
    return DATA | {"path": path, "test_path": None}


def test_a_site_reads_its_own_files_and_prints_which():
    lines = []
    with messages_to(lines.append):
        assert b"bill_length_mm" in ask(as_sent())
    assert lines[0] == "site biscoe reads biscoe/train.csv, biscoe/test.csv"


@pytest.mark.parametrize(
    "changes",
    [
        {"data": table("../office/payroll.csv")},
        {"data": table("../office/no_such_file.csv")},
        {"data": table("${site}/../../office")},
        {"data": table("../*/pay*.csv")},
        {"data": table(".private/payroll.csv")},
        {"data": table("~/payroll.csv")},
        {"data": DATA | {"test_path": "../office/payroll.csv"}},
        {"data": DATA | {"tokenizer": "../office", "text": "sex"}},
        {"model": {"kind": "softmax_regression", "weights": "../office/payroll.csv"}},
        {"model": {"kind": "softmax_regression", "weights": "hf://hospital/private-model"}},
    ],
    ids=lambda changes: str(changes)[:70],
)
def test_a_file_outside_the_folder_is_refused_under_any_key(changes):
    with pytest.raises(SiteError, match=r"site biscoe: the scenario names .* add --allow") as error:
        ask(as_sent(**changes))
    assert str(Path.cwd()) not in error.value.public


@needs_unix("symbolic links")
@pytest.mark.parametrize("path", ["link.csv", "linked/payroll.csv", "biscoe"])
def test_a_link_does_not_lead_out_of_the_folder(office, path):
    Path("link.csv").symlink_to(office / "payroll.csv")
    Path("linked").symlink_to(office)
    Path("biscoe/more").symlink_to(office)
    with pytest.raises(SiteError, match="--allow") as error:
        ask(as_sent(data=table(path)))
    assert "office" not in error.value.public


def test_the_owner_can_allow_more_and_a_coordinator_that_starts_the_site_needs_no_permission(office):
    text = as_sent(data=table(str(office / "payroll.csv")))
    assert b"salary" in ask(text, allowed=["../office"])
    assert b"salary" in ask(text, allowed=[str(office / "payroll.csv")])
    assert b"salary" in ask(text, is_watched=False)


@pytest.mark.parametrize("sites", [None, ["dream", "biscoe", "torgersen"]])
def test_a_named_site_takes_part_only_as_itself(sites):
    data = {"kind": "table", "path": "biscoe/train.csv"} | ({"sites": sites} if sites else {})
    with pytest.raises(SiteError, match="does not have this site as rank 0"):
        ask(as_sent(data=data))


def test_a_scenario_cannot_include_a_file_of_the_site():
    with pytest.raises(SiteError, match="expected only resolved keys; got 'include'"):
        ask(as_sent({"include": "../office/settings.yaml"}))


def test_a_module_outside_the_folder_is_imported_only_if_allowed(office):
    (office / "site_module.py").write_text(MARKING)
    text = as_sent({"plugins": ["site_module"]})
    with pytest.raises(SiteError, match=r"the module site_module.* add --allow site_module"):
        ask(text)
    with pytest.raises(SiteError, match="the module antigravity"):
        ask(as_sent({"plugins": ["antigravity"]}), allowed=[sys.base_prefix])
    assert not Path("imported").exists()
    ask(text, allowed=["site_module"])
    assert Path("imported").exists()


def test_a_module_is_compared_before_it_is_imported():
    Path("site_module.py").write_text(MARKING)
    expected = inputs.plugin_digests(["plugin site_module"])
    text = as_sent({"plugins": ["site_module"]})
    Path("site_module.py").write_text(MARKING + "OLD = True\n")
    with pytest.raises(SiteError, match=r"site biscoe: plugin site_module \(site_module.py\) differs"):
        ask(text, expected)
    assert not Path("imported").exists()
    Path("site_module.py").write_text(MARKING)
    ask(text, expected)
    assert Path("imported").exists()


def pin(**changes):
    Path("checked.yaml").write_text(json.dumps(scenario(**changes)))
    return "checked.yaml"


def test_a_pinned_scenario_may_name_any_file_and_move_to_another_address():
    data = table("../office/payroll.csv")
    sent = as_sent(data=data, name="another", real={"processes": "manual", "host": "0.0.0.0", "port": 5800})
    assert b"salary" in ask(sent, pinned_file=pin(data=data))


@pytest.mark.parametrize(
    ("changes", "key"),
    [
        ({"batch_size": 1}, "batch_size"),
        ({"data": DATA | {"target": "sex"}}, "data.target"),
        ({"data": DATA | {"path": "${site}/test.csv"}}, "data.path"),
        ({"real": {"encrypt": False}}, "real.encrypt"),
        ({"raw_changes": {"plugins": ["site_module"]}}, "plugins"),
    ],
)
def test_any_other_difference_from_the_pinned_scenario_is_refused(changes, key):
    Path("site_module.py").write_text(MARKING)
    with pytest.raises(
        SiteError, match=rf"{key}: differs from the scenario .*: checked.yaml has .*, and the coordinator"
    ):
        ask(as_sent(**changes), pinned_file=pin())
    assert not Path("imported").exists()
