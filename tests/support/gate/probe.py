"""Finds out which definitions run, in this process and in all that it starts, by means of `probe.c`."""

from __future__ import annotations

import marshal
import mmap
import os
import re
import subprocess
import sys
import sysconfig
from collections.abc import Sequence
from pathlib import Path

from gate.sources import Definition

LIBRARY = "probe.so"
VARIABLE = "GATE_PROBE"
"""Names the script that starts the probe. Only processes that inherit this variable, and forks, are observed."""

_AT_STARTUP = (
    f"import os; script = os.environ.get('{VARIABLE}', '');"
    " os.access(script, os.R_OK) and (file := open(script, 'rb'), exec(file.read(), {}), file.close())\n"
)

# It leaves nothing in `sys.modules`. A process that cannot start it, such as one of another user, runs unobserved.
_SCRIPT = """
import marshal
from _frozen_importlib import ModuleSpec
from _frozen_importlib_external import ExtensionFileLoader

try:
    loader = ExtensionFileLoader("probe", {library!r})
    probe = loader.create_module(ModuleSpec("probe", loader, origin=loader.path))
    with open({offsets!r}, "rb") as file:
        probe.start({marks!r}, marshal.loads(file.read()))
except (ImportError, OSError):
    pass
"""


def build(folder: Path) -> Path:
    """Compile the probe, and return the library.

    Raises:
        OSError: there is no C compiler, or Python's headers are missing.
    """
    library, source = folder / LIBRARY, Path(__file__).with_suffix(".c")
    linking = ["-undefined", "dynamic_lookup"] if sys.platform == "darwin" else []
    command = ["cc", "-O2", "-shared", "-fPIC", *linking, "-I", sysconfig.get_path("include"), "-o", library, source]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    if ended.returncode:
        raise OSError(ended.stderr)
    return library


def install() -> None:
    """Let each new process of this environment look for `VARIABLE`. The file stays, and does nothing without that."""
    file = Path(sysconfig.get_path("purelib"), "gate_probe.pth")
    if not file.exists() or file.read_text(encoding="utf-8") != _AT_STARTUP:
        file.write_text(_AT_STARTUP, encoding="utf-8")


class Probe:
    """Observes this process and its descendants from now on.

    Args:
        library: the result of `build`.
        folder: an empty folder for the files that the processes share.
        root: the repository.
        definitions: what to observe.
    """

    def __init__(self, library: Path, folder: Path, root: Path, definitions: Sequence[Definition]) -> None:
        offsets: dict[str, int] = {}
        self._numbers: dict[int, int] = {}  # of the definitions, by the places of their lines
        size = 1
        for number, definition in enumerate(definitions):
            offset = offsets.setdefault(str(root / definition.file), size)
            self._numbers.update((offset + line, number) for line in definition.lines)
            size = max(size, offset + max(definition.lines, default=0) + 1)
        self._blank = bytes(size)
        (folder / "marks").write_bytes(self._blank)
        (folder / "offsets").write_bytes(marshal.dumps(offsets))
        with (folder / "marks").open("r+b") as file:
            self._marks = mmap.mmap(file.fileno(), size)
        script = _SCRIPT.format(library=str(library), offsets=str(folder / "offsets"), marks=str(folder / "marks"))
        (folder / "start.py").write_text(script, encoding="utf-8")
        os.environ[VARIABLE] = str(folder / "start.py")
        exec(script, {})

    def take(self) -> set[int]:
        """Return the numbers of the definitions that have run since the last call."""
        marks = self._marks[:]
        self._marks[:] = self._blank
        places = (match.start() for match in re.finditer(b"\1", marks))
        return {self._numbers[place] for place in places if place in self._numbers}
