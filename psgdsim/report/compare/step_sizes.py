"""At one learning rate, a strategy that makes more updates from the same samples moves further."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import PsgdsimError
from psgdsim.report.compare.groups import SIZE, Group
from psgdsim.report.compare.ranking import RATE, Ranking, some_settings
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.spec import read_spec
from psgdsim.scenario.stored import scenario_data

_ALIKE: Final = 1.5
"""Factors up to this one, such as those of a few backup workers, are finer than a grid of learning rates."""


class _Setting(NamedTuple):
    """A row of a ranking; `rate` is None if the scenario has no learning rate."""

    name: str
    scenario: Mapping[str, Any]
    rate: float | None
    num_updates: float

    @classmethod
    def of(cls, group: Group) -> _Setting:
        summary, scenario = group.runs[0].summary, scenario_data(group.runs[0].folder)
        num_updates = summary.get("updates_per_step") or declared_updates(scenario)
        return cls(group.name, scenario, (scenario.get("optimizer") or {}).get("learning_rate"), num_updates)

    @property
    def method(self) -> str:
        """The settings for which a learning rate is tuned."""
        return repr([self.scenario.get(key) for key in ("strategy", SIZE)])

    @property
    def conditions(self) -> str:
        """The settings that make a comparison of strategies look fair if they are equal."""
        strategy = self.scenario.get("strategy") or {}
        common = [self.scenario.get(key) for key in ("optimizer", SIZE, "batch_size", "global_batch_size")]
        return repr([*common, strategy.get("client_fraction", 1.0), strategy.get("server_optimizer")])


def declared_updates(scenario: Mapping[str, Any]) -> float:
    """Return `Steps.num_updates` of a stored scenario, for a summary that lacks it; 1 for a user's strategy."""
    # Inner parts, such as codecs, do not change the number, and may need a plugin.
    spec = {key: value for key, value in (scenario.get("strategy") or {}).items() if not isinstance(value, Mapping)}
    part = FAMILIES["strategies"].get(spec.get("kind", ""))
    if part is not None and part.is_built_in:
        with suppress(PsgdsimError, ValueError):
            return float(read_spec(FAMILIES["strategies"], spec).build().steps.num_updates(scenario[SIZE]))
    return 1.0


def step_size_warnings(ranking: Ranking, parts: Sequence[Sequence[Group]]) -> Iterator[str]:
    """Yield a warning if a part of a ranking has strategies that move by different amounts at one learning rate."""
    if ranking.metric is None or ranking.reading.plan is not None:  # a plan tunes each method
        return
    settings = {group.runs[0].folder: _Setting.of(group) for group in ranking.ranked}
    rates = defaultdict[str, set[float | None]](set)
    for setting in settings.values():
        rates[setting.method].add(setting.rate)
    advice = [
        f"{setting.rate / factor:.3g} for {setting.name} ({factor:.3g} times as far)"
        for part in parts
        for setting, factor in _factors([settings[group.runs[0].folder] for group in part])
        if factor > _ALIKE and setting.rate and len(rates[setting.method]) == 1
    ]
    if advice:
        yield (
            "at one learning rate, strategies with more updates move further per sample; "
            f"tune {RATE} for each, or set it to {some_settings(advice)}"
        )


def _factors(settings: Sequence[_Setting]) -> list[tuple[_Setting, float]]:
    """Return each setting with its number of updates, relative to the fewest under the same conditions."""
    descending = sorted(settings, key=lambda setting: -setting.num_updates)
    fewest = {setting.conditions: setting.num_updates for setting in descending}
    return [(setting, setting.num_updates / fewest[setting.conditions]) for setting in descending]
