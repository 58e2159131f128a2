"""Momentum acts once: twice, it makes the steps many times as long."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, NoReturn

from psgdsim.base.errors import ScenarioError
from psgdsim.core.optimizers import optimizers
from psgdsim.scenario.codec_facts import declared_facts
from psgdsim.scenario.fitting.nesting import holds_for_all_arrays, map_nested, nested_specs, with_parameters
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import PartSpec, iter_specs
from psgdsim.strategies.base import Strategy

MOMENTUM: Final = "momentum"


def with_one_momentum(scenario: Scenario) -> Scenario:
    """Return a scenario in which a codec's momentum is the only one on its way to the model.

    A codec whose `momentum` is null takes over that of the optimizer. If it encodes the changes of a model that have
    another momentum, it takes none.

    Raises:
        ScenarioError: two momenta are written, or the optimizer's cannot move into the codec.
    """
    senders = list(_momentum_codecs(scenario.codec, "codec"))
    if not senders:
        has_other = any(_momenta(scenario.optimizer, "optimizer"))
        return _with_plain_downlink(scenario) if has_other else scenario
    scenario = _with_plain_downlink(_with_explicit_downlink(scenario))
    scenario = scenario.model_copy(update={"codec": _with_outermost_only(scenario.codec, "codec")})
    if _encodes_gradients(scenario.strategy.build()):
        return _take_from_optimizer(scenario, senders)
    return _yield_to_rounds(scenario, senders)


def _momentum_codecs(spec: PartSpec, path: str) -> Iterator[tuple[str, PartSpec]]:
    """Yield the outermost codecs that have a momentum, with their paths."""
    if _has_momentum(spec):
        yield path, spec
    else:
        for name, inner in nested_specs(spec):
            yield from _momentum_codecs(inner, f"{path}.{name}")


def _has_momentum(codec: PartSpec) -> bool:
    return declared_facts(codec).momentum is not None


def _is_open(codec: PartSpec) -> bool:
    """Whether a codec's momentum is left to the fitting."""
    return codec.parameters.get(MOMENTUM, 0) is None and _has_momentum(codec)


def _momenta(spec: PartSpec, path: str) -> Iterator[str]:
    """Yield the keys of an optimizer or a strategy that set a momentum, each with its value."""
    for name, value in spec.parameters.items():
        if (name == "b1" or name.endswith(MOMENTUM)) and isinstance(value, int | float) and value:
            yield f"{path}.{name} ({value:g})"
    for name, inner in nested_specs(spec):
        if inner.part.family == optimizers.name:
            yield from _momenta(inner, f"{path}.{name}")


def _with_open_momenta(spec: PartSpec, **keys: Any) -> PartSpec:
    """Return a spec with other keys in each codec whose momentum is null."""
    inside = map_nested(spec, lambda _path, inner: _with_open_momenta(inner, **keys))
    return with_parameters(inside, **keys) if _is_open(spec) else inside


def _with_explicit_downlink(scenario: Scenario) -> Scenario:
    """Keep `bidirectional` from using the scenario's codec, with its momentum, a second time."""
    strategy = scenario.strategy
    if strategy.kind != "bidirectional" or strategy.parameters["downlink"] is not None:
        return scenario

    def plain(codec: PartSpec) -> PartSpec:
        inside = map_nested(codec, lambda _path, inner: plain(inner))
        return with_parameters(inside, momentum=0.0) if MOMENTUM in codec.parameters else inside

    return scenario.model_copy(update={"strategy": with_parameters(strategy, downlink=plain(scenario.codec))})


def _with_plain_downlink(scenario: Scenario) -> Scenario:
    return scenario.model_copy(update={"strategy": _with_open_momenta(scenario.strategy, momentum=0.0)})


def _with_outermost_only(codec: PartSpec, path: str) -> PartSpec:
    """Return a codec in which no momentum lies inside another."""
    if not _has_momentum(codec):
        return map_nested(codec, lambda name, inner: _with_outermost_only(inner, f"{path}.{name}"))
    codec = map_nested(codec, lambda _name, inner: _with_open_momenta(inner, momentum=0.0))
    for name, inner in nested_specs(codec):
        for inner_path, _ in _momentum_codecs(inner, f"{path}.{name}"):
            _refuse_second(inner_path, f"codec {codec.kind!r}")
    return codec


def _encodes_gradients(strategy: Strategy) -> bool:
    """Whether the optimizer steps along what the codec delivers, instead of making local steps before it."""
    steps = strategy.steps
    has_rounds = steps.period > 1 or steps.has_epochs or steps.between_steps is None
    return not (has_rounds or steps.has_own_optimizer)


def _yield_to_rounds(scenario: Scenario, senders: list[tuple[str, PartSpec]]) -> Scenario:
    """Fit a codec of model changes, whose momentum is an outer one; if written, it may join the local steps' own."""
    outer = next(_momenta(scenario.strategy, "strategy"), None)
    for path, codec in senders:
        if outer and not _is_open(codec):
            _refuse_second(path, outer)
    if outer or _has_own_optimizer(scenario) or any(_momenta(scenario.optimizer, "optimizer")):
        return scenario.model_copy(update={"codec": _with_open_momenta(scenario.codec, momentum=0.0)})
    return scenario


def _has_own_optimizer(scenario: Scenario) -> bool:
    return scenario.model.build().facts.of_optimizer is not None


def _take_from_optimizer(scenario: Scenario, senders: list[tuple[str, PartSpec]]) -> Scenario:
    optimizer, other = scenario.optimizer, next(_momenta(scenario.optimizer, "optimizer"), None)
    for path, codec in senders:
        if _is_open(codec) and _has_own_optimizer(scenario):
            raise ScenarioError(
                f"{path}.momentum: expected a number, because the model brings its own optimizer; got null; if that "
                f"has a momentum, write `{path}.momentum: 0`, and otherwise `{path}.momentum: 0.9`"
            )
        if other and not (_is_open(codec) and _can_take(codec, optimizer)):
            _refuse_second(path, other)
    if other is None:
        return scenario
    forms = {declared_facts(codec).momentum for _, codec in senders}
    if len(forms) > 1 or not holds_for_all_arrays(scenario.codec, _has_momentum):
        _refuse_second(senders[0][0], other)
    moved = {key: value for key in (MOMENTUM, "nesterov") if (value := optimizer.parameters.get(key))}
    plain = _without_momentum(optimizer, is_mean=forms == {"mean"})
    return scenario.model_copy(update={"codec": _with_open_momenta(scenario.codec, **moved), "optimizer": plain})


def _can_take(codec: PartSpec, optimizer: PartSpec) -> bool:
    """Whether an optimizer's momentum is a sum of gradients that a codec can form just as well."""
    lacks_nesterov = optimizer.parameters.get("nesterov") and "nesterov" not in codec.parameters
    return optimizer.kind in ("momentum", "signum") and not lacks_nesterov


def _without_momentum(optimizer: PartSpec, *, is_mean: bool) -> PartSpec:
    """Return the optimizer that makes the same steps from a decaying sum, or a running mean, of steady gradients."""
    if optimizer.kind == "signum":  # a sign has no scale
        return with_parameters(optimizer, momentum=0.0)
    gain = 1 / (1 - optimizer.parameters[MOMENTUM])
    keys = ("learning_rate",) if is_mean else ("weight_decay", "clip_norm")

    def scaled(settings: dict[str, Any]) -> dict[str, Any]:
        return {key: gain * settings[key] for key in keys if settings.get(key)}

    plain = {key: value for key, value in optimizer.parameters.items() if key not in (MOMENTUM, "nesterov")}
    groups = tuple(group.model_copy(update=scaled(dict(group))) for group in plain["groups"])
    return PartSpec(optimizers["sgd"], plain | scaled(plain) | {"groups": groups})


def _refuse_second(path: str, other: str) -> NoReturn:
    raise ScenarioError(
        f"{path}: expected one momentum, because two make the steps many times as long; got this codec's and that of "
        f"{other}; write `{path}.momentum: 0`, or set the other to 0"
    )


def momentum_lines(scenario: Scenario, fitted: Scenario) -> Iterator[str]:
    """Yield a line if the fitting has moved the optimizer's momentum."""
    if fitted.optimizer != scenario.optimizer:
        kind = next(codec.kind for codec in iter_specs(fitted.codec) if _has_momentum(codec))
        yield f"optimizer: its momentum acts once, in codec {kind}, before the compression"
