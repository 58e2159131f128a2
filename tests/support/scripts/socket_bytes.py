"""Makes one kind of call in each step, and writes the bytes that the kernel has sent for it to FOLDER/RANK.json."""

import contextlib
import json
import os
import socket
import struct
import sys
from pathlib import Path

import torch
import torch.distributed as dist

NUM = 3 * 2**19 + 12
"""The elements of a whole vector: more than two of gloo's segments for each of three ranks."""

dist.init_process_group("gloo")
rank, size = dist.get_rank(), dist.get_world_size()
store = dist.distributed_c10d._get_default_store()
whole, other, part = torch.zeros(NUM), torch.zeros(NUM), torch.zeros(NUM // size)
parts = list(whole.chunk(size))


def sent():
    """Return the bytes that TCP has sent once on the connections to other ranks."""
    total = 0
    for file in filter(Path.is_socket, Path("/proc/self/fd").iterdir()):
        with contextlib.suppress(OSError), socket.fromfd(int(file.name), socket.AF_INET, socket.SOCK_STREAM) as sock:
            if int(os.environ["MASTER_PORT"]) not in (sock.getsockname()[1], sock.getpeername()[1]):
                info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 216)
                nbytes, repeated = struct.unpack_from("QQ", info, 200)  # tcpi_bytes_sent, tcpi_bytes_retrans
                total += nbytes - repeated
    return total


def meet(name):
    """Wait for all ranks, without gloo."""
    store.set(f"{name} {rank}", "")
    store.wait([f"{name} {each}" for each in range(size)])


def pass_on():
    if rank > 0:
        dist.recv(whole, rank - 1)
    if rank < size - 1:
        dist.send(whole, rank + 1)


CALLS = {
    "all_reduce": lambda: dist.all_reduce(whole),
    "all_gather": lambda: dist.all_gather(parts, part),
    "all_gather_single": lambda: dist.all_gather_into_tensor(whole, part),
    "reduce_scatter": lambda: dist.reduce_scatter(part, parts),
    "reduce_scatter_single": lambda: dist.reduce_scatter_tensor(part, whole),
    "broadcast": lambda: dist.broadcast(whole, 1),
    "reduce": lambda: dist.reduce(whole, 1),
    "all_to_all": lambda: dist.all_to_all_single(other, whole),
    "gather": lambda: dist.gather(part, parts if rank == 1 else None, 1),
    "scatter": lambda: dist.scatter(part, parts if rank == 1 else None, 1),
    "send": pass_on,
}

weight = torch.zeros(1, requires_grad=True)
counts = {}
for name, call in CALLS.items():
    weight.sum().backward()
    before = sent()
    meet(f"before {name}")
    call()
    meet(f"after {name}")
    counts[name] = sent() - before
Path(sys.argv[1], f"{rank}.json").write_text(json.dumps(counts))
meet("counted")  # a closed connection has no counters
dist.destroy_process_group()
