"""The files in `saved_state/` are from release 0.20.0, which wrote them for the values here."""

from collections import Counter, OrderedDict, defaultdict, deque
from pathlib import Path
from types import SimpleNamespace

import numpy as np

from psgdsim.base.state.snapshots import ObjectSnapshotter
from psgdsim.core import run_checkpoints

FOLDER = Path(__file__).with_name("saved_state")
TREE = {"arrays": [np.arange(3.0)], (1, 2): (None, True, "text", 2**40, float("inf"))}


def codec_object():
    shared = [np.arange(3.0), np.float32(2), np.dtype("int8"), slice(1, 2), range(3), b"ab", 2**70, len]
    containers = [Counter("aab"), OrderedDict(b=1), defaultdict(list, a=[]), deque([1], 2), {2, 1}, frozenset([3])]
    return SimpleNamespace(first=shared, inner=SimpleNamespace(second=shared), containers=containers)


def old_bytes(name):
    return np.fromfile(FOLDER / name, np.uint8)


def test_old_checkpoint_round_trips_byte_for_byte():
    saved = old_bytes("tree.safetensors").tobytes()
    assert repr(run_checkpoints.loads("", saved)) == repr(TREE)
    assert run_checkpoints.dumps(TREE) == saved


def test_flattened_containers_get_the_types_of_the_initial_state():
    saved = run_checkpoints.loads("", old_bytes("flattened.safetensors").tobytes())
    restored = run_checkpoints.to_program_state(saved, [Counter(), defaultdict(list)])
    assert repr(restored) == repr([Counter("aab"), defaultdict(list, a=[1])])


def test_a_snapshot_has_the_same_bytes():
    codec = codec_object()
    snapshots = ObjectSnapshotter(codec)
    np.testing.assert_array_equal(snapshots.first, old_bytes("snapshot.bin"))
    vars(codec).clear()
    snapshots.restore(old_bytes("snapshot.bin"))
    assert repr(codec) == repr(codec_object())
    assert codec.first is codec.inner.second
