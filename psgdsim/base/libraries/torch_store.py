"""The store of torch.distributed, through which the ranks of a script or of `real.collectives` find each other."""

from __future__ import annotations

from importlib import import_module
from typing import Any, Final

from psgdsim.base.libraries import torch_versions

_LIBUV_TAKES_SOCKETS: Final = (2, 8)
"""In older releases, the default server may refuse a socket, and then prints an error."""


def serve_store(host: str, port: int, descriptor: int) -> Any:
    """Return a `TCPStore` that takes over a listening socket; by itself, PyTorch would listen on all addresses."""
    store = import_module("torch.distributed").TCPStore
    settings = {"is_master": True, "wait_for_workers": False, "master_listen_fd": descriptor}
    try:
        return store(host, port, use_libuv=not torch_versions.is_before(_LIBUV_TAKES_SOCKETS), **settings)
    except NotImplementedError:  # the version of a nightly or a vendor's build does not tell
        return store(host, port, use_libuv=False, **settings)
