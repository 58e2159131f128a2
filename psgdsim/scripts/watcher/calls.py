"""PyTorch's operations that communicate, in the terms of the record."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

import torch
import torch.distributed as dist

from psgdsim.scripts.record import Group, Op
from psgdsim.scripts.watcher.costs import nbytes_of, tensors_in
from psgdsim.scripts.watcher.lines import current_place
from psgdsim.scripts.watcher.reporter import Refusal

NAMESPACES: Final = ("c10d", "_c10d_functional", "_dtensor")

_OPS: Final[dict[str, Op]] = {
    "allreduce": "all_reduce",
    "allgather": "all_gather",
    "reducescatter": "reduce_scatter",
    "alltoall": "all_to_all",
    "sharddimalltoall": "all_to_all",
    "broadcast": "broadcast",
    "reduce": "reduce",
    "gather": "gather",
    "scatter": "scatter",
    "barrier": "barrier",
    "monitoredbarrier": "barrier",
    "send": "send",
    "isend": "send",
    "recv": "recv",
    "irecv": "recv",
    "batchp2pops": "send",
}
"""By the beginning of PyTorch's name without its underscores; the first match counts."""

LOCAL: Final = frozenset({"wait_tensor", "_wrap_tensor_autograd", "check_for_nan", "mesh_get_process_group"})
"""The operations of `NAMESPACES` that send nothing."""

Arguments = Mapping[str, Any]


class Seen(NamedTuple):
    """A call as in `Call`, with its group and the tensors that it writes."""

    op: Op
    group: Group
    nbytes: int
    itemsize: int
    written: list[torch.Tensor]
    peer: int = 0
    tag: int = 0
    parts: tuple[int, ...] = ()


def refuse_order(call: str) -> Refusal:
    """Return the refusal of a call whose result depends on the network's timing."""
    return Refusal(
        f"{current_place()}: {call} cannot be timed: what the script computes would depend on the order in which "
        "messages arrive, and thus on the network; write such a method as a strategy (docs/own_strategy.md)"
    )


def op_of(name: str) -> Op:
    """Return the record's name for an operation of `NAMESPACES`; refuse one that cannot be timed."""
    if name == "recv_any_source_":
        raise refuse_order("recv from any rank (without src)")
    letters = name.replace("_", "")
    for beginning, op in _OPS.items():
        if letters.startswith(beginning):
            return op
    raise Refusal(f"{current_place()}: {name} cannot be timed: psgdsim does not know this collective")


def describe(op: Op, given: Arguments, result: Any) -> Iterator[Seen]:
    """Yield the calls that an operation has made, given its arguments by name."""
    group = _group(given.get("process_group", given.get("group_name")))
    if "op_list" in given:
        yield from _batch(group, given)
        return
    inputs = tensors_in([value for name, value in given.items() if not name.startswith("out")], [])
    outputs = tensors_in([value for name, value in given.items() if name.startswith("out")], [])
    outputs = outputs or tensors_in([result], []) or inputs
    whole = outputs if op in ("all_gather", "scatter") else inputs
    nbytes = 0 if op == "barrier" else sum(map(nbytes_of, whole))
    if op in ("gather", "scatter"):
        nbytes *= len(group.ranks)
    itemsize = whole[0].element_size() if whole else 1
    seen = Seen(op, group, nbytes, itemsize, [] if op == "send" else outputs)
    if op == "all_to_all":
        yield seen._replace(parts=_parts(given, inputs, len(group.ranks)))
    elif op == "all_reduce" and inputs[0].is_sparse:  # each member needs the rows of all others
        yield seen._replace(op="all_to_all", parts=(nbytes,) * len(group.ranks))
    else:
        peer = next((given[name] for name in ("root_rank", "src", "dst") if name in given), 0)
        yield seen._replace(peer=peer, tag=given.get("tag", 0))


def _batch(group: Group, given: Arguments) -> Iterator[Seen]:
    for name, peer, tag, tensor in zip(*(given[key] for key in _OF_BATCH), strict=True):
        op = op_of(name)
        written = [tensor] if op == "recv" else []
        yield Seen(op, group, nbytes_of(tensor), tensor.element_size(), written, peer, tag)


_OF_BATCH: Final = ("op_list", "peer_list", "tag_list", "tensors")


def _parts(given: Arguments, inputs: list[torch.Tensor], size: int) -> tuple[int, ...]:
    if "input_tensors" in given:
        return tuple(map(nbytes_of, inputs))
    rows = given.get("input_split_sizes") or [1] * size
    return tuple(nbytes_of(inputs[0]) * int(num) // max(1, sum(rows)) for num in rows)


def _group(handle: Any) -> Group:
    if isinstance(handle, str):
        handle = dist.distributed_c10d._resolve_process_group(handle)
    elif isinstance(handle, torch.ScriptObject):
        handle = dist.ProcessGroup.unbox(handle)
    try:
        return Group(handle.group_name, tuple(dist.get_process_group_ranks(handle)))
    except (KeyError, ValueError):
        raise Refusal(
            f"{current_place()}: a process group cannot be timed, because its ranks are unknown; expected one of "
            "init_process_group, new_group or a DeviceMesh"
        ) from None
