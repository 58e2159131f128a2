"""A hash of the samples that the user's code loads, by which a site notices that files unknown to psgdsim changed."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

import msgspec

from psgdsim.base.lazy import np
from psgdsim.base.user_code.content_hash import content_digest
from psgdsim.data.streams import StreamedRows, row_chunks

MAX_HASHED_SAMPLES: Final = 2**20
MAX_HASHED_NBYTES: Final = 2**32
"""The limits for each split that is read on demand; they bound the time that a start takes."""


class SampleHash(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A hash, the number of samples that it covers, and whether these are known to be all."""

    digest: str
    num_samples: int
    is_complete: bool

    @classmethod
    def merge(cls, parts: Iterable[SampleHash]) -> SampleHash:
        """Return the hash of several splits."""
        parts = list(parts)
        digest = content_digest([part.digest for part in parts])
        return cls(digest, sum(part.num_samples for part in parts), all(part.is_complete for part in parts))


def max_hashed_samples(sample_nbytes: float) -> int:
    """Return how many samples of a size may be read for a hash."""
    return max(1, min(MAX_HASHED_SAMPLES, int(MAX_HASHED_NBYTES / max(1, sample_nbytes))))


def spaced_places(num_samples: int, limit: int) -> np.ndarray:
    """Return the places of all samples, or of `limit` evenly spaced ones.

    Example:
        >>> spaced_places(10, 4).tolist(), spaced_places(3, 4).tolist()
        ([0, 3, 6, 9], [0, 1, 2])
    """
    return np.linspace(0, num_samples - 1, min(num_samples, limit)).round().astype(int)


def hash_rows(inputs: Any, targets: Any) -> SampleHash:
    """Return the hash of one split of a `Dataset`."""
    nbytes = inputs[:1].nbytes + targets[:1].nbytes
    is_streamed = isinstance(inputs, StreamedRows) or isinstance(targets, StreamedRows)
    places = spaced_places(len(inputs), max_hashed_samples(nbytes) if is_streamed else len(inputs))
    chunks = (places[chunk] for chunk in row_chunks(len(places), nbytes))
    digests = [content_digest([np.asarray(inputs[ids]), np.asarray(targets[ids])]) for ids in chunks]
    return SampleHash(content_digest(digests), len(places), len(places) == len(inputs))
