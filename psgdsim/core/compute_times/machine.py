"""Compute times derived from the trained model or measured on the local machine."""

from __future__ import annotations

from dataclasses import replace
from typing import Annotated

from pydantic import Field

from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import Share
from psgdsim.base.units import Duration, FlopRate, Size, Throughput
from psgdsim.core.compute_times.base import (
    MAX_ROWS,
    RECOMPUTED_SHARE,
    ComputeTime,
    register_compute_time,
    resolved_before_run,
)
from psgdsim.core.compute_times.devices import DATA_SHEETS, FLOPS_PER_BYTE, LAUNCH_TIME, Accelerator, DeviceName


@register_compute_time("flops")
@also_called(
    "gpu",
    {"gpu": "device", "mfu utilization": "utilisation", "gradient_checkpointing activation_checkpointing": "recompute"},
)
def flops(
    rate: Annotated[FlopRate, Field(gt=0)] | None = None,
    device: DeviceName | None = None,
    utilisation: Share | None = None,
    tokens: Annotated[int, Field(ge=1, le=MAX_ROWS)] | None = None,
    *,
    context: Annotated[int, Field(ge=1, le=MAX_ROWS)] | None = None,
    memory_bandwidth: Annotated[Throughput, Field(gt=0)] | None = None,
    memory: Annotated[Size, Field(gt=0)] | None = None,
    launch_time: Duration | None = None,
    recompute: bool = False,
) -> ComputeTime:
    """Divide the floating-point operations of the gradient by the speed of the machine.

    XLA counts the operations before optimising, so the count does not depend on the machine that counts. With `tokens`,
    `context`, the model `sized` or `timed_as`, there are 6 operations per parameter and token, or 4 if it is frozen.
    With `context`, attention adds 12 x layers x width x context per token. The run folder's scenario contains the
    resulting time as `constant`.

    Unless the scenario has a `codec_rate`, each pass of a codec over the device's memory takes the time of the
    operations, the bytes or the launch, whichever is longest.

    Source: Kaplan et al., "Scaling Laws for Neural Language Models", arXiv 2001.08361, section 2.1; Chowdhery et al.,
    "PaLM", arXiv 2204.02311, appendix B.

    Args:
        rate: speed that the machine reaches for this kind of work, not its peak; instead of `device`.
        device: an accelerator, with its peak speed for 16-bit arithmetic; instead of `rate`. `v100` has 32 GB, and
            `a10` is not the slower A10G of AWS.
        utilisation: the fraction of the device's peak speed that training reaches; if null, the device's usual one,
            such as 0.4 for `h100` and 0.52 for `a100`.
        tokens: tokens in one worker's batch. If null, a large model has those of the scenario's own batch: `context`
            per sample; without that, one per sample, unless the samples are text.
        context: tokens in one sequence; if null, the count by parameters leaves out attention.
        memory_bandwidth: that of the device's memory; if null, its data sheet's, or a byte per 100 operations of
            `rate`.
        memory: the device's capacity, for the warning that a model does not fit; if null, its data sheet's.
        launch_time: the least time of a codec's pass; if null, 10 us on a GPU, and none on a TPU or with `rate`.
        recompute: whether activations are recomputed (gradient checkpointing), which adds a quarter.
    """
    if device is not None and rate is not None:
        raise ValueError("rate: expected either rate or device; got both")
    if device is None and rate is not None and utilisation is not None:
        raise ValueError("utilisation: expected it with device; rate is the speed that the machine reaches")
    speed = rate if device is None else DATA_SHEETS[device].peak * (utilisation or DATA_SHEETS[device].utilisation)
    if speed is None:
        raise ValueError("expected a rate, such as 50 TFLOP/s, or a device, such as h100")
    sheet = None if device is None else DATA_SHEETS[device]
    is_gpu = device is not None and not device.startswith("tpu")
    if launch_time is None:
        launch_time = LAUNCH_TIME if is_gpu else 0.0
    accelerator = Accelerator.model_construct(
        rate=speed,
        memory_bandwidth=memory_bandwidth or (sheet.memory_bandwidth if sheet else speed / FLOPS_PER_BYTE),
        memory=memory or (sheet.memory if sheet else None),
        launch_time=launch_time,
    )
    passes = 1 + recompute * RECOMPUTED_SHARE
    model = resolved_before_run(lambda machine: passes * machine.flops() / speed)
    return replace(model, flop_rate=speed, tokens=tokens, context=context, device=accelerator, recomputes=recompute)


@register_compute_time("measured")
def measured(repeats: Annotated[int, Field(ge=1, le=10_000)] = 10) -> ComputeTime:
    """Measure the gradient's time on this machine when the run starts, and use the median.

    The run folder's scenario contains the measured time as `constant`, so the run can be repeated.

    Args:
        repeats: number of measurements, after one that compiles and does not count.
    """
    return resolved_before_run(lambda machine: machine.seconds(repeats))
