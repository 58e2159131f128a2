"""The rules for scenarios whose data stays at its sites, and the sites that `real.may_differ` implies."""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import replace
from typing import TypeVar

from psgdsim.base.errors import ScenarioError
from psgdsim.base.output.diagnostics import no_effect
from psgdsim.base.output.log import logger
from psgdsim.data.base import partitions
from psgdsim.scenario.fields import ScenarioFields
from psgdsim.scenario.spec import SITE_PLACEHOLDER, SITES, read_spec
from psgdsim.scenario.yaml.document import KeyPath, path_text

ScenarioT = TypeVar("ScenarioT", bound=ScenarioFields)


def site_conflicts(scenario: ScenarioFields) -> Iterator[tuple[KeyPath, str]]:
    """Yield the offending path and the message for each setting that does not go with the data's sites."""
    data, num = scenario.data, len(scenario.data.sites)
    named = [key for key, value in data.parameters.items() if SITE_PLACEHOLDER in repr(value)]
    if not num:
        if named and data.part.is_built_in:
            yield ("data", named[0]), f"{SITE_PLACEHOLDER} needs the names of the sites, such as sites: [north, south]"
        return
    if num != scenario.world_size:
        yield ("data", SITES), f"expected a name for each of the {scenario.world_size} workers (world_size); got {num}"
    if "tokenizer" in named:
        yield ("data", "tokenizer"), f"expected the same one at all sites, without {SITE_PLACEHOLDER}"
    if data.partition.kind not in ("iid", "by_group"):
        expected = "expected none with sites, which keep their samples, or by_group for equal batches"
        yield ("data", "partition"), f"{expected}; got {data.partition.kind!r}"
    if not scenario.model.build().facts.has_values:
        yield ("data", SITES), f"expected none with model {scenario.model.kind!r}, which reads no data"
    steps = scenario.strategy.build().steps
    is_redundant = isinstance(steps.redundancy, int) and steps.redundancy > 1
    if is_redundant or steps.num_blocks(scenario.world_size) != scenario.world_size:
        yield ("strategy",), shared_blocks_message(scenario.strategy.kind)


def shared_blocks_message(kind: str) -> str:
    """Return why a strategy whose workers compute each other's blocks is refused."""
    return (
        f"{kind!r} needs blocks of samples that several workers hold, but each site has only its own (data.sites, "
        "real.may_differ); expected one block per worker, without redundancy"
    )


def has_differing_data(scenario: ScenarioFields) -> bool:
    """Whether `real.may_differ` names the training data: one of its files, or the object that loads it."""
    declared = set(map(os.path.normpath, scenario.real.may_differ))
    data = scenario.data
    paths = [path for path in data.sample_paths() if path != data.parameters.get("test_path")]
    return scenario.script is None and not declared.isdisjoint([*map(os.path.normpath, paths), data.kind])


def has_named_sites(scenario: ScenarioFields) -> bool:
    """Whether the user has named the sites; those that `real.may_differ` implies are just numbered."""
    return bool(scenario.data.sites) and scenario.data.sites != _numbered(scenario.world_size)


def with_implied_sites(scenario: ScenarioT) -> ScenarioT:
    """Return a scenario for several machines, with each worker as a site if their data is declared to differ.

    Raises:
        ScenarioError: the strategy cannot run on such data.
    """
    if scenario.data.sites or not has_differing_data(scenario) or scenario.max_steps == 0:
        return scenario
    data = replace(scenario.data, sites=_numbered(scenario.world_size))
    if data.partition.kind not in ("iid", "by_group"):
        logger.info(no_effect("data.partition", "with data in real.may_differ: each worker uses all of its own"))
        data = replace(data, partition=read_spec(partitions, {"kind": "iid"}))
    with_sites = scenario.model_copy(update={"data": data})
    for path, message in site_conflicts(with_sites):
        raise ScenarioError(f"scenario {scenario.name!r}: {path_text(path)}: {message}")
    return with_sites


def _numbered(world_size: int) -> tuple[str, ...]:
    return tuple(f"rank{rank}" for rank in range(world_size))
