"""The example scenarios and notebooks bundled with psgdsim."""

from __future__ import annotations

import errno
import os
import re
from functools import cache
from importlib import metadata
from pathlib import Path
from typing import Any, Final

from psgdsim.base.errors import ScenarioError, explain_os_error, format_value, name_hint

NOTEBOOKS: Final = Path("notebooks")

_FOLDER: Final = "scenarios"
_CHUNKS: Final = {"nccl": "channels: 2, chunk: 1 MiB", "gloo": "chunk: 1 MiB"}
_PATH: Final = re.compile(r"(?<=\bpath: )([\w./-]|\$\{site\})+")
_SITE: Final = "${site}"
_RING: Final = "\nstrategy: {kind: all_reduce, algorithm: ring"


@cache
def examples() -> dict[str, Path]:
    """Return the files of the bundled scenarios, by name without `.yaml`."""
    return {file.stem: file for file in _bundled_files(f"{_FOLDER}/*.yaml")}


def papers_folder() -> Path:
    """Return the folder of the bundled scenarios that reproduce published experiments.

    Raises:
        ScenarioError: the scenarios are not installed.
    """
    if not examples():
        raise ScenarioError("the scenarios that come with psgdsim are missing; install it again")
    return next(iter(examples().values())).parent / "papers"


def bundled_file(path: Path) -> Path | None:
    """Return the bundled file that the manual calls `scenarios/...`, if there is no such folder here.

    The manual uses the paths of a clone; this function makes the manual's commands work without a clone.
    """
    if path.parts[:1] != (_FOLDER,) or ".." in path.parts or Path(_FOLDER).exists() or not examples():
        return None
    file = papers_folder().parent.joinpath(*path.parts[1:])
    return file if file.suffix and _files_named(file) else None


def _files_named(path: Path) -> list[Path]:
    """Return the file at a path, or the files of all sites if its name has `${site}`."""
    if _SITE in path.name:
        return sorted(path.parent.glob(path.name.replace(_SITE, "*")))
    return [path] if os.path.isfile(path) else []  # noqa: PTH113 - any text, without an error


def use_bundled_files(data: dict[str, Any]) -> None:
    """Resolve the data set and script paths of a raw scenario to bundled files, where applicable."""
    for section in (data.get("data"), data.get("script")):
        path = section.get("path") if isinstance(section, dict) else None
        if section and isinstance(path, str) and (file := bundled_file(Path(path))):
            section["path"] = str(file)


def _bundled_files(pattern: str) -> list[Path]:
    """Return files of the clone, or else their installed copies, whose location the installer has chosen."""
    root = Path(__file__).parents[2]
    if (root / "pyproject.toml").exists():
        return sorted(root.glob(pattern))
    try:
        files = metadata.files("psgdsim") or []
    except metadata.PackageNotFoundError:
        return []
    return sorted(Path(file.locate()).resolve() for file in files if file.match(pattern))


def read_question(file: Path) -> str:
    """Return the question that a scenario answers, from the file's first comment."""
    return file.read_text(encoding="utf-8").partition("\n")[0].removeprefix("# Question: ")


def _with_tcp_preset(text: str, preset: str) -> str:
    """Add a library's TCP preset to a scenario's text, and the library's chunk sizes for a plain ring on a star."""
    lines = [line for line in text.splitlines() if not line.startswith("network:")]
    text = "\n".join([*lines, f"network: {{tcp: {preset}}}\n"])
    keys = {line.partition(":")[0] for line in lines}
    if preset in _CHUNKS and "\ntopology: {kind: star" in text and not keys & {"changes", "faults", "hosts", "sweep"}:
        return text.replace(f"{_RING}}}", f"{_RING}, {_CHUNKS[preset]}}}")
    return text


def _find_example(name: str) -> Path:
    """Return a bundled scenario, even from a folder such as `papers`; `name` may begin with folders."""
    known = {file.stem: file for file in sorted(papers_folder().parent.glob("*/*.yaml"))} | examples()
    stem = name.rpartition("/")[2].removesuffix(".yaml")
    if stem not in known:
        raise ScenarioError(
            f"no scenario that comes with psgdsim is called {format_value(name)}; {name_hint(stem, known)}"
        )
    return known[stem]


def needed_files(name: str) -> list[str]:
    """Return the names of the neighbouring files that a bundled scenario reads, such as a script or data."""
    source = _find_example(name)
    paths = _PATH.finditer(source.read_text(encoding="utf-8"))
    return [*dict.fromkeys(file.name for path in paths for file in _files_named(source.parent / Path(path[0]).name))]


def copy_example(name: str, preset: str | None = None) -> Path:
    """Copy a bundled scenario and its `needed_files` into the working directory, and return the copy's path.

    Args:
        name: the scenario's name.
        preset: a `network.tcp` preset to add.

    Raises:
        ScenarioError: no scenario has this name, or a file would be overwritten.
    """
    source, needed = _find_example(name), needed_files(name)
    text = source.read_text(encoding="utf-8")
    text = _PATH.sub(
        lambda path: Path(path[0]).name if _files_named(source.parent / Path(path[0]).name) else path[0], text
    )
    contents = {Path(file_name): (source.parent / file_name).read_bytes() for file_name in needed}
    contents = {file: content for file, content in contents.items() if not _has_content(file, content)}
    contents[Path(source.name)] = (text if preset is None else _with_tcp_preset(text, preset)).encode()
    for file in filter(os.path.lexists, contents):  # before anything is written
        raise ScenarioError(f"{file}: cannot be written: {os.strerror(errno.EEXIST)}")
    for file, content in contents.items():
        _write_new(file, content)
    return Path(source.name)


def copy_notebooks() -> list[Path]:
    """Copy the example notebooks into `NOTEBOOKS` in the working directory; return the new copies.

    A notebook that is there already stays as it is, because its reader may have edited it.
    """
    sources = {NOTEBOOKS / file.name: file for file in _bundled_files(f"{NOTEBOOKS}/*.ipynb")}
    missing = {copy: source for copy, source in sources.items() if not os.path.lexists(copy)}
    with explain_os_error(f"{NOTEBOOKS}: cannot be written"):
        NOTEBOOKS.mkdir(exist_ok=True)
    for copy, source in missing.items():
        _write_new(copy, source.read_bytes())
    return list(missing)


def _has_content(file: Path, content: bytes) -> bool:
    try:
        return file.read_bytes() == content
    except OSError:
        return False


def _write_new(file: Path, content: bytes) -> None:
    try:
        with file.open("xb") as copy:
            copy.write(content)
    except OSError as error:
        raise ScenarioError(f"{file}: cannot be written: {error.strerror}") from None
