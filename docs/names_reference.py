"""The other names of parts and keys as Markdown, from their declarations; `make_reference.py` writes it to a file."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from python_reference import escape

from psgdsim.base.parts.aliases import RejectedAlias, aliased_key, aliases_of
from psgdsim.base.parts.registry import PartRegistry
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.reading.advice import format_key_refusal
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.vocabulary import key_aliases, kind_aliases, preset_rows

HEAD = """# Names in other tools and in papers

What psgdsim makes of the names in PyTorch, Flower, transformers and papers. A name is accepted if it can mean only one
thing; otherwise the error says what to write, with your value in place of X.
[Scenario files](../formats/scenario.md#your-own-words) has the rules.
"""


def names_page() -> str:
    """Return the page."""
    keys = aliases_of(Scenario).keys
    lines = [HEAD, "## Keys at the top", ""]
    lines += _table(("you write", "it means"), ((_codes(names), _codes([key])) for key, names in key_aliases().items()))
    translated = {names: meaning for names, meaning in keys.items() if callable(meaning) and meaning.__doc__}
    lines += _table(("key", "what psgdsim does"), _accepted(translated))
    lines += _table(("refused", "why"), _refused(keys))
    for name, family in FAMILIES.items():
        if tables := list(_family(family)):
            lines += [f"## {name.capitalize().replace('_', ' ')}", "", *tables]
    return "\n".join(lines)


def _family(family: PartRegistry) -> Iterator[str]:
    parts = [part for part in family if part.is_built_in and not part.module.startswith("psgdsim.testing")]
    kinds = [(_codes(row.names), f"`{row.spec}`") for row in preset_rows(family)]
    kinds += [(_codes(kind_aliases(part)), f"`{part.name}`") for part in parts if kind_aliases(part)]
    yield from _table(("kind", "it means"), kinds)
    owners = {"any": family.names.keys} | {f"`{part.name}`": aliases_of(part.factory).keys for part in parts}
    accepted = [(owner, *row) for owner, table in owners.items() for row in _accepted(table)]
    yield from _table(("in", "key", "it means"), accepted)
    refused = [("kind", *row) for row in _refused(family.names.kinds)]
    refused += [(f"key in {owner}", *row) for owner, table in owners.items() for row in _refused(table)]
    yield from _table(("", "refused", "why"), refused)


def _accepted(table: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    for names, meaning in table.items():
        if not isinstance(meaning, RejectedAlias):
            key = aliased_key(meaning)
            yield _codes(names.split()), escape(meaning.__doc__ or "") if key is None else f"`{key}`"


def _refused(table: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    for names, meaning in table.items():
        if isinstance(meaning, RejectedAlias):
            yield _codes(names.split()), escape(format_key_refusal(meaning, "X"))


def _codes(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def _table(head: tuple[str, ...], rows: Iterable[tuple[str, ...]]) -> list[str]:
    lines = [f"| {' | '.join(row)} |" for row in rows]
    return [f"| {' | '.join(head)} |", "|---" * len(head) + "|", *lines, ""] if lines else []
