"""Strategy names from the Parallel-SGD platform (2019 to 2021). docs/parallel_sgd.md has the full list."""

from __future__ import annotations

from psgdsim.base.parts.settings import Count
from psgdsim.codecs.base import Codec
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.local.local_sgd import local_sgd
from psgdsim.strategies.server.parameter_server import NumServers, parameter_server
from psgdsim.strategies.sync.all_reduce import all_reduce


@register_strategy("ssgd")
def ssgd(servers: NumServers = 1, downlink: Codec | None = None) -> Strategy:
    """Synchronous SGD with a parameter server: `parameter_server` with `sync: bsp`.

    Args:
        servers: as in `parameter_server`.
        downlink: as in `parameter_server`.
    """
    return parameter_server("bsp", servers=servers, downlink=downlink)


@register_strategy("asgd")
def asgd(downlink: Codec | None = None) -> Strategy:
    """Asynchronous SGD with a parameter server: `parameter_server` with `sync: async`.

    Args:
        downlink: as in `parameter_server`.
    """
    return parameter_server("async", downlink=downlink)


@register_strategy("pa")
def pa(period: Count = 1) -> Strategy:
    """Average the parameters of all workers after every step: `local_sgd` with `period: 1`.

    Args:
        period: local steps per round.
    """
    return local_sgd(period=period)


@register_strategy("fast")
def fast() -> Strategy:
    """Sum the gradients of a step while the next ones are computed: `all_reduce` with `double_buffer`."""
    return all_reduce(double_buffer=True)
