"""The source files of a module, and of the sibling modules that it imports."""

from __future__ import annotations

import ast
import importlib.util
import re
from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Final

_IMPORTED: Final = re.compile(rb"(?m)(?:^|[;:])[ \t]*(?:from[ \t]+\S+|import[ \t](?:.*\\\r?\n)*.*)")


def top_of(module: str) -> str:
    """Return the top-level module or package that a module belongs to."""
    return module.partition(".")[0]


def place_of(top: str) -> Path | None:
    """Return the file of a top-level module, or the folder of a package."""
    with suppress(ImportError, ValueError):
        found = importlib.util.find_spec(top)
        if found is not None and found.submodule_search_locations:
            return Path(next(iter(found.submodule_search_locations)))
        if found is not None and found.origin is not None:
            return Path(found.origin)
    return None


def source_files(top: str) -> dict[str, Path]:
    """Return the source files of a top-level module and of the siblings that it imports, by their relative paths."""
    place = place_of(top)
    if place is None:
        return {}
    home, todo, found = place.parent, [place], dict[str, Path]()
    while todo:
        place = todo.pop()
        for file in place.rglob("*.py") if place.is_dir() else [place]:
            name = file.relative_to(home).as_posix()
            if name not in found and file.is_file():
                found[name] = file
                todo += [] if home.name.endswith("-packages") else _imported_from(home, file)
    return found


def _imported_from(home: Path, file: Path) -> list[Path]:
    def siblings(names: Iterable[str]) -> list[Path]:
        tops = set(map(top_of, names)) - {"psgdsim"}
        return [place for top in tops for place in (home / f"{top}.py", home / top) if place.exists()]

    try:
        source = file.read_bytes()
        words = re.findall(r"\w[\w.]*", b" ".join(_IMPORTED.findall(source)).decode(errors="replace"))
        return siblings(_imports(source)) if siblings(words) else []  # parsing a large package takes seconds
    except (OSError, SyntaxError, ValueError):
        return []


@lru_cache(maxsize=1024)
def _imports(source: bytes) -> list[str]:
    """Return the modules that some source code imports by their absolute names."""
    nodes = list(ast.walk(ast.parse(source)))
    names = [alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names]
    froms = [node for node in nodes if isinstance(node, ast.ImportFrom) and not node.level]
    return names + [node.module for node in froms if node.module]
