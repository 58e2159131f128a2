"""The meaning of Parallel-SGD's names, for the flags of `psgdsim server` and for the advice on scenarios.

Five Parallel-SGD options choose the method together. Parallel-SGD's codecs also decide the communication pattern, so
some codecs are strategies here. docs/parallel_sgd.md compares the two platforms.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import ScenarioError, format_value, name_hint, normalize_name
from psgdsim.base.parts.aliases import AliasError, AliasInput, AliasTarget, RejectedAlias, Translation, iter_aliases
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.yaml.writer import as_yaml

Spec = dict[str, Any]


class _StrategyChoice(NamedTuple):
    """A strategy, and the options that can change it.

    Attributes:
        strategy: the strategy's spec.
        psgd: the base method, `ssgd` or `asgd`, if a codec can choose this strategy.
        takes: the options that the strategy accepts.
    """

    strategy: Spec
    psgd: str = ""
    takes: tuple[str, ...] = ()


_CODEC_OPTIONS: Final = ("codec", "server_codec")
_BLOCK_OPTIONS: Final = ("redundancy", "block_assignment")
_SERVER_SSGD: Final = _StrategyChoice({"kind": "ssgd"}, takes=_CODEC_OPTIONS)
_DC_ASGD: Final = {"kind": "parameter_server", "sync": "async", "delay_compensation": {"kind": "adaptive"}}

_METHODS: Final = {
    "ssgd": _StrategyChoice({"kind": "all_reduce", "algorithm": "broadcast"}, takes=("codec", *_BLOCK_OPTIONS)),
    "asgd": _StrategyChoice({"kind": "asgd"}, takes=_CODEC_OPTIONS),
    "pa": _StrategyChoice({"kind": "pa"}, takes=("codec",)),
    "fast": _StrategyChoice({"kind": "fast"}, takes=("codec",)),
    "ccdc": _StrategyChoice({"kind": "coded_shuffle", "code": "cdc_all_gather"}, "ssgd", ("redundancy",)),
    "ndc": _StrategyChoice({"kind": "coded_shuffle", "code": "ndc"}, "ssgd", _BLOCK_OPTIONS),
    "dc-asgd": _StrategyChoice(_DC_ASGD, "asgd", _CODEC_OPTIONS),
    "fed-avg": _StrategyChoice({"kind": "fedavg", "client_fraction": 1.0, "local_epochs": 1}, "ssgd", ("codec",)),
    "laq": _StrategyChoice({"kind": "laq", "bits": 4}, "ssgd"),
}

_PS: Final = "ps"
"""The codec that only asks for a parameter server."""

_OPTION_VALUES: Final[dict[str, dict[str, str]]] = {
    "psgd": {name: name for name in _METHODS},
    "codec": {"plain unicast": "identity", "ps psclient": _PS}
    | {name: name for name, method in _METHODS.items() if method.psgd},
    "server_codec": {"simple": _PS, "grad graddiff GradDiffPS": "identity", "dc dc-asgd": "dc-asgd"},
    "block_assignment": {"iid subsets": "subsets", "dpa duplicate": "duplicate", "cyclic": "cyclic"},
}
"""For each option, the method, codec or assignment that each value stands for."""

_FOREIGN_KEYS: Final = ("psgd", "server_codec", *_BLOCK_OPTIONS)
"""The options that are no keys of scenarios."""


@dataclass(frozen=True)
class MethodOptions:
    """The options of Parallel-SGD that choose the method, as written by the user.

    Attributes:
        psgd: None for the method that the codecs imply, or else `ssgd`.
        label: returns the name of an option in messages.

    Example:
        >>> MethodOptions("asgd", codec="sgq", server_codec="tqn").specs()
        {'strategy': {'kind': 'asgd', 'downlink': {'kind': 'tqn'}}, 'codec': {'kind': 'sgq'}}
    """

    psgd: str | None = None
    codec: str = "plain"
    server_codec: str | None = None
    redundancy: int = 1
    block_assignment: str = "iid"
    label: Callable[[str], str] = str

    @property
    def name(self) -> str:
        """A name for the run, such as `ssgd-plain`."""
        psgd = self.psgd or self._chosen_method()[1].psgd or "ssgd"
        return "-".join(filter(None, (psgd, self.codec, self.server_codec)))

    def specs(self) -> dict[str, Spec]:
        """Return the scenario's `strategy` and `codec`.

        Raises:
            ScenarioError: a name is unknown, or the options do not fit together.
        """
        chooser, method = self._chosen_method()
        for option in self._changed_options():
            if option not in method.takes:
                raise self._conflict_error(option, chooser)
        strategy = dict(method.strategy)
        if "redundancy" in method.takes:
            strategy["redundancy"] = self.redundancy
        # The default must not cause a warning about an idle key.
        if "block_assignment" in method.takes and (self.redundancy != 1 or self.block_assignment != "iid"):
            strategy["assignment"] = self._standard_value("block_assignment")
        if downlink := self._codec_kind("server_codec"):
            strategy["downlink"] = {"kind": downlink}
        return {"strategy": strategy, "codec": {"kind": self._codec_kind("codec") or "identity"}}

    def _chosen_method(self) -> tuple[str, _StrategyChoice]:
        """Return the option that chooses the method, and the method."""
        chooser, name = "psgd", self._standard_value("psgd")
        for option in _CODEC_OPTIONS:
            if (variant := self._standard_value(option)) in _METHODS:
                if name not in ("", variant, _METHODS[variant].psgd):
                    raise self._conflict_error(option, chooser)
                chooser, name = option, variant
        method, is_ps = _METHODS[name or "ssgd"], self._standard_value("codec") == _PS
        if name in ("", "ssgd") and (is_ps or self.server_codec is not None):
            return "codec" if is_ps else "server_codec", _SERVER_SSGD
        if is_ps and "server_codec" not in method.takes:
            raise self._conflict_error("codec", chooser)
        return chooser, method

    def _changed_options(self) -> list[str]:
        """Return the options that ask for more than the method itself."""
        is_changed = {
            "codec": self._codec_kind("codec") not in ("", "identity"),
            "server_codec": self.server_codec is not None,
            "redundancy": self.redundancy != 1,
            "block_assignment": self._standard_value("block_assignment") != "subsets",
        }
        return [option for option in is_changed if is_changed[option]]

    def _codec_kind(self, option: str) -> str:
        """Return the kind of codec that an option names; empty if there is none."""
        meaning = self._standard_value(option)
        return "" if meaning in (_PS, *_METHODS) else meaning

    def _standard_value(self, option: str) -> str:
        """Return the standard name for the value of an option; empty if the option is unset."""
        if (value := getattr(self, option)) is None:
            return ""
        known = dict(iter_aliases(_OPTION_VALUES[option]))
        if option in _CODEC_OPTIONS:
            known |= {kind: kind for kind in FAMILIES["codecs"].kinds_with_defaults()}
        if name := _match_name(value, known):
            return known[name]
        owner = next(
            (other for other in _OPTION_VALUES if _match_name(value, dict(iter_aliases(_OPTION_VALUES[other])))), None
        )
        advice = name_hint(str(value), known) if owner is None else f"that is a value of {self.label(owner)}"
        raise ScenarioError(f"{self.label(option)}: nothing is called {format_value(value)}; {advice}")

    def _conflict_error(self, option: str, chooser: str) -> ScenarioError:
        other = f"{self.label(chooser)} {getattr(self, chooser)}"
        return ScenarioError(
            f"{self.label(option)}: {getattr(self, option)} does not go with {other}; {self._requirement_hint(option)}"
        )

    def _requirement_hint(self, option: str) -> str:
        """Return the methods that the value of an option is for."""
        meaning = self._standard_value(option) if option in _CODEC_OPTIONS else ""
        if meaning in _METHODS:
            return f"it is a method of its own, for {self.label('psgd')} {_METHODS[meaning].psgd}"
        if meaning == _PS or option == "server_codec":
            return "it needs the parameter server of ssgd, asgd or dc-asgd"
        names = ", ".join(name for name, method in _METHODS.items() if option in method.takes)
        return f"it needs one of {names}{', without a parameter server' if option in _BLOCK_OPTIONS else ''}"


def _match_name(value: object, names: Iterable[str]) -> str | None:
    return next((name for name in names if normalize_name(name) == normalize_name(value)), None)


# --- in scenarios ---------------------------------------------------------------------------------------------


def foreign_codec(scenario: Mapping[str, Any]) -> str | None:
    """Return the kind of a raw scenario's codec, if only Parallel-SGD has a codec of that name."""
    kind = scenario["codec"].get("kind") if isinstance(scenario.get("codec"), Mapping) else None
    if not isinstance(kind, str) or FAMILIES["codecs"].resolve_kind(kind) is not None:
        return None
    return _match_name(kind, dict(iter_aliases(_OPTION_VALUES["codec"] | _OPTION_VALUES["server_codec"])))


def advice_on_method(scenario: Mapping[str, Any]) -> RejectedAlias:
    """Return the strategy to write for all of Parallel-SGD's options in a raw scenario, or why there is none."""
    written = {key: scenario[name] for key in _FOREIGN_KEYS if (name := _match_name(key, scenario))}
    places = list(written)
    if codec := foreign_codec(scenario):
        inner = {key: value for key, value in scenario["codec"].items() if key in _BLOCK_OPTIONS}
        option = "codec" if codec in dict(iter_aliases(_OPTION_VALUES["codec"])) else "server_codec"
        written = {option: codec, **inner, **written}
        places.append("codec")
    try:
        strategy = MethodOptions(**written).specs()["strategy"]
    except ScenarioError as error:
        return RejectedAlias(f"as an option of Parallel-SGD, {error}")
    why = f"in psgdsim, the strategy decides that; remove {', '.join(places)}"
    return RejectedAlias(why, top_level=f"strategy: {as_yaml(strategy)}", is_exact=True)


def _rejecting_alias(parameter: str = "") -> Translation:
    """Return the translation for an option of the method; some strategies have the option as `parameter`."""

    def translate(entry: AliasInput) -> dict[str, Any]:
        """Refuse it, and give the `strategy` that the same flags of `psgdsim server` stand for."""
        strategy = entry.scenario.get("strategy")
        kind = str(strategy.get("kind")) if isinstance(strategy, Mapping) else ""
        if kind in FAMILIES["strategies"] and not _names_method(entry.scenario):
            raise AliasError(_advice_on_parameter(kind, parameter))
        raise AliasError(advice_on_method(entry.scenario))

    return translate


def _names_method(scenario: Mapping[str, Any]) -> bool:
    """Return whether a raw scenario chooses its method in Parallel-SGD's words."""
    return bool(foreign_codec(scenario) or _match_name("psgd", scenario) or _match_name("server_codec", scenario))


def _advice_on_parameter(kind: str, parameter: str) -> RejectedAlias:
    """Return the advice for a scenario that has chosen its strategy in psgdsim's words."""
    if any(known.name == parameter for known in FAMILIES["strategies"][kind].parameters):
        return RejectedAlias("it belongs to the strategy", f"strategy.{parameter}: $value")
    why = f"the strategy {kind} has no {parameter}; choose one that does. For synchronous SGD,"
    return RejectedAlias(why, f"strategy: {{kind: all_reduce, algorithm: broadcast, {parameter}: $value}}")


PARALLEL_SGD_ALIASES: Final[dict[str, AliasTarget]] = {
    "learn_rate": "optimizer.learning_rate",
    "working_ports": "real.port",
    "node_count": RejectedAlias(
        "Parallel-SGD divides batch_size among its nodes, which is global_batch_size here; for the nodes,",
        "world_size: $value",
    ),
    "psgd server_codec": _rejecting_alias(),
    "redundancy": _rejecting_alias("redundancy"),
    "block_assignment": _rejecting_alias("assignment"),
}
"""The names of the flags, at the top of a scenario."""
