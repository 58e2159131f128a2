"""The names of scenarios and of sites, in any language."""

from __future__ import annotations

import html
import io
import re
import shlex
import sys
import unicodedata
from pathlib import Path

import pytest
from builders.site_files import DATA, SITES, scenario, write_sites

import psgdsim
from psgdsim.cli import output
from psgdsim.errors import ScenarioError
from psgdsim.real.worker import main as worker
from psgdsim.report.html.dashboard import RUNS_PATH, DashboardPages
from psgdsim.runs.site_check import check_site, pinning_line
from psgdsim.scenario import from_dict
from psgdsim.scenario.names import NAME_PATTERN, file_stem
from psgdsim.topologies import wan

NAMES = ["St. Mary's", "Zürich, R&D (Inc.)", "東京"]


def decomposed(name):
    return unicodedata.normalize("NFD", name)


def with_sites(*names):
    return scenario(data=DATA | {"sites": [*names, *SITES[len(names) :]]})


@pytest.mark.parametrize("name", [*NAMES, "Größe", "हिन्दी", "Acme Inc.", "a", "_1-b"])
def test_a_name_may_have_any_letters_and_its_accents_are_composed(name):
    read = from_dict(with_sites(decomposed(name)) | {"name": decomposed(name)})
    assert read.name == read.data.sites[0] == name
    assert re.fullmatch(NAME_PATTERN, name)


@pytest.mark.parametrize(
    "name", ["", "..", "a/b", "a\\b", "c:d", "a*", "$a", "=a", "+a", " a", "a\nb", "a\u202eb", 'a"', "<a>", "a" * 81]
)
def test_other_names_are_refused(name):
    with pytest.raises(ScenarioError, match="name: expected 1 to 80 letters"):
        from_dict(scenario() | {"name": name})
    with pytest.raises(ScenarioError, match=r"data\.sites: expected names of 1 to 80 letters"):
        from_dict(with_sites(name))


def test_two_spellings_of_an_accent_are_one_site(monkeypatch):
    with pytest.raises(ScenarioError, match="expected each name once; got 'Zürich' twice"):
        from_dict(with_sites("Zürich", decomposed("Zürich")))
    monkeypatch.setenv("PSGDSIM_SITE", decomposed("Zürich"))
    assert worker._own_site() == "Zürich"


def test_a_long_name_leaves_room_in_a_files_name():
    assert file_stem("実" * 80) == "実" * 53


def test_names_stay_text_in_folders_commands_and_pages(tmp_path, monkeypatch):
    write_sites(tmp_path)
    monkeypatch.chdir(tmp_path)
    for old, new in zip(SITES, NAMES, strict=True):
        Path(old).rename(decomposed(new))  # as in an archive from macOS
    keys = with_sites(*NAMES) | {"name": "Größe & Mary's", "max_steps": 1}
    run = psgdsim.run(keys, out=Path("runs", file_stem(keys["name"])))
    assert (run.folder.name, [*run.summary["sites"]]) == ("Größe-Marys", NAMES)
    assert check_site(from_dict(keys), decomposed(NAMES[1]))[0].startswith(f"site {NAMES[1]} reads")
    assert NAMES[0] in shlex.split(pinning_line(Path("s.yaml"), NAMES[0], has_overrides=False).partition("with:")[2])
    page = DashboardPages(Path("runs")).page(f"{RUNS_PATH}Größe-Marys")
    assert html.escape(NAMES[1]) in page
    assert NAMES[1] not in page


def test_a_terminal_that_lacks_a_letter_gets_its_code(monkeypatch):
    stream = io.TextIOWrapper(io.BytesIO(), "latin-1", write_through=True)
    monkeypatch.setattr(sys, "stdout", stream)
    monkeypatch.setenv("PYTHONIOENCODING", "latin-1")
    output.prepare_streams()
    stream.write("ö実")
    assert stream.buffer.getvalue() == b"\xf6\\u5b9f"


def test_the_sites_of_a_wan_have_the_same_names():
    network = wan(["St. Mary's", "Zu\N{COMBINING DIAERESIS}rich"], 1, bandwidth=1e9, latency=0.01).build(2)
    assert network.hosts == ("St. Mary's.host0", "Zürich.host0")
