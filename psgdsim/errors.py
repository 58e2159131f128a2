"""The exceptions that psgdsim raises.

The public import path; the code is in `psgdsim.base.errors`.
"""

from psgdsim.base.errors import (
    CheckpointError,
    CodecError,
    DatasetError,
    Deadlock,
    Interrupted,
    PeerLost,
    ProgramError,
    ProtocolError,
    PsgdsimError,
    RankFailed,
    RecvTimeout,
    ScenarioError,
    SimulationError,
    StrategyError,
)

__all__ = [
    "CheckpointError",
    "CodecError",
    "DatasetError",
    "Deadlock",
    "Interrupted",
    "PeerLost",
    "ProgramError",
    "ProtocolError",
    "PsgdsimError",
    "RankFailed",
    "RecvTimeout",
    "ScenarioError",
    "SimulationError",
    "StrategyError",
]
