"""The variants of the methods that a plan tries, and the settings that the plan tunes."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import ScenarioError, format_value
from psgdsim.report.compare.ranking import LEARNING_RATE_KEY
from psgdsim.report.units import parse_magnitude
from psgdsim.scenario.reading.keys import value_at
from psgdsim.scenario.sweep import Setting, combinations, distinguishing_keys, is_label
from psgdsim.scenario.sweep_section import Sweep


class TunedParameter(NamedTuple):
    """A setting of a strategy that is tuned like the learning rate; without a ladder, in factors of about 3.

    A parameter with `is_local` changes the workers' local steps, so the learning rate is tuned again afterwards.
    """

    key: str
    label: str
    ladder: tuple[float, ...] = ()
    is_local: bool = False

    def neighbours(self, value: float) -> list[float]:
        """Return the next smaller and the next larger value, as far as there are any."""
        if not self.ladder:
            return [neighbour_rate(value, -1), neighbour_rate(value, 1)]
        return [rung for rung in self.ladder if rung < value][-1:] + [rung for rung in self.ladder if rung > value][:1]


KNOBS: Final = (
    TunedParameter("strategy.outer_momentum", "outer momentum", (0.0, 0.5, 0.9)),
    TunedParameter("strategy.outer_learning_rate", "outer rate", (0.2, 0.4, 0.7, 1.0, 1.5)),
    TunedParameter("strategy.server_optimizer.learning_rate", "server rate"),
    TunedParameter("strategy.proximal", "proximal", (0.001, 0.01, 0.1, 1.0), is_local=True),
)


@dataclass(frozen=True)
class MethodVariant:
    """A method with all settings fixed, except the tuned settings.

    Attributes:
        method: the method's name.
        detail: the difference from the method's other variants, such as `period 16`.
        setting: the variant's overrides of the scenario.
        rates: the learning rates to start with; empty for three around the scenario's learning rate.
        is_reserve: whether the variant is tried only if a neighbouring variant is a finalist.
        fixed: the keys of `KNOBS` that the user has chosen.
        has_default_algorithm: whether the variant's `algorithm` is the shortlist's default, which a faster algorithm
            may replace.
        replicas: for an island per site, the island size at each value of the axis.
    """

    method: str
    detail: str = ""
    setting: Setting = field(default_factory=dict, compare=False)
    rates: tuple[float, ...] = field(default=(), compare=False)
    is_reserve: bool = field(default=False, compare=False)
    fixed: frozenset[str] = field(default=frozenset(), compare=False)
    has_default_algorithm: bool = field(default=False, compare=False)
    replicas: tuple[int, ...] = field(default=(), compare=False)

    @property
    def name(self) -> str:
        """The method's name, followed by `detail`."""
        return ", ".join(filter(None, [self.method, self.detail]))

    def setting_at(self, index: int) -> Setting:
        """Return the variant's overrides at one axis value."""
        return {**self.setting, "strategy.replicas": str(self.replicas[index])} if self.replicas else self.setting

    def knobs(self, document: Any) -> tuple[tuple[TunedParameter, float], ...]:
        """Return the settings to tune besides the learning rate, with their values in the variant's scenario."""
        if value_at(("strategy", "outer_optimizer"), document):  # it replaces the outer rate and momentum
            return ()
        values = (
            (knob, value_at(tuple(knob.key.split(".")), document)) for knob in KNOBS if knob.key not in self.fixed
        )
        return tuple((knob, value) for knob, value in values if value or value in knob.ladder)


def sweep_variants(section: Sweep, over: str, baseline: MethodVariant) -> list[MethodVariant]:
    """Return the baseline and a variant per sweep setting; labels, or else kinds, name the methods.

    A setting with the baseline's name replaces the baseline.
    """
    rates: dict[tuple[tuple[str, str], ...], list[float]] = {}
    for setting in combinations(section, {}):
        rest = tuple((key, value) for key, value in setting.items() if key not in (LEARNING_RATE_KEY, over, "seed"))
        rates.setdefault(rest, []).extend(
            [_parse_rate(setting[LEARNING_RATE_KEY])] if LEARNING_RATE_KEY in setting else []
        )
    settings = list(map(dict, rates))
    details = [key for key in distinguishing_keys(settings) if not is_label(key) and not key.endswith(".kind")]
    variants = {baseline.name: baseline}
    for setting, swept_rates in zip(settings, rates.values(), strict=True):
        changes = {key: value for key, value in setting.items() if not is_label(key)}
        names = [value for key, value in setting.items() if is_label(key)]
        names += [value for key, value in setting.items() if key.endswith(".kind") and not names]
        parts = [f"{key.rpartition('.')[2]} {setting[key]}" for key in details if key in setting]
        method, detail = (" ".join(names), ", ".join(parts)) if names else (", ".join(parts) or "as written", "")
        variant = MethodVariant(method, detail, changes, tuple(sorted({*swept_rates})), fixed=_named_knobs(changes))
        variants[variant.name] = variant
    return list(variants.values())


def _named_knobs(changes: Setting) -> frozenset[str]:
    text = " ".join([*changes, *changes.values()])
    return frozenset(knob.key for knob in KNOBS if knob.key.split(".")[1] in text)


def _parse_rate(text: str) -> float:
    if not 0 < (rate := parse_magnitude(text)) < math.inf:
        raise ScenarioError(f"sweep: {LEARNING_RATE_KEY}: expected a positive number; got {format_value(text)}")
    return rate


def merge_settings(*settings: Setting) -> dict[str, str]:
    """Merge several sets of scenario overrides; a later key also replaces earlier keys nested under it.

    Example:
        >>> merge_settings({"codec.ratio": "0.1", "seed": "1"}, {"codec": "{kind: sign}"})
        {'seed': '1', 'codec': '{kind: sign}'}
    """
    result: dict[str, str] = {}
    for setting in settings:
        within = tuple(f"{key}." for key in setting)
        result = {key: value for key, value in result.items() if not key.startswith(within)} | dict(setting)
    return result


def neighbour_rate(rate: float, direction: int) -> float:
    """Return the next smaller (-1) or larger (1) learning rate: about a factor of 3, and exactly 10 in two steps.

    Example:
        >>> neighbour_rate(0.01, 1), neighbour_rate(0.03, 1), neighbour_rate(0.005, -1), neighbour_rate(0.0015, -1)
        (0.03, 0.1, 0.002, 0.0005)
    """
    exact = rate * math.sqrt(10) ** direction
    return float(f"{exact * 1.01:.1g}") if f"{exact:e}"[0] != "9" else float(f"{exact * 1.1:.1g}")
