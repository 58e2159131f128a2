"""The commands and their options as Markdown, from their help; `make_reference.py` writes it to a file."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import typer
from python_reference import escape

from psgdsim.cli.app import app

HEAD = """# Commands

Every command with its options. `psgdsim COMMAND --help` prints the same. `--debug` shows the traceback of an error, and
`psgdsim --version` the version.
"""


def commands_page() -> str:
    """Return the page."""
    commands = dict(_commands(typer.main.get_command(app)))
    rows = [
        f"| [`{name}`](#{name.replace(' ', '-')}) | {_cell(command.get_short_help_str(200))} |"
        for name, command in commands.items()
    ]
    sections = [_section(name, command) for name, command in commands.items()]
    return "\n".join([HEAD, "| command | |", "|---|---|", *rows, "", *sections])


def _commands(group: Any, prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the full name of each command that the help shows, and the command."""
    for name, command in sorted(group.commands.items()):
        if hasattr(command, "commands"):
            yield from _commands(command, f"{prefix}{name} ")
        elif not command.hidden:
            yield f"{prefix}{name}", command


def _section(name: str, command: Any) -> str:
    context = typer.Context(command)
    shown = [each for each in command.params if not getattr(each, "hidden", False)]
    arguments = [_spelling(each, context) for each in shown if each.param_type_name == "argument"]
    rows = [
        f"| `{_in_cell(_spelling(each, context))}` | {_default(each)} | {_cell(each.help or '')} |" for each in shown
    ]
    usage = " ".join(["psgdsim", name, *arguments])
    table = ["| argument or option | default | |", "|---|---|---|", *rows, ""] if rows else []
    return "\n".join([f"## {name}", "", f"`{usage}`", "", escape(command.help), "", *table])


def _spelling(parameter: Any, context: typer.Context) -> str:
    """Return a parameter as it is typed, such as `--mode sim|real`."""
    if parameter.param_type_name == "argument":
        return parameter.metavar or parameter.name.upper()
    spelling, _ = parameter.get_help_record(context)
    return re.sub(r"<([\w-]+\|.*)>|<.*>", lambda found: found[1] or parameter.name.upper(), spelling)


def _default(parameter: Any) -> str:
    if parameter.required:
        return "required"
    return f"`{parameter.default}`" if parameter.default and parameter.default is not True else ""


def _cell(text: str) -> str:
    return _in_cell(escape(" ".join(text.split())))


def _in_cell(text: str) -> str:
    return text.replace("|", r"\|")
