"""Scenarios from files, texts and mappings, and back to text."""

from __future__ import annotations

import copy
import difflib
import itertools
import json
import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from pydantic_core import ValidationError

from psgdsim.base.errors import PsgdsimError, ScenarioError, format_value, name_hint
from psgdsim.base.output.wording import cli_or_python
from psgdsim.base.system.files import read_error_reason
from psgdsim.runs.migrate.scenarios import upgrade_scenario
from psgdsim.scenario.checks import field_conflicts
from psgdsim.scenario.examples import bundled_file, examples, use_bundled_files
from psgdsim.scenario.parts.families import import_installed_plugins, import_plugin, plugin_module
from psgdsim.scenario.parts.reloading import drop_edited, import_dropped, prefer_plugins
from psgdsim.scenario.reading.diagnostics import ScenarioProblem, convert_errors, scenario_error
from psgdsim.scenario.reading.leftovers import drop_idled_keys, without_misfits
from psgdsim.scenario.reading.objects import SourceWithObjects, anonymous_objects, object_modules, registering_objects
from psgdsim.scenario.reading.overrides import apply_overrides, top_level_key
from psgdsim.scenario.reading.script_text import read_script_as_written
from psgdsim.scenario.reading.spelling import resolve_names, respell, respell_top
from psgdsim.scenario.reading.timed_batch import rows_per_worker, tie_time_to_rows
from psgdsim.scenario.reading.user_parts import is_code_current
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.script import script_key_conflicts
from psgdsim.scenario.yaml.document import YamlDocument
from psgdsim.scenario.yaml.reader import MAX_NBYTES, decode, parse
from psgdsim.scenario.yaml.writer import to_builtin_types, write

MAX_SUGGESTED_FILES: Final = 20
"""The maximum number of similar file names suggested for a missing file."""

INCLUDE: Final = "include"

MAX_INCLUDED: Final = 64
"""The maximum total number of included files; this also stops circular includes."""

UNNAMED: Final = "scenario"
"""The name of a scenario that is given in Python without one."""

_NUMBER: Final = re.compile(r"[-+.\d][\w.+-]*")

Source = Scenario | Mapping[str, Any] | str | os.PathLike[str]


def load(path: str | Path, overrides: Iterable[str] = ()) -> Scenario:
    """Read a scenario file.

    Args:
        path: a YAML file, or the name of a scenario that comes with psgdsim, such as `ring_8nodes`.
        overrides: changes such as `optimizer.learning_rate=0.1` (see `apply_overrides`).

    Returns:
        The scenario, all defaults filled in.

    Raises:
        ScenarioError: the file cannot be read, or is not a valid scenario; the message lists every problem
            with file, line and column.
    """
    path = _example_path(Path(path)) or path
    return _load_document(parse(read_text(path), str(path)), overrides, Path(path).parent)


def loads(text: str, name: str = "<string>", overrides: Iterable[str] = ()) -> Scenario:
    """Read a scenario from YAML text.

    Args:
        text: the YAML document.
        name: the text's name in messages.
        overrides: as in `load`.

    Returns:
        The scenario, all defaults filled in.

    Raises:
        ScenarioError: as `load`.
    """
    return _load_document(parse(text, name), overrides)


def from_dict(mapping: Mapping[str, Any], overrides: Iterable[str] = ()) -> Scenario:
    """Validate a scenario that is given as plain data.

    Args:
        mapping: the content of a scenario file; quantities as text with units.
        overrides: as in `load`.

    Returns:
        The scenario, all defaults filled in.

    Raises:
        ScenarioError: as `load`, but there is no file, line and column to name.

    Example:
        >>> from_dict({"world_size": 0})  # doctest: +ELLIPSIS
        Traceback (most recent call last):
        psgdsim.base.errors.ScenarioError: world_size: expected at least 1; got 0
        ...
    """
    if not isinstance(mapping, Mapping):
        raise ScenarioError(f"expected a scenario as a mapping; got {type(mapping).__name__}")
    return _load_document(_mapping_to_document(mapping), overrides)


def read(source: Source | SourceWithObjects, overrides: Sequence[str] = ()) -> Scenario:
    """Return the scenario in an object, a mapping or a file; overrides and errors are as in `load`."""
    if isinstance(source, SourceWithObjects):
        return _read_written(source, overrides)[0]
    if isinstance(source, Scenario):
        return _reload_scenario(source, overrides, SourceWithObjects(source, {}))
    if isinstance(source, Mapping):
        return from_dict(source, overrides=overrides)
    return load(Path(source), overrides=overrides)


def read_with_data(source: Source | SourceWithObjects, overrides: Sequence[str]) -> tuple[Scenario, dict[str, Any]]:
    """Return the same as `read_as_written`, with plain data instead of YAML."""
    return _read_written(source, overrides)[:2]


def read_as_written(source: Source | SourceWithObjects, overrides: Sequence[str] = ()) -> tuple[Scenario, str]:
    """Return a scenario as `read` does, and its YAML with includes and overrides applied but no default filled in.

    The YAML has the standard spelling. A file that needs no change is returned verbatim, with comments.
    """
    scenario, data, verbatim = _read_written(source, overrides)
    return scenario, write(data) if verbatim is None else verbatim


def _read_written(
    source: Source | SourceWithObjects, overrides: Sequence[str]
) -> tuple[Scenario, dict[str, Any], str | None]:
    """Return a scenario, its data as written, and the text of its file if that needs no change."""
    wrapped = source if isinstance(source, SourceWithObjects) else SourceWithObjects(source, {})
    source = wrapped.source
    if isinstance(source, Scenario):
        scenario = _reload_scenario(source, overrides, wrapped)
        return scenario, scenario.model_dump(mode="json"), None
    if isinstance(source, Mapping):
        document, folder = _mapping_to_document(source), None
    else:
        path = _example_path(Path(source)) or Path(source)
        document, folder = parse(read_text(path), str(path)), path.parent
    is_whole = folder is not None and not overrides and not wrapped.changes_scenario and INCLUDE not in document.data
    in_file = copy.deepcopy(document.data) if is_whole else None
    scenario = _load_document(document, overrides, folder, wrapped)
    if in_file is not None and not document.is_respelled:
        return scenario, in_file, document.text
    return scenario, _plain_data(document.data, scenario), None


def _reload_scenario(source: Scenario, overrides: Sequence[str], wrapped: SourceWithObjects) -> Scenario:
    """Return a scenario with overrides and objects applied, and with the current code of all parts."""
    if not (overrides or wrapped.changes_scenario) and is_code_current(source):
        return source
    objects = {**anonymous_objects(source), **wrapped.objects}
    document = parse(dump(source), "<string>")
    if overrides and source.script is None:  # they may call for another choice
        document.data["strategy"] |= dict.fromkeys(source.strategy.chosen, "auto")
    return _load_document(document, overrides, wrapped=replace(wrapped, objects=objects))


def _plain_data(data: Mapping[str, Any], scenario: Scenario) -> dict[str, Any]:
    """Return a copy of raw data; a key that holds objects, such as a finished spec, is taken from the scenario."""
    plain = {}
    for key, value in data.items():
        try:
            plain[key] = json.loads(json.dumps(value))
        except (TypeError, ValueError):
            plain |= scenario.model_dump(mode="json", include={key})
    return plain


def _mapping_to_document(mapping: Mapping[str, Any]) -> YamlDocument:
    return YamlDocument(data=to_builtin_types(copy.deepcopy(dict(mapping))))


def dump(scenario: Scenario) -> str:
    """Write a scenario as YAML, all defaults resolved and every quantity with its unit.

    `loads(dump(scenario)) == scenario`.
    """
    return write(scenario.model_dump(mode="json"))


def read_text(path: str | Path) -> str:
    """Return the text of a scenario file.

    Raises:
        ScenarioError: the file cannot be read, is too large or is not UTF-8.
    """
    file = Path(path)
    try:
        with file.open("rb") as stream:
            data = stream.read(MAX_NBYTES + 1)
    except FileNotFoundError:
        raise ScenarioError(f"{path}: no such file{_missing_file_hint(file)}") from None
    except (OSError, ValueError) as error:
        raise ScenarioError(f"{path}: cannot be read: {read_error_reason(path, error)}") from None
    return decode(data, str(path))


def _example_path(path: Path) -> Path | None:
    """Return the bundled scenario that `path` names, unless `path` exists."""
    if path.exists():
        return None
    return bundled_file(path) or examples().get(str(path))


def _missing_file_hint(file: Path) -> str:
    """Return a hint that names similar scenario files, bundled or in the missing file's folder."""
    if file.stem in examples():
        command = f"`psgdsim run {file.stem}` runs it, and `psgdsim init {file.stem}` writes ./{file.stem}.yaml"
        return f"; one of this name comes with psgdsim: {cli_or_python(command, f'pass just {file.stem!r}')}"
    if str(file) == file.stem and (close := difflib.get_close_matches(file.stem, examples(), 1, cutoff=0.9)):
        return f"; did you mean {close[0]!r}, which comes with psgdsim?"
    try:
        names = sorted(entry.name for entry in file.parent.iterdir() if entry.suffix in {".yaml", ".yml"})
    except OSError:
        return f" (nor a folder {str(file.parent)!r})"
    near = difflib.get_close_matches(file.name, names, MAX_SUGGESTED_FILES, cutoff=0.0)
    return f"; {name_hint(file.name, near)}" if names else ""


def _load_document(
    document: YamlDocument,
    overrides: Iterable[str],
    folder: Path | None = None,
    wrapped: SourceWithObjects | None = None,
) -> Scenario:
    """Return the scenario in a document, or raise all problems at once; plugins may lie in `folder`."""
    import_installed_plugins()
    changes = list(overrides)
    _expand_includes(document, folder or Path())
    for change in [change for change in changes if change.partition("=")[0].strip() == INCLUDE]:
        changes.remove(change)
        apply_overrides(document, [change])
        _expand_includes(document, Path())
    document.data.update(upgrade_scenario(document.data, Path(document.source)))
    # Overrides of `plugins` come first, because the other overrides may name the plugins' parts.
    plugin_changes = [change for change in changes if top_level_key(change) == "plugins"]
    apply_overrides(document, plugin_changes)
    respell_top(document)
    wrapped = wrapped or SourceWithObjects(None, {})
    wrapped.insert_kinds(document.data)
    if wrapped.is_stored:
        _refuse_new_plugins(document.data, plugin_changes)
    if problems := _import_plugins(document.data, folder, changes):  # before any errors about unknown kinds
        raise scenario_error(problems, document)
    rows_in_file = rows_per_worker(document.data)
    with registering_objects(document.data, wrapped.objects):
        apply_overrides(document, [change for change in changes if change not in plugin_changes], respells=True)
        respell(document)
    wrapped.restore_kinds(document.data)
    if not document.source:
        document.data.setdefault("name", UNNAMED)
    with registering_objects(document.data, wrapped.objects):  # an override may have named another object
        scenario = _resolve_without_leftovers(document, folder)
        if changes and tie_time_to_rows(document, scenario, rows_in_file):
            scenario = _validate_document(document, [])
    wrapped.interpretations.update(dict.fromkeys(document.notes.values()))
    return scenario


def _resolve_without_leftovers(document: YamlDocument, folder: Path | None) -> Scenario:
    """Return the scenario in a document, which loses the keys that its overrides have made invalid or idle."""

    def is_valid(changed: YamlDocument) -> bool:
        try:
            _resolve(changed, folder)
        except ScenarioError:
            return False
        return True

    unresolved = copy.deepcopy(document) if document.kept else document
    try:
        scenario = _resolve(document, folder)
    except ScenarioError:
        if (smaller := without_misfits(unresolved, is_valid)) is None:
            raise
        vars(document).update(vars(smaller))  # the caller writes the document out
        scenario = _resolve(document, folder)
    return _validate_document(document, []) if drop_idled_keys(document, scenario) else scenario


def _resolve(document: YamlDocument, folder: Path | None) -> Scenario:
    refused = resolve_names(document)
    read_script_as_written(document, folder)
    use_bundled_files(document.data)
    return _validate_document(document, refused)


def _validate_document(document: YamlDocument, refused: list[ScenarioProblem]) -> Scenario:
    """Validate a document. The advice on a refused name replaces pydantic's error for that name."""
    _keep_labels(document)
    if problems := [
        ScenarioProblem(path, message, is_key=True) for path, message in script_key_conflicts(document.data)
    ]:
        raise scenario_error(problems, document)
    try:
        scenario = Scenario.model_validate(document.data)
        if not refused:
            return scenario
    except ValidationError as error:
        problems = convert_errors(error.errors(include_url=False), document.data)
        # pydantic looks at the rules between fields only when every field is valid.
        problems += [ScenarioProblem(path, message) for path, message in field_conflicts(document.data)]
    places = [problem.path for problem in refused]
    others = [
        problem for problem in problems if not any(problem.path == place[: len(problem.path)] for place in places)
    ]
    raise scenario_error([*refused, *others], document)


def _keep_labels(document: YamlDocument) -> None:
    """Take the names of a sweep's settings as written: `1.10` and `007` are labels, not numbers."""
    section = document.data.get("sweep")
    settings = section.get("settings") if isinstance(section, dict) else None
    lists = {(label,): group for label, group in settings.items()} if isinstance(settings, dict) else {(): settings}
    for label, entries in lists.items():
        for i, entry in enumerate(entries if isinstance(entries, list) else ()):
            if isinstance(entry, dict) and type(entry.get("name")) in (int, float):
                written = document.word_at(("sweep", "settings", *label, i, "name"), _NUMBER)
                entry["name"] = written or entry["name"]


def _expand_includes(document: YamlDocument, folder: Path, count: Iterator[int] | None = None) -> None:
    """Replace `include` by the keys of the included files; the later of two equal keys wins."""
    if INCLUDE not in document.data:
        return
    count, keys = count or itertools.count(1), list(document.data)
    later, named = keys[keys.index(INCLUDE) + 1 :], document.data.pop(INCLUDE)
    if named is None:
        return
    for name in named if isinstance(named, list) else [named]:
        try:
            text = _read_included(name, folder, next(count))
        except ScenarioError as error:
            raise scenario_error([ScenarioProblem((INCLUDE,), str(error))], document) from None
        other = parse(text, str(folder / name))
        _expand_includes(other, (folder / name).parent, count)
        for key in (key for key in other.data if key not in later):
            document.include(key, other, merges=key == "network")  # a calibration measures only some of its keys


def _read_included(name: object, folder: Path, number: int) -> str:
    if not isinstance(name, str | Path):
        raise ScenarioError(f"expected a file such as machine.yaml, or a list of files; got {format_value(name)}")
    if number > MAX_INCLUDED:
        raise ScenarioError(f"expected at most {MAX_INCLUDED} files in all; does {name} include itself?")
    return read_text(folder / name)


def _refuse_new_plugins(data: Mapping[str, Any], overrides: Sequence[str]) -> None:
    """Refuse a plugin that only a run folder asks for: the user has not imported it, or named it in an override."""
    typed = re.findall(r"[\w.]+", " ".join(overrides))
    for module in _plugin_names(data).values():
        if module not in typed and plugin_module(module) is None:
            advice = cli_or_python(f"add --plugin {module}", f"`import {module}` first")
            raise ScenarioError(
                f"the run needs the module {module!r}, which psgdsim imports only from where you have run it before. "
                f"If you trust that code, put it into the working directory or on PYTHONPATH, and {advice}"
            )


def _import_plugins(data: Mapping[str, Any], folder: Path | None, overrides: Sequence[str]) -> list[ScenarioProblem]:
    """Import the plugins that a raw scenario names and reload edited modules, before any spec is read."""
    plugins = _plugin_names(data)
    prefer_plugins(plugins.values())
    dropped = drop_edited(plugins.values(), [data, overrides])
    problems = []
    for index, module in plugins.items():
        try:
            import_plugin(module, folder, has_objects=module in object_modules(data))
        except PsgdsimError as error:
            problems.append(ScenarioProblem(("plugins", index), str(error)))
    return problems or [ScenarioProblem((), error) for error in import_dropped(dropped, [data, overrides])]


def _plugin_names(data: Mapping[str, Any]) -> dict[int, str]:
    """Return the valid module names among the plugins of a raw scenario, by position."""
    named = data.get("plugins")
    entries = enumerate(named if isinstance(named, list | tuple) else ())
    return {i: name for i, name in entries if isinstance(name, str) and all(map(str.isidentifier, name.split(".")))}
