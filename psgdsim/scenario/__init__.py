"""Scenarios: the schema, loading with the place of every problem, overrides, the JSON schema."""

from psgdsim.scenario.fields import Evaluation, Interval, RealMode
from psgdsim.scenario.json_schema import json_schema
from psgdsim.scenario.load import dump, from_dict, load, loads, read, read_as_written
from psgdsim.scenario.reading.overrides import apply_overrides
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import DataSpec, PartSpec

__all__ = [
    "DataSpec",
    "Evaluation",
    "Interval",
    "PartSpec",
    "RealMode",
    "Scenario",
    "apply_overrides",
    "dump",
    "from_dict",
    "json_schema",
    "load",
    "loads",
    "read",
    "read_as_written",
]
