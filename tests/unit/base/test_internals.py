"""jax's private API is used in one module, which gives the safe answer when that API has changed."""

from __future__ import annotations

import sys
from pathlib import Path
from types import SimpleNamespace

import jax
import pytest

import psgdsim
from psgdsim.base.xla.internals import before_cache_reads, has_started_backend

BRIDGE = "jax._src.xla_bridge"
CACHE = "jax._src.compilation_cache"


def test_one_module_names_the_private_api():
    files = Path(psgdsim.__file__).parent.rglob("*.py")
    assert [file.name for file in files if b"jax._src" in file.read_bytes()] == ["internals.py"]


def test_this_version_of_jax_tells_whether_it_has_started(monkeypatch):
    jax.devices()
    assert has_started_backend()
    monkeypatch.setattr(sys.modules[BRIDGE], "_backends", {})
    assert not has_started_backend()


@pytest.mark.parametrize("bridge", [None, SimpleNamespace()])
def test_an_unknown_version_counts_as_started_once_imported(bridge, monkeypatch):
    monkeypatch.setitem(sys.modules, BRIDGE, bridge)
    assert has_started_backend()
    monkeypatch.delitem(sys.modules, "jax")
    assert not has_started_backend()


def test_reads_of_the_cache_are_seen_within_the_block_only():
    cache, keys = sys.modules[CACHE], []
    backend = jax.devices()[0].client
    with before_cache_reads(keys.append):
        assert cache.get_executable_and_time("absent", None, backend, None) == (None, None)
    cache.get_executable_and_time("later", None, backend, None)
    assert keys == ["absent"]


def test_an_unknown_cache_is_left_alone(monkeypatch):
    monkeypatch.setitem(sys.modules, CACHE, unknown := SimpleNamespace())
    with before_cache_reads(pytest.fail):
        assert vars(unknown) == {}
