"""The group of commands: their headings in `psgdsim --help`, and advice on an option that does not exist."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final

import typer
from typer.core import TyperGroup

from psgdsim.base.errors import Interrupted, closest_name, correct_typo, normalize_name
from psgdsim.base.system import shell
from psgdsim.cli import output

RUN_PANEL: Final = "Run a scenario"
COMPARE_PANEL: Final = "Run many and compare"
TOOLS_PANEL: Final = "Tools"
MACHINES_PANEL: Final = "Real runs on several machines"

_HINTS: Final = {
    ("estimate", name): "give the GPUs in each site with --gpus, and the data centres with --sites"
    for name in ("nodes", "numnodes", "nnodes", "machines", "hosts", "workers", "worldsize")
} | {("estimate", name): "give --recompute" for name in ("gradientcheckpointing", "activationcheckpointing")}
"""Advice for the options that other tools have, by command."""


class PanelGroup(TyperGroup):
    """A command group whose help lists each subcommand under the registered heading."""

    def invoke(self, ctx: Any) -> Any:
        """Run a command; for an unknown option, suggest only options that were probably meant."""
        arguments = list(ctx.args)  # invoking consumes them
        try:
            return super().invoke(ctx)
        except Interrupted as interruption:  # typer would exit without a word
            output.print_error(interruption)
            raise typer.Exit(interruption.exit_code) from None
        except Exception as error:
            if hasattr(error, "possibilities") and hasattr(error, "option_name"):  # typer does not export its class
                _refine_suggestions(error, ctx.invoked_subcommand, arguments)
            raise

    def format_commands(self, ctx: typer.Context, formatter: Any) -> None:  # type: ignore[override]
        """Write the commands, a section for each heading."""
        shown = [(name, self.commands[name]) for name in self.list_commands(ctx) if not self.commands[name].hidden]
        width = max(len(name) for name, _ in shown)
        panels: dict[str, list[tuple[str, str]]] = {
            panel: [] for panel in (RUN_PANEL, COMPARE_PANEL, TOOLS_PANEL, MACHINES_PANEL)
        }
        for name, command in shown:
            panel = getattr(command, "rich_help_panel", None) or TOOLS_PANEL
            row = (name.ljust(width), command.get_short_help_str(formatter.width - 6 - width))
            panels.setdefault(panel, []).append(row)
        for panel, rows in panels.items():
            with formatter.section(panel):
                formatter.write_dl(rows)


def _refine_suggestions(error: Any, command: str, arguments: Sequence[str]) -> None:
    typed = error.option_name
    error.possibilities = [
        option for option in error.possibilities or () if closest_name(typed, [option]) or closest_name(option, [typed])
    ]
    hint = _HINTS.get((command, normalize_name(typed)))
    if hint is None and error.ctx is not None and typed.startswith("--"):
        hint = _flag_advice(typed.removeprefix("--"), _value_after(typed, arguments), error.ctx)
    if hint is not None:
        error.message, error.possibilities = "\n".join([error.message, hint]), []


def _value_after(flag: str, arguments: Sequence[str]) -> str:
    """Return the value that was typed for a flag; a flag without one means `true`."""
    for argument, following in zip(arguments, [*arguments[1:], "--"], strict=False):
        if argument.startswith(f"{flag}="):
            return argument.partition("=")[2]
        if argument == flag and not following.startswith("--"):
            return following
    return "true"


def _flag_advice(name: str, value: str, ctx: Any) -> str | None:
    """Return what to write for a flag that is the value of an option, or a key of scenarios."""
    from psgdsim.scenario.keywords import meaning_in_scenarios, option_in_refusal

    options = {flag: parameter for parameter in ctx.command.params for flag in parameter.opts}
    for flag, parameter in options.items():
        usage, _ = parameter.get_help_record(ctx) or (
            "",
            "",
        )  # the versions of typer keep the choices in different places
        if "|" in usage and name in re.split(r"[ |<>\[\]]", usage):
            return f"write {flag} {name}"
    if "--set" not in options or correct_typo(name, options):
        return None
    meaning = meaning_in_scenarios(name.replace("-", "_"), value)
    if option := option_in_refusal(meaning, [flag.removeprefix("--") for flag in options]):
        return f"write --{option} {shell.quote(value)}"
    if meaning.key:
        return f"write --set {meaning.key}={shell.quote(value)}"
    return f"in a scenario, {meaning.refusal}" if meaning.refusal else None
