"""Pass `sys.path` to child processes, so that parent and children import the same files.

`PYTHONPATH` cannot do that: Python searches all `PYTHONPATH` folders before site-packages. So the variable only leads
the child to psgdsim, which restores the parent's order before importing anything else.
"""

from __future__ import annotations

import itertools
import os
import site
import sys
from pathlib import Path
from typing import Final

PATH_ENV_VAR: Final = "PSGDSIM_SEARCH_PATH"
"""The environment variable with the parent's `sys.prefix` and `sys.path`, in that order."""


def child_variables() -> dict[str, str]:
    """Return the environment variables that give a child this search path."""
    folders = [str(folder or Path.cwd()) for folder in sys.path]
    first = list(itertools.takewhile(lambda folder: not _is_standard_library(Path(folder)), folders))
    package_root = str(Path(__file__).parents[3])
    if package_root not in (*first, *site.getsitepackages()):
        first.append(package_root)
    return {"PYTHONPATH": os.pathsep.join(first), PATH_ENV_VAR: os.pathsep.join([sys.prefix, *folders])}


def _is_standard_library(folder: Path) -> bool:
    return folder.match("python3*.zip") or folder == Path(os.__file__).parent


def adopt_parent_path() -> None:
    """Search any folders passed by the parent first, in order, if both processes run in the same environment."""
    prefix, *folders = os.environ.pop(PATH_ENV_VAR, "").split(os.pathsep)
    if prefix == sys.prefix:
        sys.path[:] = dict.fromkeys([*folders, *sys.path])
