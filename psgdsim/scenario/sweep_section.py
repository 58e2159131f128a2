"""The `sweep` section of a scenario, which the module `sweep` expands into the settings of runs."""

from __future__ import annotations

from typing import Annotated, Any

from pydantic import Field

from psgdsim.base.parts.settings import Section

SweepSettings = list[dict[str, Any]] | str
"""A mapping for each run, or the file of a table with a row for each."""


class Sweep(Section):
    """The runs of `psgdsim sweep`: every combination of a grid, a list of settings, and seeds."""

    grid: dict[str, list[Any] | str] = Field(
        default={}, description="key -> its values, as a list or as on the command line: 1,2,4 or 2..9"
    )
    settings: SweepSettings | dict[str, SweepSettings] = Field(
        default=[],
        description="keys that change together: a list with a mapping for each run, a table with a row for each, or "
        "several of these by names of their own, which are combined",
    )
    seeds: Annotated[int, Field(ge=1, le=10_000)] = Field(
        default=1, description="how many seeds, from the scenario's on"
    )
