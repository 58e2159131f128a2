"""The command that installs an extra of psgdsim, however psgdsim itself was installed."""

from __future__ import annotations

import re
import shlex
import shutil
import sys
from importlib import metadata
from pathlib import Path
from typing import Final

_NAME: Final = "psgdsim"
_OF_EXTRA: Final = re.compile(r"(?P<requirement>[^;]+?) *; *extra == ['\"](?P<extra>[\w-]+)['\"]")
_OWN_EXTRAS: Final = re.compile(rf"{_NAME}\[(.*)\]")


def install_command(extra: str, *, without: str | None = None) -> str:
    """Return a command that installs an extra's libraries, except the one named `without`, into this environment.

    It names the libraries, and never psgdsim: that is not on PyPI, so a package of this name there is a stranger's.
    """
    try:
        distribution = metadata.distribution(_NAME)
    except metadata.PackageNotFoundError:
        return _from_source(extra)
    requirements = _requirements(distribution.requires or [], extra)
    if not requirements:  # the metadata of an editable install may be older than the extra
        return _from_source(extra)
    requirements = [each for each in requirements if re.split(r"[^\w.-]", each)[0] != without]
    installer = (distribution.read_text("INSTALLER") or "").strip()
    return " ".join([_installing(installer), *(f'"{each}"' for each in requirements)])


def _requirements(declared: list[str], extra: str) -> list[str]:
    found: list[str] = []
    for match in filter(None, map(_OF_EXTRA.fullmatch, declared)):
        if match["extra"] != extra:
            continue
        if own := _OWN_EXTRAS.fullmatch(match["requirement"]):
            found += [each for other in own[1].split(",") for each in _requirements(declared, other.strip())]
        else:
            found.append(match["requirement"])
    return list(dict.fromkeys(found))


def _installing(installer: str) -> str:
    """Return the command without its packages. The environments of pipx and uv have no pip of their own."""
    environment = Path(sys.prefix)
    if (environment / "pipx_metadata.json").exists():
        return f"pipx inject {shlex.quote(environment.name)}"
    if installer == "uv":
        return f"uv pip install --python {shlex.quote(sys.executable)}"
    return f"{_python()} -m pip install"


def _from_source(extra: str) -> str:
    return f"{_python()} -m pip install -e {shlex.quote(f'{Path(__file__).parents[2]}[{extra}]')}"


def _python() -> str:
    """Return how a shell starts this interpreter. Links are not followed: they lead out of a virtual environment."""
    found = shutil.which("python")
    is_on_path = found is not None and Path(found).parent == Path(sys.executable).parent
    return "python" if is_on_path and Path(sys.executable).samefile(str(found)) else shlex.quote(sys.executable)
