"""A script's ranks in network namespaces, joined by the scenario's links."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from psgdsim.base.system.processes import module_command
from psgdsim.real.launchers import namespaces
from psgdsim.runs.emulation.kernel_links import KernelLinks, address_of
from psgdsim.scripts.processes import OnThisMachine

_ONLY_SOCKETS: Final = {
    "GLOO_SOCKET_IFNAME": "eth0",
    "NCCL_SOCKET_IFNAME": "eth0",
    "NCCL_P2P_DISABLE": "1",
    "NCCL_SHM_DISABLE": "1",
    "NCCL_IB_DISABLE": "1",
}
"""Within one machine, NCCL would bypass the links."""


@dataclass(frozen=True)
class OnLinks(OnThisMachine):
    """Starts all ranks here, each in its own namespace."""

    links: KernelLinks

    def command(self, rank: int, /) -> Sequence[str]:
        """Return the command that enters the rank's namespace, and then becomes the watcher."""
        path = self.links.variables(rank)[namespaces.NAMESPACE_VARIABLE]
        return module_command(namespaces.__name__, path, *super().command(rank))

    def variables(self, rank: int, /) -> Mapping[str, str]:
        """Return those that `torchrun` sets."""
        return {**super().variables(rank), **_ONLY_SOCKETS, "MASTER_ADDR": str(address_of(0))}
