"""Find the settings that distinguish runs, from run folders alone; distinct fingerprints always differ."""

from __future__ import annotations

import re
import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from psgdsim.base.grouping import group_pairs
from psgdsim.base.io.files import read_json_object
from psgdsim.runs.results import StoredRun
from psgdsim.runs.results.identity import RunIdentity, read_identity
from psgdsim.runs.sweeps.table import RECORD_FILE, unquote_labels
from psgdsim.scenario.declarations import key_declarations
from psgdsim.scenario.reading.objects import is_object_kind
from psgdsim.scenario.schema import CHANGEABLE_ON_RESUME, NO_EFFECT_KEYS, Scenario
from psgdsim.scenario.stored import scenario_data
from psgdsim.scenario.sweep import distinguishing_keys, is_label
from psgdsim.scenario.yaml.writer import as_yaml

SEED: Final = "seed"
MODE: Final = "mode"
SCRIPT: Final = "script"
ARGS: Final = "script.args"

_IGNORED_KEYS: Final = frozenset({"plugins", *NO_EFFECT_KEYS})
_NON_SCRIPT_KEYS: Final = frozenset(
    {"model", "data", "optimizer", "batch_size", "evaluate", "execution"}
    | {key for key, declared in key_declarations(Scenario).items() if declared.with_script}
)

_NUMBERS: Final = r"\[\[[\[\]\d\s.,e+-]*\]"
_AFTER_KEY: Final = "|".join(f"(?<={key}: )" for key in ("code", "assignment", "code.rows", "assignment.rows"))
_MATRIX: Final = re.compile(rf"\{{kind: matrix, rows: (?P<rows>{_NUMBERS})\}}|(?:{_AFTER_KEY}){_NUMBERS}")

Settings = dict[str, str]
"""Keys of a scenario and their values, as YAML."""


def differing_settings(
    results: Sequence[StoredRun], listed: Mapping[Path, Mapping[str, str]] | None = None
) -> list[Settings]:
    """Return, for each run, the settings that differ from at least one other run.

    `listed` maps run folders to settings given by sweeps, which replace the settings recorded in the folders.
    """
    identities = [read_identity(result.folder) for result in results]
    documents = _scripts_as_strategies(_scenario_documents(results, identities))
    swept = [dict((listed or {}).get(result.folder, {})) or swept_settings(result.folder) for result in results]
    recorded = [settings for settings in swept if settings is not None]
    parents = [result.folder.resolve().parent for result in results]
    modes = [result.summary[MODE] for result in results]
    has_one_sweep_per_mode = len({*zip(modes, parents, strict=True)}) == len({*modes})
    if len(recorded) == len(swept) and (has_one_sweep_per_mode or len(set(map(frozenset, recorded))) == 1):
        per_run = _add_unswept_settings(recorded, documents, parents)
    else:
        labels = _sweep_labels(swept, documents, [str(result.summary["scenario"]) for result in results])
        keys = [SEED, *_varying_keys(documents)]
        per_run = _keep_varying_keys(
            [names | _select_settings(data, keys) for names, data in zip(labels, documents, strict=True)]
        )
    per_run = _without_shared_args(per_run)
    known = [identity for identity in identities if identity is not None]
    if len(known) == len(results):
        per_run = [_omit_part_defaults(*entry) for entry in zip(per_run, swept, known, strict=True)]
    per_run = list(map(_with_short_matrices, per_run))
    return [settings | more for settings, more in zip(per_run, _environment_settings(results, identities), strict=True)]


def _with_short_matrices(settings: Settings) -> Settings:
    """Replace the matrix of a code or an assignment by a checksum, which still tells the runs apart."""

    def short(matrix: re.Match[str]) -> str:
        return f"matrix {zlib.crc32((matrix['rows'] or matrix[0]).encode()):08x}"

    return {key: _MATRIX.sub(short, f"{key}: {value}").removeprefix(f"{key}: ") for key, value in settings.items()}


def _sweep_labels(
    swept: Sequence[Settings | None], documents: Sequence[Any], scenarios: Sequence[str]
) -> list[Settings]:
    """Return the labels that sweeps gave to runs; all empty unless runs outside sweeps can be labelled too.

    Such a run takes the names of the matching setting, or else the scenario name if that name is new.
    """
    labels = {
        i: {key: settings[key] for key in settings if is_label(key)}
        for i, settings in enumerate(swept)
        if settings is not None
    }
    members = group_pairs((tuple(names.items()), documents[i]) for i, names in labels.items())
    keys = {key for names in labels.values() for key in names}
    taken = {scenarios[i] for i in labels}
    for i in {*range(len(swept))} - {*labels}:
        fitting = [dict(names) for names, alike in members.items() if _matches_group(documents[i], alike)]
        if len(fitting) == 1:
            labels[i] = fitting[0]
        elif len(keys) == 1 and scenarios[i] not in taken:
            labels[i] = dict.fromkeys(keys, scenarios[i])
        else:
            return [{} for _ in swept]
    return [labels[i] for i in range(len(swept))]


def _matches_group(document: Any, alike: Sequence[Any]) -> bool:
    """Whether a scenario differs from the group `alike` only in keys that vary within the group.

    Differences that real mode needs are ignored: the `real` section, and a model or data object from a file in place
    of one from a notebook cell.
    """
    documents = [*alike, document]
    further = {*_varying_keys(documents)} - {*_varying_keys(alike)}
    objects = {
        key for key in ("model", "data") if all(key in data and is_object_kind(data[key]["kind"]) for data in documents)
    }
    return all(_keys_overlap(key, "real") for key in further - objects)


def _omit_part_defaults(settings: Settings, swept: Settings | None, identity: RunIdentity) -> Settings:
    """Omit the defaults of parts and sections, unless a sweep set one with exactly this text."""
    parts = [key for key, value in settings.items() if value.startswith("{") and value != (swept or {}).get(key)]
    return settings | {key: _yaml_at_key(identity.settings, key) or settings[key] for key in parts}


def _keep_varying_keys(per_run: Sequence[Settings]) -> list[Settings]:
    keys = [key for key in distinguishing_keys(per_run) if key not in ("plugins", "sweep")]
    return [{key: settings[key] for key in keys if key in settings} for settings in per_run]


def swept_settings(folder: Path) -> Settings | None:
    """Return the settings that a sweep gave the run, or None if the run is not part of a sweep."""
    settings = read_json_object(folder / RECORD_FILE).get("settings")
    return None if settings is None else unquote_labels(settings)


def settings_after_resume(settings: Mapping[str, str], folder: Path) -> Settings:
    """Return the settings that a sweep gave a run, with the values that `resume` has set since."""
    changeable = [key for key in settings if key.partition(".")[0] in CHANGEABLE_ON_RESUME]
    return {**settings, **_select_settings(scenario_data(folder), changeable)}


def _add_unswept_settings(
    swept: Sequence[Settings], documents: Sequence[Any], sweeps: Sequence[object]
) -> list[Settings]:
    """Return the swept settings in the sweeps' spelling, plus all other settings in which scenarios differ."""
    per_run = _keep_varying_keys(swept)
    names = [frozenset(item for item in settings.items() if item[0] != SEED) for settings in per_run]
    keys = [key for alike in _group_documents(documents, names) for key in _varying_keys(alike)]
    within = [*swept[0], *(key for alike in _group_documents(documents, sweeps) for key in _varying_keys(alike))]
    keys += [key for key in _varying_keys(documents) if not any(_keys_overlap(key, other) for other in within)]
    return [
        settings | _select_settings(data, (key for key in keys if key not in settings))
        for settings, data in zip(per_run, documents, strict=True)
    ]


def _group_documents(documents: Sequence[Any], names: Sequence[object]) -> Iterable[list[Any]]:
    return group_pairs(zip(names, documents, strict=True)).values()


def _varying_keys(documents: Sequence[Any]) -> list[str]:
    """Return the keys, except the seed, whose values differ between the scenarios."""
    keys = dict.fromkeys(key for document in documents for key in document if key != SEED)
    return [path for key in keys for path in _varying_below(key, [document.get(key) for document in documents])]


def _varying_below(key: str, values: Sequence[Any]) -> Iterator[str]:
    if _are_same_kind(values):
        for name in dict.fromkeys(name for value in values for name in value):
            yield from _varying_below(f"{key}.{name}", [value.get(name) for value in values])
    elif len(set(map(repr, values))) > 1:
        yield key


def _are_same_kind(values: Sequence[Any]) -> bool:
    """Whether the values are sections or parts of one kind, rather than layer patterns, whose order matters."""
    are_mappings = all(isinstance(value, dict) and all(str(key).isidentifier() for key in value) for value in values)
    return are_mappings and all(value.get("kind") == values[0].get("kind") for value in values)


def _keys_overlap(key: str, other: str) -> bool:
    return f"{key}.".startswith(f"{other}.") or f"{other}.".startswith(f"{key}.")


def _yaml_at_key(data: Any, key: str) -> str | None:
    for name in key.split("."):
        if not isinstance(data, dict) or name not in data:
            return None
        data = data[name]
    return as_yaml(data)


def _select_settings(data: Mapping[str, Any], keys: Iterable[str]) -> Settings:
    return {key: value for key in keys if (value := _yaml_at_key(data, key)) is not None}


def _scenario_documents(results: Sequence[StoredRun], identities: Sequence[RunIdentity | None]) -> list[dict[str, Any]]:
    """Return the scenarios as requested, without defaults that only some versions of psgdsim have."""
    documents, explicit = [], []
    for result, identity in zip(results, identities, strict=True):
        stored = scenario_data(result.folder)
        _ = stored["topology"]  # a file that is cut off before this required key would differ in all later ones
        data = {key: value for key, value in stored.items() if key not in _IGNORED_KEYS}
        if identity is not None and "compute" in identity.derived:  # a measured time differs from run to run
            data["compute"] = identity.requested_compute
        documents.append(data)
        explicit.append(data if identity is None else identity.settings)
    return _without_new_defaults(documents, explicit)


def _scripts_as_strategies(documents: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Present scripts as strategies beside built-in methods, without the keys that scripts lack."""
    scripts = [data for data in documents if data.get(SCRIPT)]
    others = [data for data in documents if not data.get(SCRIPT)]
    if not (scripts and others):
        return documents
    varying = [*_varying_keys(scripts), *_varying_keys(others)]
    omitted = {key for key in _NON_SCRIPT_KEYS if not any(_keys_overlap(key, other) for other in varying)} | {SCRIPT}

    def strategy(script: Mapping[str, Any]) -> dict[str, Any]:
        options = {key: value for key, value in script.items() if f"{SCRIPT}.{key}" in varying and key != "path"}
        return {"kind": script["path"] or script["module"] or script["record"], **options}

    return [
        {key: value for key, value in data.items() if key not in omitted}
        | ({"strategy": strategy(data[SCRIPT])} if data.get(SCRIPT) else {})
        for data in documents
    ]


def _without_shared_args(per_run: list[Settings]) -> list[Settings]:
    """Omit the script options shared by all runs, which are often the majority."""
    if not all(ARGS in settings for settings in per_run):
        return per_run
    texts = [re.sub(r"""[][]|['"]|,(?= )""", "", settings[ARGS]) for settings in per_run]  # a list or a line
    options = [re.split(r" (?=--?[a-zA-Z])", text) for text in texts]
    shared = set.intersection(*map(set, options)) if options else set()
    short = [" ".join(option for option in args if option not in shared) or "none" for args in options]
    if not shared or len({*short}) != len({settings[ARGS] for settings in per_run}):
        return per_run
    return [settings | {ARGS: text} for settings, text in zip(per_run, short, strict=True)]


def _without_new_defaults(values: Sequence[Any], explicit: Sequence[Any]) -> list[Any]:
    """Drop default keys that only some parts of the same kind have; `explicit` holds the keys that were set."""
    pruned = [dict(value) if isinstance(value, dict) else value for value in values]
    kinds = [str(value.get("kind")) if isinstance(value, dict) else None for value in values]
    for kind in {*kinds} - {None}:
        alike = [i for i, other in enumerate(kinds) if other == kind]
        for key in {key for i in alike for key in values[i]}:
            having = [i for i in alike if key in values[i]]
            inner = [explicit[i].get(key, ...) if isinstance(explicit[i], dict) else ... for i in having]
            cleaned = _without_new_defaults([values[i][key] for i in having], inner)
            for i, value, setting in zip(having, cleaned, inner, strict=True):
                pruned[i][key] = value
                if len(having) < len(alike) and setting is ...:
                    del pruned[i][key]
    return pruned


def _environment_settings(results: Sequence[StoredRun], identities: Sequence[RunIdentity | None]) -> list[Settings]:
    """Return the mode, the device and the input versions, where known to differ between runs."""
    known = [identity for identity in identities if identity is not None]
    versions: dict[str, set[str]] = {}
    for name, digest in (item for identity in known for item in identity.inputs.items()):
        versions.setdefault(name, set()).add(digest)
    has_modes = len({result.summary[MODE] for result in results}) > 1
    has_devices = len({identity.device for identity in known} - {""}) > 1
    per_run = []
    for result, identity in zip(results, identities, strict=True):
        inputs = {} if identity is None else identity.inputs
        changed = [f"{name} {_short_digest(digest)}" for name, digest in inputs.items() if len(versions[name]) > 1]
        settings = {
            MODE: result.summary[MODE] if has_modes else "",
            "device": identity.device if identity is not None and has_devices else "",
            "inputs": ", ".join(changed),
        }
        per_run.append({key: value for key, value in settings.items() if value})
    return per_run


def _short_digest(digest: str) -> str:
    return "+".join(part[:8] for part in digest.split("+"))
