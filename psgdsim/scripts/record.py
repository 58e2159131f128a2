"""The record of a script's execution: each rank's computations, communication calls and waits, in program order.

A record has no network times, and so can be timed on any network. docs/formats/run_folder.md describes the file.
"""

from __future__ import annotations

import itertools
import statistics
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Annotated, Final, Literal, TypeVar

import msgspec
from msgspec import Meta, Struct

from psgdsim.base.errors import ScenarioError
from psgdsim.base.io.atomic import write_atomically
from psgdsim.base.io.file_list import checked
from psgdsim.core.compute_times.speeds import ProductKind
from psgdsim.runs.migrate.records import upgrade_script_record

FILE: Final = "record.json"
FORMAT: Final = 2

MAIN_STREAM: Final = 0
"""The stream on which a script computes by default."""

Op = Literal[
    "all_reduce",
    "all_gather",
    "reduce_scatter",
    "all_to_all",
    "broadcast",
    "reduce",
    "gather",
    "scatter",
    "barrier",
    "send",
    "recv",
]

BUFFERED_SEND_NBYTES: Final = 4 * 2**20
"""NCCL's default `NCCL_BUFFSIZE`; a larger send waits for its receiver [byte]."""

DATA_PARALLEL: Final = ("DDP", "FSDP", "ZeRO")
"""The beginnings of the features in which each rank should get its own samples."""

LOADER_EVENT: Final = "data loader"
"""The name of the wait for a batch in a timeline."""

COMPILED: Final = "torch.compile"
"""The feature of a script whose memory is only an upper bound."""

POINT_TO_POINT: Final = ("send", "recv")

NumberType = Literal["float64", "float32", "tf32", "float16", "bfloat16", "float8"]

NonNegativeInt = Annotated[int, Meta(ge=0)]
BackReference = Annotated[int, Meta(ge=1)]
JsonNumber = float | Literal["nan", "inf", "-inf"]
"""A value of the script; JSON has no numbers for the last three."""


class _Entry(Struct, frozen=True, array_like=True, tag=str.lower):
    """One action of a rank."""


class ProductWork(Struct, frozen=True, array_like=True):
    """Products of one kind and number type, with about the same ratio of operations to memory traffic [byte]."""

    kind: ProductKind
    number_type: NumberType
    flops: NonNegativeInt
    nbytes: NonNegativeInt


class HostWork(Struct, frozen=True, array_like=True):
    """The work on tensors that a script keeps off its GPU.

    Attributes:
        flops: the floating-point operations of the host's products.
        nbytes: the host's memory traffic [byte].
        copied_nbytes: the copies to and from the GPU on the main stream [byte].
        overlapped_nbytes: the copies on other streams [byte].
    """

    flops: NonNegativeInt = 0
    nbytes: NonNegativeInt = 0
    copied_nbytes: NonNegativeInt = 0
    overlapped_nbytes: NonNegativeInt = 0


class Compute(_Entry, frozen=True):
    """Consecutive operations on tensors.

    Attributes:
        flops: the floating-point operations of matrix products, convolutions and attention.
        product_nbytes: the memory that these operations read and write [byte].
        other_nbytes: the same for all other operations [byte].
        launches: the number of kernels that a GPU would be given.
        products: the parts of `flops` and `product_nbytes`.
        irregular_nbytes: the part of `other_nbytes` in kernels that cannot simply stream through memory [byte].
        irregular_elements: the elements that those kernels read and write.
        host: the work that is not the device's.
    """

    flops: NonNegativeInt
    product_nbytes: NonNegativeInt
    other_nbytes: NonNegativeInt
    launches: NonNegativeInt
    products: tuple[ProductWork, ...] = ()
    irregular_nbytes: NonNegativeInt = 0
    irregular_elements: NonNegativeInt = 0
    host: HostWork = HostWork()


class BatchLoad(_Entry, frozen=True, tag="load"):
    """The script takes a batch from a `DataLoader`.

    Attributes:
        line: an index into the rank's `lines`.
        workers: the number of processes that load ahead; 0 if the script has loaded the batch itself, or has found
            it ready after an unknown time.
    """

    line: NonNegativeInt
    workers: NonNegativeInt


class Call(_Entry, frozen=True):
    """The start of a collective or of a point-to-point call.

    Attributes:
        op: the operation.
        group: an index into the rank's `groups`.
        nbytes: the size of the whole vector, of which each member may send or receive only a part [byte].
        itemsize: the size of one element [byte].
        line: an index into the rank's `lines`.
        stream: the stream on which the call was made.
        peer: the index of the root or the peer within the group.
        tag: the tag of a point-to-point call.
        parts: for an all-to-all, the amount for each member [byte].
    """

    op: Op
    group: NonNegativeInt
    nbytes: NonNegativeInt
    itemsize: Annotated[int, Meta(ge=1)]
    line: NonNegativeInt
    stream: NonNegativeInt = MAIN_STREAM
    peer: NonNegativeInt = 0
    tag: int = 0
    parts: tuple[NonNegativeInt, ...] = ()


class Callback(_Entry, frozen=True):
    """The start of a function that runs beside the script, as the callbacks of a DDP hook do."""

    entries: tuple[Entry, ...]


class Wait(_Entry, frozen=True):
    """A stream waits for an earlier `Call` or `Callback`, counted backwards: 1 is the latest."""

    back: BackReference
    stream: NonNegativeInt = MAIN_STREAM


class Mark(_Entry, frozen=True):
    """A point in a stream that others can wait for, as a CUDA event is."""

    stream: NonNegativeInt


class Follow(_Entry, frozen=True):
    """A stream waits for an earlier `Mark`, counted backwards."""

    back: BackReference
    stream: NonNegativeInt


Entry = Compute | BatchLoad | Call | Callback | Wait | Mark | Follow
StepPattern = tuple[Entry, ...]
_EntryT = TypeVar("_EntryT", bound=Entry)


class RecordedGroup(Struct, frozen=True):
    """A process group, which has the same name on all members."""

    name: str
    ranks: tuple[NonNegativeInt, ...]


class SourceLine(Struct, frozen=True):
    """A line of the script that communicates, or waits for a batch.

    Attributes:
        op: the operation.
        place: the file and line number, such as `train.py:42`.
        text: the source code.
    """

    op: Op | Literal["loader"]
    place: str
    text: str


class RecordedStep(Struct, omit_defaults=True):
    """One step of one rank.

    Attributes:
        pattern: an index into the rank's `patterns`.
        time: the end of the step, on the executing machine's clock [s].
        seconds: the CPU time of each `Compute` in the step [s].
        losses: the loss of each optimizer that has stepped; None where there was none.
        samples: the size of the model's input, added up over the micro-batches.
        blocked: by index into `lines`, the time for which the process has waited [s].
        loads: the time of each `BatchLoad` [s]. With n workers, it begins when the n-th last batch was taken.
    """

    pattern: NonNegativeInt
    time: float
    seconds: list[float]
    losses: list[JsonNumber | None] = []
    samples: NonNegativeInt = 0
    blocked: dict[int, float] = {}
    loads: list[float] = []


class LoggedMetrics(Struct, omit_defaults=True):
    """The values of a call of `psgdsim.log`, and the numbers of preceding steps and calls."""

    step: NonNegativeInt
    values: dict[str, JsonNumber]
    calls: NonNegativeInt = 0


class RankRecord(Struct, omit_defaults=True):
    """The activity of one rank, either in total or since the rank's previous report.

    Attributes:
        rank: the rank.
        groups: the process groups that the rank has used.
        lines: the source lines that have communicated.
        patterns: the distinct lists of entries; most steps repeat a pattern.
        setup: the entries before the first step, which are not timed.
        steps: the finished steps.
        logged: the calls of `psgdsim.log`.
        notes: notes for the user about the execution.
        features: the techniques that the script was seen to use, such as `FSDP`.
        device: the device of the parameters.
        uses_gpu: whether the script has placed a tensor on the simulated GPU.
        has_missed_gpu: whether the script asked for a GPU and was told that there is none.
        peak_nbytes: the peak memory of the rank's tensors, if tracked [byte].
        host_peak_nbytes: the same for the tensors that the script keeps off its GPU [byte].
        rest: the entries after the last step, which are not timed; None if the script was cut short.
    """

    rank: NonNegativeInt
    groups: list[RecordedGroup] = []
    lines: list[SourceLine] = []
    patterns: list[StepPattern] = []
    setup: list[Entry] = []
    steps: list[RecordedStep] = []
    logged: list[LoggedMetrics] = []
    notes: list[str] = []
    features: list[str] = []
    device: str = ""
    uses_gpu: bool = False
    has_missed_gpu: bool = False
    peak_nbytes: NonNegativeInt | None = None
    host_peak_nbytes: NonNegativeInt | None = None
    rest: RecordedStep | None = None

    @property
    def is_worker(self) -> bool:
        """Whether the rank computes gradients, unlike a parameter server."""
        return any(step.samples or step.losses for step in self.steps)

    @property
    def busy_steps(self) -> list[RecordedStep]:
        """The rank's non-empty steps (in empty steps only other ranks work); all steps if all are empty."""
        return [step for step in self.steps if self.patterns[step.pattern]] or self.steps

    @property
    def usual_pattern(self) -> StepPattern:
        """The entries of the most frequent kind of step; the latest among equals, because first steps often differ."""
        return self.patterns[statistics.mode(step.pattern for step in reversed(self.busy_steps))]

    def extend(self, update: RankRecord) -> None:
        """Add a later report of the same rank."""
        for name in ("groups", "lines", "patterns", "setup", "steps", "logged", "notes", "features"):
            getattr(self, name).extend(getattr(update, name))
        self.rest = update.rest or self.rest
        self.device = update.device or self.device
        self.uses_gpu |= update.uses_gpu
        self.has_missed_gpu |= update.has_missed_gpu
        self.peak_nbytes = update.peak_nbytes or self.peak_nbytes
        if update.host_peak_nbytes is not None:
            self.host_peak_nbytes = update.host_peak_nbytes


class ScriptRecord(Struct, kw_only=True):
    """The content of `record.json`.

    Attributes:
        format: the version of this layout.
        world_size: the number of ranks.
        has_values: false if the script ran on fake tensors.
        torch: the version of PyTorch.
        ranks: the ranks that were executed.
        copies: for each rank, the index in `ranks` of that rank's record or, for a shifted copy, of the original's
            record.
        gpu: the name of the GPU that the script was shown, if any.
        mistakes: warnings about the script's likely mistakes.
        has_number_types: whether the entries say in which types their products were computed.
    """

    format: int = FORMAT
    world_size: Annotated[int, Meta(ge=1)]
    has_values: bool
    torch: str
    ranks: Annotated[list[RankRecord], Meta(min_length=1)]
    copies: list[NonNegativeInt]
    gpu: str = ""
    mistakes: list[str] = []
    has_number_types: bool = True

    @property
    def num_steps(self) -> int:
        """The number of steps that all ranks have ended."""
        return min(len(rank.steps) for rank in self.ranks)

    @property
    def is_compiled(self) -> bool:
        """Whether the script has run code under `torch.compile`, whose memory is known only as an upper bound."""
        return any(COMPILED in rank.features for rank in self.ranks)

    @property
    def workers(self) -> list[int]:
        """The ranks that compute gradients; all, if none is known to."""
        is_worker = [rank.is_worker for rank in self.ranks]
        return [rank for rank, index in enumerate(self.copies) if is_worker[index] or not any(is_worker)]


def flatten_entries(entries: Iterable[Entry]) -> Iterator[Entry]:
    """Yield the entries, each callback followed by its nested entries."""
    for entry in entries:
        yield entry
        if isinstance(entry, Callback):
            yield from flatten_entries(entry.entries)


def entries_of_type(entries: Iterable[Entry], kind: type[_EntryT]) -> list[_EntryT]:
    """Return the entries of one type, including those of callbacks."""
    return [entry for entry in flatten_entries(entries) if isinstance(entry, kind)]


def to_json_number(value: float) -> JsonNumber:
    """Return a value in the record's representation; `float` is the inverse."""
    if value != value:  # noqa: PLR0124 - NaN
        return "nan"
    names: dict[float, JsonNumber] = {float("inf"): "inf", float("-inf"): "-inf"}
    return names.get(value, value)


def write(record: ScriptRecord, folder: Path) -> None:
    """Write a record to a run folder."""
    write_atomically(folder / FILE, lambda file: file.write(msgspec.json.encode(record) + b"\n"))


class _RecordHeader(Struct):
    format: int


def read(path: Path) -> ScriptRecord:
    """Return the record in a file or in a run folder.

    Raises:
        ScenarioError: the record is missing, damaged, or from a later release.
    """
    file = path / FILE if path.is_dir() else path
    try:
        text = checked(file).read_bytes().removeprefix(b"\xef\xbb\xbf")
        version = msgspec.json.decode(text, type=_RecordHeader).format
        if not 1 <= version <= FORMAT:
            expected = f"expected a record of format 1 to {FORMAT}"
            raise ScenarioError(f"{file}: {expected}; got {version}; a later psgdsim reads it")
        record: ScriptRecord = upgrade_script_record(msgspec.json.decode(text, type=ScriptRecord))
        _check_indices(record)
    except OSError as error:
        raise ScenarioError(f"{file}: {error.strerror}; expected the folder of a script's run, or its {FILE}") from None
    except (ValueError, RecursionError) as error:
        raise ScenarioError(f"{file}: expected the {FILE} of a script's run; {error}") from None
    return record


def _check_indices(record: ScriptRecord) -> None:
    """Raise `ValueError` if an index points nowhere."""
    if len(record.copies) != record.world_size or max(record.copies) >= len(record.ranks):
        raise ValueError(f"copies: expected an index into ranks for each of {record.world_size} ranks")
    for rank in record.ranks:
        if problem := next(_index_problems(rank, record.world_size), None):
            raise ValueError(f"rank {rank.rank}: {problem}")


def _index_problems(rank: RankRecord, world_size: int) -> Iterator[str]:
    if any(rank.rank not in group.ranks or max(group.ranks) >= world_size for group in rank.groups):
        yield "a group lacks this rank, or has one that does not exist"
    patterns = [list(flatten_entries(entries)) for entries in rank.patterns]
    for entry in itertools.chain(*patterns, flatten_entries(rank.setup)):
        if isinstance(entry, Call) and not _is_valid_call(entry, rank):
            yield f"a call of {entry.op} names a group, a peer or a line that does not exist"
        if isinstance(entry, BatchLoad) and entry.line >= len(rank.lines):
            yield "a load names a line that does not exist"
    counts = [tuple(len(entries_of_type(entries, kind)) for kind in (Compute, BatchLoad)) for entries in rank.patterns]
    for number, step in enumerate([*rank.steps, *filter(None, [rank.rest])], 1):
        if step.pattern >= len(patterns) or (len(step.seconds), len(step.loads)) != counts[step.pattern]:
            yield f"step {number} does not fit its pattern"


def _is_valid_call(call: Call, rank: RankRecord) -> bool:
    if call.group >= len(rank.groups) or call.line >= len(rank.lines):
        return False
    size = len(rank.groups[call.group].ranks)
    return call.peer < size and len(call.parts) == (size if call.op == "all_to_all" else 0)
