"""The exceptions that psgdsim raises.

The public import path; the code is in `psgdsim.base.errors`.
"""

from psgdsim.base.errors import (
    CheckpointError,
    CodecError,
    DatasetError,
    Deadlock,
    Interrupted,
    NodeError,
    PeerLost,
    ProgramError,
    ProtocolError,
    PsgdsimError,
    RankFailed,
    RecvTimeout,
    ScenarioError,
    SimulationError,
    Standstill,
    StrategyError,
    closest,
    nearest,
    of_program,
    place,
    shown,
    told,
)

__all__ = [
    "CheckpointError",
    "CodecError",
    "DatasetError",
    "Deadlock",
    "Interrupted",
    "NodeError",
    "PeerLost",
    "ProgramError",
    "ProtocolError",
    "PsgdsimError",
    "RankFailed",
    "RecvTimeout",
    "ScenarioError",
    "SimulationError",
    "Standstill",
    "StrategyError",
    "closest",
    "nearest",
    "of_program",
    "place",
    "shown",
    "told",
]
