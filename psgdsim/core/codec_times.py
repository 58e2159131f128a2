"""The time of a codec's kernel on a device."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from typing import Any, Final
from weakref import WeakKeyDictionary

from psgdsim.base.arrays.per_rank import Each, EngineNotApplicable, PerRank
from psgdsim.base.arrays.trees import shape_struct, tree_nbytes
from psgdsim.base.lazy import jax
from psgdsim.base.xla.passes import MemoryPass, count_passes
from psgdsim.core.compute_times.devices import Accelerator
from psgdsim.core.compute_times.speeds import DeviceSpeeds
from psgdsim.core.node import Kernel

MAX_CACHED_SHAPES: Final = 4096
"""The most shapes of arguments that are kept for one kernel."""

_TIME_CACHE: Final[WeakKeyDictionary[Kernel, dict[Any, float | None]]] = WeakKeyDictionary()


@dataclass(frozen=True, eq=False)
class TimedFunction:
    """A kernel's function, timed by the operations of `timing_proxy` on the arguments from `first` on.

    `is_traceable` is false if the proxy is known to need values, which spares a failed trace for each new shape.
    """

    function: Callable[..., Any]
    timing_proxy: Callable[..., Any]
    first: int = 0
    is_traceable: bool = True

    def __call__(self, *arguments: Any) -> Any:
        """Call the kernel's function."""
        return self.function(*arguments)


@dataclass(frozen=True, eq=False)
class RepeatedFunction:
    """A kernel's function that takes the time of several like calls of `kernel`.

    `single_calls` maps the arguments to the number of these calls, and to the arguments of one; only shapes matter.
    """

    function: Callable[..., Any]
    kernel: Kernel
    single_calls: Callable[..., tuple[int, tuple[Any, ...]]]

    def __call__(self, *arguments: Any) -> Any:
        """Call the kernel's function."""
        return self.function(*arguments)


def timed_nbytes(kernel: Kernel, arguments: tuple[Any, ...]) -> int:
    """Return the size of the arguments that `Kernel.timed` names [byte]."""
    if isinstance(kernel.function, RepeatedFunction):
        num, single = kernel.function.single_calls(*arguments)
        return num * timed_nbytes(kernel.function.kernel, single)
    return tree_nbytes([arguments[i] for i in kernel.timed or ()])


def clear_time_cache() -> None:
    """Empty the cache of `codec_seconds`, after a change of a variable that a kernel reads."""
    _TIME_CACHE.clear()


def codec_seconds(kernel: Kernel, arguments: tuple[Any, ...], device: Accelerator) -> float:
    """Return the time of a call [s], by its passes over the device's memory.

    Only the shapes and dtypes of arrays matter. A kernel that jax cannot trace takes one pass over the arguments.
    """
    for is_static in (False, True):  # plain numbers, such as the step, matter only if they set shapes
        if (seconds := traced_seconds(kernel, arguments, device, is_static=is_static)) is not None:
            return seconds
    if isinstance(kernel.function, RepeatedFunction):
        num, single = kernel.function.single_calls(*arguments)
        return num * codec_seconds(kernel.function.kernel, single, device)
    examples, _ = _examples(kernel, arguments, is_static=True)
    return float(tree_nbytes(examples) / device.memory_bandwidth)


def traced_seconds(kernel: Kernel, arguments: tuple[Any, ...], device: Accelerator, *, is_static: bool) -> float | None:
    """Return `codec_seconds` by a trace that knows the plain numbers if `is_static`; None if the trace fails."""
    if isinstance(kernel.function, RepeatedFunction):
        num, single = kernel.function.single_calls(*arguments)
        seconds = traced_seconds(kernel.function.kernel, single, device, is_static=is_static)
        return None if seconds is None else num * seconds
    if isinstance(kernel.function, TimedFunction) and not kernel.function.is_traceable:
        return None
    cache = _TIME_CACHE.setdefault(kernel, {})
    if len(cache) > MAX_CACHED_SHAPES:
        cache.clear()
    examples, tree = _examples(kernel, arguments, is_static=is_static)
    key = device, is_static, tree, *(_leaf_cache_key(leaf, is_static) for leaf in examples)
    if key not in cache:
        counts = _trace_passes(kernel, tree, examples, is_static=is_static)
        cache[key] = None if counts is None else DeviceSpeeds.of_any_type(device).passes_time(counts, device.rate)
    return cache[key]


def _examples(kernel: Kernel, arguments: tuple[Any, ...], *, is_static: bool) -> tuple[list[Any], Any]:
    """Return one rank's leaves of the arguments that are timed, and their structure."""
    first = kernel.function.first if isinstance(kernel.function, TimedFunction) else 0
    leaves, tree = jax.tree.flatten(arguments[first:])
    return [_single_rank_leaf(leaf, is_static=is_static) for leaf in leaves], tree


def _single_rank_leaf(leaf: Any, *, is_static: bool) -> Any:
    """Return one rank's leaf of the arguments."""
    if type(leaf) is Each or (type(leaf) is PerRank and is_static):
        raise EngineNotApplicable("the time of a codec may differ between ranks")
    return leaf.items[0] if type(leaf) is PerRank else leaf


def _leaf_cache_key(leaf: Any, is_static: bool) -> Any:  # noqa: FBT001 - private
    if hasattr(leaf, "dtype"):
        return tuple(leaf.shape), leaf.dtype
    return leaf if isinstance(leaf, Hashable) and (is_static or not isinstance(leaf, int | float)) else type(leaf)


def _trace_passes(kernel: Kernel, tree: Any, leaves: Sequence[Any], *, is_static: bool) -> Counter[MemoryPass] | None:
    """Return the passes of a call, excluding the NaN check; None if the kernel needs concrete values."""
    data = {i: shape_struct(leaf.shape, leaf.dtype) for i, leaf in enumerate(leaves) if hasattr(leaf, "dtype")}
    data |= {i: leaf for i, leaf in enumerate(leaves) if isinstance(leaf, int | float) and not is_static}

    def function(traced: dict[int, Any]) -> Any:
        arguments = tree.unflatten([traced.get(i, leaf) for i, leaf in enumerate(leaves)])
        result = (kernel.function.timing_proxy if isinstance(kernel.function, TimedFunction) else kernel.function)(
            *arguments
        )
        return result if kernel.judge is None else result[0]

    try:
        closed = jax.make_jaxpr(function)(data)
    except Exception:  # a user's kernel may raise anything for a tracer; the real call reports any other error
        return None
    return count_passes(closed.jaxpr)
