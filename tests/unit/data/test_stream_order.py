"""Sample ids of streams of batches."""

from __future__ import annotations

import numpy as np
import pytest

from psgdsim.base.arrays.per_rank import PerRank
from psgdsim.base.errors import DatasetError
from psgdsim.data.blocks.stream_order import StreamLength, StreamOrder


def test_the_ids_of_a_step_name_its_micro_batches():
    order = StreamOrder([None] * 3, batch_size=4, accumulation=2)
    assert [order.locate(half) for half in np.split(order.ids(5, 2), 2)] == [(2, 8), (2, 9)]
    assert np.array_equal(order.ids(5, PerRank([2, 0])).items, [order.ids(5, 2), order.ids(5, 0)])
    assert np.array_equal(order.span(4, 2, 1), [order.ids(4, 1), order.ids(5, 1)])


def test_the_last_batch_of_each_pass_has_its_own_size():
    order = StreamOrder([StreamLength(3, 2, 10)], batch_size=4)
    assert [len(order.batch(0, position)) for position in range(6)] == [4, 4, 2] * 2
    assert order.locate(order.batch(0, 5)) == order.locate(order.ids(6, 0)) == (0, 5)
    assert len(order.shard(0)) == order.num_samples == 10


@pytest.mark.parametrize("places", [[0, 1], [1, 2, 3, 4], [0, 1, 4, 5], range(8)])
def test_parts_of_batches_are_refused(places):
    order = StreamOrder([None] * 2, batch_size=4)
    with pytest.raises(DatasetError, match="cuts or joins"):
        order.locate(order.span(1, 2, 0).ravel()[list(places)])


def test_ids_do_not_overflow():
    order = StreamOrder([None] * 1024, batch_size=1024)
    assert order.locate(order.ids(1919, 1023)) == (1023, 1918)
    with pytest.raises(DatasetError, match="at most 1,919 batches of each stream"):
        order.ids(1920, 1023)
