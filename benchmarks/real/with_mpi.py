"""Measure Open MPI for `run.py`: all-reduces over TCP on loopback; prints JSON.

mpirun -np RANKS python with_mpi.py SIZES
"""

from __future__ import annotations

import json
import statistics
import sys
import time

import numpy as np
from mpi4py import MPI


def seconds_of_sum(size: int) -> float:
    """Return the wall time of one all-reduce of this many float32 values."""
    vector = np.ones(size, np.float32)
    MPI.COMM_WORLD.Barrier()
    start = time.perf_counter()
    MPI.COMM_WORLD.Allreduce(MPI.IN_PLACE, vector)
    return time.perf_counter() - start


if __name__ == "__main__":
    result = {size: statistics.median(seconds_of_sum(size) for _ in range(15)) for size in json.loads(sys.argv[1])}
    if MPI.COMM_WORLD.rank == 0:
        print(json.dumps(result))
