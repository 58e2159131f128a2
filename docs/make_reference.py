"""Writes docs/reference/ from docstrings: `make reference`."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from command_reference import commands_page
from limits_reference import limits_page
from names_reference import names_page
from python_reference import escape, python_page

from psgdsim.base.output.diagnostic_codes import NOTE_CODES, WARNING_CODES
from psgdsim.scenario.catalogue import ParameterRow, PartRow, catalogue_rows, key_rows
from psgdsim.sim.fast_paths import FAST_PATHS

FOLDER = Path(__file__).parent / "reference"


KEYS_HEAD = """Every key at the top of a scenario, with the keys inside it. `psgdsim list KEY` prints the same.
[Scenario files](../formats/scenario.md) has an example, and the rules for units, includes and overrides."""


class Page(NamedTuple):
    """A page: its title, a sentence above the list, and the families on it with the key that each has in a scenario."""

    title: str
    text: str
    families: dict[str, str]


PAGES = {
    "models": Page("Models", "What is trained.", {"models": "model"}),
    "data": Page(
        "Data sets",
        "What is trained on, and how the rows are divided among the workers.",
        {"datasets": "data", "partitions": "data.partition"},
    ),
    "strategies": Page(
        "Strategies",
        "Who sends what to whom, and who waits for it. [Choose a strategy](../strategies.md) compares them.",
        {
            "strategies": "strategy",
            "delay_compensations": "strategy.delay_compensation",
            "aggregations": "strategy.aggregation",
            "client_selections": "strategy.selection",
            "codes": "strategy.code",
            "assignments": "strategy.assignment",
        },
    ),
    "codecs": Page(
        "Codecs",
        "How gradients are compressed before they are sent. [Choose a codec](../codecs.md) compares them.",
        {"codecs": "codec"},
    ),
    "optimizers": Page(
        "Optimizers",
        "How a gradient changes the parameters, and how the learning rate changes over the steps.",
        {"optimizers": "optimizer", "schedules": "optimizer.schedule"},
    ),
    "metrics": Page(
        "Metrics",
        "What an evaluation reports besides loss and accuracy; see [Evaluate a run](../metrics.md).",
        {"metrics": "evaluate.metrics"},
    ),
    "topologies": Page("Networks", "How hosts are connected in the simulator.", {"topologies": "topology"}),
    "compute": Page("Compute times", "How long a rank computes in the simulator.", {"compute": "compute"}),
    "changes": Page(
        "Changes and faults",
        "What changes and what fails during a simulation.",
        {"changes": "changes", "faults": "faults", "attacks": "faults.attack"},
    ),
}


def pages() -> dict[str, str]:
    """Return the text of each file, by name."""
    rows = [row for row in catalogue_rows() if re.match(r"psgdsim\.(?!testing)", row.module)]
    lists = {name: [row for row in rows if row.family in page.families] for name, page in PAGES.items()}
    texts = {f"{name}.md": _page(page, lists[name]) for name, page in PAGES.items()}
    others = {
        "keys.md": _keys_page(),
        "warnings.md": _warnings_page(),
        "engines.md": _engines_page(),
        "limits.md": limits_page(),
        "names.md": names_page(),
        "commands.md": commands_page(),
    }
    return {"README.md": _index(lists), **texts, **others, "python.md": python_page()}


def _warnings_page() -> str:
    lines = [
        "# Codes of warnings and notes",
        "",
        "`PSGDSIM_SILENCE` takes these codes; see [warnings and notes](../troubleshooting.md#warnings-and-notes).",
    ]
    for title, codes in {"Warnings": WARNING_CODES, "Notes": NOTE_CODES}.items():
        lines += ["", f"## {title}", "", "| code | usual key | meaning |", "|---|---|---|"]
        lines += [f"| `{code}` | {key} | {meaning} |" for code, (key, meaning) in codes.items()]
    return "\n".join([*lines, ""])


def _engines_page() -> str:
    lines = [
        "# Engines and shortcuts",
        "",
        "A simulation takes each of these fast paths if all of its conditions hold; see [execution](../execution.md).",
    ]
    for path in FAST_PATHS:
        lines += ["", f"## {path.name}", "", f"{_sentence(path.purpose)} Its conditions:", ""]
        lines += [f"- {_sentence(condition.text)}" for condition in path.conditions]
    return "\n".join([*lines, ""])


def _sentence(text: str) -> str:
    return f"{text[0].upper()}{text[1:].removesuffix('.')}."


def _keys_page() -> str:
    rows = key_rows()
    pages_of_keys = {key: name for name, page in PAGES.items() for key in page.families.values()}
    lines = ["# Scenario keys", "", KEYS_HEAD]
    for row in (row for row in rows if "." not in row.name):
        default = "required" if row.is_required else f"default {_code(_yaml(row.default))}"
        inner = [each for each in rows if each.name.startswith(f"{row.name}.")]
        lines += ["", f"## {row.name}", "", f"{escape(row.help[0].upper() + row.help[1:])}."]
        if row.name in pages_of_keys:
            lines += ["", f"The kinds are in [{PAGES[pages_of_keys[row.name]].title}]({pages_of_keys[row.name]}.md)."]
        elif not inner:
            lines += ["", f"Type `{row.type}`; {default}."]
        lines += _parameters(inner, "key")
    return "\n".join([*lines, ""])


def _index(lists: dict[str, list[PartRow]]) -> str:
    lines = [
        "# Parts",
        "",
        "Every part that a scenario can name. `psgdsim list NAME` explains one in the terminal.",
        "The [codes of warnings](warnings.md) and the [simulator's engines](engines.md) have their own pages.",
        "",
    ]
    lines += ["| page | parts |", "|---|---|"]
    for name, rows in lists.items():
        links = ", ".join(f"[{row.kind}]({name}.md#{_anchor(row, rows)})" for row in rows)
        lines.append(f"| [{PAGES[name].title}]({name}.md) | {links} |")
    return "\n".join([*lines, ""])


def _page(page: Page, rows: list[PartRow]) -> str:
    lines = [f"# {page.title}", "", page.text]
    for family, key in page.families.items():
        members = [row for row in rows if row.family == family]
        lines += ["", f"| `{key}` | |", "|---|---|"]
        lines += [f"| [`{row.kind}`](#{_anchor(row, rows)}) | {_cell(row.summary)} |" for row in members]
    for row in rows:
        lines += ["", f"## {row.kind}", "", escape(row.summary), *_description(row), *_parameters(row.parameters)]
    return "\n".join([*lines, ""])


def _anchor(row: PartRow, rows: list[PartRow]) -> str:
    """Return what a heading is called in links: the second one of a name has a number."""
    same = [each for each in rows if each.kind == row.kind]
    number = same.index(row)
    return f"{row.kind}-{number}" if number else row.kind


def _description(row: PartRow) -> list[str]:
    text = re.sub(r"^(Wire size|Bytes per step|Error|Source|Note):", r"**\1:**", row.description, flags=re.MULTILINE)
    return ["", escape(text.strip())] if text else []


def _parameters(rows: Sequence[ParameterRow], title: str = "parameter") -> list[str]:
    if not rows:
        return []
    lines = ["", f"| {title} | type | default | |", "|---|---|---|---|"]
    for each in rows:
        default = "required" if each.is_required else _code(_yaml(each.default))
        lines.append(f"| `{each.name}` | {_code(each.type)} | {default} | {_cell(each.help)} |")
    return lines


def _yaml(value: Any) -> str:
    return value if isinstance(value, str) else re.sub(r'"(\w+)"', r"\1", json.dumps(value))


def _code(text: str) -> str:
    """Return code in a cell of a table, where a bar must be escaped even there."""
    return f"`{text}`".replace("|", r"\|")


def _cell(text: str) -> str:
    return escape(text).replace("|", r"\|")


if __name__ == "__main__":
    texts = pages()
    FOLDER.mkdir(exist_ok=True)
    for old in set(FOLDER.glob("*.md")):
        old.unlink()
    for name, text in texts.items():
        (FOLDER / name).write_text(text, encoding="utf-8")
