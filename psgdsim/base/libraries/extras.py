"""Minimum versions and install commands of the optional dependencies (extras)."""

from __future__ import annotations

import contextlib
import re
import shutil
import sys
from importlib import metadata
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from psgdsim.base.system import shell

CORE_REQUIREMENTS: Final = Path(__file__).parents[2] / "requirements.txt"
"""The `dependencies` of pyproject.toml, as a file for an installer's `-r`."""

_DISTRIBUTION: Final = "psgdsim"
_EXTRA_REQUIREMENT: Final = re.compile(r"(?P<requirement>[^;]+?) *; *extra == ['\"](?P<extra>[\w-]+)['\"]")
_NESTED_EXTRAS: Final = re.compile(rf"{_DISTRIBUTION}\[(.*)\]")


def install_command(extra: str, *, without: str | None = None) -> str:
    """Return a command that installs an extra's libraries, except the one named `without`, into this environment.

    The command names the libraries, and never psgdsim, which is not on PyPI, so a package of this name there is a
    stranger's. The command also names the core requirements. An installer ignores the needs of installed packages that
    the command leaves out, and would replace such packages' dependencies with any version that the extra asks for.
    """
    try:
        distribution = metadata.distribution(_DISTRIBUTION)
    except metadata.PackageNotFoundError:
        return _source_install_command(extra, installer="")
    installer = (distribution.read_text("INSTALLER") or "").strip()
    requirements = _extra_requirements(distribution.requires or [], extra)
    if not requirements:  # the metadata of an editable install may be older than the extra
        return _source_install_command(extra, installer)
    libraries = [f'"{requirement}"' for requirement in requirements if _library_name(requirement) != without]
    return " ".join([_installer_prefix(installer), *libraries, "-r", shell.quote(str(CORE_REQUIREMENTS))])


def check_versions(extra: str, *libraries: str) -> None:
    """Raise `ValueError` if any of `libraries` is installed in a version below the extra's lower bound.

    No installer has checked the bound of a library that was installed without the extra.
    """
    with contextlib.suppress(metadata.PackageNotFoundError):
        for requirement in _extra_requirements(metadata.requires(_DISTRIBUTION) or [], extra):
            name = _library_name(requirement)
            bound = re.search(r">=([\d.]+)", requirement)
            if name not in libraries or bound is None:
                continue
            if is_older(name, _version_tuple(bound[1])):
                installed = metadata.version(name)
                raise ValueError(f"needs {name} {bound[1]} or later, not {installed}: {install_command(extra)}")


def is_older(library: str, release: tuple[int, ...]) -> bool:
    """Return whether a library is known to be older than a release, without importing the library."""
    try:
        return _version_tuple(metadata.version(library)) < release
    except metadata.PackageNotFoundError:
        return False


def _version_tuple(version: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", version)))


def _library_name(requirement: str) -> str:
    return re.split(r"[^\w.-]", requirement)[0]


def _extra_requirements(declared: list[str], extra: str) -> list[str]:
    requirements: list[str] = []
    for match in filter(None, map(_EXTRA_REQUIREMENT.fullmatch, declared)):
        if match["extra"] != extra:
            continue
        if nested := _NESTED_EXTRAS.fullmatch(match["requirement"]):
            requirements += [
                spec for other in nested[1].split(",") for spec in _extra_requirements(declared, other.strip())
            ]
        else:
            requirements.append(match["requirement"])
    return list(dict.fromkeys(requirements))


def _installer_prefix(installer: str) -> str:
    """Return the install command without the packages. The environments of pipx and uv contain no pip."""
    environment = Path(sys.prefix)
    if (environment / "pipx_metadata.json").exists():
        return f"pipx runpip {shell.quote(environment.name)} install"  # `inject` would resolve each requirement alone
    has_pip = find_spec("pip") is not None
    has_uv = shutil.which("uv") is not None
    if has_pip and not (installer == "uv" and has_uv):
        return f"{_python_command()} -m pip install"
    if installer == "uv" or has_uv:
        return f"uv pip install --python {shell.quote(sys.executable)}"
    return f"pip --python {shell.quote(sys.executable)} install"


def _source_install_command(extra: str, installer: str) -> str:
    project = f"{Path(__file__).parents[3]}[{extra}]"
    return f"{_installer_prefix(installer)} -e {shell.quote(project)}"


def _python_command() -> str:
    """Return how a shell starts this interpreter. Links are not followed: they lead out of a virtual environment."""
    python = shutil.which("python")
    is_on_path = python is not None and Path(python).parent == Path(sys.executable).parent
    if is_on_path and Path(sys.executable).samefile(str(python)):
        return "python"
    return shell.quote_program(sys.executable)
