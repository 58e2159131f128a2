"""Data sheets of accelerators, and the figures that a run uses."""

from __future__ import annotations

from typing import Annotated, Final, Literal, NamedTuple

from pydantic import Field

from psgdsim.base.parts.settings import Section
from psgdsim.base.units import Duration, FlopRate, Size, Throughput

DeviceName = Literal[
    "t4", "v100", "l4", "a10", "a40", "a6000", "l40s", "rtx3090", "rtx4090", "rtx5090", "a100", "a100_40gb",
    "a800", "h100", "h100_pcie", "h800", "h20", "h200", "b200", "mi300x", "tpu_v4", "tpu_v5e",
]  # fmt: skip

_MIB: Final = 2**20


class DataSheet(NamedTuple):
    """A maker's figures for one device, and the share of the peak speed that training reaches.

    Attributes:
        peak: the speed for dense products of 16-bit matrices [FLOP/s].
        memory_bandwidth: the bandwidth of the device's memory [byte/s].
        memory: the capacity that the driver reports [byte]; for a TPU, that of its documentation.
        link: the bandwidth to the other devices of a machine, per direction [byte/s].
        utilisation: the usual share of the peak in training a transformer.
    """

    peak: float
    memory_bandwidth: float
    memory: float
    link: float
    utilisation: float


DATA_SHEETS: Final[dict[DeviceName, DataSheet]] = {
    "t4": DataSheet(65e12, 320e9, 15360 * _MIB, 16e9, 0.4),
    "v100": DataSheet(125e12, 900e9, 32768 * _MIB, 150e9, 0.3),
    "l4": DataSheet(121e12, 300e9, 23034 * _MIB, 32e9, 0.4),
    "a10": DataSheet(125e12, 600e9, 23028 * _MIB, 32e9, 0.4),
    "a40": DataSheet(149.7e12, 696e9, 46068 * _MIB, 32e9, 0.4),
    "a6000": DataSheet(154.8e12, 768e9, 49140 * _MIB, 32e9, 0.4),
    "l40s": DataSheet(362e12, 864e9, 46068 * _MIB, 32e9, 0.32),
    "rtx3090": DataSheet(71e12, 936e9, 24576 * _MIB, 32e9, 0.58),
    "rtx4090": DataSheet(165e12, 1008e9, 24564 * _MIB, 32e9, 0.58),
    "rtx5090": DataSheet(209.5e12, 1792e9, 32607 * _MIB, 64e9, 0.58),
    "a100": DataSheet(312e12, 2039e9, 81920 * _MIB, 300e9, 0.52),
    "a100_40gb": DataSheet(312e12, 1555e9, 40960 * _MIB, 300e9, 0.52),
    "a800": DataSheet(312e12, 2039e9, 81920 * _MIB, 200e9, 0.52),
    "h100": DataSheet(989e12, 3350e9, 81559 * _MIB, 450e9, 0.4),
    "h100_pcie": DataSheet(756e12, 2000e9, 81559 * _MIB, 64e9, 0.33),
    "h800": DataSheet(989e12, 3350e9, 81559 * _MIB, 200e9, 0.4),
    "h20": DataSheet(148e12, 4000e9, 97871 * _MIB, 450e9, 0.57),
    "h200": DataSheet(989e12, 4800e9, 143771 * _MIB, 450e9, 0.4),
    "b200": DataSheet(2250e12, 8000e9, 183359 * _MIB, 900e9, 0.39),
    "mi300x": DataSheet(1307e12, 5300e9, 196592 * _MIB, 448e9, 0.26),
    "tpu_v4": DataSheet(275e12, 1200e9, 32e9, 270e9, 0.46),
    "tpu_v5e": DataSheet(197e12, 819e9, 16e9, 180e9, 0.6),
}
"""The makers' figures, for SXM modules where there is a choice; none was measured.

They come from NVIDIA's data sheets and white papers, AMD's data sheet and Google's Cloud TPU documentation, and for the
H20 from third parties. They were checked against github.com/stas00/ml-engineering. The peaks assume no sparsity; those
of the T4 and the V100 are for float16, and those of GeForce cards for sums in float32.

The sources of `utilisation`:

- a100, h100 and their variants with the same peak: llm-foundry's jobs on one machine.
- v100: Megatron-LM, arXiv 1909.08053. tpu_v4: PaLM, arXiv 2204.02311. tpu_v5e: MaxText's README.
- h100_pcie, b200, mi300x: the H100's, scaled by the fastest matrix products. h20: the A100's, scaled likewise.
- rtx4090, l40s: the H100's, scaled by the speeds of github.com/IST-DASLab/llmq for Qwen2.5-1.5B.
- All others are assumed.
"""

DEFAULT_DEVICE: Final = "a100"
"""The device of a scenario that names none."""

FLOPS_PER_BYTE: Final = 100
"""The assumed ratio of a bare `rate` to the memory bandwidth; about the median of the data sheets at 40 % of peak."""

LAUNCH_TIME: Final = 2e-6
"""The least time of a codec's pass on a GPU [s], fitted to PowerSGD on A100; a TPU runs whole programs.

It is far below the host's time for a launch, because real mode compiles a codec, and PyTorch launches a hook's kernels
while the GPU still computes the gradient.
"""


class Accelerator(Section):
    """The device on which codecs take time, and into whose memory a model must fit."""

    rate: Annotated[FlopRate, Field(gt=0)] = Field(description="speed of a codec's operations")
    memory_bandwidth: Annotated[Throughput, Field(gt=0)] = Field(description="speed of its passes over the memory")
    memory: Annotated[Size, Field(gt=0)] | None = Field(default=None, description="capacity; null if unknown")
    launch_time: Duration = Field(default="0 s", description="the least time of a pass")
    link: Annotated[Throughput, Field(gt=0)] | None = Field(
        default=None, description="bandwidth to the other devices of its host, per direction; null for an a100's"
    )
    name: DeviceName | None = Field(default=None, description="the data sheet on which the time was counted, if any")

    @staticmethod
    def of_speeds(rate: float, memory_bandwidth: float) -> Accelerator:
        """Return a device of which only these are known [FLOP/s, byte/s]."""
        return Accelerator.model_construct(rate=rate, memory_bandwidth=memory_bandwidth, launch_time=0.0)

    @staticmethod
    def of_data_sheet(name: DeviceName, utilisation: float | None = None) -> Accelerator:
        """Return a device that reaches this share of its peak, or else its usual one."""
        sheet = DATA_SHEETS[name]
        return Accelerator.model_construct(
            rate=sheet.peak * (utilisation or sheet.utilisation),
            memory_bandwidth=sheet.memory_bandwidth,
            memory=sheet.memory,
            launch_time=0.0 if name.startswith("tpu") else LAUNCH_TIME,
            link=sheet.link,
            name=name,
        )


def default_device() -> Accelerator:
    """Return the device of a scenario that names none."""
    return Accelerator.of_data_sheet(DEFAULT_DEVICE)
