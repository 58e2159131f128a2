"""The keys of a part that still apply when an override names another kind; alike for runs, sweeps and plans.

A name alone, as in `strategy=fedprox` or `strategy.kind=fedprox`, keeps every key that the new kind has with the same
meaning. A mapping describes the method in full, and keeps only the keys of the job, and those that its kind requires.
So does the name of an optimizer of another scale, as in `optimizer=adam` after `sgd`.
"""

from __future__ import annotations

import copy
from collections.abc import Mapping
from typing import Any, Final

from psgdsim.base.parts.aliases import PartPreset, RejectedAlias
from psgdsim.base.parts.registry import PartRegistry
from psgdsim.scenario.reading.keys import KIND, MappingSchema, find_part, keys_of_part, value_at
from psgdsim.scenario.reading.presets import matching_presets
from psgdsim.scenario.reading.spelling import resolved_spec
from psgdsim.scenario.yaml.document import KeyPath, YamlDocument, parse_key_path

ESSENTIAL_KEYS: Final = ("privacy", "local_parameters", "partition")
"""Without one of these keys a run would answer another question, so it stays even if the new kind then fails."""

PEER_LOSS_KEYS: Final = ("on_peer_loss", "min_workers", "quorum", "timeout")

JOB_KEYS: Final = {
    "strategy": (
        *("client_fraction", "rounding", "min_clients", "selection", "stragglers", "drop_stragglers"),
        *("local_epochs", "local_steps", "full_batch", "drop_last", "accumulation"),
        *("client_weights", "weighted", "aggregation", "privacy", "local_parameters", *PEER_LOSS_KEYS),
    ),
    "optimizer": ("schedule", "clip_norm"),
    "dataset": ("partition",),
}
"""By family, the keys that describe the job instead of the method, and that a fair comparison holds fixed."""

_HOMONYMS: Final[dict[str, dict[str, tuple[str, ...]]]] = {
    "strategy": {
        "decoupled_diloco": ("quorum",),
        "demo": ("k", "chunk", "decay", "bits"),
        "easgd": ("sync",),
        "fedasync": ("mixing",),
        "gradient_coding": ("stragglers", "code"),
        "halos": ("accumulation",),
        "laq": ("bits", "max_staleness"),
        "marina": ("full_batch",),
        "no_loco": ("group_size",),
        "sparse_loco": ("density", "chunk", "decay", "bits"),
    },
    "model": {"resnet": ("depth", "width")},
    "fault": {"byzantine": ("factor",)},
}
"""By family and kind, the keys whose names mean something else in other kinds."""

_ALTERNATIVES: Final = ({"local_epochs", "local_steps"}, {"ratio", "k"})
"""Keys of which one replaces the other."""

_SAME_SCALE: Final = ({"sgd", "momentum"}, {"adam", "adamw"})
"""Optimizers whose learning rates and weight decays carry over; between others they differ by powers of ten."""

_WRAPPED: Final = "codec"


def has_same_meaning(family: PartRegistry, key: str, *kinds: str) -> bool:
    """Whether a key means the same in some kinds of parts that all have it."""
    homonyms = _HOMONYMS.get(family.name, {})
    return len(set(kinds)) == 1 or all(key not in homonyms.get(kind, ()) for kind in kinds)


class KindChange:
    """The change of the spec at a path of a raw scenario to another kind, which must be known."""

    def __init__(self, document: YamlDocument, path: KeyPath, family: PartRegistry, kind: str) -> None:
        self._document, self._path, self._family, self._kind = document, path, family, kind
        self._old: Mapping[str, Any] = value_at(path, document.data)
        self._preset = family.resolve_kind(kind)
        parts = [find_part(family, name) for name in (self._old.get(KIND), kind)]
        self._kinds = [part.name for part in parts if part]
        self._before, self._after = (keys_of_part(family, part) if part else MappingSchema() for part in parts)
        num_defaults = sum(key in self._old and self.is_default(key) for key in self._before.slots)
        self._has_all_defaults = 2 * num_defaults > len(self._before.slots)  # as in a run's scenario.yaml

    @property
    def changes_scale(self) -> bool:
        """Whether one optimizer replaces another whose settings would not suit it."""
        kinds = set(self._kinds)
        is_alike = len(kinds) == 1 or kinds in _SAME_SCALE
        return self._family.name == "optimizer" and not is_alike

    def layers(self) -> list[KindChange]:
        """Return the changes of the codecs that the old one wraps, innermost first, and then this change.

        A codec that wraps none replaces all of them, as `dgc` does `error_feedback` around `top_k`.
        """
        inner = self._old.get(_WRAPPED)
        if self._family.name != "codec" or _WRAPPED in self._after.slots or not isinstance(inner, dict):
            return [self]
        return [*KindChange(self._document, (*self._path, _WRAPPED), self._family, self._kind).layers(), self]

    def written_keys(self) -> list[str]:
        """Return the old keys that do not have their default values."""
        return [str(key) for key in self._old if key != KIND and not self.is_default(key)]

    def shared_keys(self) -> dict[str, Any]:
        """Return the old keys that still apply to the kind's name alone."""
        return {key: value for key, value in self._old.items() if key != KIND and self._still_applies(key)}

    def job_keys(self, new: Mapping[str, Any]) -> dict[str, Any]:
        """Return the old keys that still apply to the mapping `new`."""
        of_job = {*JOB_KEYS.get(self._family.name, ()), *filter(self.is_required, self._after.slots)}
        kept = {key: value for key, value in self.shared_keys().items() if self._standard_keys(key) <= of_job}
        taken = self._resolved_keys(new) if kept else set()
        taken = taken.union(*(keys for keys in _ALTERNATIVES if keys & taken))
        return {key: value for key, value in kept.items() if not self._standard_keys(key) & taken}

    def is_default(self, key: str) -> bool:
        """Whether an old key has its default value."""
        default = self._before.slots[key].field.default if key in self._before.slots else None
        return bool(self._old.get(key) == (list(default) if isinstance(default, tuple) else default))

    def is_required(self, key: str) -> bool:
        """Whether the new kind has no default for a key."""
        return key in self._after.slots and self._after.slots[key].field.is_required()

    def _still_applies(self, key: str) -> bool:
        if not (self._is_accepted(key) and has_same_meaning(self._family, key, *self._kinds)):
            return False
        if key in _preset_keys(self._preset):
            return not (self.is_default(key) or self._contradicts_preset(key))
        is_unwritten = self._has_all_defaults and self.is_default(key) and not self.is_required(key)
        return not is_unwritten and key not in self._keys_of_old_method()

    def _is_accepted(self, key: str) -> bool:
        """Whether the new part accepts a key. A standard key of the old part is never read as an alias."""
        if key in self._after.slots or key in self._before.slots:
            return key in self._after.slots
        meaning = self._after.meaning_of(key)
        return meaning is not None and not isinstance(meaning, RejectedAlias)

    def _keys_of_old_method(self) -> set[str]:
        """Return the keys that make the old spec a named method, such as FedProx, which the new name then is not."""
        is_same_part = len(set(self._kinds)) == 1
        matching = matching_presets(self._family, self._old) if is_same_part else []
        named = self._family.resolve_kind(str(self._old.get(KIND)))
        of_job = JOB_KEYS.get(self._family.name, ())
        return {key for preset in (named, *matching) for key in _preset_keys(preset) if key not in of_job}

    def _contradicts_preset(self, key: str) -> bool:
        fixed = self._preset.fixed.items() if isinstance(self._preset, PartPreset) else ()
        return any(
            parse_key_path(name)[0] == key and value_at(parse_key_path(name), self._old) not in (None, value)
            for name, value in fixed
        )

    def _standard_keys(self, key: str) -> set[str]:
        """Return the keys that an old key stands for, as `clients_per_round` does for `client_fraction`."""
        if key in self._before.slots:
            return {key}
        return self._resolved_keys({KIND: self._kinds[0], key: self._old[key]}) - {KIND} or {key}

    def _resolved_keys(self, spec: Mapping[str, Any]) -> set[str]:
        return set(resolved_spec(self._document.data, self._path, copy.deepcopy(dict(spec)), self._family))


def _preset_keys(meaning: object) -> set[str]:
    return meaning.keys if isinstance(meaning, PartPreset) else set()
