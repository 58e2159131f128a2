"""A partition of the training samples into blocks of unequal sizes."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from psgdsim.base.lazy import np
from psgdsim.data.base import Partition, register_partition
from psgdsim.data.blocks.partition import check_enough_rows


@register_partition("quantity_skew")
def quantity_skew(alpha: Annotated[float, Field(ge=1e-6, le=1e6)]) -> Partition:
    """Shuffle the samples and divide them into blocks of unequal sizes.

    The shares of the blocks are drawn from a symmetric Dirichlet distribution; each block has at least one sample.

    Source: Li, Diao, Chen and He, "Federated Learning on Non-IID Data Silos: An Experimental Study", ICDE 2022, arXiv
    2102.02079, "quantity skew".

    Args:
        alpha: concentration; near 0 one block has almost all samples, for large values all have the same number.
    """

    def split(targets: np.ndarray, num_blocks: int, generator: np.random.Generator) -> list[np.ndarray]:
        num_rows = len(targets)
        check_enough_rows(targets, num_blocks)
        shares = generator.dirichlet(np.full(num_blocks, alpha))
        ends = np.rint(np.cumsum(shares) * (num_rows - num_blocks)).astype(int) + np.arange(1, num_blocks + 1)
        parts = np.split(generator.permutation(num_rows), ends[:-1])
        return [np.sort(part).astype(np.int32) for part in parts]

    return Partition(split, needs_labels=False)
