"""Array placement on several jax devices: rows are sharded, and shared values are replicated."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache, cached_property
from typing import Any, Final

import numpy as np

from psgdsim.base.lazy import jax
from psgdsim.base.types import Array, PyTree
from psgdsim.base.xla.jit import device_name
from psgdsim.sim.values import processes

MESH_AXIS: Final = "rows"
"""The only axis of the mesh."""

MEMORY_PARTS: Final = 16
"""A chunk takes at most 1 / `MEMORY_PARTS` of an accelerator's memory; chunk size estimates are rough."""

ASSUMED_NBYTES: Final = 4 << 30
"""The memory size assumed for an accelerator that reports none [byte]."""


class DeviceMesh:
    """The devices that rows are sharded over: the largest number of devices that divides `num_rows`."""

    def __init__(self, num_rows: int) -> None:
        devices = jax.devices() if processes.is_distributed() else jax.local_devices()
        self.num_devices = next(num for num in range(len(devices), 0, -1) if num_rows % num == 0)
        self._devices = devices[: self.num_devices]

    @property
    def names(self) -> list[str]:
        """The names of the devices; devices of other processes are only known by model."""
        local = jax.local_devices()
        return [device_name(device, is_local=device in local) for device in self._devices]

    @cached_property
    def chunk_nbytes(self) -> int | None:
        """The memory for the rows that an accelerator computes at once [byte]; None on a CPU, whose cache decides."""
        device = jax.local_devices()[0]
        if device.platform == "cpu":
            return None
        # Chunks decide the order of sums, so they follow the total memory, rounded down, and not the free memory.
        stats = device.memory_stats() or {}
        limit = int(stats.get("bytes_limit", ASSUMED_NBYTES))
        power_of_two = 1 << (limit.bit_length() - 1)
        return power_of_two // MEMORY_PARTS

    @cached_property
    def _mesh(self) -> jax.sharding.Mesh:
        return jax.sharding.Mesh(self._devices, (MESH_AXIS,))

    def put(self, array: Array, *, is_row: bool) -> Array:
        """Shard or replicate an array; an array that is already placed correctly is returned unchanged."""
        if self.num_devices == 1:
            return array

        sharding = jax.sharding.NamedSharding(self._mesh, _partition_spec(is_row=is_row))
        if isinstance(array, jax.Array) and array.sharding.is_equivalent_to(sharding, array.ndim):
            return array
        if sharding.is_fully_addressable:
            return jax.device_put(array, sharding)
        shape = np.shape(array)  # every process has all of it
        places = sharding.addressable_devices_indices_map(shape)
        if is_row:
            parts = [jax.device_put(array[place], device) for device, place in places.items()]
        else:
            parts = [jax.device_put(array, device) for device in places]
        return jax.make_array_from_single_device_arrays(shape, sharding, parts)

    def synchronize(self, rows: Array) -> Array:
        """Return the results of all rows in several processes, once they are ready; per-row scalars are replicated."""
        if rows.ndim == 1:
            rows = take_rows(rows.block_until_ready(), np.arange(len(rows)))
        return rows.block_until_ready()

    def shard_function(self, function: Callable[..., PyTree], are_rows: Sequence[bool]) -> Callable[..., PyTree]:
        """Return a function that runs on each device's shard of the rows; totals are summed over the devices.

        The signature is `(consts, inputs, weights) -> (leaves of all rows, totals)`; `are_rows` marks the per-row
        inputs.
        """
        if self.num_devices == 1:
            return function

        def per_device(consts: PyTree, inputs: PyTree, weights: Array) -> tuple[PyTree, PyTree]:
            rows, totals = function(consts, inputs, weights)
            add_up: Any = jax.lax.psum
            return rows, add_up(totals, MESH_AXIS)

        sharded = _partition_spec(is_row=True)
        replicated = _partition_spec(is_row=False)
        in_specs = replicated, [_partition_spec(is_row=is_row) for is_row in are_rows], sharded
        out_specs = sharded, replicated
        # Unchecked: else gradients at shared parameters would be added up over the devices at every chunk.
        return jax.shard_map(per_device, mesh=self._mesh, in_specs=in_specs, out_specs=out_specs, check_vma=False)


def _partition_spec(*, is_row: bool) -> Any:
    spec: Any = jax.sharding.PartitionSpec
    return spec(MESH_AXIS) if is_row else spec()


def take_rows(rows: Array, index: int | Array) -> Array:
    """Return the indexed rows on one device; every process that holds a shard must make this call."""
    if rows.is_fully_addressable:
        return to_single_device(rows[index])
    take = _gather_function(rows.sharding.mesh)
    return to_single_device(take(rows, index))


@cache
def _gather_function(mesh: jax.sharding.Mesh) -> Callable[..., Array]:
    """Return a function that indexes sharded rows, and gives every device a copy of the result."""
    replicated = jax.sharding.NamedSharding(mesh, _partition_spec(is_row=False))
    return jax.jit(lambda rows, place: rows[place], out_shardings=replicated)


def to_single_device(array: Array) -> Array:
    """Return an array on one device, where single values are computed."""
    if len(array.devices()) == 1:
        return array
    if array.is_fully_replicated:
        return array.addressable_data(0)
    return jax.device_put(array, jax.local_devices()[0])
