"""The speeds at which a device works: one model of a kernel's time, for gradients, codecs and scripts."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final, Literal

from psgdsim.base.xla.passes import MemoryPass
from psgdsim.core.compute_times.devices import DATA_SHEETS, Accelerator, DeviceName
from psgdsim.core.compute_times.gpus import GPU_SHEETS

ProductKind = Literal["matmul", "unaligned matmul", "convolution", "attention"]

KIND_SHARES: Final[Mapping[ProductKind, float]] = {
    "matmul": 0.75,
    "unaligned matmul": 0.3,
    "convolution": 0.55,
    "attention": 0.5,
}
"""The speed of a step's products on tensor cores, as a share of that of the GPU's fastest matrix product."""

FLOAT32_SHARE: Final = 0.95
"""The same for any product in float32, which is slow enough for the memory to keep up."""

ELEMENT_RATE: Final = 5e9
"""The elements that one multiprocessor reads or writes in a kernel that reduces, converts or transposes [1/s]."""

EAGER_LAUNCH_TIME: Final = 40e-6
"""The host's time for each kernel of a model, with Python, autograd and the views in between [s]."""

MEMORY_SHARE: Final = 0.75
"""The share of a GPU's memory bandwidth that its kernels reach."""

LINK_SHARE: Final = 0.8
"""The share of PCIe's bandwidth that copies reach."""

HOST_BANDWIDTH: Final = 40e9
"""The assumed memory bandwidth of one rank on its host [byte/s]."""

HOST_RATE: Final = 0.5e12
"""The assumed speed of one rank's products on its host [FLOP/s]."""

HOST_SLOWDOWN: Final = 64
"""How much slower than an unnamed device its host and the link to the host are taken to be."""


@dataclass(frozen=True)
class DeviceSpeeds:
    """A device and its host.

    Attributes:
        rate: the speed of products without an entry in `peaks` [FLOP/s].
        memory_bandwidth: the bandwidth that kernels reach [byte/s].
        launch_time: the time in which the host launches a kernel [s].
        host_link: the bandwidth of copies to or from the host [byte/s].
        host_bandwidth: the host's memory bandwidth [byte/s].
        host_rate: the speed of the host's products [FLOP/s].
        peaks: the peak speed by number type [FLOP/s].
        shares: the share of that peak, by kind of product.
        float32_share: the share for float32.
        element_rate: the speed of irregular kernels [1/s].
    """

    rate: float
    memory_bandwidth: float
    launch_time: float
    host_link: float
    host_bandwidth: float
    host_rate: float
    peaks: Mapping[str, float] = field(default_factory=dict)
    shares: Mapping[ProductKind, float] = field(default_factory=dict)
    float32_share: float = 1.0
    element_rate: float = math.inf

    @staticmethod
    def of_any_type(device: Accelerator) -> DeviceSpeeds:
        """Return the speeds of a device that is known by one rate."""
        slow = device.memory_bandwidth / HOST_SLOWDOWN
        return DeviceSpeeds(
            device.rate, device.memory_bandwidth, device.launch_time, slow, slow, device.rate / HOST_SLOWDOWN
        )

    @staticmethod
    def of_named(
        device: Accelerator, name: DeviceName, utilisation: float | None, launch_time: float | None
    ) -> DeviceSpeeds:
        """Return the speeds of a device with these keys of `flops`; a `utilisation` applies to all products."""
        sheet = GPU_SHEETS.get(name)
        if sheet is None:
            return DeviceSpeeds.of_any_type(device)
        return replace(
            DeviceSpeeds.of_any_type(device),
            memory_bandwidth=MEMORY_SHARE * device.memory_bandwidth,
            host_link=LINK_SHARE * sheet.host_link,
            host_bandwidth=HOST_BANDWIDTH,
            host_rate=HOST_RATE,
            launch_time=EAGER_LAUNCH_TIME if launch_time is None else device.launch_time,
            element_rate=ELEMENT_RATE * sheet.multiprocessors,
            float32_share=utilisation or FLOAT32_SHARE * sheet.best_share,
            peaks={"float16": DATA_SHEETS[name].peak, **sheet.peaks},
            shares={kind: utilisation or share * sheet.best_share for kind, share in KIND_SHARES.items()},
        )

    def product_rate(self, kind: ProductKind, number_type: str) -> float:
        """Return the speed of products [FLOP/s]."""
        if not self.peaks:
            return self.rate
        if number_type not in self.peaks:
            number_type = "float16" if number_type == "float8" else "float32"
        share = self.float32_share if number_type == "float32" else self.shares[kind]
        return self.peaks[number_type] * share

    def busy_time(self, kernels: Iterable[tuple[float, float]]) -> float:
        """Return the time of kernels, given the time of each one's arithmetic [s] and its memory traffic [byte].

        A kernel takes the longer of the two (Williams, Waterman and Patterson, "Roofline", CACM 2009).
        """
        return sum(max(seconds, nbytes / self.memory_bandwidth) for seconds, nbytes in kernels)

    def passes_time(self, passes: Counter[MemoryPass], rate: float, launches_per_pass: int = 1) -> float:
        """Return the time of passes whose operations run at `rate` [s]; the host launches them ahead of the device."""
        busy = self.busy_time((num * each.operations / rate, num * each.nbytes) for each, num in passes.items())
        return max(busy, passes.total() * launches_per_pass * self.launch_time)
