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
)
from psgdsim.base.errors import closest_name as closest
from psgdsim.base.errors import error_location as place
from psgdsim.base.errors import format_error as told
from psgdsim.base.errors import format_value as shown
from psgdsim.base.errors import name_hint as nearest
from psgdsim.base.errors import wrap_program_error as of_program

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
