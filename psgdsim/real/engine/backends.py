"""The store and the process groups of torch.distributed."""

from __future__ import annotations

import os
import socket
from dataclasses import dataclass
from datetime import timedelta
from importlib import import_module
from typing import Any, Final

from psgdsim.base.errors import PsgdsimError, first_line
from psgdsim.base.libraries.torch_store import serve_store
from psgdsim.models.pytorch.tensors import torch
from psgdsim.real.control.messages import Address
from psgdsim.real.net.tcp import local_address

CONNECT_TIMEOUT: Final = timedelta(seconds=60)
"""How long the members of a new group may take to connect, once all are ready."""


class RendezvousStore:
    """The coordinator's store, through which the members of a group find each other.

    Args:
        host: the address to listen on; PyTorch by itself would listen on all.

    Attributes:
        port: the port that the operating system has chosen.

    Raises:
        PsgdsimError: the address cannot be listened on.
    """

    def __init__(self, host: str) -> None:
        try:
            family = socket.AF_INET6 if ":" in host else socket.AF_INET
            is_dual = host == "::" and socket.has_dualstack_ipv6()
            sock = socket.create_server((host, 0), family=family, dualstack_ipv6=is_dual)
            self.port = int(sock.getsockname()[1])
            self._server = serve_store(local_address(host), self.port, sock.detach())
        except (OSError, RuntimeError) as error:
            raise PsgdsimError(f"real.collectives: the store cannot listen on {host}: {first_line(error)}") from None

    def close(self) -> None:
        """Stop listening."""
        self._server = None


@dataclass(frozen=True)
class ProcessGroupBackend:
    """A rank's factory of process groups.

    Attributes:
        name: `gloo` or `nccl`.
        store: where the coordinator's store listens.
        timeout: how long a collective may wait; heartbeats tell of a lost member much sooner [s].
    """

    name: str
    store: Address
    timeout: float

    def check(self) -> None:
        """Import PyTorch, which takes seconds, and raise `PsgdsimError` if this backend is unavailable here."""
        distributed = import_module("torch.distributed")
        if not (distributed.is_available() and getattr(distributed, f"is_{self.name}_available")()):
            reason = f"PyTorch {torch.__version__} is built without it"
        elif self.name == "nccl" and not torch.cuda.is_available():
            reason = "PyTorch finds no GPU"
        else:
            return
        others = "gloo or tcp" if self.name == "nccl" else "tcp"
        raise PsgdsimError(f"real.collectives: {self.name} cannot be used here, because {reason}; choose {others}")

    @property
    def device(self) -> str:
        """The device on which the backend expects tensors."""
        return "cuda" if self.name == "nccl" else "cpu"

    @property
    def needs_common_order(self) -> bool:
        """Whether the collectives of different groups can block each other, as NCCL's kernels do."""
        return self.name == "nccl"

    def exclusive_device(self) -> str:
        """Return a name for the device that no other member of a group may use; empty if there is no such rule."""
        if self.name != "nccl":
            return ""
        properties = torch.cuda.get_device_properties(torch.cuda.current_device())
        return f"GPU {properties.uuid} of {socket.gethostname()}"

    def explain_error(self, error: BaseException) -> str:
        """Return the cause of a collective's failure in one line, with advice."""
        ports = "all ports open between the machines, unlike real.collectives: tcp"
        if self.name != "nccl":
            return f"{first_line(error)}; it needs {ports}"
        cause = first_line(str(error).partition("Last error:")[2]) or first_line(error)
        return f"{cause}; NCCL_DEBUG=INFO makes it say more; it needs a GPU for each rank, and {ports}"

    def connect(self, name: str, group_rank: int, size: int, host: str) -> Any:
        """Return a new process group, once all members have called this method.

        Args:
            name: the same for all members, and for no other group.
            group_rank: this member's rank in the group.
            size: the number of members.
            host: the address at which the other members reach this machine.
        """
        distributed = torch.distributed
        # A client of its own: one that waits for a lost member blocks all other calls.
        store = distributed.PrefixStore(name, distributed.TCPStore(*self.store, timeout=CONNECT_TIMEOUT))
        if self.name == "nccl":
            os.environ.setdefault("TORCH_NCCL_ASYNC_ERROR_HANDLING", "0")  # or a lost member ends this process too
            group = distributed.ProcessGroupNCCL(store, group_rank, size, distributed.ProcessGroupNCCL.Options())
        else:
            group = distributed.ProcessGroupGloo(store, group_rank, size, _gloo_options(host))
        group._set_default_timeout(timedelta(seconds=self.timeout))  # noqa: SLF001 - as torch.distributed does
        return group


def device_conflict(devices: dict[int, str]) -> str | None:
    """Return a refusal if two ranks have the same `ProcessGroupBackend.exclusive_device`."""
    owners: dict[str, int] = {}
    for rank, device in devices.items():
        if device and owners.setdefault(device, rank) != rank:
            return (
                f"real.collectives: nccl needs a GPU for each rank, but ranks {owners[device]} and {rank} share "
                f"{device}; choose gloo or tcp, or fewer ranks on that machine"
            )
    return None


def _gloo_options(host: str) -> Any:
    """Return options that set gloo's address; the default, the host name's address, is often loopback."""
    gloo = torch.distributed.ProcessGroupGloo
    interfaces = filter(None, os.environ.get("GLOO_SOCKET_IFNAME", "").split(","))
    devices = [gloo.create_device(interface=name) for name in interfaces] or [gloo.create_device(hostname=host)]
    options = gloo._Options()  # noqa: SLF001 - PyTorch has no other way to name the address
    options._devices = devices  # noqa: SLF001
    options._timeout = CONNECT_TIMEOUT  # noqa: SLF001
    return options
