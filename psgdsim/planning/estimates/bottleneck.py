"""Name the limit of a method's step, by simulating the step without each limit in turn."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from psgdsim.planning.estimates.bandwidth import TARGET_UTILISATION, UNLIMITED, at_bandwidth, is_by_site, link_settings
from psgdsim.planning.estimates.timer import MethodTimer
from psgdsim.report.fidelity.job import unknowns
from psgdsim.report.fidelity.job.unknowns import FitParameter
from psgdsim.scenario import Scenario
from psgdsim.scenario.experiment import Experiment

TCP_WINDOW: Final = "TCP window"
LATENCY: Final = "latency"

MIN_GAIN: Final = 0.25
"""The share of the lost time that lifting a limit must save, for the limit to be named alone."""


def find_bottleneck(timer: MethodTimer) -> str:
    """Return `compute` at a utilisation of 90 %, and otherwise the limit whose removal saves the most time."""
    step = timer.step()
    if step.utilisation >= TARGET_UTILISATION:
        return "compute"
    lost = step.seconds - step.computing
    limits = dict(_limits(timer.experiment))
    gains = _waiting_times(timer)
    for name, overrides in limits.items():
        if max(gains.values()) >= lost - sum(gains.values()):  # no other limit can save more
            break
        gains[name] = step.seconds - timer.step(*overrides).seconds
        if name == LATENCY:  # without latency, no window limits either
            gains[name] -= gains.get(TCP_WINDOW, 0.0)
    first = max(gains, key=gains.__getitem__)
    if gains[first] >= MIN_GAIN * lost or first not in limits:
        return first if gains[first] else "several limits"
    return _with_second_limit(timer, first, limits, goal=step.seconds - MIN_GAIN * lost)


def _with_second_limit(timer: MethodTimer, first: str, limits: Mapping[str, Sequence[str]], goal: float) -> str:
    """Name a limit together with the one that binds as soon as it is lifted."""
    others = (name for name in limits if name != first)
    second = next((name for name in others if timer.step(*limits[first], *limits[name]).seconds <= goal), None)
    return ", ".join(name for name in limits if name in (first, second))


def _waiting_times(timer: MethodTimer) -> dict[str, float]:
    """Return the mean time per step in which a GPU waits for slower ones [s]."""
    step = timer.step()
    paces = [1 / speed for speed in timer.speeds]
    return {
        "slower GPUs": step.computing * (max(paces) * len(paces) / sum(paces) - 1),
        "stragglers": step.seconds - timer.steady_step().seconds,
    }


def _limits(experiment: Experiment) -> Iterator[tuple[str, Sequence[str]]]:
    """Yield the name of each limit and the overrides that lift it, the likeliest first."""
    resolved = experiment.scenario
    links = [*link_settings(resolved), *filter(None, [unknowns.loopback(resolved)])]
    lifted = [(_link_name(resolved, link), at_bandwidth(link, UNLIMITED)) for link in links]
    yield from lifted[:1]
    if resolved.network.tcp_model is not None:
        yield TCP_WINDOW, ["network.tcp=none"]
    if latencies := unknowns.latency_keys(resolved):
        yield LATENCY, [f"{key}=0 s" for key in latencies]
    if experiment.has_codec_device or experiment.codec_rate is not None:
        yield "codec", [f"codec_rate={UNLIMITED} B/s"]
    yield from lifted[1:]


def _link_name(resolved: Scenario, link: FitParameter) -> str:
    section, setting, *place = next(iter(link.keys)).split(".")
    if section == "hosts":
        return "GPU link"
    if resolved.topology.kind == "wan" and setting == "bandwidth":
        return f"link of site {int(place[0]) + 1}" if is_by_site(link) else "site link"
    return "machine link" if resolved.topology.kind in ("wan", "star") else f"topology.{setting}"
