"""Calls that return to the thread that started a run."""

from __future__ import annotations

import contextvars
import threading

import pytest

from psgdsim.base.home_thread import at_home, serving


def test_calls_go_home_only_while_that_thread_serves():
    home, variable = threading.get_ident(), contextvars.ContextVar("variable")
    variable.set(3)
    away, called, value = serving(lambda: (threading.get_ident(), at_home(threading.get_ident), variable.get()))
    assert (away != home, called, value) == (True, home, 3)
    assert at_home(threading.get_ident) == home
    assert serving(lambda: serving(lambda: at_home(lambda: at_home(threading.get_ident)))) == home


def test_an_error_at_home_reaches_the_caller_of_the_run():
    with pytest.raises(ZeroDivisionError):
        serving(lambda: at_home(lambda: 1 / 0))
    assert serving(lambda: at_home(threading.get_ident)) == threading.get_ident()
