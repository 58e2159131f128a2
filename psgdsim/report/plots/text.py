"""Names in plots: keys and metrics in words, and escaping."""

from __future__ import annotations

import re
from itertools import groupby
from typing import Final

from psgdsim.report.metrics import METRICS
from psgdsim.report.units import round_long_decimals
from psgdsim.strategies.catalogue.methods import METHODS

_WORDS: Final = {
    **METRICS, "world_size": "number of workers", "optimizer.learning_rate": "learning rate",
    "topology.bandwidth": "bandwidth", "topology.latency": "latency", "max_steps": "number of steps",
    "topology.bottleneck_bandwidth": "bottleneck bandwidth", "f1": "F1", "auc": "AUC",
}  # fmt: skip

_METHOD_TITLES: Final = {method.kind: method.title for method in METHODS if method.kind}
"""The published names of common strategies and codecs."""

_PART: Final = re.compile(r"\{kind: (\w+)(?:, ([^{}]*))?\}")


def keys_in_words(name: str) -> str:
    """Spell out the scenario keys and metric names in a text as plain words.

    Only the most common keys are shortened. The others keep their whole path, so that no two look alike.

    Example:
        >>> keys_in_words("topology.bandwidth"), keys_in_words("test_loss ≤ 2.5"), keys_in_words("world_size")
        ('bandwidth', 'test loss ≤ 2.5', 'number of workers')
        >>> keys_in_words("strategy.outer_optimizer.learning_rate"), keys_in_words("codec.kind")
        ('strategy outer optimizer learning rate', 'codec')
    """

    def words(key: re.Match[str]) -> str:
        return _WORDS.get(key[0]) or re.sub(r"[._]+", " ", key[0].removesuffix(".kind"))

    return re.sub(r"\b[^\W\d_]\w*(\.\w+)*", words, name)


def setting_in_words(name: str) -> str:
    """Return a setting's name with keys and parts in words; user-defined names are unchanged.

    Example:
        >>> setting_in_words("my_method, world_size=4")
        'my_method, number of workers = 4'
        >>> setting_in_words("error_feedback, codec: {kind: top_k, ratio: 0.01}")
        'top-k (ratio = 0.01) with error feedback'
        >>> setting_in_words("{kind: cast, dtype: bfloat16}")
        'bfloat16'
    """
    text = round_long_decimals(name)
    while _PART.search(text):  # the innermost parts first
        text = _PART.sub(_part_in_words, text)
    return _pairs_in_words(_simplify_codec_name(text))


def _part_in_words(part: re.Match[str]) -> str:
    kind, parameters = part.groups()
    whole = f"{kind}, {parameters}"
    if (short := _simplify_codec_name(whole)) != whole:
        return short
    if not parameters:
        return _METHOD_TITLES.get(kind, kind)
    return _pairs_in_words(whole).replace(", ", " (", 1) + ")"


def _simplify_codec_name(text: str) -> str:
    """Name error feedback after the wrapped codec, and a cast after the target type."""
    text = re.sub(r"\berror_feedback, codec: ([^,(]+(\(.*\))?)", r"\1 with error feedback", text)
    return re.sub(r"\bcast, dtype: ", "", text)


def _pairs_in_words(text: str) -> str:
    """Put the keys and the kinds of a list into words."""
    text = re.sub(r"(^|, )(\w+)=", lambda match: f"{match[1]}{keys_in_words(match[2])} = ", text)
    text = re.sub(r", ([a-z_\d]+): ", lambda match: f", {keys_in_words(match[1])} = ", text)
    return ", ".join(_METHOD_TITLES.get(item, item) for item in text.split(", "))


def link_in_words(name: str) -> str:
    """Return the name of a link with its direction in words.

    Example:
        >>> link_in_words("host4.up"), link_in_words("medium")
        ('host4 uplink', 'medium')
    """
    return re.sub(r"\.(up|down)$", r" \1link", name)


def collapse_ranges(name: str) -> str:
    """Return a name in which lists of three or more consecutive numbers are ranges.

    Example:
        >>> collapse_ranges("without 1, 2, 4, 5, 6")
        'without 1, 2, 4-6'
    """

    def shortened(match: re.Match[str]) -> str:
        pairs = groupby(enumerate(match[0].split(", ")), key=lambda pair: int(pair[1]) - pair[0])
        spans = [[number for _, number in group] for _, group in pairs]
        return ", ".join(f"{span[0]}-{span[-1]}" if span[2:] else ", ".join(span) for span in spans)

    return re.sub(r"(?<= )\d+(, \d+)+\b", shortened, name)


def setting_label(name: str) -> str:
    """Return the name of a setting in words, escaped for matplotlib."""
    return escape_label(setting_in_words(name))


def escape_label(name: str) -> str:
    r"""Escape a name for matplotlib, so that `$` starts no formula and a leading `_` hides no legend entry.

    Example:
        >>> print(escape_label("$x$"))
        \$x\$
    """
    text = name.replace("$", r"\$")
    return f"\u200b{text}" if text.startswith("_") else text
