"""Scenarios: the schema, loading with the location of every problem, overrides, and the JSON schema.

`load` parses a file (`yaml`), applies overrides and aliases (`reading`), and validates the data as a
`schema.Scenario`, in which each part is a `spec.PartSpec`. `experiment` then builds the objects that a driver runs
(`building`). Read `fields` first: that module defines the keys.
"""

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
