"""Check that other processes can import the user's objects and parts, and get equal copies.

Run as a module, this imports the names on standard input, and writes their hashes or an error.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.base.registry import Part
from psgdsim.base.sources import is_users, place_of, source_files, top_of
from psgdsim.base.system.processes import start_module
from psgdsim.base.system.streams import reserve_stdout
from psgdsim.real.launchers.devices import environments
from psgdsim.scenario import Scenario
from psgdsim.scenario.parts.families import BY_NAME, import_installed_plugins, import_plugin
from psgdsim.scenario.parts.local_code import code_digest, is_local
from psgdsim.scenario.reading.objects import ANONYMOUS, Objects, find
from psgdsim.scenario.reading.own_parts import own_parts, with_all_plugins

_DECORATORS: Final = {"model": "register_model", "data": "register_dataset"}

_PART_ADVICE: Final = (
    "put its code in a file such as my_parts.py (in a notebook, begin the cell with %%writefile my_parts.py), "
    "and add plugins: [my_parts] to the scenario"
)


class _Problem(NamedTuple):
    """The reason why other processes cannot import the user's code, with advice."""

    reason: str
    advice: str


def require_importable(objects: Objects, scenarios: Sequence[Scenario], need: str) -> None:
    """Raise `ScenarioError` unless other processes can import the user's code; `need` names the feature."""
    if need == "real mode":  # the user decides what a manually started worker has registered
        scenarios = [each for each in scenarios if each.real.processes == "local"]
    if (problem := _problem(objects, scenarios)) is not None:
        raise ScenarioError(f"{need} needs other processes, but {problem.reason}; {problem.advice}")


def why_not_importable(objects: Objects, scenarios: Sequence[Scenario]) -> str | None:
    """Return why another process cannot import the objects and parts, or None; may start a subprocess."""
    problem = _problem(objects, scenarios)
    return None if problem is None else problem.reason


def _problem(objects: Objects, scenarios: Sequence[Scenario]) -> _Problem | None:
    if (reason := _why_not_objects(objects)) is not None:
        return _Problem(reason, _object_advice(objects))
    needs = {(with_all_plugins(each).plugins, tuple(_doubtful_parts(each))): None for each in scenarios}
    reasons = (_why_not_parts(modules, parts) for modules, parts in needs if parts)
    reason = next(filter(None, reasons), None)
    return None if reason is None else _Problem(reason, _PART_ADVICE)


def _object_advice(objects: Objects) -> str:
    keys = [key for key, given in objects.items() if given.kind == ANONYMOUS] or list(objects)
    decorators = " and ".join(f"psgdsim.{_DECORATORS[key]}" for key in keys)
    return (
        "create it at the top level of a .py module, or of a script "
        f'with its runs under if __name__ == "__main__":, or use {decorators} in a module of `plugins`'
    )


def _why_not_objects(objects: Objects) -> str | None:
    if anonymous := [f"{key}=" for key, given in objects.items() if given.kind == ANONYMOUS]:
        return f"they cannot import what was given as {' and '.join(anonymous)}"
    if not objects:
        return None
    answer = _ask(objects=[(key, given.kind) for key, given in objects.items()])
    if isinstance(answer, str):
        return f"they cannot import {' and '.join(given.kind for given in objects.values())} ({answer})"
    pairs = zip(objects.values(), answer, strict=True)
    other = next((given.kind for given, digest in pairs if given.digest != digest), None)
    return other and (
        f"they import another {other} than this process has (does it depend on unseeded random numbers, as from "
        "random_split, or on command-line arguments, or has it changed since it was created?)"
    )


def _doubtful_parts(scenario: Scenario) -> Iterator[Part]:
    """Yield the parts of a scenario that are not from its plugins, their siblings or an installed library."""
    covered = {file for module in scenario.plugins for file in source_files(top_of(module)).values()}
    for part in own_parts(scenario):
        is_listed = part.home in scenario.plugins or place_of(top_of(part.home)) in covered
        if is_local(part) or (not is_listed and is_users(top_of(part.home))):
            yield part


def _why_not_parts(modules: Sequence[str], parts: Sequence[Part]) -> str | None:
    """Return why importing `modules` would not register `parts`, or None.

    Even a local part may be imported: a script is among the plugins if it has an object.
    """
    names = [(part.family, part.name) for part in parts]
    answer = _ask(modules=modules, parts=names) if modules else [None] * len(parts)
    if isinstance(answer, str):
        return f"they cannot import {' and '.join(map(_title, parts))} ({answer})"
    for part, digest in zip(parts, answer, strict=True):
        if is_local(part) and digest != code_digest(part):
            return f"they cannot import {_title(part)}, which is defined in a notebook cell or a script"
        if digest is None:
            return f"they do not get {_title(part)} by importing {part.home}"
    return None


def _title(part: Part) -> str:
    return f"the {part.family} {part.name!r}"


def _ask(**question: object) -> list[str | None] | str:
    """Return the result of `_digests` in a new process, or its error."""
    with start_module(__name__, variables=environments(None, 1)[0], stderr=subprocess.DEVNULL) as process:
        output = process.communicate(json.dumps(question))[0]
    return json.loads(output) if output else "the process died"


def _digests(
    modules: Sequence[str] = (), objects: Sequence[tuple[str, str]] = (), parts: Sequence[tuple[str, str]] = ()
) -> list[str | None]:
    """Import `modules`; return the hashes of objects (key, kind) and parts (family, name), None for missing ones."""
    import_installed_plugins()
    for module in modules:
        import_plugin(module, has_objects=True)
    return [*(_object_digest(*each) for each in objects), *(_part_digest(*each) for each in parts)]


def _object_digest(key: str, kind: str) -> str | None:
    module = kind.rpartition(".")[0]
    import_plugin(module, has_objects=True)
    given = find(key, kind, [module])
    return None if given is None else given.digest


def _part_digest(family: str, name: str) -> str | None:
    part = BY_NAME[family].get(name)
    return None if part is None else code_digest(part)


def _main() -> None:
    pipe, question = reserve_stdout(), json.load(sys.stdin)
    try:
        answer: object = _digests(**question)
    except PsgdsimError as error:
        answer = str(error).partition("\n")[0]
    pipe.write(json.dumps(answer) + "\n")


if __name__ == "__main__":
    _main()
