"""Detect which of the user's modules have been edited since being imported by this process.

The unit is a top-level module or package, called `top`. A unit counts as edited if a file of the unit, or of an
imported sibling, differs from the content that was executed.
"""

from __future__ import annotations

import hashlib
import importlib.util
import inspect
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from importlib.machinery import ModuleSpec, SourceFileLoader
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Final

from psgdsim.base.user_code.functions import nested_code
from psgdsim.base.user_code.sources import is_users, module_path, source_files, top_level_name

_UNKNOWN_HASH: Final = ""
"""In place of the hash of a file whose executed content is lost."""


@dataclass(frozen=True)
class _ImportRecord:
    """One import of a top-level module: the file hashes at that time, and the factories' modules."""

    spec: ModuleSpec
    hashes: dict[Path, str]
    uses: frozenset[str] = frozenset()


_records: Final[dict[str, _ImportRecord]] = {}


def imported_spec(module: str) -> ModuleSpec | None:
    """Return the spec of an imported module; each import or reload makes a new spec."""
    return getattr(sys.modules.get(module), "__spec__", None)


def is_file_missing(module: str) -> bool:
    """Whether the file of a user's imported module has been deleted or moved."""
    place = module_path(top_level_name(module))
    return place is not None and not place.exists() and is_users(top_level_name(module))


def watch_module(top: str, uses: str = "") -> None:
    """Record the current content of an imported module and its siblings, unless a record exists.

    Args:
        top: the module; nothing is recorded for a library.
        uses: another top-level module whose edits count as edits of `top`, regardless of location.
    """
    if imported_spec(top) is None or not is_users(top):
        return
    if _current_record(top) is None:
        _record_new(top)
    record = _records[top]
    if uses not in (top, *record.uses) and imported_spec(uses) is not None and is_users(uses):
        watch_module(uses)
        _records[top] = _ImportRecord(record.spec, record.hashes | _records[uses].hashes, record.uses | {uses})


def edited_modules(top: str) -> set[str]:
    """Return the top-level modules that must be imported again for `top` to match its files."""
    if not is_users(top):
        return set()
    watch_module(top)
    if top in sys.modules and not _is_edited(top):  # its record covers its siblings
        return set()
    units = _related_modules(top)
    for unit in units:
        watch_module(unit)
    return set(filter(_is_edited, units))


def is_file_edited(module: str) -> bool:
    """Whether a watched module's own file has changed; unlike `edited_modules`, this reads no other file."""
    record, spec = _current_record(top_level_name(module)), imported_spec(module)
    if record is None or spec is None or spec.origin is None:
        return False
    file = Path(spec.origin)
    return record.hashes.get(file) != _file_hash(file)


@contextmanager
def recording_import(module: str) -> Iterator[None]:
    """Let a block import a module from the current source, and record that source."""
    top = top_level_name(module)
    if module in sys.modules or not is_users(top):
        yield
        return
    remove_old_bytecode(top)
    executed = _executed_hashes(top)  # before the import, so that an edit during a slow one does not count as executed
    loaded = set(sys.modules)
    yield
    for unit in _related_modules(top) - loaded:
        _store_record(unit, executed)


def remove_old_bytecode(top: str) -> None:
    """Remove cached bytecode that is not newer than its source: Python compares only sizes and whole seconds."""
    for file in source_files(top).values():
        with suppress(OSError):
            source = file.stat()
            if _bytecode_path(file).stat().st_mtime_ns <= max(source.st_mtime_ns, source.st_ctime_ns):
                _bytecode_path(file).unlink()


def _current_record(top: str) -> _ImportRecord | None:
    """Return the record of a module's current import, or None."""
    record = _records.get(top)
    return record if record is not None and record.spec is imported_spec(top) else None


def _record_new(top: str) -> None:
    executed = _executed_hashes(top)
    for unit in _related_modules(top):
        if _current_record(unit) is None:
            _store_record(unit, executed)


def _store_record(top: str, executed: dict[Path, str]) -> None:
    spec = imported_spec(top)
    assert spec is not None
    record = _current_record(top) or _ImportRecord(spec, {})
    known = record.hashes | executed
    _records[top] = _ImportRecord(
        spec, {file: known.get(file, _UNKNOWN_HASH) for file in _watched_files(top)}, record.uses
    )


def _is_edited(top: str) -> bool:
    record = _current_record(top)
    if record is None or getattr(record.spec, "_initializing", False):  # it calls psgdsim while it is imported
        return False
    return record.hashes != _source_hashes(top)


def _with_dependencies(top: str) -> list[str]:
    record = _current_record(top)
    return [top, *(record.uses if record else ())]


def _watched_files(top: str) -> list[Path]:
    return [file for module in _with_dependencies(top) for file in source_files(module).values()]


def _source_hashes(top: str) -> dict[Path, str]:
    return {file: digest for file in _watched_files(top) if (digest := _file_hash(file))}


def _file_hash(file: Path) -> str | None:
    with suppress(OSError):
        return hashlib.sha256(file.read_bytes()).hexdigest()
    return None


def _related_modules(top: str) -> set[str]:
    """Return the user's imported top-level modules that share a source file with `top`."""
    names = {top}
    for module in _with_dependencies(top):
        names |= {name.partition("/")[0].removesuffix(".py") for name in source_files(module)}
    return {name for name in names if imported_spec(name) is not None and is_users(name)}


def _executed_hashes(top: str) -> dict[Path, str]:
    """Return the hashes of a module's files; for an imported file, the hash at the time of import."""
    hashes = _source_hashes(top)
    units = _related_modules(top)
    for module in _imported_modules(unit for unit in units if _current_record(unit) is None):
        file = Path(vars(module).get("__file__") or "")
        if file in hashes and _seems_edited(module, file):
            hashes[file] = _UNKNOWN_HASH
    for record in filter(None, map(_current_record, units)):
        hashes |= {file: digest for file, digest in record.hashes.items() if file in hashes}
    return hashes


def _imported_modules(tops: Iterable[str]) -> list[ModuleType]:
    wanted = set(tops)
    imported = list(sys.modules.items())
    return [module for name, module in imported if top_level_name(name) in wanted and inspect.ismodule(module)]


def _seems_edited(module: ModuleType, file: Path) -> bool:
    """Whether the cached bytecode or the functions of a module that was imported unobserved show an edit."""
    if type(vars(module).get("__loader__")) is not SourceFileLoader:  # pytest and type checkers rewrite the code
        return False
    with suppress(OSError):
        if _bytecode_path(file).stat().st_mtime_ns < file.stat().st_mtime_ns:
            return True
    functions = [value for value in vars(module).values() if type(value) is FunctionType]
    running = {function.__code__ for function in functions if function.__code__.co_filename == str(file)}
    if not running:
        return False
    try:
        written = compile(file.read_bytes(), file, "exec", dont_inherit=True)
    except (OSError, SyntaxError, ValueError):
        return True
    return not running.issubset(nested_code(written))


def _bytecode_path(file: Path) -> Path:
    return Path(importlib.util.cache_from_source(str(file)))
