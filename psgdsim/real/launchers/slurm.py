"""A real run as a Slurm job: write and submit the batch file. See `external` for the tasks' rendezvous."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from psgdsim.base.errors import PsgdsimError, ScenarioError, explain_os_error
from psgdsim.real.launchers.launch import PORTS_VARIABLE, RESTART_VARIABLE
from psgdsim.real.net.token import TOKEN_VARIABLE
from psgdsim.scenario import Scenario, dump

SBATCH_TIMEOUT: Final = 120
"""How long sbatch may take to answer [s]."""

LAST_TASK_TIMEOUT: Final = 300
"""How long the other tasks may continue after one ends, if the run needs all; the first writes the run folder [s]."""

_OPTION: Final = re.compile(r"(?:--)?([a-z][a-z-]+)(?:=(.+))?")


class BatchJob(NamedTuple):
    """One run in the queue.

    Args:
        scenario: the scenario to run.
        folder: the run folder, an absolute path; the job's files are beside the folder, which must be empty at the
            start.
        options: options for sbatch, as `NAME=VALUE` or `NAME`.
    """

    scenario: Scenario
    folder: Path
    options: Sequence[str] = ()

    def file(self, suffix: str) -> Path:
        """Return where a file of the job is: `sbatch`, `log`, or `scenario.yaml`."""
        return Path(f"{self.folder}.{suffix}")

    def script(self) -> str:
        """Return the batch file.

        Raises:
            ScenarioError: an option is not valid.
        """
        return "\n".join(["#!/bin/sh", *self._sbatch_directives(), "set -e", *self._shell_commands(), ""])

    def _sbatch_directives(self) -> Iterator[str]:
        scenario, overrides = self.scenario, dict(map(_read_option, self.options))
        options: dict[str, object] = {"job-name": " ".join(scenario.name.split()), "ntasks": scenario.num_ranks}
        if scenario.hosts.ranks_per_host > 1 and not overrides.keys() & {"nodes", "ntasks-per-node"}:
            size = min(scenario.hosts.ranks_per_host, scenario.num_ranks)
            options |= {"nodes": -(-scenario.num_ranks // size), "ntasks-per-node": size}
        log = str(self.file("log"))
        options |= {"chdir": Path.cwd()} if _fits_directive(Path.cwd()) else {}
        options |= {"output": log.replace("%", "%%") if _fits_directive(log) else "/dev/null"}
        options |= {"no-requeue": None} if scenario.checkpoint is None else {"open-mode": "append"}
        for name, value in (options | overrides).items():
            yield f"#SBATCH --{name}" + ("" if value is None else f"={shlex.quote(str(value))}")

    def _shell_commands(self) -> Iterator[str]:
        overrides = dict(map(_read_option, self.options))
        if not _fits_directive(self.file("log")) and "output" not in overrides:
            yield f"exec >>{shlex.quote(str(self.file('log')))} 2>&1"
        if not _fits_directive(Path.cwd()) and "chdir" not in overrides:
            yield f"cd {shlex.quote(str(Path.cwd()))}"
        yield from self._srun_commands() if self.scenario.script is None else self._script_commands()

    def _script_commands(self) -> Iterator[str]:
        """Yield a single psgdsim command, which starts a script's ranks on the job's nodes."""
        run = ["run", str(self.file("scenario.yaml")), "--mode", "real", "--out", str(self.folder)]
        yield f"exec {shlex.join([sys.executable, '-m', 'psgdsim', *run])}"

    def _srun_commands(self) -> Iterator[str]:
        yield f"{TOKEN_VARIABLE}=$(od -An -N32 -tx1 /dev/urandom | tr -d ' \\n')  # of this job alone, and in no file"
        yield f"export {TOKEN_VARIABLE}"
        ports = self.scenario.real.ports
        if ports[0]:
            yield f"export MASTER_PORT={ports[0]}"
        if len(ports) > 1:
            yield f"export {PORTS_VARIABLE}={ports[0]}..{ports[-1]}"
        wait = 0 if self.scenario.strategy.build().recovery.survives_loss else LAST_TASK_TIMEOUT
        cores = "${SLURM_CPUS_PER_TASK:+--cpus-per-task=$SLURM_CPUS_PER_TASK}"  # Slurm 22.05 does not pass it on
        folder, scenario = shlex.quote(str(self.folder)), shlex.quote(str(self.file("scenario.yaml")))
        yield f"run={folder}"
        yield f'set -- run {scenario} --mode real --out "$run"'
        if self.scenario.checkpoint is not None:
            yield f"export {RESTART_VARIABLE}=1  # if this file is submitted again or requeued, the run continues"
        yield f"exec srun --export=ALL --kill-on-bad-exit=0 --wait={wait} {cores} \\"
        yield f'    {shlex.quote(sys.executable)} -m psgdsim "$@"'

    def write(self) -> None:
        """Write the batch file and a copy of the scenario, because the original may change while the job waits.

        Raises:
            PsgdsimError: the files cannot be written, or another job's files exist.
        """
        texts = {self.file("sbatch"): self.script(), self.file("scenario.yaml"): dump(self.scenario)}
        with explain_os_error(f"cannot write to {self.folder.parent}"):
            if taken := next((path for path in texts if path.exists()), None):
                raise PsgdsimError(f"{taken} is there already, and a job may need it: choose another --out")
            self.folder.parent.mkdir(parents=True, exist_ok=True)
            for path, text in texts.items():
                with path.open("x", encoding="utf-8") as file:  # another command may be submitting the same job
                    file.write(text)

    def submit(self) -> str:
        """Write the files and submit the job; return the job id.

        Raises:
            PsgdsimError: see `write`; or Slurm is not available, or refuses the job.
        """
        self.write()
        command = ["sbatch", "--parsable", str(self.file("sbatch"))]
        try:
            ended = subprocess.run(command, capture_output=True, text=True, check=True, timeout=SBATCH_TIMEOUT)  # noqa: S603 - the user's own sbatch
        except subprocess.TimeoutExpired:
            raise PsgdsimError(f"sbatch has not answered in {SBATCH_TIMEOUT} s; see if squeue has the job") from None
        except subprocess.CalledProcessError as error:
            reason = error.stderr.strip() or f"sbatch has ended with exit code {error.returncode}"
        except OSError as error:
            reason = f"sbatch cannot be started here: {error.strerror}; submit on a login node, or use --write-only"
        else:
            return ended.stdout.strip().rpartition("\n")[2].partition(";")[0]
        for suffix in ("sbatch", "scenario.yaml"):  # so that the command can be corrected and repeated
            self.file(suffix).unlink()
        raise PsgdsimError(reason)


def _fits_directive(path: str | Path) -> bool:
    """Return whether an `#SBATCH` line can hold a path; the shell would run any text after a line break."""
    return str(path).isprintable() and "\\" not in str(path)


def _read_option(text: str) -> tuple[str, str | None]:
    match = _OPTION.fullmatch(text)
    if match is None or not text.isprintable():
        raise ScenarioError(f"--sbatch: expected a long option of sbatch, such as account=lab; got {text!r}")
    if match[1] == "ntasks":
        raise ScenarioError(f"--sbatch {text}: there is a task for each rank; use --set world_size=...")
    return match[1], match[2]
