"""The base of all wrappers of `Node` leaves nothing to a default."""

from __future__ import annotations

import inspect
from unittest.mock import create_autospec

import pytest

from psgdsim.core.node import Node
from psgdsim.core.wrapped_node import WrappedNode

FROM_THE_RANKS = {"role", "servers"}
"""These follow from `rank`, `world_size` and `num_servers`, which a wrapper may change."""

MEMBERS = sorted({name for name in dir(Node) if not name.startswith("_")} - FROM_THE_RANKS)


@pytest.mark.parametrize("name", [name for name in MEMBERS if name != "neighbours"])
def test_each_member_is_that_of_the_wrapped_node(name):
    inner = create_autospec(Node, instance=True, rank=0, world_size=2, num_servers=0)
    member, expected = getattr(WrappedNode(inner), name), getattr(inner, name)
    if not inspect.isfunction(getattr(Node, name)):
        assert member is expected
        return
    named = [each for each in inspect.signature(member).parameters.values() if each.kind <= each.POSITIONAL_OR_KEYWORD]
    keywords = {
        each.name: "" for each in inspect.signature(member).parameters.values() if each.kind == each.KEYWORD_ONLY
    }
    arguments = [object() for _ in named]
    result = member(*arguments, **keywords)
    if inspect.iscoroutine(result):
        with pytest.raises(StopIteration):
            result.send(None)
    expected.assert_called_once_with(*arguments, **keywords)
