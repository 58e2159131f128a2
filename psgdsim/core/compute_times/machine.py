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
    MachineProbe,
    register_compute_time,
    resolved_before_run,
)
from psgdsim.core.compute_times.devices import FLOPS_PER_BYTE, Accelerator, DeviceName
from psgdsim.core.compute_times.speeds import DeviceSpeeds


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
    """Count the work of the gradient, and take the time that a device needs for it.

    On a `device`, each kernel takes the time of its arithmetic or of its memory traffic, whichever is longer, and a
    step at least that of launching its kernels. With a `rate`, only the operations count. The count does not depend on
    the machine that counts.

    With `tokens`, `context`, the model `sized` or `timed_as`, there are 6 operations per parameter and token, or 4 if
    it is frozen. Attention adds 12 x layers x width x context per token. The run folder's scenario contains the
    resulting time as `constant`.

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
        context: tokens in one sequence; if null, `tokens` divided by the samples of a batch. Without either, the
            count by parameters leaves out attention.
        memory_bandwidth: that of the device's memory; if null, its data sheet's, or a byte per 100 operations of
            `rate`.
        memory: the device's capacity, for the warning that a model does not fit; if null, its data sheet's.
        launch_time: the least time of a kernel. If null, a GPU has 40 us for a model's and 2 us for a codec's; a
            TPU or a `rate` has none.
        recompute: whether activations are recomputed (gradient checkpointing), which adds a quarter.
    """
    if device is not None and rate is not None:
        raise ValueError("rate: expected either rate or device; got both")
    if device is None and rate is not None and utilisation is not None:
        raise ValueError("utilisation: expected it with device; rate is the speed that the machine reaches")
    if device is not None:
        accelerator = Accelerator.of_data_sheet(device, utilisation)
    elif rate is not None:
        accelerator = Accelerator.of_speeds(rate, rate / FLOPS_PER_BYTE)
    else:
        raise ValueError("expected a rate, such as 50 TFLOP/s, or a device, such as h100")
    stated = {"memory_bandwidth": memory_bandwidth, "memory": memory, "launch_time": launch_time}
    accelerator = accelerator.model_copy(update={key: value for key, value in stated.items() if value is not None})
    speeds = None if device is None else DeviceSpeeds.of_named(accelerator, device, utilisation, launch_time)
    passes = 1 + RECOMPUTED_SHARE if recompute else 1

    def seconds(machine: MachineProbe) -> float:
        return passes * (machine.flops() / accelerator.rate if speeds is None else machine.seconds_on(speeds))

    return replace(
        resolved_before_run(seconds),
        flop_rate=accelerator.rate,
        tokens=tokens,
        context=context,
        device=accelerator,
        speeds=speeds,
        recomputes=recompute,
    )


@register_compute_time("measured")
def measured(repeats: Annotated[int, Field(ge=1, le=10_000)] = 10) -> ComputeTime:
    """Measure the times of the gradient and the codec on this machine when the run starts, and use the medians.

    The run folder's scenario contains the result as `constant`, with a `device` on which the codec takes as long as
    here. So the run can be repeated.

    Args:
        repeats: number of measurements, after one that compiles and does not count.
    """
    return resolved_before_run(lambda machine: machine.seconds(repeats))
