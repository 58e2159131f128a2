"""Environments of others' programs, kept in the user's cache folder."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections.abc import Sequence
from importlib import metadata
from pathlib import Path

from psgdsim.base.system.user_cache import user_cache_folder

TORCH = ("torch==2.13.0", "numpy")


def is_installed(requirement: str) -> bool:
    """Whether this Python has `NAME`, or exactly `NAME==VERSION` in any build."""
    name, _, version = requirement.partition("==")
    return any(version in ("", each.version.partition("+")[0]) for each in metadata.distributions(name=name))


def interpreter_of(name: str, requirements: Sequence[str]) -> Path:
    """Return the Python of an environment, made first unless it is there; this Python if it has all that is required.

    Args:
        name: what it is called.
        requirements: for pip.
    """
    if all(map(is_installed, requirements)):
        return Path(sys.executable)
    folder = (user_cache_folder() or Path(tempfile.gettempdir())) / "psgdsim" / "peers" / name
    python, stamp = folder / "bin" / "python", folder / "installed.txt"
    wanted = "\n".join(requirements)
    if not (stamp.exists() and stamp.read_text(encoding="utf-8") == wanted):
        print(f"installing {name} into {folder}", file=sys.stderr)
        subprocess.run([sys.executable, "-m", "venv", "--clear", folder], check=True)
        subprocess.run([python, "-m", "pip", "install", "--quiet", *requirements], check=True)
        stamp.write_text(wanted, encoding="utf-8")
    return python
