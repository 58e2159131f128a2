"""A plugin with which the workers of a real run end their warm-up a second after the servers."""

from __future__ import annotations

import asyncio

from psgdsim.base.xla.buffer_pool import BUFFER_POOL
from psgdsim.real.worker.lifecycle import RankSession

_warm_up = RankSession._warm_up


async def _warm_up_slowly(session, experiment):
    await _warm_up(session, experiment)
    await asyncio.sleep(session._mesh.rank < experiment.world_size)


if BUFFER_POOL.is_enabled:  # only in a rank
    RankSession._warm_up = _warm_up_slowly
