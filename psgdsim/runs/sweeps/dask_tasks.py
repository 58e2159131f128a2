"""Execute runs as tasks on an existing Dask cluster.

A task receives a command and its input as text and starts the command on the Dask worker's machine, so Dask needs no
psgdsim code.
"""

from __future__ import annotations

import json
import os
import secrets
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Any, Final

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.libraries.extras import install_command
from psgdsim.base.output.wording import cli_or_python
from psgdsim.base.system import search_path
from psgdsim.base.system.processes import module_command
from psgdsim.models.host import PROCESSES_VARIABLE
from psgdsim.runs.sweeps.plan import SweepJob
from psgdsim.runs.sweeps.workers import build_request
from psgdsim.runs.worker import MODULE, RunReply

RUNNING_FOLDER: Final = ".running"
"""The subfolder of a sweep to which unfinished tasks write."""

_FORWARDED_VARIABLES: Final = ("PSGDSIM_DATA_DIR", "PSGDSIM_CACHE_DIR")


@contextmanager
def connect_dask() -> Iterator[Any]:
    """Connect to the Dask cluster of this process, or else to the one that Dask's configuration names, for a block.

    Raises:
        PsgdsimError: Dask is not installed, or there is no such cluster.
    """
    option = cli_or_python("--executor dask", 'executor="dask"')
    try:
        import dask
        from distributed import Client
    except ModuleNotFoundError:
        raise PsgdsimError(f"{option} needs Dask: {install_command('dask')}") from None
    try:
        client = Client.current()
    except ValueError:  # none yet
        client = None
    if client is not None:
        yield client
        return
    address = dask.config.get("scheduler-address", None)
    if not address:
        raise PsgdsimError(
            f"{option}: expected the address of a running scheduler in DASK_SCHEDULER_ADDRESS, such as "
            "tcp://127.0.0.1:8786"
        )
    try:
        client = Client(address)
    except (OSError, ValueError) as error:
        raise PsgdsimError(f"{option}: cannot reach the scheduler at {address}: {error}") from None
    with client:
        yield client


class DaskWorker:
    """Runs each job as a task of a Dask client; a run exits when the lock of the sweep's folder is released.

    An abandoned task may still be writing. Each task therefore writes to a separate folder, which is moved into place
    at the end.
    """

    def __init__(self, client: Any, lock: IO[str]) -> None:
        self._client, self._lock = client, Path(lock.name).resolve()
        self._task: Any = None

    def run(self, job: SweepJob, mode: str, out: Path) -> str | None:
        """Run a job; return the error message, or None on success."""
        staging = self._lock.parent / RUNNING_FOLDER / f"{out.name}-{secrets.token_hex(4)}"
        variables = [f"{name}={os.environ[name]}" for name in _FORWARDED_VARIABLES if name in os.environ]
        variables.append(f"{PROCESSES_VARIABLE}={os.environ.get(PROCESSES_VARIABLE) or 1}")  # a task has one core
        variables += [f"{name}={value}" for name, value in search_path.child_variables().items()]
        command = ["env", *variables, *module_command(MODULE, self._lock)]
        self._task = self._client.submit(
            subprocess.run,
            command,
            input=build_request(job, mode, staging).to_json_line(),
            capture_output=True,
            encoding="utf-8",
            cwd=str(Path.cwd()),
            pure=False,
        )
        try:
            process = self._task.result()
        except Exception as error:  # whatever the cluster raises: a machine that is lost, a task that is cancelled
            return f"its task failed: {error}"
        if process.returncode:
            last_line = process.stderr.strip().rpartition("\n")[2]
            return f"its process ended with exit code {process.returncode}: {last_line}"
        reply = RunReply(**json.loads(process.stdout))
        if staging.is_dir():
            out.parent.mkdir(exist_ok=True)
            staging.rename(out)
        elif reply.has_results:  # a rejected job writes no folder
            return f"its machine does not share the folder {self._lock.parent}"
        return reply.error

    def stop(self) -> None:
        """Cancel the task; the current job is lost."""
        if self._task is not None:
            self._task.cancel()
