"""The README and the pages of the documentation are true: every example in them runs and prints what they say.

The blocks of a page run in order, in one folder of their own that has the repository's scenarios in it:

- ```bash is run by bash, ```python by Python; a ```text right after one is what it prints, to the letter;
- a block whose first line is `# file: NAME` is written to that file;
- ```yaml that is no file is a whole scenario and must be valid;
- ```console and ```json are only to be read, except in the README: there, each `$` line is run, and prints the lines
  below it. `...` stands for any lines, and a measured time for any other.

The README's first block installs psgdsim and runs this file, so `.ci/run` runs it. The demo is run for real, with XLA's
default flags.
"""

from __future__ import annotations

import itertools
import json
import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from harness.compiler_flags import users_environment

from psgdsim import scenario

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
GUIDES = sorted(DOCS.glob("*.md"))
LOOK_UP = [page for folder in ("formats", "evidence") for page in sorted(DOCS.glob(f"{folder}/*.md"))]
README = ROOT / "README.md"
PAGES = [README, *GUIDES, *LOOK_UP]
SUBPAGES = sorted(set(DOCS.glob("*/*.md")) - set(LOOK_UP))
BESIDE_THE_CODE = ["CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md", "tests/README.md", "benchmarks/README.md"]
BESIDE_THE_CODE += ["psgdsim/sim/README.md", "psgdsim/real/README.md"]
TEXTS = [*PAGES, *SUBPAGES, *(ROOT / name for name in BESIDE_THE_CODE)]
TIMEOUT = 600
"""For a run of eight processes, each with its own compilation, on a machine with other work to do [s]."""

MAX_WORDS = 50_000

READ_ONLY = {"console", "json", "text"}

_BLOCK = re.compile(r"^```(\S*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_LINK = re.compile(r"\]\(([^)#\s]*)(?:#([^)]*))?\)")
_HEADING = re.compile(r"^#+ (.+)$", re.MULTILINE)


class Block(NamedTuple):
    """A fenced block: its language, content, first line, and what it prints if the page says so."""

    language: str
    content: str
    line: int
    output: str | None


def blocks(page: Path) -> Iterator[Block]:
    text = page.read_text(encoding="utf-8")
    found = list(_BLOCK.finditer(text))
    for match, after in itertools.zip_longest(found, found[1:]):
        is_output = after and after[1] == "text" and not text[match.end() : after.start()].strip()
        output = after[2] if is_output else None
        yield Block(match[1], match[2], text[: match.start()].count("\n") + 1, output)


@pytest.fixture
def place(tmp_path: Path) -> Path:
    """A folder that looks like the repository to the examples."""
    folder = tmp_path / "place"
    folder.mkdir()
    shutil.copytree(ROOT / "scenarios", folder / "scenarios")
    return folder


def execute(
    command: list[str], place: Path, bin_folder: Path, variables: Mapping[str, str] = os.environ
) -> subprocess.CompletedProcess[str]:
    environment = {name: value for name, value in variables.items() if name not in ("PYTHONPATH", "MAKEFLAGS")}
    environment["PATH"] = f"{bin_folder}{os.pathsep}{os.environ['PATH']}"
    return subprocess.run(
        command,
        cwd=place,
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
        check=False,
    )


def perform(block: Block, place: Path, bin_folder: Path) -> None:
    """Do what a block says, and check that it goes as the page says."""
    file = re.match(r"# file: (\S+)\n", block.content)
    if file is not None:
        (place / file[1]).write_text(block.content, encoding="utf-8")
        return
    if block.language == "yaml":
        assert scenario.loads(block.content).name
        return
    shell = {"bash": ["bash", "-euo", "pipefail", "-c"], "python": [str(bin_folder / "python"), "-c"]}
    ended = execute([*shell[block.language], block.content], place, bin_folder)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert block.output is None or ended.stdout.rstrip() == block.output.rstrip()


def perform_session(block: Block, place: Path, bin_folder: Path) -> None:
    """Run the commands of a console block, and find their outputs."""
    for command, output in re.findall(r"^\$ (.*)\n((?:[^$].*\n)*)", block.content, re.MULTILINE):
        ended = execute(["bash", "-c", command], place, bin_folder, users_environment())
        assert ended.returncode == 0, ended.stdout + ended.stderr
        assert re.fullmatch("".join(map(pattern_of, output.splitlines())), ended.stdout), ended.stdout


def pattern_of(line: str) -> str:
    if line == "...":
        return r"(?:.*\n)*"
    return re.sub(r"\d+\\\.\d+", r"[\\d.]+", re.escape(line)) + "\n" if "measured" in line else re.escape(line) + "\n"


def assert_runs_completed(place: Path) -> None:
    """Find no run that failed or left nothing: what a shell starts in the background fails silently."""
    # An estimate's folder has only scenarios, and `data` has the samples that were passed as arrays.
    folders = [each for each in place.glob("runs/*/") if "-estimate" not in each.name and each.name != "data"]
    while folders:
        folder = folders.pop()
        if (folder / "sweep.csv").exists():  # its baseline is a sweep, too
            folders += folder.glob("*/")
            continue
        summary = json.loads((folder / "summary.json").read_text(encoding="utf-8"))
        assert summary["status"] == "completed", f"{folder}: {summary.get('error')}"


def name_of(page: Path) -> str:
    return page.relative_to(ROOT).as_posix().removeprefix("docs/")


def page_params() -> list[Any]:
    return [pytest.param(page, id=name_of(page), marks=marks_of(page)) for page in PAGES]


def marks_of(page: Path) -> list[pytest.MarkDecorator]:
    """Return the marks of a page whose examples start processes, or need PyTorch."""
    text = page.read_text(encoding="utf-8")
    is_real = any(sign in text for sign in ("--mode real", "--mode $mode", "psgdsim server", "--emulate"))
    return [pytest.mark.real] * is_real + [pytest.mark.extra] * ("import torch" in text)


@pytest.mark.timeout(2 * TIMEOUT)
@pytest.mark.parametrize("page", page_params())
def test_examples_run(page: Path, place: Path, bin_folder: Path) -> None:
    for block in blocks(page):
        is_session = block.language == "console" and page == README
        if (block.language in READ_ONLY and not is_session) or block.content.startswith(("make ", "python3 -m venv ")):
            continue
        try:
            (perform_session if is_session else perform)(block, place, bin_folder)
            assert_runs_completed(place)
        except Exception as error:
            error.add_note(f"{page.name}:{block.line}: this example:\n{block.content}")
            raise


@pytest.mark.parametrize("page", PAGES, ids=name_of)
def test_every_block_is_of_a_known_language(page: Path) -> None:
    languages = {block.language for block in blocks(page)}
    assert languages <= {"bash", "python", "yaml", *READ_ONLY}


@pytest.mark.parametrize("page", TEXTS, ids=lambda page: page.relative_to(ROOT).as_posix())
def test_links_lead_somewhere(page: Path) -> None:
    links = [link for link in _LINK.findall(page.read_text(encoding="utf-8")) if "://" not in link[0]]
    assert [link for link in links if not is_there(page.parent / link[0] if link[0] else page, link[1])] == []


def is_there(file: Path, anchor: str) -> bool:
    """Whether a file exists, with a heading of this anchor."""
    if not file.exists() or not anchor:
        return file.exists()
    headings = _HEADING.findall(file.read_text(encoding="utf-8"))
    counts = Counter(re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings)
    return anchor in {*counts, *(f"{name}-{i}" for name, count in counts.items() for i in range(1, count))}


def test_every_page_is_in_one_group_of_at_most_seven() -> None:
    _, *groups = (DOCS / "index.md").read_text(encoding="utf-8").split("\n## ")
    linked = [[DOCS / file for file, _ in _LINK.findall(group)] for group in groups]
    assert max(map(len, linked)) <= 7
    pages = Counter(page for group in linked for page in group)
    assert set(pages.values()) == {1}
    assert set(pages) >= {*GUIDES, *LOOK_UP} - {DOCS / "index.md"}


def test_the_manual_stays_short() -> None:
    """Examples count; the marks of tables and lists do not."""
    written = [page for page in (*GUIDES, *LOOK_UP) if page != DOCS / "evidence/checks.md"]
    words = [word for page in written for word in page.read_text(encoding="utf-8").split()]
    assert sum(any(map(str.isalnum, word)) for word in words) <= MAX_WORDS


def test_pages_that_the_package_names_exist() -> None:
    files = [*ROOT.glob("psgdsim/**/*.py"), *ROOT.glob("scenarios/**/*.yaml")]
    named = {name for file in files for name in re.findall(r"docs/[\w/]+\.md", file.read_text(encoding="utf-8"))}
    assert named
    assert [name for name in named if not (ROOT / name).exists()] == []


def test_first_commands_of_the_readme() -> None:
    install, test = next(blocks(README)).content.splitlines()
    assert install.endswith('-m pip install -e ".[dev]" && .venv/bin/python docs/make_demo.py')
    workflow = (ROOT / ".github/workflows/platforms.yml").read_text(encoding="utf-8")
    assert f"run: {test.removeprefix('.venv/bin/')}\n" in workflow


def test_the_readme_shows_the_scenario_that_it_runs() -> None:
    shown = next(block for block in blocks(README) if block.language == "yaml")
    assert scenario.loads(shown.content) == scenario.load("ccdc_8nodes")


@pytest.mark.real
@pytest.mark.timeout(2 * TIMEOUT)
def test_make_demo(tmp_path: Path, bin_folder: Path) -> None:
    runs = tmp_path / "runs"
    command = [str(bin_folder / "python"), str(DOCS / "make_demo.py")]
    ended = execute(command, tmp_path, bin_folder, users_environment())
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert "the same parameters in both modes, bit for bit" in ended.stdout
    table = next(block.content for block in blocks(README) if block.language == "text")
    assert re.search("".join(map(pattern_of, table.splitlines())) + "$", ended.stdout), ended.stdout
    for mode in ("sim", "real"):
        assert json.loads((runs / "demo" / mode / "summary.json").read_text(encoding="utf-8"))["mode"] == mode
        assert str(Path("runs/demo", mode, "trace.json")) in ended.stdout


@pytest.mark.skipif(sys.platform == "win32" or not shutil.which("make"), reason="needs make and a Unix shell")
def test_make_test_installs_and_runs_pytest(tmp_path: Path, bin_folder: Path) -> None:
    ended = execute(["make", "--dry-run", "test", f"VENV={tmp_path / 'new'}"], ROOT, bin_folder)
    assert ended.returncode == 0, ended.stderr
    lines = ended.stdout.splitlines()
    installs = [i for i, line in enumerate(lines) if line.endswith('-e ".[dev]"')]
    runs = [i for i, line in enumerate(lines) if f"{tmp_path / 'new'}/bin/python -m pytest" in line]
    assert len(installs) == len(runs) == 1
    assert installs < runs
