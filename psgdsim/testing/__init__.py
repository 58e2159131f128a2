"""Checks for user-defined parts: the contracts that every codec and every strategy must satisfy.

`check_codec` passes example updates through a codec, the wire format and a checkpoint. `check_strategy` puts a
strategy into a tiny scenario and simulates it under random timing (`schedules`), resumed from its saved state
(`hand_over`) and, on request, under random faults (`faults`). Both raise `AssertionError` for a broken law.

Read `strategies` first.
"""

from psgdsim.testing.codecs import check_codec
from psgdsim.testing.faults import search_faults
from psgdsim.testing.strategies import check_strategy

__all__ = ["check_codec", "check_strategy", "search_faults"]
