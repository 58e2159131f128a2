"""Checks for user-defined parts: the contracts that every codec and every strategy must satisfy."""

from psgdsim.testing.codecs import check_codec
from psgdsim.testing.faults import search_faults
from psgdsim.testing.strategies import check_strategy

__all__ = ["check_codec", "check_strategy", "search_faults"]
