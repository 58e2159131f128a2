"""The method, the workers and the network of a run, in words.

The texts use only the plain data of `scenario.yaml`, so the run's plugins and release do not matter.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from psgdsim.scenario.vocabulary import preset_titles
from psgdsim.scenario.yaml.writer import as_yaml
from psgdsim.strategies.base import strategies
from psgdsim.strategies.catalogue.methods import METHODS

Spec = Mapping[str, Any]

_SUMMARY_KEYS: Final = [key for method in METHODS for key in method.summary_keys]
"""The settings that are shown when set, in addition to a part's first setting."""

_LINK_FORMATS: Final = {
    "bandwidth": "{}",
    "uplink": "uplink {}",
    "latency": "latency {}",
    "bottleneck_bandwidth": "bottleneck {}",
}


def method_name(strategy: Spec, codec: Spec) -> str:
    """Return a strategy and a codec, each with its essential settings.

    Example:
        >>> method_name({"kind": "diloco", "period": 50, "nesterov": True}, {"kind": "identity"})
        'diloco (period: 50), no codec'
        >>> method_name({"kind": "fedavg", "client_fraction": 0.5, "proximal": 0.1}, {"kind": "identity"})
        'FedProx: fedavg (client_fraction: 0.5, proximal: 0.1), no codec'
        >>> method_name({"kind": "ssgd"}, {"kind": "ef21", "codec": {"kind": "top_k", "ratio": 0.01, "k": None}})
        'ssgd, codec ef21 of top_k (ratio: 0.01)'
    """
    coding = "no codec" if codec["kind"] == "identity" else f"codec {_part_name(codec)}"
    titles = " and ".join(preset_titles(strategies, strategy))
    prefix = f"{titles}: " if titles else ""
    return f"{prefix}{_part_name(strategy)}, {coding}"


def _part_name(spec: Spec) -> str:
    codecs = spec.get("codecs") or spec.get("codec")
    if inner := [codec for codec in (codecs if isinstance(codecs, list) else [codecs]) if isinstance(codec, Mapping)]:
        return f"{spec['kind']} of {' and '.join(map(_part_name, inner))}"
    spec = {**spec, **{name: spec[name].get("kind") for name in _SUMMARY_KEYS if isinstance(spec.get(name), Mapping)}}
    settings = ", ".join(f"{name}: {as_yaml(spec[name])}" for name in _essential_keys(spec))
    return f"{spec['kind']} ({settings})" if settings else str(spec["kind"])


def _essential_keys(spec: Spec) -> list[str]:
    """Return the names of a part's essential settings. Factories begin with the one that matters most."""
    first = [name for name in spec if name not in ("kind", "accumulation")][:1]
    names = [name for name in dict.fromkeys([*first, *_SUMMARY_KEYS]) if isinstance(spec.get(name), str | int | float)]
    idle = {
        "ratio": "k" in names,  # `k` replaces the ratio
        "proximal": not spec.get("proximal"),
        "pieces": spec.get("pieces") == 1,
    }
    return [name for name in names if not idle.get(name)]


def network_name(topology: Spec) -> str:
    """Return a topology with the speed of its links.

    Example:
        >>> network_name({"kind": "star", "bandwidth": "1 Gbit/s", "latency": "1 ms", "multicast": "native"})
        'star, 1 Gbit/s, latency 1 ms'
    """
    values = {name: topology[name] or "unlimited bandwidth" for name in _LINK_FORMATS if name in topology}
    values["uplink"] = topology.get("uplink")  # null means the bandwidth, not "no limit"
    links = [_LINK_FORMATS[name].format(value) for name, value in values.items() if isinstance(value, str)]
    return ", ".join([topology["kind"], *links])
