"""What a codec is given is a rank's own mean gradient, whatever the strategy, the number of workers and their rows."""

from __future__ import annotations

import pytest
from builders.scenarios import small_scenario, star
from builders.variants import VARIANTS

import psgdsim
from psgdsim.codecs import Codec, register_codec
from psgdsim.codecs.base import leafwise, stateless

RATE = 0.1
RIDING = (
    "ring",
    "direct",
    "recursive_doubling",
    "halving_doubling",
    "tree",
    "pipelined_tree",
    "hierarchical",
    "leaders",
)


@register_codec("clipped_of_a_test")
def clipped() -> Codec:
    """Send at most a half: no linear codec, though payloads can be added."""
    return leafwise(
        stateless(lambda update, _key: update.clip(-0.5, 0.5), lambda payload, _like: payload, is_summable=True)
    )


@register_codec("counted_of_a_test")
def counted() -> Codec:
    """Send whole thousandths, at most 500."""
    return leafwise(
        stateless(
            lambda update, _key: (1000 * update.clip(-0.5, 0.5)).round().astype("int32"),
            lambda payload, like: (payload / 1000).astype(like.dtype),
            is_summable=True,
        )
    )


CODECS = {
    "sign": ({"kind": "sign"}, 1.0),
    "threshold": ({"kind": "threshold", "value": 0.9}, 1.0),
    "dgc": ({"kind": "dgc", "ratio": 1.0, "clip": 0.5}, 0.5 / 2**0.5),
    "clipped": ({"kind": "clipped_of_a_test"}, 0.5),
}
"""Codecs that are not linear, and what each makes of a gradient of (1, 1)."""


def one_step(folder, strategy, codec, world_size, rows, **changes):
    """Return by how much one step moves each of two parameters whose gradients are 1 on all rows."""
    base = small_scenario(
        "one-step", world_size=world_size, global_batch_size=rows, max_steps=1,
        model={"kind": "quadratic", "dim": 2}, data={"kind": "none"}, optimizer={"kind": "sgd", "learning_rate": RATE},
        strategy=strategy, codec=codec, topology=star("100 Mbit/s", "1 ms"),
    )  # fmt: skip
    scenario = base | changes
    first, second = psgdsim.run(scenario, out=folder / "run").params["weight"]
    assert first == second
    return 1 - float(first)


def is_synchronous(variant):
    """Whether a step is one mean of gradients, each sent as it is."""
    settings = variant.parameters
    kinds = {"all_reduce", "gradient_coding", "parameter_server", "lag"}
    is_exact = settings.get("code") not in ("stochastic", "bernoulli") and "downlink" not in settings
    return (
        variant.kind in kinds
        and is_exact
        and "pieces" not in settings  # a packet mixes different parameters
        and settings.get("sync", "bsp") == "bsp"
        and settings.get("algorithm") not in RIDING
    )


STRATEGIES = {
    **{variant.label: (variant.spec, variant.world_size) for variant in VARIANTS if is_synchronous(variant)},
    "redundancy": ({"kind": "all_reduce", "algorithm": "broadcast", "redundancy": 2}, 4),
    "accumulation": ({"kind": "all_reduce", "algorithm": "broadcast", "accumulation": 2}, 3),
    "post_local": ({"kind": "local_sgd", "algorithm": "broadcast", "period": 2, "post_local": 1}, 5),
    "ssgd": ({"kind": "ssgd"}, 8),
}


PAIRS = [
    *((strategy, codec) for strategy in STRATEGIES for codec in ("sign", "clipped")),
    *((strategy, codec) for strategy in ("ssgd", "redundancy", "post_local") for codec in ("threshold", "dgc")),
]


@pytest.mark.parametrize(("strategy", "codec"), PAIRS)
def test_a_step_does_not_depend_on_the_strategy(strategy, codec, tmp_path):
    (spec, world_size), (settings, kept) = STRATEGIES[strategy], CODECS[codec]
    unlike = 2 * world_size + 1  # one worker has a row more than the others
    assert one_step(tmp_path, spec, settings, world_size, unlike) == pytest.approx(RATE * kept, rel=1e-5)


@pytest.mark.parametrize(
    ("settings", "codec", "rows"),
    [
        *(({"algorithm": name}, "clipped_of_a_test", 9) for name in RIDING[:4]),
        ({"algorithm": "hierarchical", "group_size": 2}, "clipped_of_a_test", 9),
        ({"redundancy": 2}, "clipped_of_a_test", 9),
        ({"accumulation": 2}, "clipped_of_a_test", 9),
        *(
            (settings, *each)
            for settings in ({}, {"bucket_size": "1 B"}, {"double_buffer": True})
            for each in (("clipped_of_a_test", 9), ("counted_of_a_test", 8))
        ),
    ],
)
def test_step_size_is_unchanged_when_all_reduce_sums_encoded_payloads(settings, codec, rows, tmp_path):
    steps = 2 if "double_buffer" in settings else 1  # its first step has nothing to apply yet
    found = one_step(tmp_path, {"kind": "all_reduce", **settings}, {"kind": codec}, 4, rows, max_steps=steps)
    assert found == pytest.approx(RATE / 2, rel=1e-3)


@pytest.mark.parametrize("world_size", [1, 2, 7])
def test_step_size_does_not_depend_on_the_number_of_workers(world_size, tmp_path):
    strategy = {"kind": "all_reduce", "algorithm": "broadcast"}
    assert one_step(tmp_path, strategy, {"kind": "sign"}, world_size, 14) == pytest.approx(RATE, rel=1e-5)
