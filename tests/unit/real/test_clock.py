"""real.clock: it starts at 0, pauses do not count, and it never goes back."""

from __future__ import annotations

import pytest

from psgdsim.real import clock as clock_module
from psgdsim.real.clock import TrainingClock


@pytest.fixture
def hands(monkeypatch):
    """Return a list whose only item is what `time.perf_counter` tells."""
    now = [100.0]
    monkeypatch.setattr(clock_module.time, "perf_counter", lambda: now[0])
    return now


def test_clock_reads_zero_until_started(hands):
    clock = TrainingClock()
    hands[0] += 5
    assert clock() == 0.0
    clock.start()
    hands[0] += 2
    assert clock() == 2.0


def test_a_pause_does_not_count_but_the_wait_before_it_does(hands):
    clock = TrainingClock()
    clock.start()
    hands[0] += 1
    clock.hold()
    hands[0] += 10
    assert clock() == 1.0
    clock.release(pause=7.0)
    assert clock() == pytest.approx(4.0)
    hands[0] += 1
    assert clock() == pytest.approx(5.0)


def test_clock_is_monotonic_when_the_pause_exceeds_the_hold(hands):
    clock = TrainingClock()
    clock.start()
    hands[0] += 1
    clock.hold()
    hands[0] += 2
    clock.release(pause=2.5)
    assert clock() == pytest.approx(1.0)


def test_a_servers_pause_within_a_wait_at_the_barrier_does_not_count(hands):
    clock = TrainingClock()
    clock.start()
    hands[0] += 1
    clock.hold()
    hands[0] += 2
    clock.hold()
    hands[0] += 5
    clock.release(pause=5.0)
    assert clock() == 1.0
    clock.release(pause=0.0)
    assert clock() == pytest.approx(3.0)
    clock.release(pause=9.0)  # of a pause that began before this rank joined
    assert clock() == pytest.approx(3.0)
