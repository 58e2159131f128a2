"""The facts that each codec in a scenario declares, excluding the facts of nested codecs."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from psgdsim.codecs.base import Codec, CodecFacts, codecs
from psgdsim.scenario.spec import PartSpec, iter_specs


def declared_facts(spec: PartSpec) -> CodecFacts:
    """Return the facts that a spec's own factory declares; the defaults if the spec is not a codec."""
    if spec.part.family != codecs.name:
        return CodecFacts()
    # A wrapper that uses `dataclasses.replace` inherits the facts of its inner codec, so that codec must have none.
    parameters = {name: _build_without_facts(value) for name, value in spec.parameters.items()}
    built: Codec = spec.part.build(**parameters)
    return built.facts


def _build_without_facts(value: Any) -> Any:
    """Build the specs in the value of a parameter, with the facts of all codecs cleared."""
    if isinstance(value, PartSpec):
        built = value.build()
        return replace(built, facts=CodecFacts()) if isinstance(built, Codec) else built
    if isinstance(value, list | tuple):
        return type(value)(map(_build_without_facts, value))
    if isinstance(value, Mapping):
        return {key: _build_without_facts(item) for key, item in value.items()}
    return value


def kinds_for_matrices(spec: PartSpec) -> Iterator[str]:
    """Yield the kind of each codec in a spec that declares `needs_matrices`."""
    return (nested.kind for nested in iter_specs(spec) if declared_facts(nested).needs_matrices)


def has_rank(codec: PartSpec) -> bool:
    """Whether a codec's compression depends on the model's width through a rank."""
    return any(map(_rank_key, iter_specs(codec)))


def scale_ranks(codec: PartSpec, factor: float) -> PartSpec:
    """Return a codec spec with each low-rank parameter multiplied by `factor`.

    Example:
        >>> from psgdsim.scenario.spec import read_spec
        >>> scale_ranks(read_spec(codecs, {"kind": "error_feedback", "codec": {"kind": "power_sgd"}}), 32)
        error_feedback(codec=power_sgd(rank=64, error_feedback=None))
    """
    parameters = {name: _scale_nested_ranks(value, factor) for name, value in codec.parameters.items()}
    if key := _rank_key(codec):
        parameters[key] = max(1, round(parameters[key] * factor))
    return replace(codec, parameters=parameters)


def _scale_nested_ranks(value: Any, factor: float) -> Any:
    if isinstance(value, PartSpec):
        return scale_ranks(value, factor)
    if isinstance(value, list | tuple):
        return type(value)(_scale_nested_ranks(item, factor) for item in value)
    if isinstance(value, Mapping):
        return {key: _scale_nested_ranks(item, factor) for key, item in value.items()}
    return value


def _rank_key(spec: PartSpec) -> str | None:
    key = declared_facts(spec).rank_key
    # A factory that calls `power_sgd` with a fixed rank inherits the key, but has no such parameter.
    if key is None or not isinstance(spec.parameters.get(key), int):
        return None
    return key
