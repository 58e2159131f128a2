"""Pass `sys.path` to child processes, so that they import the same files as their parent.

`PYTHONPATH` cannot do that: Python searches all of its folders before site-packages. So it only leads the child to
psgdsim, which restores the parent's order before it imports anything else.
"""

from __future__ import annotations

import itertools
import os
import site
import sys
from pathlib import Path
from typing import Final

PATH_ENV_VAR: Final = "PSGDSIM_SEARCH_PATH"
"""The environment variable with the parent's `sys.prefix`, followed by its `sys.path`."""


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
    """Search the parent's folders first, in its order, if it has passed them and runs in the same environment."""
    prefix, *folders = os.environ.pop(PATH_ENV_VAR, "").split(os.pathsep)
    if prefix == sys.prefix:
        sys.path[:] = dict.fromkeys([*folders, *sys.path])
