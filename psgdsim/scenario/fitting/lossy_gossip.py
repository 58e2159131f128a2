"""Refuse a codec that suits only gradients where it would encode the parameters themselves."""

from __future__ import annotations

from typing import Final

from psgdsim.base.errors import ScenarioError
from psgdsim.scenario.codec_facts import declared_facts
from psgdsim.scenario.fitting.nesting import nested_specs
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import PartSpec

_SPARSE_KINDS: Final = ("top_k", "random_k", "threshold", "count_sketch", "fetch_sgd", "power_sgd")
_SIGN_KINDS: Final = ("sign", "scaled_sign", "one_bit", "drive", "terngrad", "tqn")
_MOMENTUM_KINDS: Final = ("worker_momentum", "momentum_correction", "dgc")
_GRID_KINDS: Final = ("block_quantize", "laq_grid", "eden", "sgq")
_LEVEL_KINDS: Final = ("qsgd", "natural_dithering")

MAX_COARSE_BITS: Final = 4
"""With a grid of this many bits, `d_psgd` on the digits reaches 50 to 60 % instead of 94 %."""


def check_gossip_codec(scenario: Scenario) -> None:
    """Raise `ScenarioError` if the codec would replace the parameters by something far from them."""
    if scenario.strategy.build().updates.sends_models and (kind := _lossy_kind(scenario.codec)):
        raise ScenarioError(
            f"codec: expected a nearly exact one, such as cast, because {scenario.strategy.kind} encodes the "
            f"parameters themselves; got {kind!r}, which damages the model in every step; to compress their changes, "
            "write `strategy: choco_sgd`"
        )


def _lossy_kind(codec: PartSpec) -> str | None:
    if declared_facts(codec).sends_differences:  # the receiver's copy follows the parameters
        return None
    if _is_lossy(codec):
        return codec.kind
    return next(filter(None, (_lossy_kind(inner) for _, inner in nested_specs(codec))), None)


def _is_lossy(codec: PartSpec) -> bool:
    if codec.kind in _GRID_KINDS:
        return bool(codec.parameters["bits"] <= MAX_COARSE_BITS)
    if codec.kind in _LEVEL_KINDS:
        return bool(codec.parameters["levels"] < 2 ** (MAX_COARSE_BITS - 1))  # one bit is the sign
    return codec.kind in (*_SPARSE_KINDS, *_SIGN_KINDS, *_MOMENTUM_KINDS) and codec.parameters.get("ratio") != 1
