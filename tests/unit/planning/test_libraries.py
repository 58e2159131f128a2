"""Which library ships a method, as read from the sources of PyTorch, torchft and Flower."""

from __future__ import annotations

import pytest

from psgdsim import scenario
from psgdsim.planning.libraries import library_name

POWER_SGD = "{kind: error_feedback, codec: {kind: power_sgd}}"


@pytest.mark.parametrize(
    ("strategy", "codec", "library"),
    [
        ("all_reduce", "{kind: identity}", "PyTorch DDP"),
        ("all_reduce", "{kind: cast}", "PyTorch DDP hook"),
        ("all_reduce", "{kind: cast, stochastic: true}", None),
        ("all_reduce", POWER_SGD, "PyTorch DDP hook"),
        ("all_reduce", "{kind: top_k}", None),
        ("all_reduce, algorithm: direct", "{kind: block_quantize}", "torchft"),
        ("all_reduce, on_peer_loss: drop", "{kind: identity}", "torchft"),
        ("all_reduce, on_peer_loss: drop", POWER_SGD, None),  # torchft occupies DDP's only hook
        ("all_reduce, shard: {stage: 3}", "{kind: identity}", "PyTorch FSDP"),
        ("local_sgd", "{kind: identity}", "torchft"),
        ("diloco", "{kind: block_quantize, bits: 8}", "torchft"),
        ("diloco", "{kind: block_quantize, bits: 4}", None),
        ("streaming_diloco, period: 8, fragments: 4, delay: 1", "{kind: identity}", "torchft"),
        ("streaming_diloco, period: 8, fragments: 4, delay: 2", "{kind: identity}", None),
        ("streaming_diloco, period: 9, fragments: 4, delay: 1", "{kind: identity}", None),
        ("sparse_loco", "{kind: identity}", None),
        ("fedadam", "{kind: identity}", "Flower"),
        ("fedyogi", "{kind: identity}", "Flower"),
        ("fedavg, server_optimizer: {kind: adam, learning_rate: 0.1}", "{kind: identity}", "Flower"),
        ("fedbuff, buffer_size: 1", "{kind: identity}", None),
    ],
)
def test_the_library_of_a_method(strategy, codec, library, tiny):
    overrides = [f"strategy={{kind: {strategy}}}", f"codec={codec}", "timed_as={parameters: 100000}"]
    assert library_name(scenario.read(tiny, overrides)) == library
