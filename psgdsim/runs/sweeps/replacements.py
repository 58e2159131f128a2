"""Find the keys of a scenario that a sweep loses by replacing a whole part, such as the strategy."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Any, Final

from psgdsim import scenario
from psgdsim.base.errors import ScenarioError, format_list, join_with_and
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.runs.sweeps.plan import SweepVariant
from psgdsim.scenario.reading.keys import KIND, value_at
from psgdsim.scenario.reading.objects import SourceWithObjects
from psgdsim.scenario.sweep import is_label
from psgdsim.scenario.yaml.document import parse_key_path
from psgdsim.scenario.yaml.reader import parse

MAX_NAMED: Final = 3
"""The maximum number of notes, and of settings that one note names."""

_KIND_SPECIFIC_KEYS: Final = frozenset({"algorithm", "learning_rate"})
"""Keys whose value rarely suits another kind of part, which is expected to use its own default."""

_PARENT_KEYS: Final = {"group_size": "algorithm"}
"""Keys that only qualify another key and are never reported alone."""


def replacement_notes(source: SourceWithObjects, variants: Iterable[SweepVariant]) -> list[str]:
    """Return a note for each set of keys that the scenario sets, and that new parts leave at another default."""
    try:
        base = SweepVariant(
            {}, *scenario.read_as_written(replace(source, notes=[], interpretations={}), ["sweep=null"])
        )
    except ScenarioError:  # it is complete only with the sweep's settings
        return []
    losses: dict[tuple[str, tuple[str, ...]], dict[str, None]] = {}
    for key, variant in _replaced_parts(base, variants):
        if lost := _lost_keys(key, base, variant):
            labels = [value for name, value in variant.settings.items() if is_label(name)]
            losses.setdefault((key, lost), {})[", ".join(labels) or variant.settings[key]] = None
    return [_format_note([*names], key, lost) for (key, lost), names in losses.items()][:MAX_NAMED]


def _replaced_parts(base: SweepVariant, variants: Iterable[SweepVariant]) -> Iterator[tuple[str, SweepVariant]]:
    """Yield the key of each replaced part with its variant, once for all values of the other keys."""
    data, seen = base.resolved.model_dump(mode="json"), set()
    for variant in variants:
        for key in variant.settings:
            if isinstance(part := value_at(parse_key_path(key), data), dict) and KIND in part:
                related = [item for item in variant.settings.items() if is_label(item[0]) or item[0].startswith(key)]
                if (mark := (key, *related)) not in seen:
                    seen.add(mark)
                    yield key, variant


def _lost_keys(key: str, base: SweepVariant, variant: SweepVariant) -> tuple[str, ...]:
    """Return the keys of a part that only the base sets, and that have another value in the variant."""
    (old, old_written), (new, new_written) = _part_settings(key, base), _part_settings(key, variant)
    unset = [name for name in old_written if name != KIND and name not in new_written]
    ignored = () if new.get(KIND) == old.get(KIND) else _KIND_SPECIFIC_KEYS
    lost = [name for name in unset if name in new and new[name] != old.get(name) and name not in ignored]
    return tuple(name for name in lost if _PARENT_KEYS.get(name, name) in lost)


def _part_settings(key: str, variant: SweepVariant) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return a part's settings twice: with defaults filled in, and as written."""
    documents = variant.resolved.model_dump(mode="json"), parse(variant.written, "<string>").data
    whole, written = (
        part if isinstance(part := value_at(parse_key_path(key), data), dict) else {} for data in documents
    )
    return whole, written


def _format_note(names: list[str], key: str, lost: tuple[str, ...]) -> str:
    keys = join_with_and(lost)
    verb, pronoun = ("does", "it") if len(lost) == 1 else ("do", "them")
    replaces = "replaces" if len(names) == 1 else "replace"
    return Diagnostic(
        "replaced-setting",
        f"note: {format_list(names, MAX_NAMED, '; ')} {replaces} the whole {key}, so the scenario's "
        f"{keys} {verb} not apply; to keep {pronoun}, repeat {pronoun}, or set single keys such as {key}.kind",
    )
