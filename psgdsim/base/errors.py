"""The exceptions that psgdsim raises.

A message states where the error happened, the value found, the value expected and the fix. The command line
prints each error as one readable message and exits with the code of the error class; a traceback is a bug.

An error class takes only positional arguments and passes all of them to `Exception`, because SimPy rebuilds the
exception of a failed process as `type(error)(*error.args)`.
"""

from __future__ import annotations

import math
import re
import traceback
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from signal import SIGINT
from typing import Any, Final

_LETTERS_PER_TYPO: Final = (4, 10)
"""The least length of a name with one typing error, and with two."""

MAX_NAME_LENGTH: Final = 200
"""The longest name that is kept or shown in a list [character]."""

_PACKAGE_DIR = str(Path(__file__).parents[1])

_CALLBACK_ERROR: Final = re.compile(r"callback: Traceback.*\n(?:Psgdsim|Dataset|Site)Error: ([^\n]+)", re.DOTALL)
"""A psgdsim error at the end of the traceback that jax reports for a callback."""

_NO_MEMORY: Final = re.compile(r"out of memory|(?:can't|cannot) allocate memory", re.IGNORECASE)
"""How XLA, PyTorch and the system report a failed allocation; XLA has no class of error for it."""


class PsgdsimError(Exception):
    """The base class of all errors of this package."""

    exit_code = 1

    def _render_traceback_(self) -> list[str]:
        """Return the traceback for IPython: the frames in the user's code, followed by the message."""
        frames = _user_frames(self)
        if self.__cause__ is not None:
            frames += _user_frames(self.__cause__)
        return [*map(str.rstrip, traceback.format_list(frames)), f"{type(self).__name__}: {self}"]


class ScenarioError(PsgdsimError):
    """A scenario is invalid; the message lists every problem found, each with its location."""

    exit_code = 2


class OneOutputError(ScenarioError):
    """A user's module has one output where the data has several classes, which may thus be numbers to predict."""

    def __str__(self) -> str:
        return (
            f"model: it has one output, but the data's labels need {self.args[0]:,}; give the module an output for "
            "each class, or give the model predict='number' for a regression"
        )


class ResumeMismatchError(ScenarioError):
    """The replay of a resumed simulation does not make the calls that led to the checkpoint."""

    def __str__(self) -> str:
        return (
            "the strategy's steps before the checkpoint are not those that were saved: its code has changed, or they "
            "depend on where the run ends; start a new run"
        )


class DatasetError(PsgdsimError):
    """A data set is missing, damaged or different from the one requested."""

    exit_code = 2


class SiteError(DatasetError):
    """An error in a site's data that can be told to others.

    Args:
        public: the message without any value from a sample.
        private: the message for those who hold the data, if it says more.
    """

    def __init__(self, public: str, private: str = "") -> None:
        super().__init__(public, private)
        self.public, self.private = public, private

    def __str__(self) -> str:
        return self.private or self.public


class OutOfMemory(PsgdsimError):
    """An allocation has failed.

    Args:
        reason: the library's message.
    """

    def __str__(self) -> str:
        return (
            f"the run has run out of memory ({self.args[0]}); lower batch_size, world_size or the model's size, or "
            "give it more memory"
        )


class CheckpointError(PsgdsimError):
    """A tree cannot be saved, or a checkpoint file is damaged or does not match the target tree."""

    exit_code = 2


class CodecError(PsgdsimError):
    """A codec cannot decode a payload or encode an update."""


class ProtocolError(PsgdsimError):
    """The received bytes are not a valid frame, or the frame was not expected at that point."""


class ImpureFunctionError(ScenarioError):
    """A user's function has state or random numbers that a run could not repeat."""


class StrategyError(PsgdsimError):
    """A strategy found an error in the exchanged data."""


class NodeError(PsgdsimError):
    """The base class of the communication errors that a program may get."""


class PeerLost(NodeError):
    """A peer died or was cut off.

    Args:
        rank: the rank that noticed.
        peer: the rank that was lost.
        cause: the reason, if known.
    """

    def __init__(self, rank: int, peer: int, cause: str) -> None:
        super().__init__(rank, peer, cause)
        self.rank, self.peer = rank, peer
        self.cause = cause

    def __str__(self) -> str:
        return f"rank {self.rank}: lost rank {self.peer}: {self.cause}"


class RecvTimeout(NodeError):
    """No matching message arrived before the timeout.

    Args:
        rank: the rank that waited.
        src: the expected sender, or "any rank".
        tag: the expected tag.
        timeout: the time waited [s].
    """

    def __init__(self, rank: int, src: int | str, tag: str, timeout: float) -> None:
        super().__init__(rank, src, tag, timeout)
        self.rank, self.src = rank, src
        self.tag = tag
        self.timeout = timeout

    def __str__(self) -> str:
        peer = f"rank {self.src}" if isinstance(self.src, int) else self.src
        return f"rank {self.rank}: nothing tagged {self.tag!r} came from {peer} within {self.timeout:g} s"


class ProgramError(NodeError):
    """A program did something that no driver supports, such as awaiting an object that is not a node's awaitable."""


class RankFailed(NodeError):
    """A process of a real run failed or died, which ended the run.

    Args:
        who: the process, such as `"rank 3"` or `"the relay"`.
        where: the progress of the process, such as `"step 12"`.
        cause: the reason.
    """

    def __init__(self, who: str, where: str, cause: str) -> None:
        super().__init__(who, where, cause)
        self.who, self.where = who, where
        self.cause = cause

    def __str__(self) -> str:
        return f"{self.who}: {self.where}: {self.cause}"


class Interrupted(BaseException):
    """A signal has ended a run.

    This is no `Exception`, so that a loop over runs ends too. As with `OSError`, the number selects a subclass: a
    `KeyboardInterrupt` for Ctrl-C, and a `SystemExit` for SIGTERM and the like.

    Args:
        signum: the signal's number; 2 for Ctrl-C.

    Attributes:
        run: the stopped run, if `psgdsim.run` or `psgdsim.resume` has written its folder; otherwise None.
    """

    def __new__(cls, signum: int) -> Any:
        """Return an instance of the subclass for the signal."""
        return super().__new__(CtrlC if signum == SIGINT else TerminatedBySignal, signum)

    def __init__(self, signum: int) -> None:
        super().__init__(signum)
        self.signum = signum
        self.exit_code = 128 + signum
        self.run: Any = None

    def __str__(self) -> str:
        name = {2: "Ctrl-C", 15: "SIGTERM"}.get(self.signum, f"signal {self.signum}")
        return f"interrupted by {name}"

    def _render_traceback_(self) -> list[str]:
        """Return the traceback for IPython: the frames in the user's code, the message and the run's folder."""
        return [*map(str.rstrip, traceback.format_list(_user_frames(self))), str(self), *error_notes(self)]


class CtrlC(Interrupted, KeyboardInterrupt):
    """The user has pressed Ctrl-C."""


class TerminatedBySignal(Interrupted, SystemExit):
    """The process is asked to end, so even a loop that skips a run at Ctrl-C must stop."""

    def __init__(self, signum: int) -> None:
        super().__init__(signum)
        self.code = self.exit_code


RunError = Exception | Interrupted
"""What ends a run early."""


class SimulationError(PsgdsimError):
    """The simulation cannot continue."""


class Deadlock(SimulationError):
    """All programs are blocked and no message is in flight; the message lists what each rank waits for."""


class Standstill(SimulationError):
    """A run that only a time limit can end keeps taking steps without advancing time."""


class TargetPassed(SimulationError):
    """An evaluation has reached the target after some workers had continued; see `sim.targets`."""

    @property
    def step(self) -> int:
        """The step of the evaluation."""
        return int(self.args[0])


@contextmanager
def explain_os_error(problem: str) -> Iterator[None]:
    """Turn an `OSError` of a block into a `PsgdsimError` that states the problem and the system's reason."""
    try:
        yield
    except OSError as error:
        raise PsgdsimError(f"{problem}: {error.strerror}") from None


@contextmanager
def value_errors_as(kind: type[Exception], prefix: str = "") -> Iterator[None]:
    """Raise a `ValueError` of a block as another class, with a prefix such as the key of the wrong value."""
    try:
        yield
    except ValueError as error:
        raise kind(f"{prefix}{error}") from None


def name_hint(name: object, valid: Iterable[str]) -> str:
    """Return a hint that names the closest valid name, or the valid names.

    Returns:
        Text such as `did you mean 'ring'? (valid: broadcast, ring)`.

    Example:
        >>> name_hint("rng", ["ring", "broadcast"])
        "did you mean 'ring'? (valid: broadcast, ring)"
    """
    names = sorted(valid)
    listing = f"valid: {', '.join(names)}" if names else "none exist"
    close = closest_name(name, names)
    return listing if close is None else f"did you mean {close!r}? ({listing})"


def normalize_name(name: object) -> str:
    """Return a name in the form in which names are compared.

    Example:
        >>> normalize_name("Top-K") == normalize_name("top_k")
        True
    """
    return re.sub(r"[-_ ]", "", str(name)).lower()


def closest_name(name: object, valid: Iterable[str]) -> str | None:
    """Return the valid name that was probably meant, or None; `name` may be misspelt or abridged.

    Example:
        >>> [closest_name(name, ["learning_rate", "top_k"]) for name in ("TopK", "rate", "lerning_rate", "momentum")]
        ['top_k', 'learning_rate', 'learning_rate', None]
        >>> closest_name("hots0.*", ["host0.up", "host0.down"])
        'host0.*'
    """
    names = list(valid)
    if str(name).endswith(".*"):
        return correct_typo(name, {f"{option.rpartition('.')[0]}.*" for option in names if "." in option})
    longer = [option for option in names if _is_abridged(name, option)]
    return correct_typo(name, names) or (longer[0] if len(longer) == 1 else None)


def correct_typo(name: object, valid: Iterable[str]) -> str | None:
    """Return the valid name that differs from a name only by a typing error or two; None if none or several do.

    Letter case, dashes and underscores are ignored.

    Example:
        >>> kinds = ["ring", "sgp", "linear_regression"]
        >>> [correct_typo(word, kinds) for word in ("rnig", "ssp", "logistic_regression")]
        ['ring', None, None]
    """
    typed, matches = normalize_name(name), {}
    for candidate in sorted(valid, reverse=True):
        other = normalize_name(candidate)
        allowed = _allowed_typos(typed, other)
        if abs(len(typed) - len(other)) <= allowed and (num := _num_typos(typed, other)) <= allowed:
            matches[other] = (num, not other.startswith(typed)), candidate
    best = sorted(matches.values())[:2]
    return best[0][1] if best and (len(best) == 1 or best[0][0] < best[1][0]) else None


def _allowed_typos(a: str, b: str) -> int:
    """Return how many typos may separate two names; short names with different letters never match."""
    length = max(len(a), len(b))
    return sum(length >= least for least in _LETTERS_PER_TYPO) or int(set(a) == set(b))


def _is_abridged(short: object, long: str) -> bool:
    """Return whether each word of `short` is a word of `long`, or a prefix of at least three letters."""
    words, others = (re.findall(r"[^\W_]+", str(name).lower()) for name in (short, long))
    beginnings = {other[:length] for other in others for length in range(3, len(other))} | set(others)
    return bool(words) and beginnings.issuperset(words)


def _num_typos(a: str, b: str) -> int:
    """Return the least number of letters to add, remove, replace or swap to turn one text into another."""
    rows = [list(range(len(b) + 1))]
    for i in range(1, len(a) + 1):
        row = [i]
        for j in range(1, len(b) + 1):
            row.append(min(row[-1] + 1, rows[-1][j] + 1, rows[-1][j - 1] + (a[i - 1] != b[j - 1])))
            if i > 1 and j > 1 and (a[i - 1], a[i - 2]) == (b[j - 2], b[j - 1]):
                row[-1] = min(row[-1], rows[-2][j - 2] + 1)
        rows.append(row)
    return rows[-1][-1]


def format_list(names: Sequence[object], num: int = 10, separator: str = ", ") -> str:
    """Return the first names of a list on one line, and how many more there are.

    Example:
        >>> format_list(["a", "b", "c"], 2)
        'a, b and 1 more'
    """
    texts = (str(name)[:MAX_NAME_LENGTH] for name in names[:num])
    first = separator.join(text if text.isprintable() else repr(text) for text in texts)
    return f"{first} and {len(names) - num:,} more" if len(names) > num else first


def join_with_and(names: Sequence[str]) -> str:
    """Return names in the form `a, b and c`."""
    return " and ".join(filter(None, [", ".join(names[:-1]), names[-1]]))


def plural(noun: str, num: int) -> str:
    """Return a regular noun in the form that fits a count."""
    return noun if num == 1 else f"{noun}s"


def format_count(num: int, noun: str) -> str:
    """Return a count with its noun, such as `1 run` or `2 runs`."""
    return f"{num} {plural(noun, num)}"


def first_line(message: BaseException | str) -> str:
    """Return the first line of an error or a message."""
    return str(message).strip().partition("\n")[0]


def format_value(value: object) -> str:
    """Format a value for an error message: in YAML notation, shortened, without control characters.

    Example:
        >>> format_value(None), format_value("10 Gbps"), format_value([1])
        ('null', "'10 Gbps'", 'a list')
    """
    if value is None:
        return "null"
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, Mapping):
        return "a mapping" if value else "an empty mapping"
    if isinstance(value, list | tuple):
        return "a list" if value else "an empty list"
    if isinstance(value, float) and not math.isfinite(value):
        return {math.inf: ".inf", -math.inf: "-.inf"}.get(value, ".nan")
    text = repr(value)
    return text if len(text) <= 60 else f"{text[:50]}... ({len(str(value))} characters)"


def format_error(error: BaseException) -> str:
    """Return the message of an error in a program, with the error's location in the user's code."""
    if not isinstance(error, PsgdsimError | Interrupted):
        in_callback = _CALLBACK_ERROR.search(str(error))
        return in_callback[1] if in_callback else f"{type(error).__name__}: {error}{error_location(error)}"
    is_mistake = isinstance(error, ProgramError | CodecError)
    return f"{error}{_format_location(_user_frames(error))}" if is_mistake else str(error)


def wrap_program_error(error: BaseException, where: str) -> RunError:
    """Return the exception to show the user when a program ends with an error.

    Args:
        error: the exception, with its traceback.
        where: which program failed, and when.
    """
    if isinstance(error, ProgramError | CodecError):
        return type(error)(format_error(error)).with_traceback(error.__traceback__)
    if isinstance(error, PsgdsimError | Interrupted):
        return error
    message = f"{where}: {format_error(error)}" if where else format_error(error)
    wrapped = OutOfMemory(message) if _is_lack_of_memory(error) else StrategyError(message)
    wrapped.__cause__ = error
    return wrapped


@contextmanager
def explain_lack_of_memory() -> Iterator[None]:
    """Turn a failed allocation in a block into `OutOfMemory`."""
    try:
        yield
    except Exception as error:
        if not _is_lack_of_memory(error):
            raise
        raise OutOfMemory(format_error(error)) from error


def _is_lack_of_memory(error: BaseException) -> bool:
    is_from_library = isinstance(error, RuntimeError | OSError | ValueError)
    return isinstance(error, MemoryError) or (is_from_library and _NO_MEMORY.search(str(error)) is not None)


def error_location(error: BaseException) -> str:
    """Return the location of an unexpected error as ` (file:line)`, preferring the user's code.

    Returns:
        The innermost frame outside this package and its libraries, or else the innermost frame overall; empty if there
        is no traceback.
    """
    return _format_location(_user_frames(error) or traceback.extract_tb(error.__traceback__))


def _user_frames(error: BaseException) -> list[traceback.FrameSummary]:
    """Return the frames outside this package and the libraries it uses."""
    libraries = (_PACKAGE_DIR, "<", str(Path(traceback.__file__).parent))
    frames = traceback.extract_tb(error.__traceback__)
    return [f for f in frames if not f.filename.startswith(libraries) and "site-packages" not in f.filename]


def _format_location(frames: Sequence[traceback.FrameSummary]) -> str:
    return "".join(f" ({frame.filename}:{frame.lineno})" for frame in frames[-1:])


def error_notes(error: BaseException) -> list[str]:
    """Return the notes that were added to an error, except jax's note on traceback filtering."""
    return [note for note in getattr(error, "__notes__", []) if "JAX_TRACEBACK_FILTERING" not in note]
