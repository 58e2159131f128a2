"""The colour, marker and line style of a method, the same in every plot and in the report.

The first eight colours are colour-blind safe (Okabe and Ito, "Color Universal Design", 2008).
"""

from __future__ import annotations

import re
import zlib
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from psgdsim.report.compare.differences import swept_settings
from psgdsim.report.compare.groups import LabelledRun, SeedGroup, group_runs, ungroup_runs
from psgdsim.report.compare.ranking import LEARNING_RATE_KEY
from psgdsim.report.plots.legends import is_unnamed
from psgdsim.runs.sweeps.table import RECORD_FILE
from psgdsim.scenario.schema import CONDITION_KEYS
from psgdsim.scenario.stored import scenario_data
from psgdsim.scenario.sweep import is_label
from psgdsim.strategies.catalogue.methods import METHODS

if TYPE_CHECKING:
    from psgdsim.runs.results import StoredRun

Style = dict[str, Any]
"""Keywords of matplotlib's `plot`."""

_Curve = tuple[str, str]
"""The text that names a curve's method, and the curve's label."""

COLOURS: Final = ("#0072B2", "#D55E00", "#009E73", "#CC79A7", "#E69F00", "#56B4E9", "#000000", "#808080")
MARKERS: Final = ("o", "s", "^", "D", "v", "P", "X", "*")
STYLES: Final = ("-", "--", "-.", ":")

_PALETTE: Final = (
    *COLOURS, "#332288", "#999933", "#882255", "#8C510A", "#9933FF", "#66CC00", "#E6194B", "#00B5B8", "#F032E6",
    "#1B5E20",
)  # fmt: skip

_FIXED_COLOURS: Final = {method.title: method.colour for method in METHODS if method.colour}

_SETTING_SLOTS: Final = range(6)
"""The palette slots for curves that name no method, such as learning rates: the brightest colours."""

_UNKNOWN_METHOD_SLOTS: Final = (9, 10, 11, 12, 13, 14, 16)
"""The palette slots for unknown methods: not grey, blue, or the colours of the five most common methods."""

_SHADES: Final = (0, -0.5, 0.45, -0.8, 0.25)
"""The share of white (positive) or black (negative) in the colours of one method's variants."""


def method_styles(names: Iterable[str], results: Iterable[StoredRun] = ()) -> dict[str, Style]:
    """Return the style of each curve of a figure, chosen by method and not by position.

    A common method has a fixed colour, however the name is spelled. Variants of a method, such as `top-k` and `top-k 1
    %`, differ in marker and line; in a figure without other methods, also in shade. Any other name gets a colour that
    is free in all figures of the same sweep.

    Args:
        names: the labels of all curves.
        results: a run of each curve. The name that a sweep gave the run determines the method, whatever the label says.

    Example:
        >>> method_styles(["DiLoCo", "all-reduce"])["DiLoCo"] == method_styles(["diloco, period 8"])["diloco, period 8"]
        True
    """
    titles, absent = _method_titles([*dict.fromkeys(names)], [result.folder for result in results])
    curves = [*((title, name) for name, title in titles.items()), *((title, title) for title in absent)]
    styles = _assign_styles(sorted(curves, key=lambda curve: [(len(text), text) for text in curve]))
    return {name: styles[title, name] for name, title in titles.items()}


def _method_titles(names: Sequence[str], folders: Sequence[Path]) -> tuple[dict[str, str], set[str]]:
    """Return the title of each curve's method, and the names that only other runs of the same sweeps have."""
    named = [_swept_name(folder) for folder in folders]
    if named and all(named) and len({*named}) >= min(2, len(names)):
        sweeps = {folder.resolve().parent for folder in folders}
        all_names = {_swept_name(record.parent) for sweep in sweeps for record in sweep.glob(f"*/{RECORD_FILE}")} - {""}
        has_room = len({*map(_method_from_label, all_names)}) <= len(_PALETTE)
        return dict(zip(names, named, strict=True)), all_names - {*named} if has_room else set()
    if is_unnamed(names) and folders:
        return {names[0]: _default_title(folders[0])}, set()
    return {name: name for name in names}, set()


def _assign_styles(curves: Sequence[_Curve]) -> dict[_Curve, Style]:
    """Return the styles of curves; the first of each method is drawn like the method itself."""
    methods = {curve: _method_from_label(curve[0]) for curve in curves}
    is_single = len({*methods.values()}) == 1
    if is_single and _FIXED_COLOURS.keys().isdisjoint(methods.values()):  # each variant then gets its own colour
        methods = {curve: curve[1] for curve in curves} if len(curves) > 1 else methods
    places, styles, seen = _assign_palette_slots({*methods.values()}), {}, Counter[str]()
    firsts = {method: curve_style(places[method]) for method in methods.values()}
    for curve, method in methods.items():
        others = {_shape(style) for other, style in firsts.items() if other != method}
        if seen[method] and _shape(curve_style(places[method], seen[method])) in others:
            seen[method] += 1
        style = styles[curve] = curve_style(places[method], seen[method])
        if is_single:
            style["color"] = _shade_colour(style["color"], _SHADES[seen[method] % len(_SHADES)])
        seen[method] += 1
    return styles


def _shape(style: Style) -> tuple[str, str]:
    """Return what tells curves apart without colours."""
    return style["marker"], style["linestyle"]


def group_styles(seed_groups: Sequence[SeedGroup], among: Sequence[LabelledRun] = ()) -> dict[str, Style]:
    """Return the style of each seed group, by group name.

    Colour and marker belong to the method, and so are the same in all plots of the runs `among` (default: the given
    settings). Curves of one method, on other machines or at other learning rates, differ in line and fill.
    """
    methods = _group_by_method(among or ungroup_runs(seed_groups))
    keys = {key for method in methods for key in method.settings}
    if among and keys.isdisjoint(key for group in seed_groups for key in group.settings):  # the curves are no methods
        return group_styles(seed_groups)
    firsts = {method.name: method.runs[0] for method in methods}
    base_styles, styles, seen = method_styles(firsts, firsts.values()), {}, Counter[str]()
    owners = {run.folder: method.name for method in methods for run in method.runs}
    for group in sorted(seed_groups, key=lambda group: group.name):
        method = min(owners[run.folder] for run in group.runs)
        styles[group.name] = _variant_style(base_styles[method], seen[method])
        seen[method] += 1
    return {group.name: styles[group.name] for group in seed_groups}


def _group_by_method(runs: Sequence[LabelledRun]) -> list[SeedGroup]:
    """Group runs by method; if there is a single method, by learning rate or else by hardware."""
    machines = [key for run in runs for key in run.settings if key.partition(".")[0] in CONDITION_KEYS]
    choices = (group_runs(runs, *omitted) for omitted in ({*machines, LEARNING_RATE_KEY}, {*machines}))
    return next((choice for choice in choices if len(choice) > 1), group_runs(runs))


def _variant_style(style: Style, num: int) -> Style:
    """Return the style of curve `num` of a method. The marker changes only from the ninth curve on."""
    line = STYLES[(STYLES.index(style["linestyle"]) + num) % len(STYLES)]
    marker = MARKERS[(MARKERS.index(style["marker"]) + num // (2 * len(STYLES))) % len(MARKERS)]
    return style | {"linestyle": line, "marker": marker, "fillstyle": "none" if num // len(STYLES) % 2 else "full"}


def _method_from_label(name: str) -> str:
    """Return the common method that a label mentions, or else the label's first part without a key."""
    words = re.sub(r"[\W_]+", " ", re.sub(r"\w+(=|: )", "", name)).lower().strip()
    common = [method for method, colour in _FIXED_COLOURS.items() if re.search(rf"\b({colour.spellings})\b", words)]
    if common:
        return max(common, key=lambda method: _FIXED_COLOURS[method].priority)
    parts = (part for part in name.split(", ") if not _is_setting(part))
    return next(parts, name)


def _is_setting(text: str) -> bool:
    return "=" in text or ": " in text


def _swept_name(folder: Path) -> str:
    return next((value for key, value in (swept_settings(folder) or {}).items() if is_label(key)), "")


def _default_title(folder: Path) -> str:
    """Return the kinds of a run's strategy and codec, for a curve that has no label."""
    data = scenario_data(folder)
    return " ".join([*_method_words(data.get("strategy")), *_method_words(data.get("codec"))]) or "all-reduce"


def _method_words(part: Any) -> list[str]:
    """Return the words of a part that name a method: the kind, `async`, and the kinds of wrapped codecs."""
    if not isinstance(part, dict) or part.get("kind") in (None, "identity"):
        return []
    words = [part["kind"]]
    if part.get("sync") == "async":
        words.append("async")
    return words + _method_words(part.get("codec"))


def _assign_palette_slots(methods: Collection[str]) -> dict[str, int]:
    """Give each method its preferred palette slot, or else the first free slot."""
    owners: dict[int, str] = {}
    for method in sorted(methods, key=lambda method: (method not in _FIXED_COLOURS, len(method), method)):
        owners.setdefault(_preferred_slot(method), method)
    rest = sorted({*methods} - {*owners.values()})
    first = _SETTING_SLOTS if all(map(_is_setting, rest)) else _UNKNOWN_METHOD_SLOTS
    order = dict.fromkeys([*first, *reversed(range(len(_PALETTE))), *range(len(methods))])
    free = (place for place in order if place not in owners)
    return {method: place for place, method in owners.items()} | dict(zip(rest, free, strict=False))


def _preferred_slot(method: str) -> int:
    if method in _FIXED_COLOURS:
        return _FIXED_COLOURS[method].place
    choices = _SETTING_SLOTS if _is_setting(method) else _UNKNOWN_METHOD_SLOTS
    return choices[zlib.crc32(re.sub(r"[\W_]", "", method.lower()).encode()) % len(choices)]


def _shade_colour(colour: str, share: float) -> str:
    end = 255 if share > 0 else 0
    return "#" + "".join(f"{round(level + abs(share) * (end - level)):02X}" for level in bytes.fromhex(colour[1:]))


def curve_style(place: int, variant: int = 0) -> Style:
    """Return the style of a curve by its place in the palette; variants differ in marker and line."""
    turn, index = divmod(place, len(_PALETTE))
    shift = index + index // len(MARKERS) % 2 + turn + variant  # so that similar colours do not share a marker
    return {
        "color": _PALETTE[index],
        "marker": MARKERS[shift % len(MARKERS)],
        "linestyle": STYLES[(shift + variant // len(MARKERS)) % len(STYLES)],
        "markersize": 5,
        "linewidth": 1.8,
    }
