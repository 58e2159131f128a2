"""PyTorch's operations that communicate, in the terms of the record."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

import torch
import torch.distributed as dist

from psgdsim.scripts.record import Op, RecordedGroup
from psgdsim.scripts.watcher.costs import collect_tensors, tensor_nbytes
from psgdsim.scripts.watcher.lines import script_location
from psgdsim.scripts.watcher.reporter import ScriptRefused

NAMESPACES: Final = ("c10d", "_c10d_functional", "_dtensor")

_OPS_BY_PREFIX: Final[dict[str, Op]] = {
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
"""Operations by the prefix of PyTorch's name, without underscores; the first match counts."""

LOCAL_OPS: Final = frozenset({"wait_tensor", "_wrap_tensor_autograd", "check_for_nan", "mesh_get_process_group"})
"""The operations of `NAMESPACES` that send nothing."""

NamedArguments = Mapping[str, Any]


class ObservedCall(NamedTuple):
    """A call as in `Call`, with the group and the written tensors."""

    op: Op
    group: RecordedGroup
    nbytes: int
    itemsize: int
    written: list[torch.Tensor]
    peer: int = 0
    tag: int = 0
    parts: tuple[int, ...] = ()


def order_dependent_refusal(call: str) -> ScriptRefused:
    """Return the refusal of a call whose result depends on the network's timing."""
    return ScriptRefused(
        f"{script_location()}: {call} cannot be timed: what the script computes would depend on the order in which "
        "messages arrive, and thus on the network; write such a method as a strategy (docs/own_strategy.md)"
    )


def classify_op(name: str) -> Op:
    """Return the record's name for an operation of `NAMESPACES`; refuse one that cannot be timed."""
    if name == "recv_any_source_":
        raise order_dependent_refusal("recv from any rank (without src)")
    letters = name.replace("_", "")
    for prefix, op in _OPS_BY_PREFIX.items():
        if letters.startswith(prefix):
            return op
    raise ScriptRefused(f"{script_location()}: {name} cannot be timed: psgdsim does not know this collective")


def describe_calls(op: Op, arguments: NamedArguments, result: Any) -> Iterator[ObservedCall]:
    """Yield the calls that an operation has made, given the arguments by name."""
    group = _resolve_group(arguments.get("process_group", arguments.get("group_name")))
    if "op_list" in arguments:
        yield from _describe_batch(group, arguments)
        return
    inputs = collect_tensors([value for name, value in arguments.items() if not name.startswith("out")], [])
    outputs = collect_tensors([value for name, value in arguments.items() if name.startswith("out")], [])
    outputs = outputs or collect_tensors([result], []) or inputs
    whole = outputs if op in ("all_gather", "scatter") else inputs
    nbytes = 0 if op == "barrier" else sum(map(tensor_nbytes, whole))
    if op in ("gather", "scatter"):
        nbytes *= len(group.ranks)
    itemsize = whole[0].element_size() if whole else 1
    call = ObservedCall(op, group, nbytes, itemsize, [] if op == "send" else outputs)
    if op == "all_to_all":
        yield call._replace(parts=_part_sizes(arguments, inputs, len(group.ranks)))
    elif op == "all_reduce" and inputs[0].is_sparse:  # each member needs the rows of all others
        yield call._replace(op="all_to_all", parts=(nbytes,) * len(group.ranks))
    else:
        peer = next((arguments[name] for name in ("root_rank", "src", "dst") if name in arguments), 0)
        yield call._replace(peer=peer, tag=arguments.get("tag", 0))


def _describe_batch(group: RecordedGroup, arguments: NamedArguments) -> Iterator[ObservedCall]:
    for name, peer, tag, tensor in zip(*(arguments[key] for key in _BATCH_ARGUMENTS), strict=True):
        op = classify_op(name)
        written = [tensor] if op == "recv" else []
        yield ObservedCall(op, group, tensor_nbytes(tensor), tensor.element_size(), written, peer, tag)


_BATCH_ARGUMENTS: Final = ("op_list", "peer_list", "tag_list", "tensors")


def _part_sizes(arguments: NamedArguments, inputs: list[torch.Tensor], size: int) -> tuple[int, ...]:
    if "input_tensors" in arguments:
        return tuple(map(tensor_nbytes, inputs))
    rows = arguments.get("input_split_sizes") or [1] * size
    return tuple(tensor_nbytes(inputs[0]) * int(num) // max(1, sum(rows)) for num in rows)


def _resolve_group(handle: Any) -> RecordedGroup:
    if isinstance(handle, str):
        handle = dist.distributed_c10d._resolve_process_group(handle)
    elif isinstance(handle, torch.ScriptObject):
        handle = dist.ProcessGroup.unbox(handle)
    try:
        return RecordedGroup(handle.group_name, tuple(dist.get_process_group_ranks(handle)))
    except (KeyError, ValueError):
        raise ScriptRefused(
            f"{script_location()}: a process group cannot be timed, because its ranks are unknown; expected one of "
            "init_process_group, new_group or a DeviceMesh"
        ) from None
