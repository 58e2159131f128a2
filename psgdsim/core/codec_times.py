"""The time of a codec's kernel on a device, by a roofline (Williams, Waterman and Patterson, CACM 2009)."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from typing import Any, Final
from weakref import WeakKeyDictionary

from psgdsim.base.lazy import jax
from psgdsim.base.per_rank import Each, Parted, PerRank
from psgdsim.base.xla.passes import Pass, passes
from psgdsim.core.compute_times.devices import Accelerator
from psgdsim.core.node import Kernel

MAX_KNOWN: Final = 4096
"""The most shapes of arguments that are kept for one kernel."""

_KNOWN: Final[WeakKeyDictionary[Kernel, dict[Any, float | None]]] = WeakKeyDictionary()


@dataclass(frozen=True, eq=False)
class CountedAs:
    """A kernel's function, timed by the operations of `timing_proxy` on the arguments from `first` on."""

    function: Callable[..., Any]
    counted: Callable[..., Any]
    first: int = 0

    def __call__(self, *arguments: Any) -> Any:
        """Call the kernel's function."""
        return self.function(*arguments)


def forget_times() -> None:
    """Empty the cache of `codec_seconds`, after a change of a variable that a kernel reads."""
    _KNOWN.clear()


def codec_seconds(kernel: Kernel, arguments: tuple[Any, ...], device: Accelerator) -> float:
    """Return the time of a call [s]: for each of its passes, the longest of its launch, operations and bytes.

    Only the shapes and dtypes of arrays matter. A kernel that jax cannot trace takes one pass over its arguments.
    """
    first = kernel.function.first if isinstance(kernel.function, CountedAs) else 0
    leaves, tree = jax.tree.flatten(arguments[first:])
    known = _KNOWN.setdefault(kernel, {})
    if len(known) > MAX_KNOWN:
        known.clear()
    for is_static in (False, True):  # plain numbers, such as the step, are part of the key only if they set shapes
        examples = [_example(leaf, is_static=is_static) for leaf in leaves]
        key = device, is_static, tree, *(_kind(each, is_static) for each in examples)
        if key not in known:
            found = _traced(kernel, tree, examples, is_static=is_static)
            known[key] = None if found is None else _seconds(found, device)
        if (seconds := known[key]) is not None:
            return seconds
    nbytes = sum(math.prod(each.shape) * each.dtype.itemsize for each in examples if hasattr(each, "dtype"))
    return float(nbytes / device.memory_bandwidth)


def _seconds(found: Counter[Pass], device: Accelerator) -> float:
    return math.fsum(
        num * max(device.launch_time, operations / device.rate, nbytes / device.memory_bandwidth)
        for (operations, nbytes), num in found.items()
    )


def _example(leaf: Any, *, is_static: bool) -> Any:
    """Return one rank's leaf of the arguments."""
    if type(leaf) is Each or (type(leaf) is PerRank and is_static):
        raise Parted("the time of a codec may differ between ranks")
    return leaf.items[0] if type(leaf) is PerRank else leaf


def _kind(leaf: Any, is_static: bool) -> Any:  # noqa: FBT001 - private
    if hasattr(leaf, "dtype"):
        return tuple(leaf.shape), leaf.dtype
    return leaf if isinstance(leaf, Hashable) and (is_static or not isinstance(leaf, int | float)) else type(leaf)


def _traced(kernel: Kernel, tree: Any, leaves: Sequence[Any], *, is_static: bool) -> Counter[Pass] | None:
    """Return the passes of a call, without those of its check for NaN; None if it needs values."""
    shape_of: Any = jax.ShapeDtypeStruct
    data = {i: shape_of(leaf.shape, leaf.dtype) for i, leaf in enumerate(leaves) if hasattr(leaf, "dtype")}
    data |= {i: leaf for i, leaf in enumerate(leaves) if isinstance(leaf, int | float) and not is_static}

    def function(given: dict[int, Any]) -> Any:
        arguments = tree.unflatten([given.get(i, leaf) for i, leaf in enumerate(leaves)])
        result = (kernel.function.counted if isinstance(kernel.function, CountedAs) else kernel.function)(*arguments)
        return result if kernel.judge is None else result[0]

    try:
        closed = jax.make_jaxpr(function)(data)
    except Exception:  # a user's kernel may raise anything for a tracer; the real call reports any other error
        return None
    return passes(closed.jaxpr)
