"""The node of a user's program, which may change arrays in place.

Drivers share arrays between ranks, and read them long after a call has returned: in deferred kernels, evaluations and
checkpoints, and in frames that wait for a socket. Built-in programs never change an array, and so pay for no
copies. Every other program gets this node, in both modes.
"""

from __future__ import annotations

import operator
import zlib
from collections import Counter
from collections.abc import Callable, Coroutine, Mapping, Sequence
from typing import Any, Final

from psgdsim.base.arrays.tensors import is_tensor
from psgdsim.base.errors import ProgramError, SiteError, StrategyError
from psgdsim.base.lazy import jax, np
from psgdsim.base.state.copies import frozen_copy, frozen_payload, match_array_types, writable_copy, writable_payload
from psgdsim.base.types import Array, Params, Payload, PyTree
from psgdsim.base.user_code.sources import is_built_in
from psgdsim.core.fast_paths import CollectiveSpec
from psgdsim.core.node import ANY, Collective, Kernel, Message, Node, Take
from psgdsim.core.wrapped_node import WrappedNode

# ruff: noqa: D102 - `Node` documents the methods


Draws = Callable[[int], tuple[list[Any], ...]]

_REPEAT_STRIDE: Final = 1_000_003
"""Separates the draws of a batch that one step uses again from those of the next steps."""


class _DefaultDraws:
    """Gives each use of a batch new dropout masks, and all ranks that compute a block the same ones."""

    def __init__(self, draws: Draws, step: int) -> None:
        self._draws, self._step = draws, step
        self._uses: Counter[int] = Counter()

    def end_step(self, step: int) -> None:
        self._step = step + 1
        self._uses.clear()

    def for_blocks(self, blocks: Any) -> tuple[list[Any], ...]:
        """Return the last argument of `Task.gradients`; none for a model without random numbers."""
        if not (self._draws(self._step) and isinstance(blocks, list | tuple)):
            return ()
        return ([self._draws(self._next_number(ids))[0][0] for ids in blocks],)

    def _next_number(self, ids: Any) -> int:
        if not isinstance(ids, np.ndarray):
            return self._step
        key = zlib.crc32(ids.tobytes())
        self._uses[key] += 1
        return (self._step + (self._uses[key] - 1) * _REPEAT_STRIDE) % 2**30


class CopyingNode(WrappedNode):
    """Copies the writable arrays that pass between a program and the driver, and makes ranks and steps plain integers.

    Args:
        node: the driver's node.
        first_step: the step at which the program starts.
        foreign_ids: the ids of the samples that only other sites have.
        draws: `Task.draws`, for calls of `Task.gradients` that lack its result.
    """

    def __init__(
        self, node: Node, first_step: int = 1, foreign_ids: Sequence[range] = (), draws: Draws = lambda _number: ()
    ) -> None:
        super().__init__(node)
        self._foreign_ids = foreign_ids
        self._must_restore = first_step > 1
        self._default_draws = _DefaultDraws(draws, first_step)

    def __getattr__(self, name: str) -> Any:
        """Return an attribute that only the driver's node has."""
        return getattr(self._node, name)

    @property
    def inner(self) -> Node:
        """The driver's node, for psgdsim's own code that is given frozen values."""
        return self._node

    # --- values -----------------------------------------------------------------------------------------------

    async def compute(self, kernel: Kernel, *arguments: Any) -> Any:
        if kernel.is_mapped and arguments:
            _check_model_list(f"task.{kernel.name}", arguments[0])
        if kernel.is_mapped and self._foreign_ids and len(arguments) > 1:
            _check_own_samples(self._foreign_ids, arguments[1])
        if kernel.is_mapped and kernel.name == "gradients" and len(arguments) == 2:
            arguments += self._default_draws.for_blocks(arguments[1])
        if kernel.as_impure is not None:
            return await self._node.compute(kernel.as_impure, *arguments)
        return await self._node.compute(kernel, *frozen_copy(arguments))

    async def iterate(self, kernel: Kernel, num: int, carry: PyTree, *arguments: Any) -> Any:
        if kernel.as_impure is not None:
            return await Node.iterate(self, kernel, num, carry, *arguments)
        return await self._node.iterate(kernel, to_python_int(num), frozen_copy(carry), *frozen_copy(arguments))

    async def read(self, value: PyTree) -> Any:
        return writable_copy(await self._node.read(frozen_copy(value)))

    # --- messages ---------------------------------------------------------------------------------------------

    async def send(self, dst: int, payload: Payload, *, tag: str) -> None:
        await self._node.send(to_python_int(dst), frozen_payload(payload), tag=tag)

    async def multicast(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:
        await self._node.multicast(to_python_ints(dsts), frozen_payload(payload), tag=tag)

    async def send_each(self, dsts: Sequence[int], payload: Payload, *, tag: str) -> None:
        await self._node.send_each(to_python_ints(dsts), frozen_payload(payload), tag=tag)

    async def recv(self, src: int | None = ANY, *, tag: str, timeout: float | None = None) -> Message:
        seconds = None if timeout is None else float(timeout)
        return _writable_message(await self._node.recv(to_python_int(src), tag=tag, timeout=seconds))

    async def recv_each(self, srcs: Sequence[int], take: Take, *, tag: str) -> Sequence[Any]:
        return await self._node.recv_each(
            to_python_ints(srcs), lambda message: take(_writable_message(message)), tag=tag
        )

    async def collective(self, operation: Collective, vector: Array, *, tag: str) -> Any:
        if is_built_in(operation) and _is_immutable(vector):  # a faster engine recognizes the operation itself
            return await self._node.collective(operation, vector, tag=tag)

        def copying(node: Node, vector: Array, *, tag: str) -> Coroutine[Any, Any, Any]:
            return operation(CopyingNode(node), vector, tag=tag)

        return await self._node.collective(copying, vector, tag=tag)

    def shortcut(self, exchange: CollectiveSpec, value: Payload, tag: str, /) -> Coroutine[Any, Any, Any] | None:
        shortcut = self._node.shortcut(exchange, frozen_payload(value), tag)
        return None if shortcut is None else writable_result(shortcut)

    async def sleep(self, seconds: float) -> None:
        await self._node.sleep(float(seconds))

    # --- steps ------------------------------------------------------------------------------------------------

    def record(self, **values: Any) -> None:
        if isinstance(values.get("staleness"), np.generic):
            values["staleness"] = values["staleness"].item()
        self._node.record(**frozen_copy(values))

    def keep_local(self, local: Mapping[str, Array]) -> None:
        self._node.keep_local(frozen_copy(dict(local)))

    def saved_local(self) -> Mapping[str, Array]:
        local: Mapping[str, Array] = writable_copy(self._node.saved_local())
        return local

    async def restore(self, state: PyTree) -> Any:
        self._must_restore = False
        saved = await self._node.restore(state)
        return state if saved is state else match_array_types(saved, state)

    async def checkpoint(self, step: int, models: Sequence[Params], state: PyTree = None) -> bool:
        _check_model_list("node.checkpoint", models)
        if self._must_restore and jax.tree.leaves(state):
            raise StrategyError(
                f"rank {self.rank} does not ask for its state, and would continue at step {step} with the initial one; "
                "write `state = await node.restore(state)` before the program's loop"
            )
        self._must_restore = False
        self._default_draws.end_step(to_python_int(step))
        return await self._node.checkpoint(to_python_int(step), frozen_copy(models), frozen_copy(state))

    async def is_last(self, step: int) -> bool:
        return await self._node.is_last(to_python_int(step))

    def end_step(self, step: int, moment: Any = None) -> None:
        self._node.end_step(to_python_int(step), moment)


async def writable_result(operation: Coroutine[Any, Any, Payload]) -> Payload:
    """Return the result of a collective with arrays that belong to the caller."""
    return writable_payload(await operation)


def to_python_int(number: Any) -> Any:
    """Return an integer of numpy, jax or PyTorch as Python's, and anything else unchanged."""
    return operator.index(number) if hasattr(number, "dtype") else number


def to_python_ints(numbers: Any) -> Any:
    """Return ranks as a list of Python integers; a range is kept, because groups search a range faster."""
    return numbers if isinstance(numbers, range) else [to_python_int(number) for number in numbers]


def _check_model_list(where: str, models: Any) -> None:
    if isinstance(models, Mapping):
        raise ProgramError(f"{where}: expected a list of models; got a dict: write [params]")


def _check_own_samples(foreign_ids: Sequence[range], blocks: Sequence[Any]) -> None:
    for ids in (block for block in blocks if isinstance(block, np.ndarray)):
        if any(((ids >= span.start) & (ids < span.stop)).any() for span in foreign_ids):
            raise SiteError(
                "strategy: a rank computes the block of another one, but each site has only its own samples"
            )


def _is_immutable(tree: PyTree) -> bool:
    return not any(isinstance(leaf, np.ndarray) or is_tensor(leaf) for leaf in jax.tree.leaves(tree))


def _writable_message(message: Message) -> Message:
    return Message(message.src, message.tag, writable_payload(message.payload))
