"""Coordinates a real run, then simulates, with a backend of jax that stands in for a GPU's; prints who started it."""

from __future__ import annotations

import json
import sys
from pathlib import Path

from jax._src import xla_bridge

import psgdsim
from psgdsim.runs import without_accelerator

CODEC = '''
from psgdsim.codecs import Codec, flat, on_host, register_codec


class Same:
    def encode(self, update):
        return update

    def decode(self, payload, like):
        return payload


@register_codec("same")
def same() -> Codec:
    """Send updates as they are; jax computes while a run checks a codec on the host."""
    return flat(on_host(Same))
'''


def start():
    print("the accelerator starts")
    return xla_bridge.make_cpu_client()


xla_bridge.register_backend_factory("accelerator", start, priority=500, fail_quietly=False)
without_accelerator.has_accelerator_plugin = lambda: True
Path("same_codec.py").write_text(CODEC)
changes = {"plugins": ["same_codec"], "codec": {"kind": "same"}, "checkpoint": {"every": "2 steps"}}
changes |= {"world_size": 2, "strategy": {"kind": "all_reduce", "algorithm": "direct"}}
Path("scenario.yaml").write_text(json.dumps(json.loads(sys.argv[1]) | changes))
psgdsim.run("scenario.yaml", mode="real", out="real", quiet=True)
real = psgdsim.resume("real", overrides={"max_steps": 6}, quiet=True)
print("coordinated", real.summary["steps"])
simulated = psgdsim.run("scenario.yaml", overrides={"max_steps": 6}, out="sim", quiet=True)
print("simulated", simulated.summary["final"] == real.summary["final"])
