"""The warning that a codec which suits only gradients would encode the parameters themselves."""

from __future__ import annotations

from typing import Final

from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.scenario.codec_facts import declared_facts
from psgdsim.scenario.experiment import Experiment
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import PartSpec, iter_specs

_SPARSE_KINDS: Final = ("top_k", "random_k", "threshold", "count_sketch", "fetch_sgd", "power_sgd")
_SIGN_KINDS: Final = ("sign", "scaled_sign", "one_bit", "drive", "terngrad", "tqn")
_MOMENTUM_KINDS: Final = ("worker_momentum", "momentum_correction", "dgc")
_GRID_KINDS: Final = ("block_quantize", "laq_grid", "eden")

MAX_COARSE_BITS: Final = 4
"""With a grid of this many bits, `d_psgd` on the digits reaches 50 to 60 % instead of 94 %."""


def lossy_gossip_kind(scenario: Scenario) -> str | None:
    """Return the kind of a codec that would replace the parameters by something far from them, if there is one."""
    if not scenario.strategy.build().updates.sends_models:
        return None
    specs = list(iter_specs(scenario.codec))
    if any(declared_facts(spec).sends_differences for spec in specs):  # the receiver's copy follows the parameters
        return None
    return next((spec.kind for spec in specs if _is_lossy(spec)), None)


def _is_lossy(codec: PartSpec) -> bool:
    if codec.kind in _GRID_KINDS:
        return bool(codec.parameters["bits"] <= MAX_COARSE_BITS)
    return codec.kind in (*_SPARSE_KINDS, *_SIGN_KINDS, *_MOMENTUM_KINDS) and codec.parameters.get("ratio") != 1


def lossy_gossip_warning(experiment: Experiment) -> str | None:
    """Warn before the run, because the model often ends only somewhat worse, which no later check notices."""
    kind = lossy_gossip_kind(experiment.scenario)
    if kind is None:
        return None
    return Diagnostic(
        "not-learning",
        f"codec: {experiment.scenario.strategy.kind} encodes the parameters themselves, so {kind} damages the model in "
        "every step; use a nearly exact codec such as cast, or strategy choco_sgd, which compresses their changes",
        "codec",
    )
