"""The example scenarios bundled with psgdsim."""

from __future__ import annotations

from functools import cache
from importlib import metadata
from pathlib import Path
from typing import Final

from psgdsim.base.errors import ScenarioError, nearest, shown

_FOLDER: Final = "scenarios"
_CHUNKS: Final = {"nccl": "channels: 2, chunk: 1 MiB", "gloo": "chunk: 1 MiB"}
_RING: Final = "\nstrategy: {kind: all_reduce, algorithm: ring"


@cache
def examples() -> dict[str, Path]:
    """Return the files of the bundled scenarios, by their names without `.yaml`."""
    checkout = Path(__file__).parents[2] / _FOLDER
    files = sorted(checkout.glob("*.yaml")) if (checkout.parent / "pyproject.toml").exists() else _installed()
    return {file.stem: file for file in files}


def papers() -> Path:
    """Return the folder of the bundled scenarios that reproduce published experiments.

    Raises:
        ScenarioError: the scenarios are not installed.
    """
    if not examples():
        raise ScenarioError("the scenarios that come with psgdsim are missing; install it again")
    return next(iter(examples().values())).parent / "papers"


def _installed() -> list[Path]:
    """Return the scenario files installed with the package; the installer chooses their location."""
    try:
        files = metadata.files("psgdsim") or []
    except metadata.PackageNotFoundError:
        return []
    return sorted(Path(file.locate()) for file in files if file.parent.name == _FOLDER and file.suffix == ".yaml")


def question(file: Path) -> str:
    """Return the question that a scenario answers, from its first comment."""
    return file.read_text(encoding="utf-8").partition("\n")[0].removeprefix("# Question: ")


def _with_preset(text: str, preset: str) -> str:
    """Add a library's TCP preset to a scenario's text, and its chunk sizes for a plain ring on a star."""
    lines = [line for line in text.splitlines() if not line.startswith("network:")]
    text = "\n".join([*lines, f"network: {{tcp: {preset}}}\n"])
    keys = {line.partition(":")[0] for line in lines}
    if preset in _CHUNKS and "\ntopology: {kind: star" in text and not keys & {"changes", "faults", "hosts", "sweep"}:
        return text.replace(f"{_RING}}}", f"{_RING}, {_CHUNKS[preset]}}}")
    return text


def copy_example(name: str, preset: str | None = None) -> Path:
    """Copy a bundled scenario into the working directory, with a `network.tcp` preset, and return the copy's path.

    Raises:
        ScenarioError: no scenario has this name, or the file already exists.
    """
    known = examples()
    stem = name.removesuffix(".yaml")
    if stem not in known:
        raise ScenarioError(f"no scenario that comes with psgdsim is called {shown(name)}; {nearest(stem, known)}")
    file, text = Path(f"{stem}.yaml"), known[stem].read_text(encoding="utf-8")
    try:
        with file.open("xb") as copy:
            copy.write((text if preset is None else _with_preset(text, preset)).encode())
    except OSError as error:
        raise ScenarioError(f"{file}: cannot be written: {error.strerror}") from None
    return file
