"""The calls of Windows that Python and psutil lack. The module can be imported anywhere."""

from __future__ import annotations

import contextlib
import ctypes
import functools
import importlib
from collections.abc import Iterator
from ctypes import c_uint32, c_uint64, c_void_p
from typing import Any, Final

_FAIL_IMMEDIATELY: Final = 1
_EXCLUSIVE_LOCK: Final = 2
_ERROR_LOCK_VIOLATION: Final = 33
_ERROR_ACCESS_DENIED: Final = 5
_EVENT_MODIFY_STATE: Final = 2
_INFINITE: Final = c_uint32(0xFFFFFFFF)

_ctypes: Any = ctypes  # type checkers know these names only on Windows


class _OverlappedStruct(ctypes.Structure):
    _fields_ = (("internal", c_void_p * 2), ("offset", c_uint64), ("event", c_void_p))


@functools.cache
def _kernel32() -> Any:
    library = _ctypes.WinDLL("kernel32", use_last_error=True)
    library.CreateEventW.restype = c_void_p
    library.OpenEventW.restype = c_void_p
    return library


def _last_error() -> OSError:
    error: OSError = _ctypes.WinError(_ctypes.get_last_error())
    return error


def _os_handle(file: int) -> c_void_p:
    return c_void_p(importlib.import_module("msvcrt").get_osfhandle(file))


def lock_byte(file: int, offset: int, *, is_shared: bool) -> None:
    """Lock a byte of a file; raise `BlockingIOError` if the byte is already locked."""
    flags = _FAIL_IMMEDIATELY if is_shared else _FAIL_IMMEDIATELY | _EXCLUSIVE_LOCK
    if not _kernel32().LockFileEx(_os_handle(file), flags, 0, 1, 0, ctypes.byref(_OverlappedStruct(offset=offset))):
        raise BlockingIOError if _ctypes.get_last_error() == _ERROR_LOCK_VIOLATION else _last_error()


def unlock_byte(file: int, offset: int) -> None:
    """Release the lock of a byte."""
    _kernel32().UnlockFileEx(_os_handle(file), 0, 1, 0, ctypes.byref(_OverlappedStruct(offset=offset)))


def create_event(name: str) -> int:
    """Return a named event, which other processes of this user can set until this one ends."""
    event = _kernel32().CreateEventW(None, 0, 0, name)
    if not event:
        raise _last_error()
    return int(event)


def await_event(event: int) -> None:
    """Wait until an event is set, and reset it."""
    if _kernel32().WaitForSingleObject(c_void_p(event), _INFINITE):
        raise _last_error()


def set_event(name: str) -> bool:
    """Set a named event, and return whether it exists; raise `PermissionError` for another user's event."""
    event = _kernel32().OpenEventW(_EVENT_MODIFY_STATE, 0, name)
    if not event:
        if _ctypes.get_last_error() == _ERROR_ACCESS_DENIED:
            raise _last_error()
        return False
    _kernel32().SetEvent(c_void_p(event))
    _kernel32().CloseHandle(c_void_p(event))
    return True


@contextlib.contextmanager
def fine_timers() -> Iterator[None]:
    """Let timeouts end at multiples of 1 ms within a block, and not of 15.6 ms."""
    library = _ctypes.WinDLL("winmm")
    library.timeBeginPeriod(1)
    try:
        yield
    finally:
        library.timeEndPeriod(1)
