"""Sweeps: the settings that one scenario is run with, from the `sweep` section and from the command line."""

from __future__ import annotations

import itertools
import math
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence, Sized
from functools import cache
from typing import Any, Final

from psgdsim.base.errors import ScenarioError, format_list, format_value, name_hint, value_errors_as
from psgdsim.base.tables.keyed import read_keyed
from psgdsim.scenario.reading.keys import KIND, family_at, find_part
from psgdsim.scenario.reading.spelling import standard_key, standard_setting
from psgdsim.scenario.sweep_section import Sweep, SweepSettings
from psgdsim.scenario.yaml.document import parse_key_path
from psgdsim.scenario.yaml.writer import as_yaml, to_builtin_types

NAME: Final = "name"

MAX_SETTINGS: Final = 100_000

_MAX_FACTORS: Final = 10
"""The most axes that an error lists."""

_OPEN, _CLOSE, _QUOTES = "([{", ")]}", "'\""
_RANGE: Final = re.compile(r"(-?\d{1,64})\.\.(-?\d{1,64})")

MAX_NBYTES: Final = 2**26


Setting = Mapping[str, str]
"""Keys of a scenario, such as `codec.kind`, and the assigned values, as YAML."""


def count_settings(sweep: Sweep) -> int:
    """Return the number of combinations, seeds apart; raise `ScenarioError` if the sweep is invalid or too large."""
    lists, axes = _lists_and_axes(sweep, {})
    num = math.prod(map(len, [*lists, *axes.values()]))
    check_num_runs({"settings": num, "seeds": sweep.seeds})
    return num


def check_num_runs(counts: Mapping[str, int]) -> None:
    """Raise `ScenarioError` if the counts of some axes, by name, multiply to more than `MAX_SETTINGS`."""
    num = math.prod(counts.values())
    if num > MAX_SETTINGS:
        factors = format_list([f"{count:,} of {key}" for key, count in counts.items() if count > 1][:_MAX_FACTORS])
        total = f"{num:,}" if num < 10**18 else f"about 10^{math.log10(num):.0f}"
        raise ScenarioError(
            f"sweep: expected at most {MAX_SETTINGS:,} runs; got {total}, from {factors}; give fewer values, or divide "
            "the sweep"
        )


def count_values(values: str | Sized, place: str) -> int:
    """Return the number of an axis's values without expanding its ranges."""
    if isinstance(values, str):
        return sum(count_values(_read_range(item, place), place) for item in _split_at_commas(values, place))
    if isinstance(values, range):  # `len` overflows
        return values.index(values[-1]) + 1 if values else 0
    return len(values)


def label_keys(sweep: Sweep) -> set[str]:
    """Return the labels of a sweep: the keys that hold the names of the settings."""
    return set(_lists_by_label(_with_named_lists(sweep)))


def is_named_list(key: str, values: object) -> bool:
    """Whether the values of a grid's key are named settings.

    `method` is also another name of `strategy`, and `name` of `kind`, so `method: [{name: asgd}]` is a strategy.

    Example:
        >>> is_named_list("method", [{"name": "asgd"}]), is_named_list("method", [{"name": "mine", "lr": 0.1}])
        (False, True)
    """
    if not (isinstance(values, list | tuple) and values and all(isinstance(value, Mapping) for value in values)):
        return False
    if key == NAME:
        return True
    if not is_label(key) or any(NAME not in value or KIND in value for value in values):
        return False
    family = family_at(parse_key_path(standard_key(key)), {})
    if family is None or any(not is_label(str(inner)) for value in values for inner in value):
        return True
    return not all(find_part(family, value[NAME]) for value in values)


def _with_named_lists(sweep: Sweep) -> Sweep:
    """Return a sweep whose `settings` also have the named settings that are written in its grid."""
    lists = {key: values for key, values in sweep.grid.items() if is_named_list(key, values)}
    if not lists:
        return sweep
    grid = {key: values for key, values in sweep.grid.items() if key not in lists}
    return sweep.model_copy(update={"grid": grid, "settings": _lists_by_label(sweep) | lists})


def _lists_by_label(sweep: Sweep) -> dict[str, SweepSettings]:
    if isinstance(sweep.settings, dict):
        return sweep.settings
    return {NAME: sweep.settings} if sweep.settings else {}


def as_overrides(sweep: Sweep, setting: Setting) -> list[str]:
    """Return a setting as overrides, without the labels."""
    labels = label_keys(sweep)
    return [f"{key}={value}" for key, value in setting.items() if key not in labels]


def combinations(sweep: Sweep, extra_axes: Mapping[str, Sequence[str]]) -> Iterator[Setting]:
    """Yield the settings of each run, except the seed.

    Args:
        sweep: the section of the scenario.
        extra_axes: further axes, key -> values, which override the grid's axes. An axis with a list's label selects
            from that list.
    """
    lists, axes = _lists_and_axes(sweep, extra_axes)
    _refuse_overruled(sweep, itertools.chain(*lists), axes)
    for combination in itertools.product(*lists):
        merged = {key: value for setting in combination for key, value in setting.items()}
        for values in itertools.product(*axes.values()):
            yield {**merged, **dict(zip(axes, values, strict=True))}


def _refuse_overruled(sweep: Sweep, settings: Iterable[Setting], axes: Mapping[str, Sequence[str]]) -> None:
    """Raise `ScenarioError` if an axis with several values would replace a value of a named setting."""
    for setting in settings:
        if key := next((key for key in setting if len(axes.get(key, ())) > 1), None):
            name = next(filter(None, map(setting.get, label_keys(sweep))), "a setting")
            raise ScenarioError(
                f"sweep: expected {key} either in the grid or in settings; got {len(axes[key])} values, which would "
                f"replace the {setting[key]} of {name}; remove it from one of the two"
            )


def _lists_and_axes(
    sweep: Sweep, extra_axes: Mapping[str, Sequence[str]]
) -> tuple[list[list[Setting]], dict[str, Sequence[str]]]:
    """Return the chosen settings of each list, and the values of each axis."""
    sweep = _with_named_lists(sweep)
    by_label = {label: _read_settings(label, entries) for label, entries in _lists_by_label(sweep).items() if entries}
    chosen = {
        label: extra_axes[label]
        for label in by_label
        if label in extra_axes and _axis_selects(label, by_label[label], extra_axes)
    }
    settings = [_select_entries(label, entries, chosen.get(label)) for label, entries in by_label.items()]
    counts = {
        standard_key(key): count_values(values, f"sweep.grid.{key}")
        for key, values in {**sweep.grid, **extra_axes}.items()
        if key not in chosen
    }
    check_num_runs(
        {f"settings.{label}": len(entries) for label, entries in zip(by_label, settings, strict=True)} | counts
    )
    grid = {key: yaml_values(values, f"sweep.grid.{key}") for key, values in sweep.grid.items()}
    axes = {key: values for key, values in standard_axes({**grid, **extra_axes}, chosen).items() if key not in chosen}
    _refuse_common_keys(settings)
    return settings, axes


def standard_axes(axes: Mapping[str, Sequence[str]], labels: Collection[str]) -> dict[str, Sequence[str]]:
    """Return axes with standard keys, which reports know. A label stays, even if it is another name of a key."""
    standard: dict[str, Sequence[str]] = {}
    for key, values in axes.items():
        if key in labels:
            standard[key] = values
        else:
            standard[standard_key(key)] = [standard_setting(key, value)[1] for value in values]
    return standard


def _axis_selects(label: str, entries: list[Setting], axes: Mapping[str, Sequence[str]]) -> bool:
    """Whether an axis selects from a list; `name` may also give the scenario a new name."""
    return label != NAME or any(entry.get(NAME) in axes[NAME] for entry in entries)


def _select_entries(label: str, entries: list[Setting], names: Sequence[str] | None) -> list[Setting]:
    """Return the entries whose name is in `names`; all entries if `names` is None.

    Raises:
        ScenarioError: no entry has one of the names.
    """
    if names is None:
        return entries
    known = {entry.get(label, "").strip("'") for entry in entries}
    wanted = {name.strip("'\"") for name in names}  # a name that looks like a number is in quotes
    if unknown := sorted(wanted - known):
        raise ScenarioError(f"{label}: the sweep has no setting called {unknown[0]!r}; {name_hint(unknown[0], known)}")
    return [entry for entry in entries if entry.get(label, "").strip("'") in wanted]


def _read_settings(label: str, entries: SweepSettings) -> list[Setting]:
    """Return the settings of a list or table, each with its name under the key `label`.

    Raises:
        ScenarioError: the table cannot be read, or the label is a key of scenarios.
    """
    place = "sweep.settings" if label == NAME else f"sweep.settings.{label}"
    if label != NAME and not is_label(label):
        raise ScenarioError(
            f"{place}: expected a name for this list that is no key of scenarios, such as {label}s; got {label!r}"
        )
    if isinstance(entries, str):
        with value_errors_as(ScenarioError, f"{place}: "):
            rows: list[dict[str, str]] = [
                row for _, row in read_keyed(entries, _scenario_keys(), MAX_NBYTES, MAX_SETTINGS)
            ]
    else:
        rows = [{key: as_yaml(value) for key, value in entry.items()} for entry in entries]
    return [
        dict((label, value) if key == NAME else standard_setting(key, value) for key, value in setting.items())
        for setting in rows
    ]


def _refuse_common_keys(lists: Sequence[Sequence[Setting]]) -> None:
    """Raise `ScenarioError` if two lists set the same key: one value would be ignored."""
    keys = [{key for setting in settings for key in setting} for settings in lists]
    for first, second in itertools.combinations(keys, 2):
        if common := sorted(first & second):
            raise ScenarioError(f"sweep.settings: expected each key in one list only; {common[0]} is in two")


@cache
def _scenario_keys() -> frozenset[str]:
    from psgdsim.scenario.schema import Scenario

    return frozenset(Scenario.model_fields)


def is_label(key: str) -> bool:
    """Whether a key is only a label of a setting, rather than a scenario key."""
    return key == NAME or key.partition(".")[0] not in _scenario_keys()


def distinguishing_keys(settings: Sequence[Setting]) -> list[str]:
    """Return the keys that distinguish settings, except keys whose value follows from the labels."""
    keys = dict.fromkeys(key for setting in settings for key in setting)
    labels = list(filter(is_label, keys))
    names = [tuple(setting.get(label) for label in labels) for setting in settings]
    num_names = len({*names})

    def distinguishes(key: str) -> bool:
        values = [setting.get(key) for setting in settings]
        return len({*values}) > 1 and (key in labels or len({*zip(names, values, strict=True)}) > num_names)

    return list(filter(distinguishes, keys))


def read_assignments(assignments: Iterable[str], flag: str = "--set") -> dict[str, str]:
    """Return the text that each key gets in assignments such as `world_size=1,2,4`.

    Raises:
        ScenarioError: a text is not an assignment.
    """
    texts = {}
    for assignment in assignments:
        key, equals, text = assignment.partition("=")
        if not equals or not key.strip():
            raise ScenarioError(f"{flag} {assignment!r}: expected KEY=VALUE,VALUE,..., such as world_size=1,2,4")
        texts[key.strip()] = text
    return texts


def yaml_values(values: str | Iterable[Any], place: str) -> list[str]:
    """Return each of an axis's values as YAML; a text is split as on the command line, and a single value stays one."""
    if isinstance(values, str):
        return split_values(values, place)
    plain = to_builtin_types(values)
    is_several = isinstance(plain, Iterable) and not isinstance(plain, Mapping)
    listed = list(itertools.islice(plain, MAX_SETTINGS + 1)) if is_several else [plain]  # an iterator may never end
    if len(listed) > MAX_SETTINGS:
        raise ScenarioError(f"{place}: expected at most {MAX_SETTINGS:,} values; got more")
    return [as_yaml(to_builtin_types(value)) for value in listed]


def split_values(text: str, place: str) -> list[str]:
    """Split a text at the commas outside brackets and quotes; `2..9` expands to eight values.

    Example:
        >>> split_values("{kind: top_k, ratio: 0.1},{kind: qsgd}", "codec"), split_values("1,4..6", "world_size")
        (['{kind: top_k, ratio: 0.1}', '{kind: qsgd}'], ['1', '4', '5', '6'])
    """
    check_num_runs({place: count_values(text, place)})
    return [str(value) for item in _split_at_commas(text, place) for value in _read_range(item, place)]


def _split_at_commas(text: str, place: str) -> list[str]:
    values: list[str] = []
    depth, quote, start = 0, "", 0
    for i, letter in enumerate(f"{text},"):
        if quote:
            quote = "" if letter == quote else quote
        elif letter in _QUOTES:
            quote = letter
        elif letter in _OPEN or letter in _CLOSE:
            depth += 1 if letter in _OPEN else -1
        elif letter == "," and depth == 0:
            values.append(text[start:i].strip())
            start = i + 1
    if quote or depth:
        raise ScenarioError(f"{place}: expected every quote and bracket to be closed; got {format_value(text)}")
    return values


def _read_range(value: str, place: str) -> range | list[str]:
    """Return the numbers of a range such as `2..9`, or any other value alone."""
    if not value:
        raise ScenarioError(f"{place}: expected values between commas; one is empty")
    ends = _RANGE.fullmatch(value)
    if ends is None:
        return [value]
    first, last = int(ends[1]), int(ends[2])
    if first > last:
        raise ScenarioError(f"{place}: expected a range from a smaller to a larger number; got {value}")
    return range(first, last + 1)
