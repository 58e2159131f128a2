"""Turn the arguments of `sweep` into axes: the values of each key as YAML, as the command line gives them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from psgdsim.base.errors import ScenarioError, format_value
from psgdsim.scenario.reading.overrides import Overrides, to_assignments
from psgdsim.scenario.sweep import NAME, check_num_runs, count_values, is_named_list, read_assignments, yaml_values
from psgdsim.scenario.yaml.writer import as_yaml, to_builtin_types

Grid = Mapping[str, str | Sequence[Any]]
Settings = Grid | Sequence[Mapping[str, Any]]


def parse_axes(settings: Settings | None, overrides: Overrides, grid: Grid | None = None) -> dict[str, list[str]]:
    """Return the values of each key. An override is an axis with one value, and so are all named settings together.

    Example:
        >>> parse_axes({"method": [{"name": "mine"}], "lr": [0.1, 1]}, ())
        {'sweep.settings': ['{method: [{name: mine}]}'], 'lr': ['0.1', '1']}
    """
    swept = _merge_grids(settings, grid)
    check_num_runs({key: count_values(values, key) for key, values in swept.items() if isinstance(values, Sequence)})
    lists = {key: values for key, values in swept.items() if is_named_list(key, values)}
    axes = {key: yaml_values(values, key) for key, values in swept.items() if key not in lists}
    check_num_runs({key: len(values) for key, values in axes.items()})  # with arrays and iterators
    if empty := [key for key, values in axes.items() if not values]:
        raise ScenarioError(f"{empty[0]}: expected at least one value; got none")
    if lists:
        section = lists[NAME] if lists.keys() == {NAME} else lists
        axes = {"sweep.settings": [as_yaml(to_builtin_types(section))]} | axes
    fixed = read_assignments(to_assignments(overrides), "overrides")
    return {key: [value] for key, value in fixed.items()} | axes


def _merge_grids(settings: Settings | None, grid: Grid | None) -> dict[str, Any]:
    """Return both arguments as one mapping, in which a plain list of settings has the key `name`."""
    if isinstance(settings, list | tuple) and all(isinstance(setting, Mapping) for setting in settings):
        settings = {NAME: settings} if settings else {}
    merged: dict[str, Any] = {}
    for argument, value in (("settings", settings), ("grid", grid)):
        if not isinstance(value, Mapping | None):
            example = '{"world_size": [2, 4]}' + (', or [{"name": "a", "lr": 0.1}]' if argument == "settings" else "")
            raise ScenarioError(f"{argument}: expected a mapping such as {example}; got {format_value(value)}")
        if common := sorted(merged.keys() & (value or {}).keys()):
            raise ScenarioError(f"grid: expected other keys than those of settings; got {common[0]!r} in both")
        merged |= value or {}
    return merged
