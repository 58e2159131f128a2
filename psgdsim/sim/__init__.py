"""The simulator: programs in virtual time, on a model of machines and links."""

from psgdsim.sim.network.flows import simulate_flows

__all__ = ["simulate_flows"]
