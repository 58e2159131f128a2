"""Rules that name the library which ships a strategy with certain parameters; None means research code.

A `compression` is `none`, `16 bits`, `8 bits`, `PowerSGD` or `other`.
"""

from __future__ import annotations

from typing import Final

from psgdsim.strategies.catalogue.entry import Keys

_FLOWER_SERVERS: Final = ("sgd", "momentum", "adam", "adagrad", "yogi", "fed_adam", "fed_yogi")


def longest_delay(period: int, fragments: int) -> int:
    """Return the longest `delay` of streaming DiLoCo that torchft accepts: one fragment is in flight at a time."""
    return period // fragments - 1


def of_all_reduce(keys: Keys, compression: str) -> str | None:
    """Return PyTorch's wrapper for an all-reduce, or torchft for one that drops workers or sends 8 bits."""
    shard = keys["shard"]
    if keys["double_buffer"] or keys["redundancy"] != 1:
        return None
    if keys["on_peer_loss"] == "drop" or compression == "8 bits":
        return _torchft_or_none(compression)
    if shard is not None and shard.stage > 1:
        return "PyTorch FSDP" if compression in ("none", "16 bits") else None
    if compression == "none":
        return "PyTorch DDP" if shard is None else "PyTorch ZeRO"
    return "PyTorch DDP hook" if compression in ("16 bits", "PowerSGD") else None


def _torchft_or_none(compression: str) -> str | None:
    return "torchft" if compression in ("none", "8 bits") else None


def of_local_sgd(keys: Keys, compression: str) -> str | None:
    """Return the library of plain local SGD; only PyTorch begins with synchronous steps."""
    if compression != "none" or keys["buffers"] != "maintain":
        return None
    return "PyTorch" if keys["post_local"] else "torchft"


def diloco_library(_keys: Keys, compression: str) -> str | None:
    """Return torchft if that library supports the compression."""
    return _torchft_or_none(compression)


def of_streaming_diloco(keys: Keys, compression: str) -> str | None:
    """Return torchft if that library supports the compression, the fragments and the delay."""
    period, fragments = keys["period"], keys["fragments"]
    if period % fragments or keys["delay"] > longest_delay(period, fragments):
        return None
    return _torchft_or_none(compression)


def fedavg_library(keys: Keys, compression: str) -> str | None:
    """Return Flower for uncompressed FedAvg with one of Flower's server optimizers."""
    server = keys["server_optimizer"]
    if compression != "none" or keys["control_variates"]:
        return None
    return "Flower" if server is None or server.kind in _FLOWER_SERVERS else None
