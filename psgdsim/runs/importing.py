"""Check that other processes can import the user's objects and parts, and get equal copies.

Run as a module, this imports the names on standard input, and writes their hashes or an error.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from types import FunctionType
from typing import Final, NamedTuple

from psgdsim.base.errors import PsgdsimError, ScenarioError, first_line
from psgdsim.base.output.wording import is_command_line
from psgdsim.base.parts.registry import RegisteredPart
from psgdsim.base.system.processes import start_module
from psgdsim.base.system.streams import reserve_stdout
from psgdsim.base.user_code.content_hash import user_objects
from psgdsim.base.user_code.module_constants import module_constants
from psgdsim.base.user_code.sources import is_users, module_path, source_files, top_level_name
from psgdsim.real.launchers.devices import device_environments
from psgdsim.scenario import Scenario
from psgdsim.scenario.parts.families import FAMILY_BY_NAME, import_installed_plugins, import_plugin
from psgdsim.scenario.parts.local_code import code_digest, is_local
from psgdsim.scenario.reading.objects import ANONYMOUS, UserObject, UserObjects, find_object
from psgdsim.scenario.reading.user_parts import user_parts_of, with_all_plugins

_DECORATORS: Final = {"model": "register_model", "data": "register_dataset"}

SET_VARIABLE_ADVICE: Final = (
    "write the value into the module that uses it, or make it an argument of a registered part, and so a key"
)

_PART_ADVICE: Final = (
    "put its code in a file such as my_parts.py (in a notebook, begin the cell with %%writefile my_parts.py), "
    "and add plugins: [my_parts] to the scenario"
)


class _ImportProblem(NamedTuple):
    """The reason why other processes cannot import the user's code, with advice."""

    reason: str
    advice: str

    def as_error(self, need: str) -> ScenarioError:
        """Return the error for the feature that needs other processes."""
        return ScenarioError(f"{need} needs other processes, but {self.reason}; {self.advice}")


class _ImportedCode(NamedTuple):
    """The hashes of objects and parts in a new process, None for missing ones, and their `module_constants`."""

    digests: list[str | None]
    constants: dict[str, str]


def require_importable(objects: UserObjects, scenarios: Sequence[Scenario], need: str) -> None:
    """Raise `ScenarioError` unless other processes can import the user's code; `need` names the feature."""
    if need == "real mode":  # the user decides what a manually started worker has registered
        scenarios = [scenario for scenario in scenarios if scenario.real.processes == "local"]
    if (problem := _find_problem(objects, scenarios)) is not None:
        raise problem.as_error(need)


def require_unchanged_modules(scenario: Scenario, need: str) -> None:
    """Raise `ScenarioError` if this process has set a variable of a part's module, which others import anew."""
    if is_command_line() or not (parts := user_parts_of(scenario)):
        return
    own = _constants((), parts)
    names = [(part.family, part.name) for part in parts]
    import_anew = partial(_import_in_subprocess, modules=with_all_plugins(scenario).plugins, parts=names)
    if own and (problem := _set_variable_problem(own, import_anew(), import_anew)) is not None:
        raise problem.as_error(need)


def _set_variable_problem(
    own: Mapping[str, str], first: _ImportedCode | str, import_anew: Callable[[], _ImportedCode | str]
) -> _ImportProblem | None:
    """Name a constant on which two new processes agree, and this one does not; a time stamp differs in all three."""
    if isinstance(first, str):
        return None
    changed = [name for name, digest in own.items() if first.constants.get(name, digest) != digest]
    if not changed or isinstance(second := import_anew(), str):
        return None
    name = next((name for name in changed if first.constants[name] == second.constants.get(name)), None)
    return None if name is None else _ImportProblem(f"they import another {name}", SET_VARIABLE_ADVICE)


def _constants(objects: Iterable[UserObject | None], parts: Iterable[RegisteredPart | None]) -> dict[str, str]:
    code = user_objects([[obj.value for obj in objects if obj], [part.factory for part in parts if part]])
    return module_constants(value for value in code if isinstance(value, FunctionType))


def why_not_importable(objects: UserObjects, scenarios: Sequence[Scenario]) -> str | None:
    """Return why another process cannot import the objects and parts, or None; may start a subprocess."""
    problem = _find_problem(objects, scenarios)
    return None if problem is None else problem.reason


def _find_problem(objects: UserObjects, scenarios: Sequence[Scenario]) -> _ImportProblem | None:
    if objects and (problem := _object_import_problem(objects)) is not None:
        return problem
    needs = {(with_all_plugins(scenario).plugins, tuple(_parts_to_check(scenario))): None for scenario in scenarios}
    reasons = (_part_import_problem(modules, parts) for modules, parts in needs if parts)
    reason = next(filter(None, reasons), None)
    return None if reason is None else _ImportProblem(reason, _PART_ADVICE)


def _object_advice(objects: UserObjects) -> str:
    keys = [key for key, obj in objects.items() if obj.kind == ANONYMOUS] or list(objects)
    decorators = " and ".join(f"psgdsim.{_DECORATORS[key]}" for key in keys)
    return (
        "create it at the top level of a .py module, or of a script "
        f'with its runs under if __name__ == "__main__":, or use {decorators} in a module of `plugins`'
    )


def _object_import_problem(objects: UserObjects) -> _ImportProblem | None:
    advice = _object_advice(objects)
    if anonymous := [f"{key}=" for key, obj in objects.items() if obj.kind == ANONYMOUS]:
        return _ImportProblem(f"they cannot import what was given as {' and '.join(anonymous)}", advice)
    import_anew = partial(_import_in_subprocess, objects=[(key, obj.kind) for key, obj in objects.items()])
    answer = import_anew()
    if isinstance(answer, str):
        kinds = " and ".join(obj.kind for obj in objects.values())
        return _ImportProblem(f"they cannot import {kinds} ({answer})", advice)
    if (problem := _set_variable_problem(_constants(objects.values(), ()), answer, import_anew)) is not None:
        return problem
    for obj, digest in zip(objects.values(), answer.digests, strict=True):
        if obj.digest != digest:
            return _ImportProblem(
                f"they import another {obj.kind} than this process has (does it depend on unseeded random numbers, as "
                "from random_split, or on command-line arguments, or has it changed since it was created?)",
                advice,
            )
    return None


def _parts_to_check(scenario: Scenario) -> Iterator[RegisteredPart]:
    """Yield a scenario's parts that are not from a plugin, a plugin's sibling or an installed library."""
    covered = {file for module in scenario.plugins for file in source_files(top_level_name(module)).values()}
    for part in user_parts_of(scenario):
        is_listed = part.home in scenario.plugins or module_path(top_level_name(part.home)) in covered
        if is_local(part) or (not is_listed and is_users(top_level_name(part.home))):
            yield part


def _part_import_problem(modules: Sequence[str], parts: Sequence[RegisteredPart]) -> str | None:
    """Return why importing `modules` would not register `parts`, or None.

    Even a local part may be imported: a script that has an object is among the plugins.
    """
    names = [(part.family, part.name) for part in parts]
    answer = _import_in_subprocess(modules=modules, parts=names) if modules else _ImportedCode([None] * len(parts), {})
    if isinstance(answer, str):
        return f"they cannot import {' and '.join(map(_describe_part, parts))} ({answer})"
    for part, digest in zip(parts, answer.digests, strict=True):
        if is_local(part) and digest != code_digest(part):
            return f"they cannot import {_describe_part(part)}, which is defined in a notebook cell or a script"
        if digest is None:
            return f"they do not get {_describe_part(part)} by importing {part.home}"
    return None


def _describe_part(part: RegisteredPart) -> str:
    return f"the {part.family} {part.name!r}"


def _import_in_subprocess(**question: object) -> _ImportedCode | str:
    """Call `_import_and_hash` in a new process; return the result or an error message."""
    with start_module(__name__, variables=device_environments(None, 1)[0], stderr=subprocess.DEVNULL) as process:
        output = process.communicate(json.dumps(question))[0]
    answer = json.loads(output) if output else "the process died"
    return answer if isinstance(answer, str) else _ImportedCode(*answer)


def _import_and_hash(
    modules: Sequence[str] = (),
    objects: Sequence[tuple[str, str]] = (),
    parts: Sequence[tuple[str, str]] = (),
) -> _ImportedCode:
    """Import `modules`, and hash objects (key, kind) and parts (family, name)."""
    import_installed_plugins()
    for module in modules:
        import_plugin(module, has_objects=True)
    found_objects = [_import_object(key, kind) for key, kind in objects]
    found_parts = [FAMILY_BY_NAME[family].get(name) for family, name in parts]
    digests = [None if obj is None else obj.digest for obj in found_objects]
    digests += [None if part is None else code_digest(part) for part in found_parts]
    return _ImportedCode(digests, _constants(found_objects, found_parts))


def _import_object(key: str, kind: str) -> UserObject | None:
    module = kind.rpartition(".")[0]
    import_plugin(module, has_objects=True)
    return find_object(key, kind, [module])


def _main() -> None:
    pipe, question = reserve_stdout(), json.load(sys.stdin)
    try:
        answer: object = _import_and_hash(**question)
    except PsgdsimError as error:
        answer = first_line(error)
    pipe.write(json.dumps(answer) + "\n")


if __name__ == "__main__":
    _main()
