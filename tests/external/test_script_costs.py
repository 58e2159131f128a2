"""The watcher's count of operations and its view of results in flight, in this process."""

from __future__ import annotations

import contextlib
from functools import partial
from unittest.mock import Mock

import pytest

torch = pytest.importorskip("torch")

from torch.nn.attention import SDPBackend, sdpa_kernel  # noqa: E402
from torch.utils.flop_counter import FlopCounterMode  # noqa: E402

from psgdsim.scripts.watcher.dispatch import OpRecorder  # noqa: E402
from psgdsim.scripts.watcher.gpu import kernels  # noqa: E402
from psgdsim.scripts.watcher.in_flight import InFlightResults  # noqa: E402
from psgdsim.scripts.watcher.lanes import EntryLane, StartedWork  # noqa: E402


def watched(function):
    with OpRecorder(None) as watch:
        function()
    return watch.lanes.main.tally.to_entry()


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


def test_causal_attention_computes_the_scores_up_to_the_diagonal():
    query = torch.ones(1, 1, 4, 8)
    full, causal = (
        watched(
            lambda causal=causal: torch.nn.functional.scaled_dot_product_attention(
                query, query, query, is_causal=causal
            )
        )
        for causal in (False, True)
    )
    assert (full.flops, causal.flops) == (16 * 4 * 8, 10 * 4 * 8)


@pytest.mark.filterwarnings("ignore:TF32 acceleration")
def test_a_grouped_convolution_has_as_many_operations_for_each_gradient_as_for_its_result():
    inputs, layer = torch.ones(2, 8, 5, 5, requires_grad=True), torch.nn.Conv2d(8, 8, 3, groups=8)
    assert watched(lambda: layer(inputs).sum().backward()).flops == 3 * counted_by_pytorch(lambda: layer(inputs))


@pytest.mark.parametrize(("precision", "expected"), [("highest", "float32"), ("high", "tf32")])
def test_products_have_the_type_that_the_flags_allow(precision, expected):
    matrix, image = torch.ones(8, 8), torch.ones(1, 1, 3, 3)
    torch.set_float32_matmul_precision(precision)
    try:
        compute = watched(lambda: (matrix @ matrix, matrix.bfloat16() @ matrix.bfloat16(), torch.conv2d(image, image)))
    finally:
        torch.set_float32_matmul_precision("highest")
    types = [(products.kind, products.number_type) for products in compute.products]
    assert types == [("matmul", expected), ("matmul", "bfloat16"), ("convolution", "tf32")]


def test_compiled_operations_between_products_are_one_kernel_in_both_passes():
    weight = torch.ones(8, 8, requires_grad=True)

    def work(*, is_compiled):
        with OpRecorder(None) as watch:
            with watch.meter.compiled.entered() if is_compiled else contextlib.nullcontext():
                result = ((weight @ weight) * 2 + 1).mul(3) @ weight
            forward = watch.lanes.main.tally.to_entry()
            result.backward(torch.empty(8, 8))
        return forward, watch.lanes.main.tally.to_entry()

    (eager, all_eager), (compiled, all_compiled) = work(is_compiled=False), work(is_compiled=True)
    assert (eager.other_nbytes, eager.launches, compiled.other_nbytes, compiled.launches) == (6 * 256, 5, 2 * 256, 3)
    assert all_compiled.other_nbytes - compiled.other_nbytes < all_eager.other_nbytes - eager.other_nbytes


@pytest.mark.parametrize(("options", "share"), [({"dropout_p": 0.5}, 1), ({"attn_mask": torch.eye(4).bool()}, 0.25)])
def test_attention_with_dropout_or_a_window_is_one_kernel_with_pytorchs_values(options, share):
    attend = torch.nn.functional.scaled_dot_product_attention

    def gradient(function):
        torch.manual_seed(0)
        query = torch.randn(1, 2, 4, 8, requires_grad=True)
        function(query, query, query, **options).square().sum().backward()
        return query.grad

    with OpRecorder(None) as watch:
        got = gradient(partial(kernels.fused_attention, Mock(), watch.meter, True, attend))
    torch.testing.assert_close(got, gradient(attend))
    assert watch.lanes.main.tally.to_entry().flops == 3.5 * share * 2 * 16 * 4 * 8


@pytest.mark.skipif(not hasattr(torch, "_grouped_mm"), reason="needs a newer PyTorch")
def test_a_product_with_experts_counts_each_row_once():
    rows, experts = torch.ones(32, 16, dtype=torch.bfloat16), torch.ones(2, 16, 8, dtype=torch.bfloat16)
    ends = torch.tensor([16, 32], dtype=torch.int32)
    assert watched(lambda: torch._grouped_mm(rows, experts, ends)).flops == 2 * 32 * 16 * 8
