"""The quantities of a scenario that can be fitted, each expressed as overrides."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from psgdsim.base.units import BANDWIDTH, TIME, Dimension
from psgdsim.scenario import Scenario

COMPUTE_TIME: Final = "compute time"
NETWORK_BANDWIDTH: Final = "bandwidth"

MAX_BANDWIDTH: Final = 1e13
"""The largest bandwidth that a fit may give [bit/s]."""

MIN_BANDWIDTH: Final = 1e3
"""A link that limits no step at this bandwidth counts as unused [bit/s]."""


@dataclass(frozen=True, eq=False)
class FitParameter:
    """A quantity to fit: a time [s], or seconds per bit for a bandwidth, so that step time grows linearly.

    Attributes:
        name: the name in messages.
        start: the scenario's value.
        small: the order of the smallest values that matter.
        keys: the scenario keys to set, each with its ratio to the first key.
        dimension: the physical dimension of the keys.
    """

    name: str
    start: float
    small: float
    keys: Mapping[str, float]
    dimension: Dimension = TIME

    @property
    def lower_bound(self) -> float:
        """The lower bound of the value."""
        return 1 / MAX_BANDWIDTH if self.dimension is BANDWIDTH else self.small * 1e-6

    def is_at_bound(self, value: float) -> bool:
        """Whether a value is at the lower bound."""
        return value <= 1.001 * self.lower_bound

    def text(self, value: float, ratio: float = 1.0, digits: int = 4) -> str:
        """Format a value for a scenario file."""
        quantity = ratio / value if self.dimension is BANDWIDTH else ratio * value
        return self.dimension.format(float(f"{quantity:.{digits}g}"))

    def overrides(self, value: float, digits: int = 4) -> list[str]:
        """Return the overrides that set the value."""
        return [f"{key}={self.text(value, ratio, digits)}" for key, ratio in self.keys.items()]


def compute_time(resolved: Scenario, shortest: float) -> FitParameter:
    """Return the time of a batch; all times of a random model are scaled alike, which preserves stragglers."""
    times = dict(_find_quantities(_section_data(resolved, "compute") | {"device": None}, "compute", TIME))
    first = next(iter(times.values()), 0.0)
    keys = {key: time / first for key, time in times.items()} if first else {"compute.time": 1.0}
    return FitParameter(COMPUTE_TIME, first, shortest / 100, keys)


def bandwidth(resolved: Scenario) -> FitParameter | None:
    """Return the network's bandwidth, if the scenario states it; several bandwidths keep their ratios."""
    topology = _section_data(resolved, "topology")
    stated = _find_quantities(topology, "topology", BANDWIDTH)
    rates = {key: rate for key, rate in stated if _is_link_rate(key)}
    if not rates and topology.get("bandwidth", ()) is not None:
        return None
    rates = dict(sorted(rates.items(), key=lambda item: item[1])) or {"topology.bandwidth": MAX_BANDWIDTH}
    return _bandwidth_unknown(NETWORK_BANDWIDTH, rates)


def _is_link_rate(key: str) -> bool:
    return key == "topology.uplink" or any(part.endswith("bandwidth") for part in key.split("."))


def loopback(resolved: Scenario) -> FitParameter | None:
    """Return the bandwidth between the ranks of a host, if a host has several."""
    rates = {"hosts.loopback.bandwidth": min(resolved.hosts.link_within.capacity, MAX_BANDWIDTH)}
    return _bandwidth_unknown("bandwidth within a host", rates) if resolved.hosts.ranks_per_host > 1 else None


def latency_keys(resolved: Scenario) -> list[str]:
    """Return the keys of all latencies that the topology and the hosts state."""
    sections = (_find_quantities(_section_data(resolved, name), name, TIME) for name in ("topology", "hosts"))
    return [key for section in sections for key, _ in section if "latency" in key]


def fixed_times(resolved: Scenario, shortest: float) -> Iterator[FitParameter]:
    """Yield the per-round times that do not depend on the bytes sent."""
    if "round_time" in (strategy := resolved.strategy.parameters):
        yield FitParameter(
            "fixed time per round", strategy["round_time"] or 0.0, shortest / 100, {"strategy.round_time": 1}
        )
    if isinstance(latency := resolved.topology.parameters.get("latency"), float):
        yield FitParameter("latency", latency, shortest / 1000, {"topology.latency": 1})


def _bandwidth_unknown(name: str, rates: Mapping[str, float]) -> FitParameter:
    first = next(iter(rates.values()))
    return FitParameter(name, 1 / first, 1e-11, {key: rate / first for key, rate in rates.items()}, BANDWIDTH)


def _section_data(resolved: Scenario, key: str) -> dict[str, Any]:
    return dict(resolved.model_dump(mode="json", include={key})[key])


def _find_quantities(data: Any, key: str, dimension: Dimension) -> Iterator[tuple[str, float]]:
    """Yield the keys and values of the positive quantities of one dimension."""
    if isinstance(data, dict | list):
        for name, child in data.items() if isinstance(data, dict) else enumerate(data):
            yield from _find_quantities(child, f"{key}.{name}", dimension)
    else:
        with contextlib.suppress(ValueError):
            if value := dimension.parse(data):
                yield key, value
