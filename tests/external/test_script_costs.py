"""The watcher's count of operations and its view of results in flight, in this process."""

from __future__ import annotations

import pytest

torch = pytest.importorskip("torch")

from torch.nn.attention import SDPBackend, sdpa_kernel  # noqa: E402
from torch.utils.flop_counter import FlopCounterMode  # noqa: E402

from psgdsim.scripts.watcher.dispatch import OpRecorder  # noqa: E402
from psgdsim.scripts.watcher.in_flight import InFlightResults  # noqa: E402
from psgdsim.scripts.watcher.lanes import EntryLane, StartedWork  # noqa: E402


def watched(function):
    with OpRecorder(None) as watch:
        function()
    return watch.lanes.main


def counted_by_pytorch(function):
    with FlopCounterMode(display=False) as counter, sdpa_kernel(SDPBackend.MATH), torch.backends.mkldnn.flags(False):
        function()
    return counter.get_total_flops()


def attention():
    query, key = torch.ones(2, 3, 5, 8), torch.ones(2, 3, 7, 8)
    return torch.nn.functional.scaled_dot_product_attention(query, key, key)


@pytest.mark.filterwarnings("ignore:TF32 acceleration")
@pytest.mark.parametrize(
    "function",
    [
        attention,
        lambda: torch.nn.LSTM(6, 10)(torch.ones(4, 3, 6)),
        lambda: torch.nn.Conv2d(3, 4, 3)(torch.ones(2, 3, 8, 8)).sum().backward(),
        torch.inference_mode()(lambda: torch.nn.functional.linear(torch.ones(2, 4, 6), torch.ones(5, 6))),
    ],
    ids=["attention", "lstm", "convolution", "inference mode"],
)
def test_fused_kernels_have_the_operations_of_their_plain_products(function):
    assert watched(function).flops == counted_by_pytorch(function) > 0


def test_a_lookup_moves_only_its_rows_and_a_view_nothing():
    table, ids = torch.ones(1000, 10), torch.arange(3)
    lane = watched(lambda: (torch.nn.functional.embedding(ids, table) + 1).t().view(10, 3))
    assert (lane.other_nbytes, lane.launches) == (4 * 30 * 4, 2)


def test_only_overlapping_views_of_live_storage_count_as_using_a_result():
    results, buffer = InFlightResults(), torch.zeros(10)
    first, second = StartedWork(EntryLane(), 0), StartedWork(EntryLane(), 0)
    results.add([buffer[:5]], first)
    results.add([buffer[5:]], second)
    assert [results.pop_writers([part]) for part in (buffer[6:8], buffer[6:8], buffer)] == [[second], [], [first]]
    results.add([torch.zeros(10)], first)  # freed at once, so that the next one could get its address
    assert not any(results.pop_writers([torch.zeros(10)]) for _ in range(100))
