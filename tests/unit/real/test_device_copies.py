"""Copies from an accelerator leave the loop free to send."""

from __future__ import annotations

import asyncio
import threading

import numpy as np

from psgdsim.core import wire
from psgdsim.real import fingerprint
from psgdsim.real.net import frames


class OnDevice:
    """An array whose copy to the host ends only when the test says so."""

    shape, dtype = (2**19,), np.dtype("float32")

    def __init__(self):
        self.may_end = threading.Event()

    def __array__(self, dtype=None, copy=None):
        assert self.may_end.wait(60), "the copy holds up the loop"
        return np.ones(self.shape, self.dtype)


def test_the_loop_goes_on_during_a_copy_from_a_device(monkeypatch):
    monkeypatch.setattr(fingerprint, "is_on_host", lambda: False)
    array = OnDevice()

    async def packed():
        asyncio.get_running_loop().call_soon(array.may_end.set)
        return b"".join(await frames.pack(array, "bucket", src=0, group=0, phase=1).parts)

    assert asyncio.run(packed()) == wire.pack(np.asarray(array), tag="bucket")
