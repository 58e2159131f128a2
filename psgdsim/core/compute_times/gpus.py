"""The facts about GPUs that only a script needs: what it may ask, and the speed for each type of number."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple


class GpuSheet(NamedTuple):
    """A GPU's figures beyond its `DataSheet`.

    Attributes:
        name: the name that the driver reports.
        capability: the compute capability.
        multiprocessors: the number of streaming multiprocessors.
        peaks: the speed of dense products, by the number types besides float16 that have hardware [FLOP/s].
        best_share: the share of the peak that the fastest 16-bit matrix product reaches.
        host_link: the bandwidth of PCIe, per direction [byte/s].
    """

    name: str
    capability: tuple[int, int]
    multiprocessors: int
    peaks: Mapping[str, float]
    best_share: float
    host_link: float


def _peaks(**teraflops: float) -> dict[str, float]:
    return {number_type: 1e12 * speed for number_type, speed in teraflops.items()}


_AMPERE: Final = _peaks(float64=19.5, float32=19.5, tf32=156, bfloat16=312)
_HOPPER: Final = _peaks(float64=67, float32=67, tf32=494.5, bfloat16=989, float8=1979)
_ASSUMED_SHARE: Final = 0.8

GPU_SHEETS: Final[Mapping[str, GpuSheet]] = {
    "t4": GpuSheet("Tesla T4", (7, 5), 40, _peaks(float64=0.25, float32=8.1), _ASSUMED_SHARE, 16e9),
    "v100": GpuSheet("Tesla V100-SXM2-32GB", (7, 0), 80, _peaks(float64=7.8, float32=15.7), _ASSUMED_SHARE, 16e9),
    "l4": GpuSheet(
        "NVIDIA L4", (8, 9), 58,
        _peaks(float64=0.47, float32=30.3, tf32=60, bfloat16=121, float8=242), _ASSUMED_SHARE, 32e9,
    ),
    "a10": GpuSheet(
        "NVIDIA A10", (8, 6), 72, _peaks(float64=0.49, float32=31.2, tf32=62.5, bfloat16=125), _ASSUMED_SHARE, 32e9,
    ),
    "a40": GpuSheet(
        "NVIDIA A40", (8, 6), 84, _peaks(float64=0.58, float32=37.4, tf32=74.8, bfloat16=149.7), _ASSUMED_SHARE, 32e9,
    ),
    "a6000": GpuSheet(
        "NVIDIA RTX A6000", (8, 6), 84, _peaks(float64=0.6, float32=38.7, tf32=77.4, bfloat16=154.8), 0.8, 32e9,
    ),
    "l40s": GpuSheet(
        "NVIDIA L40S", (8, 9), 142,
        _peaks(float64=1.43, float32=91.6, tf32=183, bfloat16=362, float8=733), _ASSUMED_SHARE, 32e9,
    ),
    "rtx3090": GpuSheet(
        "NVIDIA GeForce RTX 3090", (8, 6), 82,
        _peaks(float64=0.56, float32=35.6, tf32=35.6, bfloat16=71), _ASSUMED_SHARE, 32e9,
    ),
    "rtx4090": GpuSheet(
        "NVIDIA GeForce RTX 4090", (8, 9), 128,
        _peaks(float64=1.29, float32=82.6, tf32=82.6, bfloat16=165, float8=330), _ASSUMED_SHARE, 32e9,
    ),
    "rtx5090": GpuSheet(
        "NVIDIA GeForce RTX 5090", (12, 0), 170,
        _peaks(float64=1.6, float32=104.8, tf32=104.8, bfloat16=209.5, float8=419), _ASSUMED_SHARE, 64e9,
    ),
    "a100": GpuSheet("NVIDIA A100-SXM4-80GB", (8, 0), 108, _AMPERE, 0.87, 32e9),
    "a100_40gb": GpuSheet("NVIDIA A100-SXM4-40GB", (8, 0), 108, _AMPERE, 0.87, 32e9),
    "a800": GpuSheet("NVIDIA A800-SXM4-80GB", (8, 0), 108, _AMPERE, 0.87, 32e9),
    "h100": GpuSheet("NVIDIA H100 80GB HBM3", (9, 0), 132, _HOPPER, 0.8, 64e9),
    "h100_pcie": GpuSheet(
        "NVIDIA H100 PCIe", (9, 0), 114,
        _peaks(float64=51.2, float32=51.2, tf32=378, bfloat16=756, float8=1513), 0.66, 64e9,
    ),
    "h800": GpuSheet("NVIDIA H800", (9, 0), 132, _HOPPER | _peaks(float64=1), 0.8, 64e9),
    "h20": GpuSheet(
        "NVIDIA H20", (9, 0), 78, _peaks(float64=1, float32=44, tf32=74, bfloat16=148, float8=296), 0.96, 64e9,
    ),
    "h200": GpuSheet("NVIDIA H200", (9, 0), 132, _HOPPER, 0.8, 64e9),
    "b200": GpuSheet(
        "NVIDIA B200", (10, 0), 148, _peaks(float64=37, float32=75, tf32=1125, bfloat16=2250, float8=4500), 0.78, 64e9,
    ),
    "mi300x": GpuSheet(
        "AMD Instinct MI300X", (9, 4), 304,
        _peaks(float64=163.4, float32=163.4, tf32=653.7, bfloat16=1307, float8=2610), 0.51, 64e9,
    ),
}  # fmt: skip
"""By the name in `DATA_SHEETS`, and from the same data sheets.

They were read in github.com/stas00/ml-engineering, llmq, Lightning's `throughput.py` and printouts of the driver.
ml-engineering measured the fastest products; those of the A6000, the H100 PCIe and the H20 are from
github.com/zzc0721/torch-performance-test-data.
"""
