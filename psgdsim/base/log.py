"""The package's logger, and the bridge from it to callbacks such as `announce=`.

`logger.info` is for the user's terminal; `logger.debug` goes only to a run's `log.txt`. Records do not reach the root
logger: to see them, add a handler to `logging.getLogger("psgdsim")`. A `logger.warning` that neither a listener nor a
handler takes goes to standard error, so that callers in Python see it too.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

Listener = Callable[[str], None]

# Per context, so that runs in different threads do not get each other's messages.
_listeners: Final = ContextVar[tuple[tuple[int, Listener], ...]]("listeners", default=())

_public: Final = logging.getLogger("psgdsim")
_public.setLevel(logging.DEBUG)
_public.propagate = False


class _Logger(logging.Logger):
    """Feeds the listeners, then the public logger: an application's logging configuration cannot empty `log.txt`."""

    def isEnabledFor(self, level: int) -> bool:  # noqa: N802, ARG002 - overrides
        return True

    def handle(self, record: logging.LogRecord) -> None:
        listeners = [listener for level, listener in _listeners.get() if record.levelno >= level]
        for listener in listeners:
            listener(record.getMessage())
        if _public.isEnabledFor(record.levelno) and (_public.handlers or not listeners):  # or it is printed twice
            _public.handle(record)


logger: Final[logging.Logger] = _Logger(_public.name)


@contextmanager
def messages_to(listener: Listener | None, level: int = logging.INFO) -> Iterator[None]:
    """Pass the messages of this context, including its asyncio tasks, to a function as well; None adds no listener.

    A thread that logs must be started with `contextvars.copy_context().run`.

    Example:
        >>> with messages_to(print):
        ...     logger.info("shown")
        ...     logger.debug("not shown")
        shown
    """
    token = _listeners.set((*_listeners.get(), *([] if listener is None else [(level, listener)])))
    try:
        yield
    finally:
        _listeners.reset(token)
