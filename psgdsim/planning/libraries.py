"""The training library that ships a scenario's strategy and codec. docs/deploying.md has the settings."""

from __future__ import annotations

from typing import Final

from psgdsim.scenario import Scenario
from psgdsim.scenario.spec import PartSpec
from psgdsim.strategies.catalogue.methods import METHODS

_RULES: Final = {method.kind: method.library for method in METHODS if method.library}


def library_name(scenario: Scenario) -> str | None:
    """Return a short name of the library that ships a scenario's method; None for research code.

    Only PyTorch, torchft and Flower count. The `algorithm` of a sum is ignored; see `library_algorithms`.
    """
    rule = _RULES.get(scenario.strategy.kind)
    return None if rule is None else rule(scenario.strategy.parameters, _codec_category(scenario.codec))


def library_algorithms(scenario: Scenario) -> tuple[str, ...]:
    """Return the algorithms available to a shipped method: torchft's for 8 bits, otherwise NCCL's."""
    if library_name(scenario) is None:
        return ()
    return ("direct",) if _codec_category(scenario.codec) == "8 bits" else ("ring", "tree", "pipelined_tree")


def _codec_category(codec: PartSpec) -> str:
    """Return the codec's category, such as `8 bits`; `other` if no library ships the codec."""
    keys = codec.parameters
    if keys.get("stochastic"):
        return "other"
    if codec.kind == "cast" and keys["dtype"] in ("float16", "bfloat16"):
        return "16 bits"
    if codec.kind == "block_quantize" and keys["bits"] == 8:
        return "8 bits"
    inner = keys["codec"] if codec.kind == "error_feedback" else codec
    return {"identity": "none", "power_sgd": "PowerSGD"}.get(inner.kind, "other")
