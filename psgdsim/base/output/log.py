"""The package's logger, and the forwarding of messages to callbacks such as `announce=`.

`logger.info` is for the user's terminal; `logger.debug` goes only to a run's `log.txt`. Records do not reach the root
logger: to see them, add a handler to `logging.getLogger("psgdsim")`. A `logger.warning` that neither a listener nor a
handler takes goes to standard error, so that callers in Python see the warning too. `log_progress` is for a line that
the next line supersedes. A `Diagnostic` reaches each listener once, and only `log.txt` if the user has silenced the
diagnostic's code.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from typing import Final, NamedTuple

from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.base.output.display import as_lines
from psgdsim.base.output.terminal import stream_layout
from psgdsim.base.output.text_tables import StyledText

Listener = Callable[[str], None]


class _Subscription(NamedTuple):
    level: int
    on_message: Listener
    on_progress: Listener
    delivered: set[Diagnostic]

    def deliver(self, record: logging.LogRecord) -> None:
        """Pass a message to the listener; a diagnostic is passed only once."""
        if isinstance(record.msg, Diagnostic):
            if record.msg in self.delivered:
                return
            self.delivered.add(record.msg)
        listener = self.on_progress if hasattr(record, "is_progress") else self.on_message
        listener(_terminal_text(record) if listener in (print_message, print_note) else record.getMessage())


# Per context, so that runs in different threads do not get each other's messages.
_listeners: Final = ContextVar[tuple[_Subscription, ...]]("listeners", default=())

_public: Final = logging.getLogger("psgdsim")
_public.setLevel(logging.DEBUG)
_public.propagate = False


class _Logger(logging.Logger):
    """Feeds the listeners, then the public logger: an application's logging configuration cannot empty `log.txt`."""

    def isEnabledFor(self, level: int) -> bool:  # noqa: N802, ARG002 - overrides
        return True

    def handle(self, record: logging.LogRecord) -> None:
        is_silenced = isinstance(record.msg, Diagnostic) and record.msg.is_silenced
        level = logging.DEBUG if is_silenced else record.levelno  # log.txt keeps everything
        subscriptions = [subscription for subscription in _listeners.get() if level >= subscription.level]
        for subscription in subscriptions:
            subscription.deliver(record)
        if is_silenced or not _public.isEnabledFor(level):
            return
        if _public.handlers:
            _public.handle(record)
        elif not subscriptions and level >= logging.WARNING:
            print_message(_terminal_text(record))


def _terminal_text(record: logging.LogRecord) -> str:
    """Return a message for the terminal. Other listeners get plain text to store or send."""
    if isinstance(record.msg, Diagnostic):
        return record.msg
    return StyledText(record.getMessage(), "warning" if record.levelno >= logging.WARNING else None)


logger: Final[logging.Logger] = _Logger(_public.name)


def log_progress(line: str) -> None:
    """Log a message that a display may replace with the next one."""
    logger.info(line, extra={"is_progress": True})


def warn(code: str, text: str, key: str = "") -> None:
    """Log a warning; see `Diagnostic` for the arguments."""
    logger.warning(Diagnostic(code, text, key))


def print_note(line: str) -> None:
    """Print a message about a result to standard error."""
    print_message(line.prefixed("note: ") if isinstance(line, Diagnostic) else f"note: {line}")


def print_message(line: str) -> None:
    """Print a message to standard error, which keeps standard output for results."""
    if sys.stderr is not None:
        sys.stderr.write("".join(f"{text}\n" for text in as_lines([line], stream_layout(sys.stderr))))
        sys.stderr.flush()


def is_printed() -> bool:
    """Whether a listener or a printing handler already receives the messages of this context."""
    streams = [each.stream for each in _public.handlers if isinstance(each, logging.StreamHandler)]
    return bool(_listeners.get()) or sys.stderr in streams or sys.stdout in streams


def printed_messages() -> AbstractContextManager[None]:
    """Print the messages of a block, unless a listener or a printing handler is already present."""
    return messages_to(None if is_printed() else print_message)


@contextmanager
def muted() -> Iterator[None]:
    """Keep the messages of a block from the listeners so far, as for a run that the user has not asked for."""
    token = _listeners.set(())
    try:
        yield
    finally:
        _listeners.reset(token)


@contextmanager
def messages_to(
    listener: Listener | None, level: int = logging.INFO, *, on_progress: Listener | None = None
) -> Iterator[None]:
    """Pass the messages of this context, including its asyncio tasks, to a function as well; None adds no listener.

    `on_progress`, if given, gets the lines of `log_progress` instead. A thread that logs must be started with
    `contextvars.copy_context().run`.

    Example:
        >>> with messages_to(print):
        ...     logger.info("shown")
        ...     logger.debug("not shown")
        shown
    """
    added = [] if listener is None else [_Subscription(level, listener, on_progress or listener, set())]
    token = _listeners.set((*_listeners.get(), *added))
    try:
        yield
    finally:
        _listeners.reset(token)
