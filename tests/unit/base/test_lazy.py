"""base.lazy: a module is imported on first use, and not by introspection."""

from __future__ import annotations

import ast
import doctest
import inspect
import sys
import types
from pathlib import Path

import pytest

from psgdsim.base import lazy

NAME = "module_that_is_imported_late"


@pytest.fixture
def proxy(tmp_path, monkeypatch):
    code = "__version__ = '1.0'\nVALUE = 1\ndef __getattr__(name):\n    if name == 'late':\n        return 2\n"
    (tmp_path / f"{NAME}.py").write_text(code + "    raise AttributeError(name)\n")
    monkeypatch.syspath_prepend(tmp_path)
    yield lazy.LazyModule(NAME)
    sys.modules.pop(NAME, None)


@pytest.mark.parametrize(("name", "value"), [("VALUE", 1), ("__version__", "1.0"), ("late", 2)])
def test_the_first_attribute_imports_the_module(proxy, name, value):
    assert NAME not in sys.modules
    assert getattr(proxy, name) == value
    assert NAME in sys.modules
    assert not hasattr(proxy, "missing")


def test_introspection_imports_nothing(proxy):
    user = types.ModuleType("user")
    user.proxy = proxy
    assert doctest.DocTestFinder().find(user) == []
    assert inspect.unwrap(proxy) is proxy
    assert NAME in repr(proxy)
    assert NAME not in sys.modules


def test_a_patch_of_the_module_is_seen_and_undone(proxy):
    assert proxy.VALUE == 1
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(f"{NAME}.VALUE", 3)
        assert proxy.VALUE == 3
    assert proxy.VALUE == 1


def test_local_imports_of_lazy_modules_need_a_comment():
    found = []
    for file in Path(lazy.__file__).parents[1].rglob("*.py"):
        text = file.read_text(encoding="utf-8")
        for node in ast.walk(ast.parse(text)) if file.name != "lazy.py" else ():
            is_inner = isinstance(node, ast.Import) and node.col_offset > 0
            if is_inner and node.names[0].name in {"jax", "jax.numpy", "numpy", "optax"}:
                found += [] if "#" in text.splitlines()[node.lineno - 1] else [f"{file}:{node.lineno}"]
    assert found == [], "import these from psgdsim.base.lazy, or say in a comment why the import must happen here"
