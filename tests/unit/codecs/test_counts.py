"""Sparsifiers with a number of values instead of a share."""

from __future__ import annotations

import numpy as np
import pytest

from psgdsim.base.arrays import trees
from psgdsim.codecs import random_k, top_k
from psgdsim.codecs.shapes import payload_shapes
from psgdsim.testing import check_codec


@pytest.mark.parametrize("make", [top_k, random_k])
def test_k_values_are_sent_or_all(make):
    for size, num in ((113, 10), (4, 4)):
        shapes = trees.shapes(payload_shapes(make(k=10), {"w": np.zeros(size, np.float32)}))
        assert shapes["values"] == f"float32[{num}]"
    with pytest.raises(ValueError, match="k: expected either k or ratio"):
        make(0.5, k=10)


def test_packed_indices_agree_with_k():
    check_codec(top_k(k=3, index_coding="auto"))
