"""Read and tokenize the files of data `chat`, a batch at a time, or load the samples from the cache."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final, NamedTuple

from psgdsim.base.output.log import log_progress
from psgdsim.base.tables.lines import chunk_rows
from psgdsim.data.language.chat_review import ChatDiagnostics
from psgdsim.data.language.chat_rows import Columns, choose_columns, read_conversations
from psgdsim.data.language.chat_store import ChatSampleStore, pack_samples
from psgdsim.data.language.chat_tokens import ChatEncoder, ChatSample, SampleDraft
from psgdsim.data.language.tokenizer_files import tokenizer_fingerprint
from psgdsim.data.reading import cache
from psgdsim.data.reading.table_files import TableFile, find_tables
from psgdsim.data.source import DataProvenance

MIN_CACHED_NBYTES: Final = 2**18
"""Smaller files are tokenized anew each time [byte]."""

PROGRESS_ROWS: Final = 20_000

_CHARACTER_NBYTES: Final = 16
"""The weight of a character in a batch of `PIECE_NBYTES`; a tokenizer takes several times that."""


@dataclass(frozen=True)
class Request:
    """The arguments of `chat` that decide the samples."""

    path: str
    test_path: str | None
    columns: Columns
    tokenizer: str | None
    length: int
    template: bool
    text_to_text: bool | None


class TokenizedChats(NamedTuple):
    """The tokenized samples of a `chat` data set.

    Attributes:
        store: all samples; the test split comes last.
        source: the record of the files, with the same groups as the store.
        num_train: the rows before a test split.
        num_tokens: one more than the largest token.
        stops: the tokens that end an answer.
    """

    store: ChatSampleStore
    source: DataProvenance
    num_train: int
    num_tokens: int
    stops: list[int]


def read_chats(request: Request, *, looks_beside: bool) -> TokenizedChats:
    """Return the samples that a scenario asks for; `looks_beside` is as in `find_tables`.

    Raises:
        ValueError: the files or the tokenizer cannot be read.
    """
    source = DataProvenance()
    splits = find_tables(request.path, request.test_path, source, looks_beside=looks_beside)
    files = splits.train, splits.choose_test_files(source)
    entry = _cache_entry(request, files, source)
    if entry is not None and (cached := cache.load(entry)) is not None:
        return _restore_chats(*cached)
    chats = _ChatReader(request, files[0][0], source).read(*files)
    if entry is not None:
        shape = [chats.store.num_samples, chats.store.is_text_to_text]
        cache.save(entry, chats.store.vector, chats._asdict() | {"store": shape, "source": vars(chats.source)})
    return chats


def _cache_entry(request: Request, files: Sequence[Sequence[TableFile]], source: DataProvenance) -> Path | None:
    try:
        paths = [file.path for file in itertools.chain(*files)]
        if sum(path.stat().st_size for path in paths) < MIN_CACHED_NBYTES:
            return None
        if (tokenizer := tokenizer_fingerprint(request.tokenizer)) is None:
            return None
        code = [file.read_bytes() for file in sorted(Path(__file__).parent.glob("*.py"))]
        return cache.entry_path(paths, (request, files, source, tokenizer, code), min_nbytes=0)
    except OSError:  # the reader reports it
        return None


def _restore_chats(vector: Any, metadata: dict[str, Any]) -> TokenizedChats:
    store, source = ChatSampleStore(vector, *metadata["store"]), DataProvenance(**metadata["source"])
    return TokenizedChats(store, source, metadata["num_train"], metadata["num_tokens"], metadata["stops"])


class _DraftRow(NamedTuple):
    drafts: list[SampleDraft]
    group: str


class _ChatReader:
    def __init__(self, request: Request, first: TableFile, source: DataProvenance) -> None:
        self._length = request.length
        self._source = source
        self._columns = choose_columns(first, request.columns, source)
        self._encoder = ChatEncoder(
            request.tokenizer, request.length, source, template=request.template, text_to_text=request.text_to_text
        )
        self._review = ChatDiagnostics(self._encoder, source, self._columns.leave_out)
        self._groups: dict[str, int] = {}
        self._num_rows = self._num_train = 0

    def read(self, train: Sequence[TableFile], test: Sequence[TableFile]) -> TokenizedChats:
        def samples() -> Iterator[tuple[ChatSample, int, int]]:
            yield from self._read_samples(train)
            self._num_train = self._num_rows
            yield from self._read_samples(test)

        encoder = self._encoder
        store = ChatSampleStore(*pack_samples(samples()), encoder.is_text_to_text)
        self._review.record(self._length)
        source = replace(self._source, inputs=self._columns.inputs, groups=[*self._groups])
        return TokenizedChats(store, source, self._num_train, encoder.size, encoder.stops)

    def _read_samples(self, files: Sequence[TableFile]) -> Iterator[tuple[ChatSample, int, int]]:
        """Yield the samples that have tokens to learn, each with a row number and a group number."""
        for rows in chunk_rows(row for file in files for row in self._read_rows(file)):
            samples = iter(self._encoder.tokenize([draft for row in rows for draft in row.drafts]))
            for row in rows:
                usable = [sample for sample in itertools.islice(samples, len(row.drafts)) if sample.is_learnt.any()]
                self._source.drop("no token of an answer within length", len(row.drafts) - len(usable))
                for sample in usable:
                    self._review.add_sample(sample)
                    yield sample, self._num_rows, self._groups.setdefault(row.group, len(self._groups))
                self._num_rows += bool(usable)

    def _read_rows(self, file: TableFile) -> Iterator[tuple[_DraftRow, int]]:
        """Yield each row with its weight in a batch."""
        for row in read_conversations(file, self._columns, self._source):
            if row.number % PROGRESS_ROWS == 0:
                log_progress(f"data: {file}: {row.number:,} rows are tokenized")
            place = f"{file}: row {row.number}"
            try:
                drafts = self._encoder.make_drafts(row.conversation)
            except ValueError as error:
                raise ValueError(f"{place}: {error}") from None
            self._review.add_row(place, row, drafts)
            num_characters = sum(len(part.text) for draft in drafts for part in draft.parts)
            yield _DraftRow(drafts, row.group), _CHARACTER_NBYTES * num_characters
