"""The user's parts in a scenario: the origin of each part, and whether that part is still registered."""

from __future__ import annotations

from psgdsim.base.parts.registry import RegisteredPart
from psgdsim.base.user_code import edits
from psgdsim.base.user_code.sources import top_level_name
from psgdsim.scenario.parts.families import plugin_module
from psgdsim.scenario.parts.local_code import is_local
from psgdsim.scenario.reading.objects import ANONYMOUS, scenario_objects
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import PartSpec, is_outdated, iter_specs


def all_part_specs(scenario: Scenario) -> list[PartSpec]:
    """Return all specs of a scenario, including nested ones."""
    return list(iter_specs([*dict(scenario).values(), scenario.evaluate.metrics]))


def user_parts_of(scenario: Scenario) -> list[RegisteredPart]:
    """Return the registered parts of a scenario that are not built in, each once."""
    parts = {spec.part for spec in all_part_specs(scenario) if not spec.part.is_built_in and spec.kind.isidentifier()}
    return sorted(parts, key=lambda part: (part.family, part.name))


def local_parts(scenario: Scenario) -> list[RegisteredPart]:
    """Return the parts of a scenario that a notebook cell or a script has defined."""
    return list(filter(is_local, user_parts_of(scenario)))


def unlisted_modules(scenario: Scenario) -> list[str]:
    """Return the modules that have registered parts of a scenario, and are not listed in `plugins`."""
    return sorted({part.home for part in user_parts_of(scenario) if not is_local(part)} - {*scenario.plugins})


def with_all_plugins(scenario: Scenario) -> Scenario:
    """Return a scenario for processes that import nothing but the scenario's `plugins`."""
    return scenario.model_copy(update={"plugins": (*scenario.plugins, *unlisted_modules(scenario))})


def is_code_current(scenario: Scenario) -> bool:
    """Whether the code of a scenario's parts and plugins is unchanged since the scenario was loaded."""
    if any(map(is_outdated, user_parts_of(scenario))):
        return False
    for wrapper in scenario_objects(scenario).values():
        module, _, name = wrapper.kind.rpartition(".")
        if wrapper.kind != ANONYMOUS and getattr(plugin_module(module), name, None) is not wrapper.value:
            return False
    return not any(edits.edited_modules(top_level_name(module)) for module in with_all_plugins(scenario).plugins)
