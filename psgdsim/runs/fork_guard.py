"""Simulate in a fresh process when a fork has made jax unusable in the current process.

jax's threads do not survive a fork. A forked child, such as a pool worker, would wait for the threads forever.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

from psgdsim.base.errors import Interrupted, PsgdsimError, RunError, ScenarioError
from psgdsim.base.output.log import logger
from psgdsim.base.system.processes import after_fork, start_module
from psgdsim.base.xla.internals import has_started_backend
from psgdsim.core.trace import ProgressCallback
from psgdsim.runs.folder import RunStart
from psgdsim.runs.results import StoredRun, load_run
from psgdsim.runs.worker import FOLLOW_FLAG, MODULE, RunReply, RunRequest
from psgdsim.scenario import Scenario
from psgdsim.scenario.reading.user_parts import unlisted_modules

_jax_started_at_fork: list[bool] = []
"""For each fork that led to this process, whether jax had already started."""


after_fork(lambda: _jax_started_at_fork.append(has_started_backend()))


def is_needed() -> bool:
    """Whether this process is a fork of one in which jax has computed."""
    return any(_jax_started_at_fork)


def simulate(
    resolved: Scenario,
    start: RunStart,
    folder: Path,
    progress: ProgressCallback | None,
    stage: Callable[[str], None] | None,
) -> StoredRun:
    """Simulate a scenario in a new process, which ends with this one; see `psgdsim.run` for the arguments.

    Raises:
        PsgdsimError: nothing was simulated.
    """
    from psgdsim.real.launchers.devices import device_environments, kernel_flags

    listeners: dict[str, Callable[..., None] | None] = {"progress": progress, "message": logger.info, "stage": stage}
    variables = device_environments(None, 1, kernel_flags(resolved, is_real=False))[0]
    reply = RunReply("the process that was to simulate has died")
    modules = unlisted_modules(resolved)
    warnings = [(warning.label, str(warning)) for warning in start.warnings]
    text = json.dumps(resolved.model_dump(mode="json"))
    request = RunRequest(text, start.scenario_text, "sim", str(folder), warnings=warnings, modules=modules)
    with start_module(MODULE, FOLLOW_FLAG, variables=variables) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(request.to_json_line())
        process.stdin.close()
        for sent in map(json.loads, process.stdout):
            if isinstance(sent, dict):
                reply = RunReply(**sent)
            elif (listener := listeners[sent[0]]) is not None:
                listener(*sent[1:])
    error = _reported_error(reply)
    if error is not None and not reply.has_results:
        raise error
    return StoredRun(folder, load_run(folder).summary, error)


def _reported_error(reply: RunReply) -> RunError | None:
    if reply.error is None:
        return None
    if reply.signum:
        return Interrupted(reply.signum)
    kind = ScenarioError if reply.kind == ScenarioError.__name__ else PsgdsimError
    return kind(reply.error)
