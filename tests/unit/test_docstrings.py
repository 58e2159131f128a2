"""Examples in docstrings are true."""

from __future__ import annotations

import doctest
import importlib
import linecache
import pkgutil

import pytest

import psgdsim

MODULES = sorted(info.name for info in pkgutil.walk_packages(psgdsim.__path__, "psgdsim."))
NEED_PYTORCH = ("psgdsim.scripts.watcher.", "psgdsim.models.pytorch.sample_layers")
"""These modules import PyTorch, which is an extra."""


@pytest.mark.parametrize(
    "name", [name for name in MODULES if not (name.endswith("__main__") or name.startswith(NEED_PYTORCH))]
)
def test_examples_of_docstrings(name: str) -> None:
    module = importlib.import_module(name)
    linecache.clearcache()  # doctest checks every cached file again for each docstring
    results = doctest.testmod(module, optionflags=doctest.ELLIPSIS)
    assert results.failed == 0, f"{results.failed} of {results.attempted} examples of {name} fail; see the output"
