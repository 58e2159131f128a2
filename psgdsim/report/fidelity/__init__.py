"""Fidelity: simulated times compared with measured ones."""

from psgdsim.report.fidelity.published import Measurement, Outcome, published, simulate

__all__ = ["Measurement", "Outcome", "published", "simulate"]
