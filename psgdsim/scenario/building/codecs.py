"""Check a scenario's codecs against the model's arrays, before a run starts."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import lru_cache
from typing import Any

from psgdsim.base.errors import CodecError, ScenarioError
from psgdsim.base.grouping import ByIdentity
from psgdsim.base.lazy import jax
from psgdsim.base.types import Params
from psgdsim.codecs.base import Codec
from psgdsim.codecs.purity import check_purity
from psgdsim.codecs.shapes import check_functions
from psgdsim.core.task import Task
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import PartSpec, iter_specs


def check_codecs(scenario: Scenario, task: Task, params: Params) -> None:
    """Raise `ScenarioError` if the task's codec cannot encode the parameters, or any codec is impure."""
    strategy_codecs = [(spec, spec.build()) for spec in _outermost_codecs(scenario.strategy)]
    for spec, codec in [(scenario.codec, task.codec), *strategy_codecs]:
        with _as_scenario_error(scenario, spec):
            if codec.is_on_host and not task.model.facts.has_values:
                raise CodecError("a codec on the host needs values; expected neither timed_as nor the model 'sized'")
            if not codec.has_fixed_size and not task.model.facts.has_values:
                raise CodecError("its message sizes depend on values; expected neither timed_as nor the model 'sized'")
            check_purity(codec, params)
    with _as_scenario_error(scenario, scenario.codec):
        check = _cached_check if scenario.codec.is_shared else _cached_check.__wrapped__
        leaves, structure = jax.tree.flatten(params)
        check(ByIdentity(task.codec), structure, tuple(leaves))


@lru_cache(maxsize=16)
def _cached_check(codec: ByIdentity[Codec], structure: Any, shapes: tuple[Any, ...]) -> None:
    """Call `check_functions`, whose traces the runs of a sweep share."""
    check_functions(codec.value, structure.unflatten(shapes))


def _outermost_codecs(spec: PartSpec) -> Iterator[PartSpec]:
    codecs = [nested for nested in iter_specs([spec]) if nested.part.family == "codec"]
    inner = {id(nested) for codec in codecs for nested in iter_specs(list(codec.parameters.values()))}
    return (nested for nested in codecs if id(nested) not in inner)


@contextmanager
def _as_scenario_error(scenario: Scenario, spec: PartSpec) -> Iterator[None]:
    try:
        yield
    except CodecError as error:
        user_kinds = [
            nested.kind for nested in iter_specs([spec]) if not nested.part.is_built_in and nested.kind != spec.kind
        ]
        inside = f" with {', '.join(map(repr, dict.fromkeys(user_kinds)))}" if user_kinds else ""
        raise ScenarioError(f"scenario {scenario.name!r}: codec {spec.kind!r}{inside}: {error}") from None
