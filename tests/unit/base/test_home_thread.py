"""Calls that return to the thread that started a run."""

from __future__ import annotations

import contextvars
import threading

import pytest

from psgdsim.base.user_code.home_thread import call_in_home_thread, run_serving_calls


def test_calls_are_forwarded_to_the_home_thread_while_it_serves():
    home, variable = threading.get_ident(), contextvars.ContextVar("variable")
    variable.set(3)
    away, called, value = run_serving_calls(
        lambda: (threading.get_ident(), call_in_home_thread(threading.get_ident), variable.get())
    )
    assert (away != home, called, value) == (True, home, 3)
    assert call_in_home_thread(threading.get_ident) == home
    assert (
        run_serving_calls(
            lambda: run_serving_calls(lambda: call_in_home_thread(lambda: call_in_home_thread(threading.get_ident)))
        )
        == home
    )


def test_error_on_the_home_thread_propagates_to_the_caller():
    with pytest.raises(ZeroDivisionError):
        run_serving_calls(lambda: call_in_home_thread(lambda: 1 / 0))
    assert run_serving_calls(lambda: call_in_home_thread(threading.get_ident)) == threading.get_ident()
