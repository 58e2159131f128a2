"""The pages of `psgdsim list`: the index, a family, a part and a key."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

from psgdsim.base.display import Block, Table
from psgdsim.base.text_tables import Styled, Verbatim
from psgdsim.base.wrapping import wrap
from psgdsim.scenario.catalogue import (
    FAMILY_OF_KEY,
    KEYS,
    SCENARIOS,
    ParameterRow,
    PartRow,
    catalogue,
    key_rows,
    rows_of_key,
)
from psgdsim.scenario.examples import examples
from psgdsim.scenario.parts.families import FAMILIES, import_installed_plugins
from psgdsim.scenario.vocabulary import PresetRow, other_kinds, other_names, presets_of

_INDENT: Final = " " * 4

USUAL: Final = {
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
"""The lists in the order in which a newcomer needs them, each with a few of its entries."""


def index() -> list[Block]:
    """Return the page that names all lists."""
    import_installed_plugins()
    counts = {name: len(list(family)) for name, family in FAMILIES.items()}
    counts |= {SCENARIOS: len(examples()), KEYS: len(_top_keys())}
    rows = [(name, str(counts[name]), usual) for name, usual in USUAL.items()]
    own = [part.name for family in FAMILIES.values() for part in family if not part.is_built_in]
    plugin_lines = [f"from plugins: {', '.join(own)}"] if own else []
    return [
        Table(("list", "entries", "for example"), rows, right=(1,)),
        *plugin_lines,
        "to show a list: psgdsim list codecs",
        "to explain an entry, by any of its names: psgdsim list top_k",
    ]


def pages(names: Sequence[str], width: int) -> list[list[Block]]:
    """Return the pages of lists, parts or keys; a part that has several of the names gets one page.

    Raises:
        ScenarioError: a name is unknown.
    """
    found = [page for name in names for page in _pages(name, names, width)]
    return [page for i, page in enumerate(found) if page not in found[:i]]


def _pages(name: str, names: Sequence[str], width: int) -> list[list[Block]]:
    if name == KEYS:
        return [[Table(("key", ""), [(row.name, row.help) for row in _top_keys()])]]
    if name in examples():
        return [[Verbatim(examples()[name].read_text(encoding="utf-8").rstrip())]]
    if (family := FAMILY_OF_KEY.get(name, name)) in (SCENARIOS, *FAMILIES):
        return [_family(family)]
    keys = rows_of_key(name)
    parts = catalogue([name], may_be_empty=bool(keys))
    return [list(_part(row, names, width)) for row in parts] or [list(_parameters(keys, other_names(), width))]


def _top_keys() -> list[ParameterRow]:
    return [row for row in key_rows() if "." not in row.name]


def _family(name: str) -> list[Block]:
    blocks: list[Block] = [Table((name, ""), [(row.kind, row.summary) for row in catalogue([name])])]
    if name in FAMILIES and (presets := presets_of(FAMILIES[name])):
        blocks += ["", Table(("presets", ""), [(row.names[0], row.spec) for row in presets])]
    return blocks


def _part(row: PartRow, names: Sequence[str], width: int) -> Iterator[Block]:
    family = FAMILIES[row.family]
    part = family[row.kind]
    presets = [each for each in presets_of(family) if each.preset.kind == row.kind]
    asked = [each for each in presets if any(each.preset is family.meaning_of(name) for name in names)]
    for each in asked:
        yield from _lines(f"{each.names[0]} is short for {each.spec}", width)
    if asked:
        yield ""
    yield Styled(f"{row.kind} ({row.family})", "head")
    for paragraph in filter(None, [row.summary, *row.description.split("\n\n"), _also(other_kinds(part), presets)]):
        yield from ["", *_paragraph(paragraph, width)]
    if row.parameters:
        yield ""
    yield from _parameters(row.parameters, other_names(family, part), width)


def _also(kinds: Sequence[str], presets: Sequence[PresetRow]) -> str:
    names = {"Also called": kinds, "Presets": [each.names[0] for each in presets]}
    return " ".join(f"{title}: {', '.join(each)}." for title, each in names.items() if each)


def _parameters(rows: Sequence[ParameterRow], others: dict[str, list[str]], width: int) -> Iterator[Block]:
    for row in rows:
        is_section = any(other.name.startswith(f"{row.name}.") for other in rows) and row.default is not None
        default = ""
        if row.is_required:
            default = ", required"
        elif not is_section:
            default = f" = {_yaml(row.default)}"
        yield from (Styled(line, "head") for line in wrap(f"{row.name}: {row.type}{default}", width, _INDENT * 2))
        also = f"Also called {', '.join(others[row.name])}." if row.name in others else ""
        for text in filter(None, [row.help, also]):
            yield from (Verbatim(_INDENT + line) for line in wrap(text, width - len(_INDENT)))


def _paragraph(text: str, width: int) -> Iterator[Block]:
    """Wrap a paragraph of a docstring anew; each item of a list begins a line."""
    for item in re.split(r"\n(?=- |\d+\. )", text):
        yield from _lines(" ".join(item.split()), width, "  " if item.startswith("- ") else "")


def _lines(text: str, width: int, indent: str = "") -> Iterator[Block]:
    return map(Verbatim, wrap(text, width, indent))


def _yaml(value: Any) -> str:
    return value if isinstance(value, str) else re.sub(r'"(\w+)"', r"\1", json.dumps(value))
