"""The store's server in each release of PyTorch, which need not be installed."""

from __future__ import annotations

import sys
from types import SimpleNamespace

import pytest

from psgdsim.base.libraries.torch_store import serve_store


@pytest.mark.parametrize(
    ("version", "libuv", "attempts"),
    [("2.6.0", "refuses", [False]), ("2.8.0a0+git1", "refuses", [True, False]), ("2.13.0+cpu", "accepts", [True])],
)
def test_the_server_is_one_that_takes_a_socket(version, libuv, attempts, monkeypatch):
    tried = []

    def store(*_, use_libuv, master_listen_fd, **__):
        tried.append(use_libuv)
        if use_libuv and libuv == "refuses":
            raise NotImplementedError
        return master_listen_fd

    monkeypatch.setattr("importlib.metadata.version", lambda _: version)
    monkeypatch.setitem(sys.modules, "torch.distributed", SimpleNamespace(TCPStore=store))
    assert (serve_store("127.0.0.1", 0, 7), tried) == (7, attempts)
