"""The hash of a stream's samples: of its `Dataset`, whichever of them an epoch draws, or else of its first pass."""

from __future__ import annotations

from collections.abc import Sequence

from psgdsim.base.user_code.content_hash import content_digest
from psgdsim.data.pytorch.batches import guess_nbytes
from psgdsim.data.pytorch.cursors import SeekableStream
from psgdsim.data.pytorch.feeds import DataLoaderFeed
from psgdsim.data.pytorch.samples import as_dataset_error
from psgdsim.data.sample_hash import SampleHash, max_hashed_samples, spaced_places
from psgdsim.data.streams import MAX_STREAMED_EVAL_ROWS


def hash_stream(stream: SeekableStream, batch_size: int) -> SampleHash:
    """Return the hash of a stream that one worker reads."""
    if stream.num_items == 0:
        return SampleHash("", 0, is_complete=True)
    try:
        limit = max_hashed_samples(guess_nbytes(stream.batch(0, 0, is_evaluation=True)) / batch_size)
        if isinstance(feed := stream.feed, DataLoaderFeed) and (indices := feed.drawable_indices()) is not None:
            with as_dataset_error(stream.name), stream.seed_scope("stream hash"):
                return _hash_samples(feed, indices, limit, batch_size)
        is_maybe_endless = stream.num_items is None
        return _hash_first_pass(stream, min(limit, MAX_STREAMED_EVAL_ROWS) if is_maybe_endless else limit, batch_size)
    finally:
        stream.close()


def _hash_samples(feed: DataLoaderFeed, indices: Sequence[int], limit: int, batch_size: int) -> SampleHash:
    chosen = [indices[place] for place in spaced_places(len(indices), limit).tolist()]
    # The last batch overlaps the one before it, because a `collate_fn` may rely on `drop_last`.
    ends = (min(start + batch_size, len(chosen)) for start in range(0, len(chosen), batch_size))
    digests = [_hash_batch(feed, chosen[max(0, end - batch_size) : end]) for end in ends]
    return SampleHash(content_digest(digests), len(chosen), len(chosen) == len(indices))


def _hash_batch(feed: DataLoaderFeed, indices: Sequence[int]) -> str:
    """Hash before and after `collate_fn`, which may crop the samples, or open the files that they name."""
    samples = feed.samples(indices)
    samples_digest = content_digest(samples)
    return samples_digest + content_digest(feed.collate(samples))


def _hash_first_pass(stream: SeekableStream, limit: int, batch_size: int) -> SampleHash:
    """Return a hash that never counts as complete, because a later pass may draw other samples."""
    digests: list[str] = []
    num = 0
    while num < limit and stream.is_in_first_pass(len(digests)):
        position = len(digests)
        num += stream.feed.size(stream.entry(position).item, 0) or batch_size
        digests.append(content_digest(stream.batch(position, 0, is_evaluation=True)))
    return SampleHash(content_digest(digests), num, is_complete=False)
