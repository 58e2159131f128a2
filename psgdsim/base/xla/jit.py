"""Compiling: jit on first call, and a cache on disk so that a program is compiled once per machine, not per process."""

from __future__ import annotations

import functools
import os
from collections.abc import Callable, Hashable
from contextvars import ContextVar
from pathlib import Path
from typing import Any, Final

from psgdsim.base.lazy import jax
from psgdsim.base.system.user_cache import user_cache_folder
from psgdsim.base.xla.compile_cache import folder_name, schedule_cleanup

_CACHE_ATTRIBUTE: Final = "_jitted"


def lazy_jit(
    function: Callable[..., Any],
    *,
    static: tuple[str, ...] = (),
    donated: tuple[str, ...] = (),
    is_inlined: bool = False,
) -> Callable[..., Any]:
    """Return `jax.jit(function)`, made at the first call so that the definition does not import jax.

    Args:
        function: a pure function of arrays.
        static: names of arguments that are part of the compiled shape, not data.
        donated: names of arguments whose memory the result may take over; donated arrays are invalid after the call.
        is_inlined: whether a traced caller gets the function's operations instead of a call.
    """

    @functools.cache
    def compiled() -> Callable[..., Any]:
        return jax.jit(function, static_argnames=static, donate_argnames=donated, inline=is_inlined)

    @functools.wraps(function)
    def call(*arguments: Any, **keywords: Any) -> Any:
        return compiled()(*arguments, **keywords)

    return call


def traced_once(function: Callable[..., Any], *, static: tuple[str, ...] = ()) -> Callable[..., Any]:
    """Return a pure function that is traced once per shape, for models with hundreds of equal arrays.

    The operations are inlined, so the caller's program stays the same.
    """
    return lazy_jit(function, static=static, is_inlined=True)


class HeldArrays:
    """Large constant arrays that functions close over, and that would compile slowly as program constants.

    Args:
        shapes: the shapes and dtypes of the arrays, a pytree.
        make: returns the arrays. Called on first use, so a process that computes nothing never puts
            the arrays on a device.
    """

    def __init__(self, shapes: Any, make: Callable[[], Any]) -> None:
        self.shapes, self._make = shapes, make
        self._traced = ContextVar[Any]("held", default=None)
        self._arrays: dict[Any, Any] = {}  # by default device

    def get(self) -> Any:
        """Return the arrays on jax's default device; within `lifted`, the traced argument."""
        if (traced := self._traced.get()) is not None:
            return traced
        device = jax.config.jax_default_device  # type: ignore[attr-defined]
        if device not in self._arrays:
            with jax.ensure_compile_time_eval():
                arrays = self._arrays[device] = jax.device_put(self._make())
            self._make = lambda: jax.device_get(arrays)  # frees the copy on the host
        return self._arrays[device]

    def lifted(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return a function that takes the arrays as an additional first argument."""

        def with_held(arrays: Any, *arguments: Any, **keywords: Any) -> Any:
            token = self._traced.set(arrays)
            try:
                return function(*arguments, **keywords)
            finally:
                self._traced.reset(token)

        return with_held


def cached_jit(owner: Any, function: Callable[..., Any], *keys: Hashable) -> Callable[..., Any]:
    """Return `lazy_jit(function)`, cached on `owner` by function name and `keys` after `enable_jit_cache(owner)`.

    A model, optimizer or codec is then compiled once per process, regardless of the number of runs. If the owner has
    `held` arrays (see `HeldArrays`), the arrays become arguments of the compiled function.

    Args:
        owner: the object that the function belongs to and is built from.
        function: a pure function of arrays, the same whenever owner, name and keys are. A cached function lives as long
            as the owner.
        keys: any other values that the function depends on.
    """
    held = getattr(owner, "held", None)
    if held is not None:
        compiled = lazy_jit(held.lifted(function))
        return lambda *arguments, **keywords: compiled(held.get(), *arguments, **keywords)
    cache, name = getattr(owner, _CACHE_ATTRIBUTE, None), getattr(function, "__qualname__", None)
    if cache is None or name is None:
        return lazy_jit(function)
    return cache.setdefault((name, *keys), lazy_jit(function))  # type: ignore[no-any-return]


def enable_jit_cache(owner: Any) -> None:
    """Enable `cached_jit`'s cache on an object; the object's behaviour must not change afterwards."""
    owner.__dict__.setdefault(_CACHE_ATTRIBUTE, {})


def device_name(device: Any, *, is_local: bool = True) -> str:
    """Return the name of a jax device in a summary: `cpu`, or `gpu 2 (NVIDIA A100)` with the machine's own number."""
    if device.platform == "cpu":
        return "cpu"
    if not is_local:
        return f"{device.platform} ({device.device_kind})"
    number = device.id if device.local_hardware_id is None else device.local_hardware_id
    visible = os.environ.get("CUDA_VISIBLE_DEVICES", "").split(",") if device.platform == "gpu" else []
    name = visible[number].strip() if number < len(visible) else ""
    return f"{device.platform} {name or number} ({device.device_kind})"


class CompileClock:
    """Add up the time that jax spends on tracing and compiling in this process, from now on.

    Attributes:
        seconds: the total time so far [s].
        num_programs: how many programs have been compiled, or taken from the cache on disk.
    """

    def __init__(self) -> None:
        self.seconds = 0.0
        self.num_programs = 0
        jax.monitoring.register_event_duration_secs_listener(self._on_duration)

    def _on_duration(self, event: str, duration_secs: float, **_: Any) -> None:
        if event.startswith("/jax/core/compile/"):
            self.seconds += duration_secs
            self.num_programs += event.endswith("/backend_compile_duration")


@functools.cache
def compile_clock() -> CompileClock:
    """Return this process's compile clock, which starts at the first call."""
    return CompileClock()


@functools.cache
def use_cache_on_disk() -> Path | None:
    """Enable jax's persistent compilation cache in the user's cache folder; call before anything is compiled.

    The folder is `$PSGDSIM_CACHE_DIR`, or `psgdsim` in the user's cache folder, with one subfolder per `folder_name`.
    An empty `PSGDSIM_CACHE_DIR` disables the cache. A cache already configured for jax takes precedence.
    Nothing is cached if the folder is not writable.

    Returns:
        The subfolder, or None if psgdsim's own cache is not used.
    """
    config: Any = jax.config
    if config.jax_compilation_cache_dir is not None:
        return None
    cache = compile_cache_root()
    if cache is None:
        return None
    folder = cache / folder_name()
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)  # its entries are executable code
    except OSError:
        return None
    if not os.access(folder, os.W_OK):
        return None
    schedule_cleanup(folder)
    config.update("jax_compilation_cache_dir", str(folder))
    config.update("jax_persistent_cache_min_compile_time_secs", 0.0)
    config.update("jax_persistent_cache_min_entry_size_bytes", -1)
    return folder


def compile_cache_root() -> Path | None:
    """Return psgdsim's folder for compiled programs, or None if nothing is cached."""
    chosen, user_folder = os.environ.get("PSGDSIM_CACHE_DIR"), user_cache_folder()
    if chosen is not None:
        return Path(chosen).absolute() if chosen else None
    return None if user_folder is None else user_folder / "psgdsim"
