"""The output of `psgdsim list`."""

from __future__ import annotations

import json
import sys
import textwrap
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

import typer

if TYPE_CHECKING:
    from psgdsim.scenario.catalogue import ParameterRow, PartRow


def print_parts(rows: Iterable[PartRow]) -> None:
    """Print parts with their parameters: a table on a terminal, plain lines in a pipe, or where none has parameters."""
    rows = list(rows)
    has_parameters = any(row.parameters for row in rows)
    if sys.stdout.isatty() and has_parameters:
        _print_table(rows)
        return
    width = 0 if has_parameters else max((len(row.kind) for row in rows), default=0)
    family = None
    for row in rows:
        if row.family != family:
            typer.echo(f"{row.family}:")
            family = row.family
        typer.echo(f"  {row.kind:{width}}  {row.summary}")
        for parameter in row.parameters:
            typer.echo(f"    {_signature(parameter)}  {parameter.help}".rstrip())


def print_details(rows: Iterable[PartRow]) -> None:
    """Print the full description of each part."""
    indent = " " * 6
    for i, row in enumerate(rows):
        typer.echo("\n" * (i > 0) + f"{row.kind} ({row.family})\n\n{row.summary}\n")
        if row.description:
            typer.echo(f"{row.description}\n")
        for parameter in row.parameters:
            typer.echo(f"  {_signature(parameter)}")
            typer.echo(textwrap.fill(parameter.help, 100, initial_indent=indent, subsequent_indent=indent))


def _signature(parameter: ParameterRow) -> str:
    default = "" if parameter.is_required else f" = {_yaml(parameter.default)}"
    return f"{parameter.name}: {parameter.type}{default}"


def _yaml(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value)


def _print_table(rows: Iterable[PartRow]) -> None:
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    table = Table("family", "kind", "parameters", "what it is", show_lines=True)
    for row in rows:
        parameters = "\n".join(_signature(parameter) for parameter in row.parameters)
        table.add_row(row.family, Text(row.kind, style="bold"), Text(parameters), Text(row.summary))
    Console().print(table)
