"""Data sheets of accelerators, and the figures that a run uses."""

from __future__ import annotations

from typing import Annotated, Final, Literal, NamedTuple

from pydantic import Field

from psgdsim.base.parts.settings import Section
from psgdsim.base.units import Duration, FlopRate, Size, Throughput

DeviceName = Literal[
    "t4", "v100", "l4", "rtx4090", "a100", "l40s", "h100", "h200", "b200", "mi300x", "tpu_v4", "tpu_v5e"
]


class DataSheet(NamedTuple):
    """A maker's figures for one device, and the share of the peak speed that training reaches.

    Attributes:
        peak: the speed for dense products of 16-bit matrices [FLOP/s].
        memory_bandwidth: the bandwidth of the device's memory [byte/s].
        memory: the memory capacity [byte], in the largest variant.
        link: the bandwidth to the other devices of a machine, per direction [byte/s].
        utilisation: the usual share of the peak in training a transformer.
    """

    peak: float
    memory_bandwidth: float
    memory: float
    link: float
    utilisation: float


DATA_SHEETS: Final[dict[DeviceName, DataSheet]] = {
    "t4": DataSheet(65e12, 320e9, 16e9, 16e9, 0.4),
    "v100": DataSheet(125e12, 900e9, 32e9, 150e9, 0.3),
    "l4": DataSheet(121e12, 300e9, 24e9, 32e9, 0.4),
    "rtx4090": DataSheet(165e12, 1008e9, 24e9, 32e9, 0.58),
    "a100": DataSheet(312e12, 2039e9, 80e9, 300e9, 0.52),
    "l40s": DataSheet(362e12, 864e9, 48e9, 32e9, 0.32),
    "h100": DataSheet(989e12, 3350e9, 80e9, 450e9, 0.4),
    "h200": DataSheet(989e12, 4800e9, 141e9, 450e9, 0.4),
    "b200": DataSheet(2250e12, 8000e9, 180e9, 900e9, 0.39),
    "mi300x": DataSheet(1307e12, 5300e9, 192e9, 448e9, 0.26),
    "tpu_v4": DataSheet(275e12, 1200e9, 32e9, 270e9, 0.46),
    "tpu_v5e": DataSheet(197e12, 819e9, 16e9, 180e9, 0.6),
}
"""docs/details/time.md has the sources."""

FLOPS_PER_BYTE: Final = 100
"""The assumed ratio of a bare `rate` to the memory bandwidth; about the median of the data sheets at 40 % of peak."""

LAUNCH_TIME: Final = 10e-6
"""The assumed time in which PyTorch launches one kernel on a GPU [s]; on a TPU, XLA launches whole programs."""


class Accelerator(Section):
    """The device on which codecs take time, and into whose memory a model must fit."""

    rate: Annotated[FlopRate, Field(gt=0)] = Field(description="speed of a codec's operations")
    memory_bandwidth: Annotated[Throughput, Field(gt=0)] = Field(description="speed of its passes over the memory")
    memory: Annotated[Size, Field(gt=0)] | None = Field(default=None, description="capacity; null if unknown")
    launch_time: Duration = Field(default="0 s", description="the least time that a pass takes")
