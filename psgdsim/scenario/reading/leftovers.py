"""Drop the keys that overrides have left behind, and that no longer fit the scenario."""

from __future__ import annotations

import copy
from collections.abc import Callable, Collection, Sequence
from typing import Final, TypeVar

from psgdsim.base.grouping import group_pairs
from psgdsim.scenario.fitting.idle_keys import idle_strategy_keys
from psgdsim.scenario.reading.kept_keys import ESSENTIAL_KEYS, PEER_LOSS_KEYS
from psgdsim.scenario.reading.keys import value_at
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.yaml.document import KeyPath, YamlDocument, path_text

Key = TypeVar("Key")

ALGORITHM_KEYS: Final = ("algorithm", "group_size", "segments")
RING_KEYS: Final = ("chunk", "channels")

_LEADER_OF_KEY: Final = {key: keys[0] for keys in (PEER_LOSS_KEYS, ALGORITHM_KEYS, RING_KEYS) for key in keys}
"""Keys that are valid only together have the same leader."""


def keys_that_fit(groups: Sequence[Sequence[Key]], fits: Callable[[list[Key]], bool]) -> list[Key]:
    """Return the keys of each group that fits beside the earlier ones that were taken."""
    taken: list[Key] = []
    for group in groups:
        if group and fits([*taken, *group]):
            taken += group
    return taken


def without_misfits(document: YamlDocument, is_valid: Callable[[YamlDocument], bool]) -> YamlDocument | None:
    """Return an invalid document without the kept keys that are to blame; None if they are not."""
    optional = [path for path in document.kept if path[-1] not in ESSENTIAL_KEYS]

    def keeping(paths: Collection[KeyPath]) -> YamlDocument:
        changed = copy.deepcopy(document)
        for path in optional:
            if path not in paths:
                _drop(changed, path, "does not fit the new kind")
        return changed

    if not (optional and is_valid(keeping([]))):
        return None
    groups = group_pairs(((path[:-1], _LEADER_OF_KEY.get(str(path[-1]), path[-1])), path) for path in optional)
    return keeping(keys_that_fit(list(groups.values()), lambda paths: is_valid(keeping(paths))))


def drop_idled_keys(document: YamlDocument, scenario: Scenario) -> bool:
    """Drop the strategy's keys that cannot act beside another key's override; return whether there were any.

    So a sweep may cross `drop_stragglers` with `stragglers: 0`. A single run keeps a key that its own override has
    set, and is refused.
    """
    changed = {path[:2] for path in document.overrides if path[0] == "strategy" and len(path) > 1}
    is_row_of_sweep = ("sweep",) in document.overrides  # each row sets the section to null

    def is_left_behind(path: KeyPath) -> bool:
        return path in document.kept or (bool(changed - {path}) and (is_row_of_sweep or path not in changed))

    idle = idle_strategy_keys(scenario) if changed or document.kept else []
    idled = [path for key in idle if is_left_behind(path := ("strategy", key))]
    for path in idled:
        _drop(document, path, "has no effect beside the other keys")
    return bool(idled)


def _drop(document: YamlDocument, path: KeyPath, reason: str) -> None:
    if isinstance(spec := value_at(path[:-1], document.data), dict) and path[-1] in spec:
        del spec[path[-1]]
        document.notes[path] = f"{path_text(path)} is dropped where it {reason}"
