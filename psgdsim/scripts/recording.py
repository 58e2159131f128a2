"""Execute a script once, and return its record: on all ranks, or without values on those that differ."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from importlib import metadata
from pathlib import Path
from typing import Final

from msgspec import structs

from psgdsim.base.errors import Interrupted, PsgdsimError, RankFailed, ScenarioError
from psgdsim.base.log import logger
from psgdsim.base.signals import signals_to
from psgdsim.scenario.building.memory import machine_memory
from psgdsim.scripts import copies
from psgdsim.scripts.messages import Job
from psgdsim.scripts.processes import Launcher, Processes
from psgdsim.scripts.record import RankRecord, Record

LEAST_NBYTES: Final = 200e6
"""The memory of a process that has imported PyTorch and made an optimizer, beside what processes share [byte]."""

FULL: Final = 0.9
"""The processes are ended once they take this share of the machine's memory."""

MEMORY_PERIOD: Final = 0.5
"""The time between two looks at their memory [s]."""

MAX_EXECUTED: Final = 64
"""The most ranks that are executed without values."""

WITHOUT_VALUES: Final = "lower world_size, or time it without values: script.values: false"


def check_memory(num_ranks: int) -> None:
    """Raise `ScenarioError` if this machine cannot hold the processes of some ranks, whatever their script is."""
    if num_ranks * LEAST_NBYTES > FULL * machine_memory():
        raise ScenarioError(
            f"world_size: expected at most {int(FULL * machine_memory() // LEAST_NBYTES)}, because each rank of a "
            f"script is a process of at least {LEAST_NBYTES / 1e9:g} GB, and this machine has "
            f"{machine_memory() / 1e9:.3g} GB; got {num_ranks}: {WITHOUT_VALUES}"
        )


class NoStep(PsgdsimError):
    """A script has ended without a step."""


class Recording:
    """One execution of a script.

    Args:
        job: the script.
        world_size: its number of ranks.
        launcher: starts the processes.
        output: the folder for their output.
        is_enough: is given the record so far whenever that has another step, and returns whether to stop.

    Attributes:
        record: all that is known, also after an error; None as long as a rank has ended no step.
    """

    def __init__(
        self, job: Job, world_size: int, launcher: Launcher, output: Path, is_enough: Callable[[Record], bool]
    ) -> None:
        self.record: Record | None = None
        self._job = job
        self._world_size = world_size
        self._launcher = launcher
        self._output = output
        self._is_enough = is_enough
        self._latest: list[RankRecord] = []  # of the processes that were started last
        self._signum = 0
        self._num_steps = 0
        self._next_look = 0.0

    def run(self) -> None:
        """Execute the script.

        Raises:
            PsgdsimError: it has failed, was refused or interrupted, or has made no step.
        """
        with signals_to(self._interrupt):
            try:
                self._attempt()
            except (RankFailed, NoStep) as error:
                if not self._may_need_gpu():
                    raise
                self._attempt_with_gpu(error)

    def _attempt(self) -> None:
        if self._job.engine == "fake":
            self.record = self._without_values()
        else:
            self._execute(range(self._world_size), self._follow)

    def _may_need_gpu(self) -> bool:
        """Return whether the script has ended before its first step, after it was told that there is no GPU."""
        return any(own.has_missed_gpu for own in self._latest) and not any(own.steps for own in self._latest)

    def _attempt_with_gpu(self, without: PsgdsimError) -> None:
        logger.info(f"script: {self._job.target} makes no step without a GPU; it starts again, and is told of one")
        logger.debug(f"without a GPU: {without}")
        self._job = structs.replace(self._job, pretends_gpu=True)
        self._attempt()

    def _interrupt(self, signum: int) -> None:
        self._signum = signum

    def _execute(self, ranks: Sequence[int], follow: Callable[[list[RankRecord]], bool]) -> list[RankRecord]:
        with Processes(self._job, self._world_size, self._launcher, self._output) as processes:
            processes.start(ranks)
            records = self._latest = [rank.record for rank in processes.ranks.values()]

            def look() -> None:
                self._check(processes)
                if follow(records):
                    processes.stop()

            processes.wait(look)
        for own in (own for own in records if not own.steps):
            raise NoStep(
                f"script {self._job.target}: rank {own.rank} has ended without a step; expected it to call an "
                f"optimizer's step, or backward; its output is in {processes.ranks[own.rank].output}"
            )
        return records

    def _follow(self, records: list[RankRecord]) -> bool:
        """Keep the record so far, in which all ranks are copies of the first unless all are executed."""
        num_steps = min(len(own.steps) for own in records)
        if num_steps <= self._num_steps:
            return False
        self._num_steps = num_steps
        is_whole = len(records) == self._world_size
        self.record = self._record_of(records, [*range(len(records))] if is_whole else [0] * self._world_size)
        return self._is_enough(self.record)

    def _record_of(self, records: list[RankRecord], originals: list[int]) -> Record:
        return Record(
            world_size=self._world_size,
            has_values=self._job.engine != "fake",
            torch=metadata.version("torch"),
            ranks=records,
            copies=originals,
        )

    def _check(self, processes: Processes) -> None:
        if self._signum:
            raise Interrupted(self._signum)
        if time.monotonic() < self._next_look:
            return
        self._next_look = time.monotonic() + MEMORY_PERIOD
        nbytes = sum(_own_memory(rank.process.pid) for rank in processes.ranks.values())
        if nbytes > FULL * machine_memory():
            raise ScenarioError(
                f"world_size: the {len(processes.ranks)} processes of {self._job.target} take {nbytes / 1e9:.3g} GB "
                f"of this machine's {machine_memory() / 1e9:.3g} GB, so they were ended: {WITHOUT_VALUES}"
            )

    # --- without values ---------------------------------------------------------------------------------------

    def _without_values(self) -> Record:
        """Execute the first and the last rank, and then the peers of all that are no copies of an earlier one."""
        executed: dict[int, RankRecord] = {}
        wanted = {0, self._world_size - 1}
        while wanted:
            if len(executed) + len(wanted) > MAX_EXECUTED:
                raise ScenarioError(
                    f"script.values: more than {MAX_EXECUTED} ranks of {self._job.target} differ in what they send; "
                    "expected ranks that are alike, apart from the stages of a pipeline"
                )
            check_memory(len(wanted))
            executed |= {own.rank: own for own in self._execute(sorted(wanted), self._show)}
            records = [executed[rank] for rank in sorted(executed)]
            wanted = copies.ranks_to_execute(records, self._world_size)
        return self._record_of(*copies.originals(records, self._world_size))

    def _show(self, records: list[RankRecord]) -> bool:
        if records[0].rank == 0:
            self._follow(records[:1])
            self.record = None  # the other ranks may be no copies
        return False


def _own_memory(pid: int) -> int:
    """Return the memory that a process does not share with others [byte]; 0 if this system does not tell."""
    with suppress(OSError, StopIteration):
        lines = Path(f"/proc/{pid}/status").read_text(encoding="utf-8", errors="replace").splitlines()
        return 1024 * int(next(line for line in lines if line.startswith("RssAnon:")).split()[1])
    return 0
