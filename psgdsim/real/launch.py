"""Start the run's local processes, collect their output, and ensure that none outlives the run.

The public import path; the code is in `psgdsim.real.launchers.launch`.
"""

from psgdsim.base.system.processes import child_environment as environment
from psgdsim.real.launchers.launch import (
    JOIN_TIMEOUT,
    LAUNCHER_VARIABLE,
    PORTS_VARIABLE,
    RANK_VARIABLE,
    RESTART_VARIABLE,
    STOP_TIMEOUT,
    Child,
    Launcher,
    OnExit,
    check_system,
    kept_template,
    stop,
)
from psgdsim.real.launchers.launch import OnOutput as Log
from psgdsim.real.launchers.launch import ensure_fork_server as some_template
from psgdsim.real.launchers.launch import join_instructions as invitation
from psgdsim.real.launchers.launch import requested_rank as asked_rank
from psgdsim.real.net.token import TOKEN_VARIABLE

__all__ = [
    "JOIN_TIMEOUT",
    "LAUNCHER_VARIABLE",
    "PORTS_VARIABLE",
    "RANK_VARIABLE",
    "RESTART_VARIABLE",
    "STOP_TIMEOUT",
    "TOKEN_VARIABLE",
    "Child",
    "Launcher",
    "Log",
    "OnExit",
    "asked_rank",
    "check_system",
    "environment",
    "invitation",
    "kept_template",
    "some_template",
    "stop",
]
