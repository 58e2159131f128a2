"""The interface of compute-time models: each rank gets a function that returns the duration of a computation."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Annotated, Any, Final, Protocol

from pydantic import AfterValidator, Field, PlainSerializer

from psgdsim.base.lazy import np
from psgdsim.base.parts.registry import PartRegistry
from psgdsim.base.units import TIME
from psgdsim.base.user_code.origins import remembers_call
from psgdsim.core.compute_times.devices import DATA_SHEETS, DEFAULT_DEVICE, Accelerator
from psgdsim.core.compute_times.other_names import COMPUTE_ALIASES
from psgdsim.core.compute_times.speeds import DeviceSpeeds

DurationSampler = Callable[[float, float], float]
"""`(now, load)` -> the duration [s] of a computation that starts at `now` [s] and covers `load` batches."""

MAX_ROWS: Final = 10**12

Rows = Annotated[
    float,
    Field(ge=1e-6, le=MAX_ROWS),
    AfterValidator(lambda rows: int(rows) if rows % 1 == 0 else rows),
    PlainSerializer(lambda rows: rows),
]
"""A number of samples; a worker's share of a global batch may be a fraction."""

RECOMPUTED_SHARE: Final = 1 / 4
"""The operations that recomputation adds to a gradient: a forward pass, without the last product of each block."""


class MachineProbe(Protocol):
    """The measurements of the task and of the local machine that a compute-time model may request."""

    def flops(self) -> float:
        """Return the floating-point operations of the gradient of one batch."""

    def seconds_on(self, speeds: DeviceSpeeds) -> float:
        """Return the time of the gradient of one batch on a device, from a count of its work [s]."""

    def seconds(self, repeats: int) -> float:
        """Return the median time of the gradient of one batch on this machine [s]."""


@dataclass(frozen=True)
class ComputeTime:
    """A model of compute times.

    Args:
        start: `(rank, generator)` -> the function that draws that rank's times in sequence and holds any state between
            draws. That function is `(now, load)` -> the duration [s] of `load` batches that begin at `now` [s].
        mean: the expected time of one batch [s]; infinite if the mean does not exist, NaN if not known in
            advance.
        resolve: for a model that depends on the task or the machine: returns the constant time of one batch [s], which
            replaces the model before the run.
        ranks: the ranks that the model names.
        load: reads the model's input file; raises `ScenarioError` if the file is invalid.
        rows: the number of samples in that batch; None for a rank's batch in one step.
        begin: for a model that changes at some point in time: maps the number of ranks to the time at which the first
            rank is affected [s], infinite if none ever is.
        flop_rate: for a model that divides the gradient's operations by a speed: that speed [FLOP/s].
        tokens: the tokens in that batch, from which the number of operations follows; None to count the operations.
        is_steady: whether a rank's time depends on nothing but the load.
        context: the tokens in a sequence, from which the operations of attention follow; None to leave attention out.
        device: the device on which codecs take time; None to derive one from the time of a gradient.
        sample_many: `(generator, n)` -> the next n times of one batch [s], equal to the draws of `start`; only for
            times that are proportional to the load and depend on nothing else.
        recomputes: whether a count of operations includes recomputed activations.
        speeds: those of a named device, in detail.
    """

    start: Callable[[int, np.random.Generator], DurationSampler]
    mean: float
    resolve: Callable[[MachineProbe], float] | None = None
    ranks: tuple[int, ...] = ()
    load: Callable[[], object] = lambda: None
    rows: float | None = None
    begin: Callable[[int], float] = lambda _num_ranks: 0.0
    flop_rate: float | None = None
    tokens: int | None = None
    is_steady: bool = False
    context: int | None = None
    device: Accelerator | None = None
    sample_many: Callable[[np.random.Generator, int], np.ndarray] | None = None
    recomputes: bool = False
    speeds: DeviceSpeeds | None = None

    @property
    def is_free(self) -> bool:
        """Whether the scenario says that computing takes no time; then neither do codecs, servers and storage."""
        return self.mean == 0 and self.device is None

    @property
    def device_link(self) -> float:
        """The bandwidth between the devices of one host, per direction [byte/s]."""
        return (self.device and self.device.link) or DATA_SHEETS[DEFAULT_DEVICE].link

    def batch_rows(self, global_rows: int, world_size: int) -> int:
        """Return the samples of the batch that is counted or measured."""
        return max(1, round(self.rows or global_rows / world_size))

    @property
    def is_measured(self) -> bool:
        """Whether the time is found by running the model, rather than from a count of operations."""
        return self.resolve is not None and self.flop_rate is None

    def as_constant(self, seconds: float, rows: float, device: Accelerator | None = None) -> dict[str, Any]:
        """Return the settings of the `constant` that replaces this model, once the time of `rows` samples is known."""
        device = device or self.device
        written = device and device.model_dump(mode="json")
        return {"kind": "constant", "time": TIME.format(seconds), "rows": rows, "device": written}


@remembers_call
def proportional(sample: Callable[[np.random.Generator], float], mean: float) -> ComputeTime:
    """Return a model with independent times per batch, scaled in proportion to the load.

    Args:
        sample: draws the time of one batch [s].
        mean: the mean of that time [s].
    """

    def start(_rank: int, rng: np.random.Generator) -> DurationSampler:
        return lambda _now, load: sample(rng) * load

    return ComputeTime(start, mean)


def resolved_before_run(resolve: Callable[[MachineProbe], float]) -> ComputeTime:
    """Return a model that is resolved to a constant before the run."""

    def start(rank: int, _rng: np.random.Generator) -> DurationSampler:
        raise AssertionError(f"rank {rank}: the compute time was not resolved before the run")

    return ComputeTime(start, math.nan, resolve)


def with_batch_size(model: ComputeTime, rows: Rows | None = None) -> ComputeTime:
    """Set the batch size that a model's times refer to.

    Args:
        model: any compute-time model.
        rows: number of samples that the time refers to; other batches take proportionally longer or shorter. Null for a
            worker's batch in the file, before any override.
    """
    return model if rows is None else replace(model, rows=rows)


compute_times = PartRegistry("compute model", product=ComputeTime, finish=with_batch_size, names=COMPUTE_ALIASES)
register_compute_time = compute_times.register
