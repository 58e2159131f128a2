"""Availability traces: files that say when machines are up, converted to the outages of a run's workers.

`formats` parses a file into `rows`; `records` and `named_columns` help with tables that have extra columns. `slots`
maps the trace's machines to the run's. Read `outages` first: that module calls these steps and returns each worker's
outages.
"""

from psgdsim.scenario.disturbances.availability.named_columns import ColumnRole, TraceSelection
from psgdsim.scenario.disturbances.availability.outages import AvailabilityOptions, Outage, Outages, read_outages

__all__ = ["AvailabilityOptions", "ColumnRole", "Outage", "Outages", "TraceSelection", "read_outages"]
