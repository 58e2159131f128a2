"""Availability traces: files that say when machines are up, as the outages of a run's workers."""

from psgdsim.scenario.disturbances.availability.outages import Outage, Outages, Reading, read_outages

__all__ = ["Outage", "Outages", "Reading", "read_outages"]
