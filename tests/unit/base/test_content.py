"""The hash of an object's code and values."""

from __future__ import annotations

import sys
from types import ModuleType
from typing import Any

import numpy as np
import pytest

from psgdsim.base import content
from psgdsim.base.content import content_digest

CELL = """
import functools, logging, random
import numpy as np
from random import randint

LOG = logging.getLogger(__name__)
WIDTH = 3
WORDS = {"a", "b"}
TABLE = np.arange(6).reshape(2, 3).T

class Base:
    @property
    def size(self):
        return 10

    @classmethod
    def made(cls):
        return cls(20)

class Net(Base):
    def __init__(self, depth=2):
        self.depth, self.me = depth, self

    def forward(self, x):
        return [x * WIDTH + each for each in TABLE] + [randint(0, 1), len(WORDS)]

@functools.cache
def cached():
    LOG.debug("called")
    return 30

root = functools.partial(lambda net, scale: net.forward(scale) + cached(), Net().made(), scale=0.5)
"""


def cell(text: str, module: str = "__main__") -> dict[str, Any]:
    space: dict[str, Any] = {"__name__": module}
    exec(text, space)
    return space


def test_an_equal_object_has_the_same_hash_whatever_its_lines_its_use_and_other_names():
    first, second = cell(CELL), cell(f"\n\nunrelated = 1\n{CELL}", "imported_script")
    before = content_digest(first["root"])
    first["cached"]()
    first["Net"]().forward(1)
    assert before == content_digest(first["root"]) == content_digest(second["root"])


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("WIDTH = 3", "WIDTH = 4"),
        ('"b"', '"c"'),
        ("arange(6)", "arange(1, 7)"),
        ("return 10", "return 11"),
        ("cls(20)", "cls(21)"),
        ("depth=2", "depth=1"),
        ("x * WIDTH", "x / WIDTH"),
        ("return 30", "return 31"),
        ("scale=0.5", "scale=0.25"),
    ],
)
def test_any_change_of_code_or_values_changes_the_hash(old, new):
    assert content_digest(cell(CELL)["root"]) != content_digest(cell(CELL.replace(old, new))["root"])


def test_the_names_in_a_users_module_count(monkeypatch):
    settings: Any = ModuleType("my_settings")
    settings.__file__, settings.WIDTH = "my_settings.py", 1
    monkeypatch.setitem(sys.modules, "my_settings", settings)
    root = cell("import my_settings\nroot = lambda: my_settings.WIDTH")["root"]
    before = content_digest(root)
    settings.WIDTH = 2
    assert content_digest(root) != before


def test_of_a_huge_array_only_some_rows_are_read(monkeypatch):
    monkeypatch.setattr(content, "MAX_NBYTES", 1000)
    zeros, ones = (np.broadcast_to(np.float32(each), (10**12, 2)) for each in (0, 1))
    assert content_digest(zeros) != content_digest(ones)
