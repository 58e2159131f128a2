"""The identity of a torchrun job, by which a restarted task recognizes the job's run folder.

`TORCHELASTIC_RESTART_COUNT` cannot tell: each agent counts only local failures.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Mapping
from typing import Final

from psgdsim.real.launchers.external import SCHEDULER_JOBS

NO_ID: Final = "none"
"""The run ID of every job that has no `--rdzv-id`."""

TorchrunJob = Mapping[str, str]
"""A task's `run_id`, enclosing scheduler `allocation`, `machine` and `agent`; empty without a job."""


def job_from_env(variables: Mapping[str, str]) -> TorchrunJob:
    """Return the job described by a task's environment."""
    if "TORCHELASTIC_RUN_ID" not in variables:
        return {}
    # An agent makes one temporary folder for the logs of all its attempts.
    logs = re.fullmatch(r"(.+)/attempt_\d+/\d+/[^/]+", variables.get("TORCHELASTIC_ERROR_FILE", ""))
    return {
        "run_id": variables["TORCHELASTIC_RUN_ID"] or NO_ID,
        "allocation": next((variables[name] for name in SCHEDULER_JOBS if name in variables), ""),
        "machine": socket.gethostname(),
        "agent": logs[1] if logs else "",
    }


def is_same_agent(earlier: TorchrunJob, now: TorchrunJob) -> bool:
    """Return whether one torchrun process has started both tasks."""
    return bool(now["agent"]) and earlier == now


def may_be_same_job(earlier: TorchrunJob, now: TorchrunJob, *, has_restarted: bool) -> bool:
    """Return whether two tasks may belong to one job; users also give one ID to several jobs.

    Args:
        earlier: the job that has written a run folder.
        now: the job of this task.
        has_restarted: whether this task's agent has counted a restart.
    """
    if any(earlier.get(key) != now[key] for key in ("run_id", "allocation")):
        return False
    if now["run_id"] != NO_ID:
        return True
    is_other_agent = bool(now["agent"]) and earlier.get("machine") == now["machine"]
    return has_restarted and not is_other_agent  # rank 0 may have moved to this machine
