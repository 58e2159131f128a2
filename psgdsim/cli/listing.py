"""The pages of `psgdsim list`: the index, a family, a part and a key."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

from psgdsim.base.output.display import DisplayBlock, TextTable
from psgdsim.base.output.text_tables import StyledText, VerbatimText
from psgdsim.base.output.wrapping import wrap
from psgdsim.scenario.catalogue import (
    FAMILY_OF_KEY,
    KEYS,
    SCENARIOS,
    ParameterRow,
    PartRow,
    catalogue_rows,
    key_rows,
    rows_of_key,
)
from psgdsim.scenario.examples import examples
from psgdsim.scenario.parts.families import FAMILIES, import_installed_plugins
from psgdsim.scenario.vocabulary import PresetRow, key_aliases, kind_aliases, preset_rows

_INDENT: Final = " " * 4

EXAMPLE_ENTRIES: Final = {
    SCENARIOS: "ring_8nodes, ccdc_8nodes, fedavg_20clients",
    KEYS: "world_size, batch_size, evaluate, checkpoint",
    "strategies": "all_reduce, parameter_server, diloco, fedavg",
    "codecs": "top_k, qsgd, power_sgd, error_feedback",
    "models": "mlp, resnet, transformer, hugging_face, sized",
    "datasets": "digits, mnist, cifar10, table, text",
    "partitions": "iid, dirichlet, label_shards",
    "optimizers": "sgd, momentum, adamw, muon",
    "schedules": "cosine, step_decay, warmup",
    "topologies": "star, ring, fat_tree, wan",
    "compute": "constant, shifted_exponential, flops",
    "faults": "slow, crash, availability, byzantine",
    "changes": "jitter, loss, bandwidth_trace",
    "metrics": "f1, auc, gradient_norm",
    "aggregations": "median, trimmed_mean, krum",
    "attacks": "label_flip, alie",
    "client_selections": "round_robin, power_of_choice",
    "codes": "cyclic_repetition, bernoulli, matrix",
    "assignments": "cyclic, duplicate, subsets",
    "delay_compensations": "constant, adaptive",
}
"""A few example entries of each list, with the lists ordered by a newcomer's needs."""


def index() -> list[DisplayBlock]:
    """Return the page that names all lists."""
    import_installed_plugins()
    counts = {name: len(list(family)) for name, family in FAMILIES.items()}
    counts |= {SCENARIOS: len(examples()), KEYS: len(_top_keys())}
    rows = [(name, str(counts[name]), usual) for name, usual in EXAMPLE_ENTRIES.items()]
    user_parts = [part.name for family in FAMILIES.values() for part in family if not part.is_built_in]
    plugin_lines = [f"from plugins: {', '.join(user_parts)}"] if user_parts else []
    return [
        TextTable(("list", "entries", "for example"), rows, right=(1,)),
        *plugin_lines,
        "to show a list: psgdsim list codecs",
        "to explain an entry, by any of its names: psgdsim list top_k",
    ]


def pages(names: Sequence[str], width: int) -> list[list[DisplayBlock]]:
    """Return the pages of lists, parts or keys; a part that has several of the names gets one page.

    Raises:
        ScenarioError: a name is unknown.
    """
    all_pages = [page for name in names for page in _pages_for_name(name, names, width)]
    return [page for i, page in enumerate(all_pages) if page not in all_pages[:i]]


def _pages_for_name(name: str, names: Sequence[str], width: int) -> list[list[DisplayBlock]]:
    if name == KEYS:
        return [[TextTable(("key", ""), [(row.name, row.help) for row in _top_keys()])]]
    if name in examples():
        return [[VerbatimText(examples()[name].read_text(encoding="utf-8").rstrip())]]
    if (family := FAMILY_OF_KEY.get(name, name)) in (SCENARIOS, *FAMILIES):
        return [_family_page(family)]
    keys = rows_of_key(name)
    parts = catalogue_rows([name], may_be_empty=bool(keys))
    return [list(_part_page(row, names, width)) for row in parts] or [
        list(_parameter_blocks(keys, key_aliases(), width))
    ]


def _top_keys() -> list[ParameterRow]:
    return [row for row in key_rows() if "." not in row.name]


def _family_page(name: str) -> list[DisplayBlock]:
    blocks: list[DisplayBlock] = [TextTable((name, ""), [(row.kind, row.summary) for row in catalogue_rows([name])])]
    if name in FAMILIES and (presets := preset_rows(FAMILIES[name])):
        blocks += ["", TextTable(("presets", ""), [(row.names[0], row.spec) for row in presets])]
    return blocks


def _part_page(row: PartRow, names: Sequence[str], width: int) -> Iterator[DisplayBlock]:
    family = FAMILIES[row.family]
    part = family[row.kind]
    presets = [entry for entry in preset_rows(family) if entry.preset.kind == row.kind]
    asked = [entry for entry in presets if any(entry.preset is family.resolve_kind(name) for name in names)]
    for entry in asked:
        yield from _wrap_lines(f"{entry.names[0]} is short for {entry.spec}", width)
    if asked:
        yield ""
    yield StyledText(f"{row.kind} ({row.family})", "head")
    for paragraph in filter(
        None, [row.summary, *row.description.split("\n\n"), _aliases_text(kind_aliases(part), presets)]
    ):
        yield from ["", *_wrap_paragraph(paragraph, width)]
    if row.parameters:
        yield ""
    yield from _parameter_blocks(row.parameters, key_aliases(family, part), width)


def _aliases_text(kinds: Sequence[str], presets: Sequence[PresetRow]) -> str:
    names = {"Also called": kinds, "Presets": [row.names[0] for row in presets]}
    return " ".join(f"{title}: {', '.join(aliases)}." for title, aliases in names.items() if aliases)


def _parameter_blocks(rows: Sequence[ParameterRow], others: dict[str, list[str]], width: int) -> Iterator[DisplayBlock]:
    for row in rows:
        is_section = any(other.name.startswith(f"{row.name}.") for other in rows) and row.default is not None
        default = ""
        if row.is_required:
            default = ", required"
        elif not is_section:
            default = f" = {_format_default(row.default)}"
        yield from (StyledText(line, "head") for line in wrap(f"{row.name}: {row.type}{default}", width, _INDENT * 2))
        also = f"Also called {', '.join(others[row.name])}." if row.name in others else ""
        for text in filter(None, [row.help, also]):
            yield from (VerbatimText(_INDENT + line) for line in wrap(text, width - len(_INDENT)))


def _wrap_paragraph(text: str, width: int) -> Iterator[DisplayBlock]:
    """Wrap a paragraph of a docstring anew; each item of a list begins a line."""
    for item in re.split(r"\n(?=- |\d+\. )", text):
        yield from _wrap_lines(" ".join(item.split()), width, "  " if item.startswith("- ") else "")


def _wrap_lines(text: str, width: int, indent: str = "") -> Iterator[DisplayBlock]:
    return map(VerbatimText, wrap(text, width, indent))


def _format_default(value: Any) -> str:
    return value if isinstance(value, str) else re.sub(r'"(\w+)"', r"\1", json.dumps(value))
