"""Check that other processes can import the objects of a scenario, and that they get equal ones.

Run as a module, this imports the objects that its standard input names, and writes their hashes or an error.
"""

from __future__ import annotations

import json
import subprocess
import sys
from typing import Final

from psgdsim.base.errors import PsgdsimError, ScenarioError
from psgdsim.base.processes import reserve_stdout, start_module
from psgdsim.real.launchers.devices import environments
from psgdsim.scenario.families import import_plugin
from psgdsim.scenario.objects import ANONYMOUS, Objects, find

_DECORATORS: Final = {"model": "register_model", "data": "register_dataset"}


def require_importable(objects: Objects, need: str) -> None:
    """Raise `ScenarioError` unless other processes can import some objects; `need` is what starts those processes."""
    if (problem := why_not_importable(objects)) is not None:
        keys = [key for key, given in objects.items() if given.kind == ANONYMOUS] or list(objects)
        decorators = " and ".join(f"psgdsim.{_DECORATORS[key]}" for key in keys)
        raise ScenarioError(
            f"{need} needs other processes, but {problem}; create it at the top level of a .py module, or of a script "
            f'with its runs under if __name__ == "__main__":, or use {decorators} in a module of `plugins`'
        )


def why_not_importable(objects: Objects) -> str | None:
    """Return why another process would not get these objects, or None; this starts one to find out."""
    if anonymous := [f"{key}=" for key, given in objects.items() if given.kind == ANONYMOUS]:
        return f"they cannot import what was given as {' and '.join(anonymous)}"
    if not objects:
        return None
    kinds = {key: given.kind for key, given in objects.items()}
    with start_module(__name__, variables=environments(None, 1)[0], stderr=subprocess.DEVNULL) as process:
        answer = json.loads(process.communicate(json.dumps(kinds))[0] or '"the process died"')
    if isinstance(answer, str):
        return f"they cannot import {' and '.join(kinds.values())} ({answer})"
    other = next((given.kind for key, given in objects.items() if given.digest != answer[key]), None)
    return other and (
        f"they import another {other} than this process has (does it depend on unseeded random numbers, as from "
        "random_split, or on command-line arguments, or has it changed since it was created?)"
    )


def _digest(key: str, kind: str) -> str:
    module = kind.rpartition(".")[0]
    import_plugin(module, has_objects=True)
    given = find(key, kind, [module])
    return "" if given is None else given.digest


def _main() -> None:
    pipe, kinds = reserve_stdout(), json.load(sys.stdin)
    try:
        answer: object = {key: _digest(key, kind) for key, kind in kinds.items()}
    except PsgdsimError as error:
        answer = str(error).partition("\n")[0]
    pipe.write(json.dumps(answer) + "\n")


if __name__ == "__main__":
    _main()
