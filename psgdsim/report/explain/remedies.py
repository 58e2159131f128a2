"""Advice that fits a scenario: new settings that the strategy, the codec and the network accept.

The remedies follow from the strategy's declarations and parameters. Each remedy is checked by validating the changed
scenario.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from itertools import islice
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.units import time_text
from psgdsim.report.explain.attribution import NetworkAttribution
from psgdsim.report.explain.causes import (
    AVOID_DELAYS,
    COMPUTE_LESS,
    RECOVER_SOONER,
    RELIEVE_TCP,
    SEND_LESS,
    SEND_LESS_OFTEN,
    SKIP_STRAGGLERS,
    VOTE_LESS_OFTEN,
    advice_text,
)
from psgdsim.scenario import Scenario, from_dict
from psgdsim.scenario.building.device_memory import shard_group_size
from psgdsim.scenario.disturbances.faults import DisconnectEffect, SuspendEffect
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.spec import read_spec
from psgdsim.scenario.warnings.rules import kind_needing_matrices
from psgdsim.strategies.base import Strategy

_RELEVANT_KEYS: Final = (
    "world_size", "batch_size", "global_batch_size", "strategy", "codec", "optimizer", "topology", "hosts", "network",
    "timed_as", "checkpoint", "real",
)  # fmt: skip
"""The keys that decide whether a remedy is accepted."""

_PLACEHOLDERS: Final = {
    "name": "advice",
    "model": {"kind": "softmax_regression"},
    "data": {"kind": "digits"},
    "max_steps": 1,
}
"""Stand-ins for the other required keys, whose own values may need plugins, libraries or files."""

_STAND_INS: Final = {
    "codec": ("codecs", {"kind": "identity"}),
    "optimizer": ("optimizers", {"kind": "sgd", "learning_rate": 0.1}),
    "topology": ("topologies", {"kind": "star", "bandwidth": "1 Gbit/s", "latency": "1 ms"}),
}
"""The family and the fallback part for each key whose part may be unavailable here."""

_MODEL_CODECS: Final = ("{kind: cast}",)
_UPDATE_CODECS: Final = ("{kind: qsgd}", "{kind: error_feedback, codec: {kind: power_sgd}}", *_MODEL_CODECS)
"""The codecs to recommend, of which the first that fits is named; parameters tolerate only small errors."""

_SINGLE_CONNECTIONS: Final = ("auto", "warm", "linux", "gloo")
"""The presets of TCP that carry each message on one connection."""

_ACCUMULATION: Final = "more local steps or accumulation (no_sync in DDP)"
_SCRIPT_REMEDIES: Final = {
    SEND_LESS: ("16-bit or compressed gradients (register_comm_hook in DDP)", _ACCUMULATION, "faster links"),
    SEND_LESS_OFTEN: ("fewer and larger collectives (bucket_cap_mb in DDP)", _ACCUMULATION, "links with less latency"),
}
"""The remedies available to a script's author; the scenario cannot change a script's method."""


class ScenarioRemedy(NamedTuple):
    """A suggestion in words, and the corresponding overrides, such as `strategy.period=16`."""

    text: str
    changes: tuple[str, ...]

    def __str__(self) -> str:
        return f"{self.text} ({', '.join(self.changes)})"


def _make_remedy(text: str, *changes: str) -> ScenarioRemedy:
    return ScenarioRemedy(text, changes)


@dataclass(eq=False)
class RemedyAdvisor:
    """Gives advice for one scenario, or generic advice if the strategy's plugin has not been imported.

    Args:
        data: the scenario as plain data.
        network: the scenario's network; None if unused by the run.
        step_seconds: the mean step time [s].
        detect_seconds: in a real run without emulation, the longest time that a loss took to show [s].
        redundancy: the mean number of workers that compute each sample.
    """

    data: Mapping[str, Any]
    network: NetworkAttribution | None
    step_seconds: float
    detect_seconds: float = 0.0
    redundancy: float = 1.0
    _advice_by_goal: dict[str, str] = field(default_factory=dict, init=False)

    def advice(self, goal: str) -> str:
        """Return a sentence on how to reach one of the goals in `causes`."""
        if self.data.get("script"):
            return advice_text(goal, _SCRIPT_REMEDIES.get(goal, ()))
        if goal not in self._advice_by_goal:
            remedies = (
                _REMEDIES[goal](self._advice_context) if goal in _REMEDIES and self._advice_context is not None else ()
            )
            self._advice_by_goal[goal] = advice_text(goal, list(map(str, remedies)))
        return self._advice_by_goal[goal]

    @cached_property
    def _advice_context(self) -> _AdviceContext | None:
        with suppress(PsgdsimError):
            return _AdviceContext(self)
        return None


class _AdviceContext:
    """The part of a scenario that advice depends on; raises `ScenarioError` for an unknown strategy."""

    def __init__(self, run: RemedyAdvisor) -> None:
        self.run = run
        data, network = run.data, run.network
        missing = [key for key, (family, _) in _STAND_INS.items() if key in data and not _can_build(family, data[key])]
        self._data = {**_PLACEHOLDERS, **{key: data[key] for key in _RELEVANT_KEYS if key in data}}
        self._data |= {key: _STAND_INS[key][1] for key in missing}
        self._data["faults"] = [fault for fault in data.get("faults", ()) if _can_build("faults", fault)]
        if data.get("data", {}).get("kind") == "none":  # a model without values rules out some codecs
            self._data |= {"model": data["model"], "data": data["data"]}
        self.has_known_codec = "codec" not in missing
        self.scenario: Scenario = from_dict(self._data)
        self.strategy: Strategy = self.scenario.strategy.build()
        self.parameters: Mapping[str, Any] = self.scenario.strategy.parameters
        self.site_size = None if network is None else network.site_size(self.scenario.world_size)

    @property
    def has_silent_losses(self) -> bool:
        """Whether a shorter `real.heartbeat_timeout` would detect a loss sooner; a crash is detected at once."""
        faults = [spec.build() for spec in self.scenario.faults]
        has_waited = self.run.detect_seconds > self.scenario.real.heartbeat_timeout / 2
        return has_waited or any(fault.effect(SuspendEffect) or fault.effect(DisconnectEffect) for fault in faults)

    @property
    def is_federated(self) -> bool:
        """Whether the workers are clients that train on local data, which rules out the other strategies."""
        return self.strategy.steps.has_epochs

    @property
    def is_replaceable(self) -> bool:
        """Whether the strategy only averages one model's gradients in each step, and so can be replaced."""
        strategy = self.strategy
        is_plain = strategy.is_lock_step and strategy.steps.period == 1 and strategy.models.is_replicated
        has_one_model = _num_models(self.scenario) == 1
        is_guarded = self.parameters.get("aggregation") is not None or strategy.recovery.tolerates_loss
        return is_plain and has_one_model and self.has_known_codec and not is_guarded and strategy.models.shard is None

    def first_valid(self, remedies: Iterable[ScenarioRemedy]) -> Iterator[ScenarioRemedy]:
        """Yield the first remedy with which the scenario is valid, if any."""
        return islice(filter(self._is_valid_remedy, remedies), 1)

    def remedy_if_valid(self, text: str, *changes: str) -> Iterator[ScenarioRemedy]:
        """Yield a remedy if the changed scenario is valid."""
        return self.first_valid([ScenarioRemedy(text, changes)])

    def _is_valid_remedy(self, remedy: ScenarioRemedy) -> bool:
        with suppress(PsgdsimError):
            changed = from_dict(self._data, remedy.changes)
            is_same_job = _num_models(changed) == _num_models(self.scenario)
            return is_same_job and kind_needing_matrices(changed) == kind_needing_matrices(self.scenario)
        return False


def _num_models(scenario: Scenario) -> int:
    return len(scenario.strategy.build().models.seed_offsets(scenario.world_size))


def _can_build(family: str, spec: Any) -> bool:
    """Whether a part can be built without importing a plugin."""
    with suppress(PsgdsimError, ValueError, OSError):
        read_spec(FAMILIES[family], spec).build()
        return True
    return False


def _send_less(setup: _AdviceContext) -> Iterator[ScenarioRemedy]:
    yield from _suggest_hierarchy(setup)
    # A federated server sends whole models, whatever the codec.
    ways = (
        (_suggest_local_work, _suggest_fewer_clients, _suggest_codec)
        if setup.is_federated
        else (_suggest_codec, _suggest_local_work, _suggest_fewer_clients)
    )
    for way in ways:
        yield from way(setup)
    is_coded_multicast = "code" in setup.parameters and not setup.strategy.num_servers
    if is_coded_multicast and setup.scenario.topology.build().multicast == "unicast":
        yield from setup.remedy_if_valid(
            "a relay with a much faster link than the workers'", "topology.multicast=relay"
        )
    has_hot_spot = setup.strategy.num_servers > 0 or setup.parameters.get("algorithm") == "broadcast"
    if has_hot_spot and setup.scenario.world_size > 2 and setup.site_size is None:
        yield from _suggest_variant(setup, "a ring", "all_reduce", algorithm="ring")
    servers = setup.parameters.get("servers")
    if isinstance(servers, int) and servers < setup.scenario.world_size and setup.site_size is None:
        yield from setup.remedy_if_valid("more servers", f"strategy.servers={2 * servers}")


def _send_less_often(setup: _AdviceContext) -> Iterator[ScenarioRemedy]:
    yield from _suggest_hierarchy(setup)
    yield from _suggest_local_work(setup)
    if not setup.is_federated:  # a client's larger batches leave its messages as they are
        key = "batch_size" if setup.scenario.batch_size else "global_batch_size"
        yield from setup.remedy_if_valid("larger batches", f"{key}={2 * getattr(setup.scenario, key)}")
    if setup.parameters.get("algorithm") == "ring" and setup.scenario.world_size > 2 and setup.site_size is None:
        yield from _suggest_variant(
            setup, "an all-reduce with fewer rounds", "all_reduce", algorithm="recursive_doubling"
        )


def _relieve_tcp(setup: _AdviceContext) -> Iterator[ScenarioRemedy]:
    if setup.scenario.network.tcp in _SINGLE_CONNECTIONS:
        yield from setup.remedy_if_valid("parallel connections", "network.tcp=nccl")
    yield from _suggest_codec(setup)
    yield from _suggest_local_work(setup)


def _avoid_delays(setup: _AdviceContext) -> Iterator[ScenarioRemedy]:
    has_loss = any(change["kind"] == "loss" for change in setup.run.data.get("changes", ()))
    if has_loss and setup.scenario.network.tcp in ("none", "unlimited", *_SINGLE_CONNECTIONS):
        yield from setup.remedy_if_valid("parallel connections", "network.tcp=nccl")
    yield from _suggest_local_work(setup)


def _skip_stragglers(setup: _AdviceContext) -> Iterator[ScenarioRemedy]:
    parameters = setup.parameters
    if "timeout" in parameters and parameters["timeout"] is None and setup.run.step_seconds:
        timeout = f"strategy.timeout={time_text(setup.run.step_seconds / 2)}"
        with_quorum = _make_remedy("rounds with a deadline", timeout, "strategy.quorum=0.5")
        alone = _make_remedy("rounds with a deadline", timeout)
        yield from setup.first_valid([alone, with_quorum])
    if setup.strategy.is_lock_step:
        yield from _suggest_variant(setup, "a backup worker", "parameter_server", sync="backup", backup=1)
        yield from _suggest_variant(setup, "an asynchronous server", "parameter_server", sync="async")
    if parameters.get("sync") == "ssp":  # any bound ties the others to a rank that is always slow
        unset = ["strategy.staleness_bound=null"]
        if parameters.get("cached_reads"):
            unset.append("strategy.cached_reads=false")
        yield from setup.remedy_if_valid("an asynchronous server", "strategy.sync=async", *unset)
    if setup.is_replaceable:
        yield from setup.remedy_if_valid("asynchronous gossip", "strategy={kind: ad_psgd}")


def _compute_less(setup: _AdviceContext) -> Iterator[ScenarioRemedy]:
    parameters = setup.parameters
    if "redundancy" in parameters and "algorithm" in parameters:  # an all-reduce gains nothing from its copies
        yield from setup.remedy_if_valid("no redundancy", "strategy.redundancy=1")
        return
    if "redundancy" in parameters:
        lower = list(
            _lower_parameter("less redundancy, which may send more", "redundancy", round(setup.run.redundancy))
        )
        # The linear code keeps one model at any redundancy.
        linear = [_make_remedy(remedy.text, "strategy.code=linear", *remedy.changes) for remedy in lower]
        yield from setup.first_valid(lower + linear)
    if parameters.get("copies"):
        yield from setup.first_valid(
            _lower_parameter("fewer copies, which is less exact", "copies", parameters["copies"])
        )
    else:
        text = "tolerating fewer stragglers, which may wait longer"
        yield from setup.first_valid(_lower_parameter(text, "stragglers", parameters.get("stragglers"), lowest=0))
    yield from setup.first_valid(_lower_parameter("fewer pieces, which sends more", "pieces", parameters.get("pieces")))
    if setup.is_replaceable:
        yield from setup.remedy_if_valid("an uncoded ring", "strategy={kind: all_reduce, algorithm: ring}")


def _lower_parameter(text: str, key: str, value: object, lowest: int = 1) -> Iterator[ScenarioRemedy]:
    """Yield remedies that halve a strategy parameter, then set `lowest`, because codes refuse some values."""
    if isinstance(value, int) and value > lowest:
        yield from (_make_remedy(text, f"strategy.{key}={lower}") for lower in (value // 2, lowest))


def _recover_sooner(setup: _AdviceContext) -> Iterator[ScenarioRemedy]:
    if setup.has_silent_losses:
        timeout = time_text(setup.scenario.real.heartbeat_timeout / 2)
        yield from setup.remedy_if_valid("detecting losses sooner", f"real.heartbeat_timeout={timeout}")
    on_peer_loss = setup.parameters.get("on_peer_loss")
    if on_peer_loss not in (None, "drop"):
        yield from setup.remedy_if_valid("continuing without lost workers", "strategy.on_peer_loss=drop")
    if on_peer_loss == "drop" and setup.parameters.get("min_workers", 1) > 1:
        yield from setup.remedy_if_valid("continuing with fewer workers", "strategy.min_workers=1")


def _suggest_hierarchy(setup: _AdviceContext) -> Iterator[ScenarioRemedy]:
    # An algorithm's members are whole groups of shards.
    size = (setup.site_size or 0) // shard_group_size(setup.scenario)
    if size > 1 and setup.parameters.get("group_size") != size:
        yield from _suggest_variant(
            setup, "sums within each site first", "all_reduce", algorithm="hierarchical", group_size=size
        )


def _suggest_variant(setup: _AdviceContext, text: str, kind: str, **parameters: object) -> Iterator[ScenarioRemedy]:
    """Yield a remedy that sets `parameters`, switching to `kind` if the current strategy lacks a parameter."""
    if parameters.keys() <= setup.parameters.keys() and setup.has_known_codec:
        yield from setup.remedy_if_valid(text, *(f"strategy.{name}={value}" for name, value in parameters.items()))
    elif setup.is_replaceable:
        listed = ", ".join(f"{name}: {value}" for name, value in parameters.items())
        yield from setup.remedy_if_valid(text, f"strategy={{kind: {kind}, {listed}}}")


def _suggest_codec(setup: _AdviceContext) -> Iterator[ScenarioRemedy]:
    updates = setup.strategy.updates
    if not (setup.has_known_codec and setup.scenario.codec.build().is_identity and updates.is_encoded):
        return
    codecs = _MODEL_CODECS if updates.sends_models else _UPDATE_CODECS
    text = "a codec for the clients' uploads" if setup.is_federated else "a codec"
    yield from setup.first_valid(_make_remedy(text, f"codec={codec}") for codec in codecs)


def _suggest_local_work(setup: _AdviceContext) -> Iterator[ScenarioRemedy]:
    """Yield a remedy that adds local computation between two exchanges."""
    for key in ("period", "local_steps", "local_epochs"):
        if isinstance(value := setup.parameters.get(key), int):
            yield from setup.remedy_if_valid("more local work between exchanges", f"strategy.{key}={2 * value}")
            return
    if setup.is_replaceable:
        yield from setup.remedy_if_valid("local steps", "strategy={kind: local_sgd}")


def _suggest_fewer_clients(setup: _AdviceContext) -> Iterator[ScenarioRemedy]:
    fraction = setup.parameters.get("client_fraction", 0.0)
    if fraction * setup.scenario.world_size >= 2:
        yield from setup.remedy_if_valid("fewer clients at a time", f"strategy.client_fraction={fraction / 2:g}")


_REMEDIES: Final[dict[str, Callable[[_AdviceContext], Iterator[ScenarioRemedy]]]] = {
    SEND_LESS: _send_less,
    SEND_LESS_OFTEN: _send_less_often,
    RELIEVE_TCP: _relieve_tcp,
    AVOID_DELAYS: _avoid_delays,
    SKIP_STRAGGLERS: _skip_stragglers,
    COMPUTE_LESS: _compute_less,
    RECOVER_SOONER: _recover_sooner,
    VOTE_LESS_OFTEN: _suggest_local_work,
}
