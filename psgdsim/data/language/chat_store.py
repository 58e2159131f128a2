"""The samples of data `chat` as one vector in a file, with random access to each sample."""

from __future__ import annotations

import tempfile
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final

from psgdsim.base.lazy import np
from psgdsim.data.language.chat_tokens import ChatSample
from psgdsim.data.language.tokens import PADDING

_NUM_INDEX_FIELDS: Final = 4


def pack_samples(samples: Iterable[tuple[ChatSample, int, int]]) -> tuple[np.ndarray, int]:
    """Pack `(sample, row, group)` triples; return the vector of a `ChatSampleStore` and the sample count."""
    with tempfile.TemporaryFile() as file, tempfile.TemporaryFile() as index_file:
        for sample, row, group in samples:
            file.write((2 * sample.tokens + sample.is_learnt).data)
            index_file.write(
                np.array([len(sample.tokens), np.count_nonzero(sample.is_learnt), row, group], np.int32).data
            )
        index_file.seek(0)
        num_samples = file.write(index_file.read()) // (4 * _NUM_INDEX_FIELDS)
        file.flush()
        return np.asarray(np.memmap(file, np.int32, "r") if num_samples else np.zeros(0, np.int32)), num_samples


@dataclass(frozen=True, eq=False)
class ChatSampleStore:
    """Samples without padding.

    Args:
        vector: twice each token, plus 1 for a learnt token; then each sample's `sizes`, `num_learnt`, `rows`, `groups`.
        num_samples: the number of samples.
        is_text_to_text: whether a sample's prompt is for an encoder, and the answer for a decoder.
    """

    vector: np.ndarray
    num_samples: int
    is_text_to_text: bool

    @cached_property
    def _sample_index(self) -> np.ndarray:
        start = len(self.vector) - _NUM_INDEX_FIELDS * self.num_samples
        return self.vector[start:].reshape(-1, _NUM_INDEX_FIELDS).T.copy()

    @property
    def sizes(self) -> Any:
        """The number of tokens of each sample."""
        return self._sample_index[0]

    @property
    def num_learnt(self) -> Any:
        """The number of targets of each sample."""
        return self._sample_index[1]

    @property
    def rows(self) -> Any:
        """The row of each sample, ascending; rows without a sample have no number."""
        return self._sample_index[2]

    @property
    def groups(self) -> Any:
        """The group of each sample."""
        return self._sample_index[3]

    @cached_property
    def _start_offsets(self) -> Any:
        return np.cumsum(self.sizes, dtype=np.int64) - self.sizes

    @cached_property
    def widths(self) -> tuple[int, int]:
        """The length of the longest inputs, and of the longest targets."""
        if not self.is_text_to_text:
            return int(self.sizes.max()) - 1, int(self.sizes.max()) - 1
        return int(np.maximum(self.sizes - self.num_learnt, self.num_learnt).max()), int(self.num_learnt.max())

    def inputs(self, ids: np.ndarray) -> Any:
        """Return the padded inputs of the samples `ids`."""
        starts = self._start_offsets[ids]
        sizes = self.sizes[ids]
        width = self.widths[0]
        if not self.is_text_to_text:
            return self._read_padded(starts, sizes - 1, width) >> 1
        prompts = self._read_padded(starts, sizes - self.num_learnt[ids], width)
        return np.stack([prompts, self._read_answers(ids, width)], axis=-1) >> 1

    def targets(self, ids: np.ndarray) -> Any:
        """Return the padded targets of the samples `ids`."""
        if self.is_text_to_text:
            return self._read_answers(ids, self.widths[1]) >> 1
        codes = self._read_padded(self._start_offsets[ids] + 1, self.sizes[ids] - 1, self.widths[1])
        return np.where(codes & 1, codes >> 1, PADDING)

    def _read_answers(self, ids: np.ndarray, width: int) -> np.ndarray:
        sizes = self.num_learnt[ids]
        return self._read_padded(self._start_offsets[ids] + self.sizes[ids] - sizes, sizes, width)

    def _read_padded(self, starts: np.ndarray, sizes: np.ndarray, width: int) -> np.ndarray:
        """Return slices of the vector as padded rows; a right shift leaves the padding unchanged."""
        padded = np.full((len(starts), width), PADDING, np.int32)
        for row, start, size in zip(padded, starts.tolist(), sizes.tolist(), strict=True):
            row[:size] = self.vector[start : start + size]
        return padded
