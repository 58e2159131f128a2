"""The training library that ships a scenario's strategy and codec. docs/details/methods.md has its settings."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from psgdsim.scenario import Scenario
from psgdsim.scenario.spec import PartSpec

_Keys = Mapping[str, Any]

_FLOWER_SERVERS: Final = ("sgd", "momentum", "adam", "adagrad", "yogi")


def library_of(scenario: Scenario) -> str | None:
    """Return a short name of the library that ships a scenario's method; None for research code.

    Only PyTorch, torchft and Flower count. The `algorithm` of a sum is ignored; see `library_algorithms`.
    """
    rule = _RULES.get(scenario.strategy.kind)
    return None if rule is None else rule(scenario.strategy.parameters, _compression(scenario.codec))


def library_algorithms(scenario: Scenario) -> tuple[str, ...]:
    """Return the algorithms that a shipped method can have: torchft's own for 8 bits, or else those of NCCL."""
    if library_of(scenario) is None:
        return ()
    return ("direct",) if _compression(scenario.codec) == "8 bits" else ("ring", "tree", "pipelined_tree")


def longest_delay(period: int, fragments: int) -> int:
    """Return the longest `delay` of streaming DiLoCo that torchft accepts: one fragment is in flight at a time."""
    return period // fragments - 1


def _compression(codec: PartSpec) -> str:
    """Return the name of a codec among those that libraries have, or else `other`."""
    keys = codec.parameters
    if keys.get("stochastic"):
        return "other"
    if codec.kind == "cast" and keys["dtype"] in ("float16", "bfloat16"):
        return "16 bits"
    if codec.kind == "block_quantize" and keys["bits"] == 8:
        return "8 bits"
    inner = keys["codec"] if codec.kind == "error_feedback" else codec
    return {"identity": "none", "power_sgd": "PowerSGD"}.get(inner.kind, "other")


def _all_reduce(keys: _Keys, compression: str) -> str | None:
    shard = keys["shard"]
    if keys["double_buffer"] or keys["redundancy"] != 1:
        return None
    if keys["on_peer_loss"] == "drop" or compression == "8 bits":
        return _torchft(compression)
    if shard is not None and shard.stage > 1:
        return "PyTorch FSDP" if compression in ("none", "16 bits") else None
    if compression == "none":
        return "PyTorch DDP" if shard is None else "PyTorch ZeRO"
    return "PyTorch DDP hook" if compression in ("16 bits", "PowerSGD") else None


def _torchft(compression: str) -> str | None:
    return "torchft" if compression in ("none", "8 bits") else None


def _local_sgd(keys: _Keys, compression: str) -> str | None:
    if compression != "none" or keys["buffers"] != "maintain":
        return None
    return "PyTorch" if keys["post_local"] else "torchft"


def _streaming(keys: _Keys, compression: str) -> str | None:
    period, fragments = keys["period"], keys["fragments"]
    if period % fragments or keys["delay"] > longest_delay(period, fragments):
        return None
    return _torchft(compression)


def _fedavg(keys: _Keys, compression: str) -> str | None:
    server = keys["server_optimizer"]
    if compression != "none" or keys["control_variates"]:
        return None
    return "Flower" if server is None or server.kind in _FLOWER_SERVERS else None


_RULES: Final[Mapping[str, Callable[[_Keys, str], str | None]]] = {
    "all_reduce": _all_reduce,
    "local_sgd": _local_sgd,
    "diloco": lambda _keys, compression: _torchft(compression),
    "streaming_diloco": _streaming,
    "fedavg": _fedavg,
}
