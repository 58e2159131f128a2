"""Turn a compute model that depends on the task or the machine into a constant, and find the device of the codecs."""

from __future__ import annotations

import math
import statistics
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from psgdsim.base.errors import ScenarioError
from psgdsim.base.lazy import jax, np
from psgdsim.core.codec_times import codec_seconds
from psgdsim.core.compute_times import ComputeTime
from psgdsim.core.compute_times.devices import Accelerator, default_device
from psgdsim.core.compute_times.speeds import DeviceSpeeds
from psgdsim.core.node import Kernel
from psgdsim.core.task import Task
from psgdsim.scenario.building.gradient_work import gradient_flops, gradient_work
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import read_spec

Clock = Callable[[], float]

MAX_SLOWDOWN: Final = 100
"""About how much slower a CPU is than the default device. An even longer time stands for a larger model."""


class GradientProfiler:
    """Counts the work of one batch's gradient, and times the gradient and the codec on this machine.

    Args:
        task: the task to profile.
        rows: the batch size.
        clock: a monotonic clock [s], or None if there is none.
    """

    def __init__(self, task: Task, rows: int, clock: Clock | None) -> None:
        self._task = task
        self._rows = rows
        self._clock = clock
        self._repeats = 0
        self._gradient: Any = None

    def flops(self) -> float:
        """Return the floating-point operations of the gradient."""
        return gradient_flops(self._task, self._rows)

    def seconds_on(self, speeds: DeviceSpeeds) -> float:
        """Return the time of the gradient on a device [s]."""
        return gradient_work(self._task, self._rows).seconds(speeds)

    def seconds(self, repeats: int) -> float:
        """Return the median time of the kernel that ranks run [s]."""
        task = self._task
        self._repeats = repeats
        params = task.init.function(0, None).params
        ids = task.dataset.trial_ids(np.arange(self._rows) % len(task.dataset.train_inputs))
        seconds, (_, [self._gradient]) = self._measure(partial(task.gradients.function, [params], [ids]))
        return seconds

    def _measure(self, call: Callable[[], Any]) -> tuple[float, Any]:
        """Return the median time of a call [s], after one for compilation, and its result."""
        if self._clock is None:
            raise ScenarioError("compute: measured times need a clock; start the scenario with psgdsim.run")
        finish: Any = jax.block_until_ready
        times = []
        for _ in range(self._repeats + 1):
            start = self._clock()
            result = finish(call())
            times.append(self._clock() - start)
        return statistics.median(times[1:]), result

    def codec_device(self) -> Accelerator | None:
        """Return a device on which the codec takes as long as here; None unless `seconds` has made a gradient."""
        task, gradient = self._task, self._gradient
        if gradient is None or task.codec.is_identity:
            return None
        state = task.init_codec.function(gradient)
        encoding = gradient, state, 0, 1
        encode_seconds, ((payload, _), _) = self._measure(partial(task.encode.function, *encoding))
        decoding = payload, state, gradient
        decode_seconds, _ = self._measure(partial(task.decode.function, *decoding))
        encode_flops, encode_nbytes = _codec_work(task.encode, encoding)
        _, decode_nbytes = _codec_work(task.decode, decoding)
        # Decoding mostly moves bytes. Whatever encoding takes beyond its own bytes is arithmetic, such as a sort.
        bandwidth = max(1.0, decode_nbytes) / decode_seconds
        if encode_nbytes / bandwidth > encode_seconds or not encode_flops:
            bandwidth = max(1.0, encode_nbytes + decode_nbytes) / (encode_seconds + decode_seconds)
        return Accelerator.of_speeds(max(1.0, encode_flops) / encode_seconds, bandwidth)


def _codec_work(kernel: Kernel, arguments: tuple[Any, ...]) -> tuple[float, float]:
    """Return the operations and the bytes of a call, as its times on devices for which the other is free."""
    flops = codec_seconds(kernel, arguments, Accelerator.of_speeds(1.0, math.inf))
    nbytes = codec_seconds(kernel, arguments, Accelerator.of_speeds(math.inf, 1.0))
    return flops, nbytes


def resolve_compute(scenario: Scenario, task: Task, clock: Clock | None) -> Scenario:
    """Return the scenario with a compute model that depends on the task or the machine replaced by a constant.

    The constant records the batch size, so that the time scales to ranks with other batch sizes.

    Raises:
        ScenarioError: the model measures, and there is no clock.
    """
    model: ComputeTime = scenario.compute.build()
    if model.resolve is None:
        return scenario
    rows = model.batch_rows(task.global_rows, scenario.world_size)
    profiler = GradientProfiler(task, rows, clock)
    seconds = model.resolve(profiler)
    constant = model.as_constant(seconds, rows, profiler.codec_device())
    return scenario.model_copy(update={"compute": read_spec(FAMILIES["compute"], constant)})


def device_of_stated_time(compute: ComputeTime, task: Task, rows: float) -> Accelerator:
    """Return the default device, slowed down until the gradient of `rows` samples takes the scenario's time."""
    device = default_device()
    if not (task.model.facts.has_values and math.isfinite(compute.mean)):  # its operations, or its time, are unknown
        return device
    busy = DeviceSpeeds.of_any_type(device.model_copy(update={"launch_time": 0.0}))
    seconds = gradient_work(task, max(1, round(rows))).seconds(busy)
    slowdown = max(1.0, min(MAX_SLOWDOWN, compute.mean / (seconds or math.ulp(0))))
    slower = {"rate": device.rate / slowdown, "memory_bandwidth": device.memory_bandwidth / slowdown}
    return device.model_copy(update=slower)
