"""A plugin with which real ranks treat a tiny model like one of gigabytes: in reused blocks, and saved in pieces."""

from __future__ import annotations

from psgdsim.base.xla import host_arrays
from psgdsim.base.xla.buffer_pool import BUFFER_POOL
from psgdsim.real import last_steps
from psgdsim.real.control import parcels
from psgdsim.real.worker import checkpoints

if BUFFER_POOL.is_enabled:  # only in a rank; the process of the tests keeps its limits
    host_arrays.MIN_NBYTES = 16
    parcels.ENCLOSED_NBYTES = 0
    last_steps.LARGE_NBYTES = 0
    checkpoints.LARGE_NBYTES = 0
