"""Names for the values that interfaces pass around.

All are aliases of `Any`: a pytree has no static type, and in a simulation an array may be a handle whose numbers are
computed later. The names say what a function expects.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeAlias

Array: TypeAlias = Any
"""One array: of jax, of numpy, or a simulator's handle to one."""

Key: TypeAlias = Any
"""A random key of jax."""

PyTree: TypeAlias = Any
"""Arrays in nested dicts, lists and tuples."""

Params: TypeAlias = Any
"""A model's parameters, or a pytree with the same shapes, such as a gradient."""

Payload: TypeAlias = Any
"""The content of a message: a pytree of arrays, numbers and short strings."""


class TorchSampleReader(NamedTuple):
    """The functions that read a PyTorch data set in training, with fresh random transforms each time.

    Attributes:
        read: draws from the global generators. With `redraw`, returns the arrays `(inputs, targets)` for ids of
            training samples. Without `redraw`, returns a `DataLoader`'s batch for a subset of the data set's inputs.
        redraw: `(ids, key) -> (inputs, targets)`, the jittable form of `read`; None if samples are not arrays.
        keeps_axes: whether images keep the user's axis order, which may or may not have channels last.
        tensor_dtype: with `redraw`, the type of the user's own inputs, such as `torch.float64`; None if no tensors.
        checksum: returns a checksum of all samples, if these are rows of tensors in memory.
    """

    read: Callable[[Any], Any]
    redraw: Callable[[Any, Any], Any] | None = None
    keeps_axes: bool = False
    tensor_dtype: Any = None
    checksum: Callable[[], int] | None = None

    @property
    def is_plain(self) -> bool:
        """Whether the samples are in memory, so that reading runs none of the user's code."""
        return self.checksum is not None


class SgdSettings(NamedTuple):
    """The settings of SGD, as in the optimizers `sgd` and `momentum`; 0 turns each off."""

    momentum: float = 0.0
    is_nesterov: bool = False
    weight_decay: float = 0.0


PersonalParams: TypeAlias = "dict[int, dict[str, Any]]"
"""The parameters that workers keep for themselves: by rank, and then by name."""

WORKER_STATE: Final = ".state"
"""The key in `PersonalParams` of the bytes that a model's own training code keeps between rounds."""

BROADCAST: Final = ".broadcast"
"""The key in a server's `PersonalParams` of the bytes that a model's own server rule sends to the clients."""


def without_worker_state(arrays: dict[str, Any]) -> dict[str, Any]:
    """Return the parameters among one rank's `PersonalParams`."""
    return {name: array for name, array in arrays.items() if name not in (WORKER_STATE, BROADCAST)}
