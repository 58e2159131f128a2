"""The sums of a computation that is being recorded."""

from __future__ import annotations

from collections import defaultdict

from psgdsim.core.compute_times.speeds import ProductKind
from psgdsim.scripts.record import Compute, HostWork, NumberType, ProductWork


class WorkTally:
    """The mutable form of a `Compute` and its `HostWork`."""

    def __init__(self) -> None:
        self.other_nbytes = 0
        self.launches = 0
        self.irregular_nbytes = 0
        self.irregular_elements = 0
        self.host_flops = 0
        self.host_nbytes = 0
        self.copied_nbytes = 0
        self.overlapped_nbytes = 0
        self._products = defaultdict[tuple[ProductKind, NumberType, int], list[int]](lambda: [0, 0])

    @property
    def is_empty(self) -> bool:
        """Whether nothing has been counted."""
        return not (self.launches or self.other_nbytes or self._products or self.host_nbytes)

    def add_product(self, product: ProductWork) -> None:
        """Add a product to those of about the same intensity, which any device finds bound by the same resource."""
        intensity = (product.flops // max(1, product.nbytes)).bit_length()
        sums = self._products[product.kind, product.number_type, intensity]
        sums[0] += product.flops
        sums[1] += product.nbytes

    def to_entry(self) -> Compute:
        """Return the entry for the record."""
        products = tuple(
            ProductWork(kind, number_type, *sums) for (kind, number_type, _), sums in self._products.items()
        )
        return Compute(
            sum(product.flops for product in products),
            sum(product.nbytes for product in products),
            self.other_nbytes,
            self.launches,
            products,
            self.irregular_nbytes,
            self.irregular_elements,
            HostWork(self.host_flops, self.host_nbytes, self.copied_nbytes, self.overlapped_nbytes),
        )
