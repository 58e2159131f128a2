"""Execute and record a script once: on all ranks, or without values on the distinct ranks."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from importlib import metadata
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from msgspec.structs import replace

from psgdsim.base.errors import Deadlock, Interrupted, PsgdsimError, RankFailed, ScenarioError
from psgdsim.base.output.log import logger
from psgdsim.base.system.limits import machine_memory
from psgdsim.base.system.memory import private_nbytes
from psgdsim.base.system.signals import route_interrupts
from psgdsim.scripts import copies, mailbox, rounds, servers
from psgdsim.scripts.comparison import RankComparison
from psgdsim.scripts.messages import ScriptJob
from psgdsim.scripts.processes import PlaceRank, ScriptProcesses
from psgdsim.scripts.record import RankRecord, ScriptRecord

MIN_PROCESS_NBYTES: Final = 200e6
"""The unshared memory of a process that has imported PyTorch and created an optimizer [byte]."""

MAX_MEMORY_SHARE: Final = 0.9
"""The share of the machine's memory at which the processes are terminated."""

MEMORY_PERIOD: Final = 0.5
"""The time between two checks of the processes' memory [s]."""

MAX_EXECUTED: Final = 64
"""The most ranks that are executed without values."""

MEMORY_ADVICE: Final = "lower world_size, or time it without values: script.values: false"


def check_memory(num_ranks: int) -> None:
    """Raise `ScenarioError` if this machine cannot hold `num_ranks` processes, whatever the script is."""
    if num_ranks * MIN_PROCESS_NBYTES > MAX_MEMORY_SHARE * machine_memory():
        raise ScenarioError(
            f"world_size: expected at most {int(MAX_MEMORY_SHARE * machine_memory() // MIN_PROCESS_NBYTES)}, because "
            f"each rank of a script is a process of at least {MIN_PROCESS_NBYTES / 1e9:g} GB, and this machine has "
            f"{machine_memory() / 1e9:.3g} GB; got {num_ranks}: {MEMORY_ADVICE}"
        )


class NoStep(PsgdsimError):
    """A script has ended without a step."""


class ScriptRecorder:
    """One execution of a script.

    Args:
        job: the script.
        world_size: the number of ranks.
        place_rank: returns where a rank starts.
        output: the folder for the ranks' output.
        should_stop: gets the record after each new step, and returns whether to stop.

    Attributes:
        record: the record so far, also after an error; None until every rank has ended a step.
    """

    def __init__(
        self,
        job: ScriptJob,
        world_size: int,
        place_rank: PlaceRank,
        output: Path,
        should_stop: Callable[[ScriptRecord], bool],
    ) -> None:
        self.record: ScriptRecord | None = None
        self._job = job
        self._world_size = world_size
        self._place_rank = place_rank
        self._output = output
        self._should_stop = should_stop
        self._latest_records: list[RankRecord] = []  # of the processes that were started last
        self._signum = 0
        self._num_steps = 0
        self._is_stopping = False
        self._next_memory_check = 0.0
        self._started: set[int] = set()
        self._comparison = RankComparison()

    def run(self) -> None:
        """Execute the script.

        Raises:
            PsgdsimError: the script has failed, hangs, was refused, or has made no step.
            Interrupted: a signal has arrived.
        """
        with route_interrupts(self._on_signal):
            try:
                self._record_once()
            except (RankFailed, Deadlock, NoStep, ScenarioError) as error:
                if not self._may_need_gpu():
                    raise
                self._attempt_with_gpu(error)
        if self._signum:  # it came while the ranks were ending
            raise Interrupted(self._signum)

    def _record_once(self) -> None:
        self._comparison = RankComparison()
        if self._job.engine == "fake":
            self.record = self._record_without_values()
        else:
            self._run_ranks(range(self._world_size), self._update_record)
        if self.record is not None:
            self.record.mistakes = self._comparison.warnings(self.record)

    def _may_need_gpu(self) -> bool:
        """Return whether the script found no GPU and then ended before the first step."""
        return any(record.has_missed_gpu for record in self._latest_records) and not any(
            record.steps for record in self._latest_records
        )

    def _attempt_with_gpu(self, first_error: PsgdsimError) -> None:
        logger.info(f"script: {self._job.target} makes no step without a GPU; it starts again, and is told of one")
        self._job = replace(self._job, pretends_gpu=True)
        self._started = set()
        try:
            self._record_once()
        except PsgdsimError as error:
            first = str(first_error).splitlines()[0]
            if self.record is None and first not in str(error):  # the first cause may be the true one
                error.add_note(f"without a GPU: {first}")
            raise

    def _on_signal(self, signum: int) -> None:
        self._signum = signum

    def _run_ranks(
        self,
        ranks: Sequence[int],
        on_progress: Callable[[list[RankRecord]], bool],
        more_ranks: Callable[[], Sequence[int]] = tuple,
    ) -> list[RankRecord]:
        """Execute `ranks`, and any ranks that `more_ranks` returns meanwhile."""
        with ScriptProcesses(
            self._job, self._world_size, self._place_rank, self._output, self._comparison
        ) as processes:
            processes.start(ranks)
            records = self._latest_records = [rank.record for rank in processes.ranks.values()]

            def poll() -> None:
                self._check_signal_and_memory(processes)
                if added := more_ranks():
                    processes.start(added)
                    records.extend(processes.ranks[number].record for number in added)
                if on_progress(records):
                    processes.stop()

            try:
                processes.wait(poll)
            except RankFailed as error:  # what was changed for the script may be the cause
                for note in dict.fromkeys(note for record in records for note in record.notes):
                    error.add_note(f"script: {note}")
                raise
        is_fake = self._job.engine == "fake"
        if not is_fake:
            _align_steps(records)
            on_progress(records)
        for record in (record for record in records if not record.steps):
            hint = "; a server without one needs values" if is_fake and any(other.steps for other in records) else ""
            raise NoStep(
                f"script {self._job.target}: rank {record.rank} has ended without a step; expected it to call an "
                f"optimizer's step, or backward with an update, in its own process{hint}; "
                f"its output is in {processes.ranks[record.rank].output}"
            )
        return records

    def _update_record(self, records: list[RankRecord]) -> bool:
        """Keep the record so far, in which all ranks are copies of the first unless all are executed."""
        num_steps = min(len(record.steps) for record in records)
        if num_steps <= self._num_steps:
            return False
        self._num_steps = num_steps
        is_whole = len(records) == self._world_size
        self.record = self._build_record(records, [*range(len(records))] if is_whole else [0] * self._world_size)
        self._is_stopping = self._is_stopping or self._should_stop(self.record)  # asking may take a simulation
        return self._is_stopping

    def _build_record(self, records: list[RankRecord], originals: list[int]) -> ScriptRecord:
        return ScriptRecord(
            world_size=self._world_size,
            has_values=self._job.engine != "fake",
            torch=metadata.version("torch"),
            ranks=records,
            copies=originals,
            gpu=self._job.gpu.name if self._job.gpu else "",
        )

    def _check_signal_and_memory(self, processes: ScriptProcesses) -> None:
        if self._signum:
            interruption = Interrupted(self._signum)
            if waiting := self._comparison.waiting_text():
                interruption.add_note(f"script: {waiting}")
            raise interruption
        if time.monotonic() < self._next_memory_check:
            return
        self._next_memory_check = time.monotonic() + MEMORY_PERIOD
        pids = [rank.pid for rank in processes.ranks.values() if rank.placement.is_local and rank.pid is not None]
        nbytes = sum(map(private_nbytes, pids))
        if nbytes > MAX_MEMORY_SHARE * machine_memory():
            raise ScenarioError(
                f"world_size: the {len(processes.ranks)} processes of {self._job.target} take {nbytes / 1e9:.3g} GB "
                f"of this machine's {machine_memory() / 1e9:.3g} GB, so they were ended: {MEMORY_ADVICE}"
            )

    # --- without values ---------------------------------------------------------------------------------------

    def _record_without_values(self) -> ScriptRecord:
        """Execute the first and the last rank, and then the ranks that neither can represent."""
        with TemporaryDirectory(prefix="psgdsim-") as folder:
            self._job = replace(self._job, variables=self._job.variables | {mailbox.VARIABLE: folder})
            executed = self._execute_distinct_ranks(mailbox.FileMailbox(Path(folder)))
        chosen = copies.find_representatives(executed, self._world_size)
        if len(chosen.ranks) == self._world_size:
            _align_steps(chosen.ranks)
        chosen.ranks[0].notes += copies.unequal_work_warnings(executed, chosen)[:1]
        return self._build_record(*chosen)

    def _execute_distinct_ranks(self, box: mailbox.FileMailbox) -> list[RankRecord]:
        def senders() -> list[int]:
            return self._admit_ranks(box.requested_ranks())

        executed = self._run_ranks(self._admit_ranks({0, self._world_size - 1}), self._update_if_copies, senders)
        self._job = replace(self._job, max_steps=len(executed[0].steps))  # they may have been stopped
        while wanted := copies.ranks_to_execute(executed, self._world_size):
            executed += self._run_ranks(self._admit_ranks(wanted), lambda _: False, senders)
        return sorted(executed, key=lambda record: record.rank)

    def _admit_ranks(self, ranks: set[int]) -> list[int]:
        """Mark ranks as started and return the new ranks; raise `ScenarioError` if there are too many."""
        new = sorted(ranks - self._started)
        self._started |= ranks
        if len(self._started) > MAX_EXECUTED:
            raise ScenarioError(
                f"script.values: the ranks of {self._job.target} differ in what they send, so more than {MAX_EXECUTED} "
                "would have to be executed; expected ranks that are alike, apart from the stages of a pipeline"
            )
        if new:
            check_memory(len(new))
        return new

    def _update_if_copies(self, records: list[RankRecord]) -> bool:
        """Follow the first rank while the last is a copy of the first; otherwise two ranks are too few to time."""
        first, last = records[0], max(records, key=lambda record: record.rank)
        if min(len(first.steps), len(last.steps)) <= self._num_steps or not copies.is_copy(last, first):
            return False
        should_stop = self._update_record([replace(first, steps=first.steps[: len(last.steps)])])
        self.record = None  # the other ranks may be no copies
        return should_stop


def _align_steps(records: Sequence[RankRecord]) -> None:
    rounds.align(records)
    servers.align_with_workers(records)
