"""Texts as rows of tokens, for language models."""

from __future__ import annotations

import itertools
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any, Final

from pydantic import Field

from psgdsim.base import rng
from psgdsim.base.errors import DatasetError, format_list, format_value
from psgdsim.base.io.files import WINDOWS_1252
from psgdsim.base.lazy import np
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import ColumnName, DataPath
from psgdsim.base.tables.cells import MISSING_NUMBER, Cells, TableReadOptions, as_texts, columns_from_values, is_number
from psgdsim.base.tables.dates import is_date
from psgdsim.base.tables.formats import binary_format_name
from psgdsim.base.tables.lines import TextFileLines, decompressed_head, head_text
from psgdsim.base.tables.reading import read_chunks, read_texts
from psgdsim.data.base import Dataset, DatasetPart, register_dataset
from psgdsim.data.blocks.partition import NUM_PSEUDO_CLASSES
from psgdsim.data.language.messages import content_to_text, parse_messages
from psgdsim.data.language.tokenizer_files import AUTO_TOKENIZER, named_tokenizer
from psgdsim.data.language.tokens import Vocabulary
from psgdsim.data.memory import within_memory
from psgdsim.data.reading.files import is_documentation, list_data_files
from psgdsim.data.reading.published_splits import COMPRESSION_SUFFIX, FileSplits, files_by_split, find_test_file
from psgdsim.data.reading.table_files import TableFile, find_tables
from psgdsim.data.source import DataProvenance
from psgdsim.data.streams import some_rows

PIECE_NBYTES: Final = 2**22
"""A text is read in pieces of about this size [character]."""

_BINARY_TABLES: Final = frozenset({".arrow", ".parquet", ".feather", ".xlsx"})
_TEXT_TABLES: Final = frozenset({".csv", ".tsv", ".json", ".jsonl", ".ndjson"})

_NUM_TRIAL_CELLS: Final = 100
"""The first cells of a column, which show whether it has texts."""

_NUM_REVIEWED_TOKENS: Final = 2**24

GENERATED_NBYTES: Final = 300_000
"""The approximate length of the synthetic text [byte]."""

_Texts = list[Iterable[Iterable[str]]]
"""Texts, each a sequence of documents that come in pieces."""


@register_dataset("text")
@also_called(keys={"block_size seq_len sequence_length max_length max_seq_length": "context"})
def text(
    path: DataPath | None = None,
    context: Annotated[int, Field(ge=1, le=65536)] = 64,
    test_share: Annotated[float, Field(ge=0, lt=1)] = 0.1,
    column: ColumnName | None = None,
    tokenizer: DataPath | None = AUTO_TOKENIZER,
    *,
    stream: bool | None = None,
    test_path: DataPath | None = None,
    header: bool | None = None,
    quoting: bool | None = None,
    end_of_text: bool | str = False,
    raw_cells: bool = False,
) -> DatasetPart:
    """Cut a text into rows of tokens, for models that predict the next one, such as `transformer`.

    Tokens are the 256 byte values of the UTF-8 text, or the output of a tokenizer. Row i has the tokens i c to i c + c
    - 1 with c = `context`; the targets are the same tokens shifted by one. Files and folders named `test`, or else
    `validation`, are the test split; without any, the last rows are. Partitions treat the files as classes, or ten
    segments of a single text. Each file is tokenized as one text, without special tokens.

    Args:
        path: a text file, or a folder whose files are read in the order of their names; null for a synthetic text of
            short stories with simple grammar.
        context: tokens per row.
        test_share: share of the rows that is for testing, unless the data has a test split.
        column: where `path` is a table, such as a Parquet file or a folder that Hugging Face's `datasets` has saved,
            the column with the texts; null for the one named `text`, or the only one with texts.
        tokenizer: a model's name on the Hugging Face hub, its folder, or its `tokenizer.json`; null for bytes.
            `auto` is the tokenizer of a pretrained model, and otherwise bytes.
        stream: whether to read rows only when a step needs them; null if they would take more than 1 GiB.
        test_path: the file or folder to test with; null for a split in `path`, or else `test_share`.
        header: with `column`, whether the first row of a CSV file holds the titles; null to guess.
        quoting: with `column`, as in `table`.
        end_of_text: end each file or cell with a token instead of a line break: `true` for the tokenizer's usual one
            (the byte 0 without a tokenizer), or the token itself.
        raw_cells: with `column`, whether to read lists and objects with their syntax, instead of the texts in them.
    """
    tokenizer = named_tokenizer(tokenizer)
    if path is None and test_path is not None:
        raise ValueError("test_path: expected a path to train on, too")

    @within_memory(f"data text: {path}")
    def load(_seed: int) -> Dataset:
        source = DataProvenance()
        try:
            vocabulary = Vocabulary(tokenizer, source)
            num_tokens, token = vocabulary.size, end_of_text if isinstance(end_of_text, str) else None
            end = None if end_of_text is False else vocabulary.end_of_text(token)
            options = TableReadOptions(header=header, quoting=quoting, keeps_values=not raw_cells)
            chosen = column
            if path is not None and column is None and _is_table(Path(path), tokenizer):
                chosen = _choose_column(path, options, source)
            train: _Texts
            if path is None:
                train, test = [_story_documents(is_one_per_story=end is not None)], _Texts()
            elif chosen is None:
                train, test = _texts_from_files(path, test_path, tokenizer, source)
            else:
                train, test = _texts_from_column(path, test_path, chosen, source, options)
            (tokens, ends), (held_out, _) = (_tokenize_texts(texts, vocabulary, end) for texts in (train, test))
            vocabulary.review(tokens[:_NUM_REVIEWED_TOKENS])
        except ValueError as error:
            raise DatasetError(f"data text: {error}") from None
        if path is not None and not test and test_share and (beside := find_test_file(Path(path))):
            source.refuse(
                f"{beside} would not be tested with: name it as data.test_path, or write `data.test_share: 0`"
            )
        data = cut_into_rows(tokens, context, 0 if test else test_share, num_tokens, path or "text", stream=stream)
        if test and len(held_out) <= context:
            name = source.files["test"][0]
            raise DatasetError(f"data text: {name}: expected more than {context} tokens to test; got {len(held_out)}")
        if test:
            rows = cut_into_rows(held_out, context, 0, num_tokens, "text", stream=stream)
            data = replace(data, test_inputs=rows.train_inputs, test_targets=rows.train_targets)
        source.inputs = [] if chosen is None else [chosen]
        source.target = f"the next of {num_tokens:,} tokens ({tokenizer or 'bytes'})"
        groups = _row_groups(len(data.train_inputs), context, ends)
        return replace(data, train_groups=groups, source=None if path is None else source, tokenizer=tokenizer)

    return DatasetPart(load)


def _row_groups(num_rows: int, context: int, ends: list[int]) -> np.ndarray:
    rows = np.arange(num_rows)
    return np.searchsorted(ends, rows * context, "right") if len(ends) > 1 else rows * NUM_PSEUDO_CLASSES // num_rows


def _tokenize_texts(texts: _Texts, vocabulary: Vocabulary, end: int | None) -> tuple[np.ndarray, list[int]]:
    """Return the tokens of texts, mapped from a temporary file, and where each text ends."""
    dtype = np.min_scalar_type(vocabulary.size - 1)
    ends: list[int] = []
    with tempfile.TemporaryFile() as file:
        for documents in texts:
            encoded = _encode_documents(documents, vocabulary, end, is_first=not ends)
            file.writelines(tokens.astype(dtype).tobytes() for tokens in encoded)
            ends.append(file.tell() // dtype.itemsize)
        file.flush()
        return np.memmap(file, dtype, "r") if file.tell() else np.zeros(0, dtype), ends


def _encode_documents(
    documents: Iterable[Iterable[str]], vocabulary: Vocabulary, end: int | None, *, is_first: bool
) -> Iterator[np.ndarray]:
    """Yield the tokens of documents, each followed by the token `end`, or else separated by line breaks."""
    cleaned = ((piece.replace("\r\n", "\n") for piece in pieces) for pieces in documents)
    if end is None:
        lines = (itertools.chain(["\n"] if i or not is_first else [], pieces) for i, pieces in enumerate(cleaned))
        yield from vocabulary.encode(itertools.chain.from_iterable(lines))
        return
    for pieces in cleaned:
        yield from vocabulary.encode(pieces)
        yield np.array([end])


def _story_documents(*, is_one_per_story: bool) -> list[list[str]]:
    whole = generate_stories(GENERATED_NBYTES)
    return [[story] for story in whole.splitlines()] if is_one_per_story else [[whole]]


def _is_table(path: Path, tokenizer: str | None) -> bool:
    """Return whether a file, or the files in a folder, are tables; raise `ValueError` for tables beside texts."""
    files = list_data_files(path, DataProvenance()) if path.is_dir() else [path]
    files = [file for file in files if not _is_tokenizer(file, tokenizer)]
    suffixes = {file: Path(COMPRESSION_SUFFIX.sub("", file.name)).suffix.lower() for file in files}
    if _BINARY_TABLES.intersection(suffixes.values()):
        return True
    tables = [file for file in files if suffixes[file] in _TEXT_TABLES]
    if not tables:
        return False
    others = (file for file in files if suffixes[file] not in _TEXT_TABLES and not is_documentation(file))
    if plain := next((file for file in others if not _binary_kind(file)), None):
        raise ValueError(
            f"{path}: expected plain texts or tables; got both, such as {plain.name} and {tables[0].name}: write "
            "`column: text` with the tables' title for the texts in them, or move the tables out of the folder"
        )
    return True


def _is_tokenizer(file: Path, tokenizer: str | None) -> bool:
    return tokenizer is not None and file.resolve() == Path(tokenizer).resolve()


def _choose_column(path: str, options: TableReadOptions, source: DataProvenance) -> str:
    """Return the column of a table that is named `text`, or else the only one with texts."""
    file = find_tables(path, None, DataProvenance()).train[0]
    options = replace(options, parts=file.parts, keeps_values=False)
    titles = next(read_chunks(file.path, lambda _: False, options)).columns
    names = [name for name in titles if name.lower() == "text"]
    if not names:
        columns = next(read_chunks(file.path, bool, options)).columns
        names = [name for name, cells in columns.items() if _has_words(cells)]
    if len(names) != 1:
        got = f"texts in {format_list(names)}" if names else f"none in {format_list(list(titles))}"
        raise ValueError(
            f"{file}: expected one column of texts; got {got}: write `column: {(names or [*titles])[0]}`, or another "
            "title; to read the file with its syntax, end its name with .txt"
        )
    source.guess(f"the texts are in the column {format_value(names[0])}")
    return names[0]


def _has_words(cells: Cells) -> bool:
    texts = itertools.islice(filter(None, as_texts(cells)), _NUM_TRIAL_CELLS)
    return any(not (is_number(cell) or is_date(cell) or cell.lower() in MISSING_NUMBER) for cell in texts)


def _texts_from_column(
    path: str, test_path: str | None, column: str, source: DataProvenance, options: TableReadOptions
) -> tuple[_Texts, _Texts]:
    """Return the cells of a table's column as one text to train on, and one to test with if there is a split."""
    options = replace(options, on_guess=source.guesses.append, on_drop=source.drop)
    if options.header is None and not column.isdigit():  # the name of a column can only come from a header
        options = replace(options, header=True)

    def documents(files: Sequence[TableFile]) -> Iterator[list[str]]:
        for file in files:
            cells = read_texts(file.path, column, replace(options, parts=file.parts))
            place = f"{file}: {column}"
            yield from ([_cell_text(cell, place, source) if options.keeps_values else cell] for cell in cells)

    splits = find_tables(path, test_path, source)
    test = splits.choose_test_files(source)
    return [documents(splits.train)], [documents(test)] if test else []


def _cell_text(cell: Any, place: str, source: DataProvenance) -> str:
    """Return a cell as text; for messages and other lists, join the contained texts."""
    try:
        messages = parse_messages(cell)
        if messages is None and not isinstance(cell, list | dict):
            return cell if isinstance(cell, str) else as_texts(dict(columns_from_values("", [cell]))[""])[0]
        joined = content_to_text(cell if messages is None else [message["content"] for message in messages])
    except ValueError as error:
        raise ValueError(f"{place}: {error}; raw_cells: true reads it with its syntax") from None
    advice = "; data `chat` applies a chat template, and learns only the answers" if messages else ""
    source.guess(f"{place} has lists, whose texts are joined by line breaks{advice}")
    return joined


def _texts_from_files(
    path: str, test_path: str | None, tokenizer: str | None, source: DataProvenance
) -> tuple[_Texts, _Texts]:
    """Return the text of each file to train on, and of each to test with."""
    splits = _text_files(Path(path), tokenizer, source)
    if test_path is not None:
        if _is_table(Path(test_path), tokenizer):
            raise ValueError(f"{test_path}: expected plain text, as in {path}; got a table")
        splits = splits.with_test_files(_text_files(Path(test_path), tokenizer, source), source)
    test = splits.choose_test_files(source)
    return [[_read_pieces(file, source)] for file in splits.train], [[_read_pieces(file, source)] for file in test]


def _text_files(path: Path, tokenizer: str | None, source: DataProvenance) -> FileSplits[Path]:
    files = list_data_files(path, source) if path.is_dir() else [path]
    if not path.is_dir():
        if name := _binary_kind(path):
            raise ValueError(f"{path}: expected a text; got {name}")
        splits = FileSplits(files)
    else:
        texts = [file for file in files if not _binary_kind(file) and not _is_tokenizer(file, tokenizer)]
        source.skip("not a text", sorted(set(files) - set(texts)))
        if not texts:
            raise ValueError(f"{path}: expected a text file, or a folder with some; the folder has none")
        splits = files_by_split(texts, path, source)
        if splits.held_out and (samples := [file for file in splits.train if not is_documentation(file)]):
            source.skip("in no split", [file for file in splits.train if is_documentation(file)])
            splits.train = samples
    return splits


def _binary_kind(file: Path) -> str | None:
    """Describe the content of a binary file; return None for a text file."""
    is_binary = "\0" in head_text(file)[:512]
    return binary_format_name(decompressed_head(file)) or ("binary data" if is_binary else None)


def _read_pieces(path: Path, source: DataProvenance) -> Iterator[str]:
    try:
        lines = TextFileLines(path)
        if lines.encoding == WINDOWS_1252:
            source.guess(f"the encoding of {path} is Windows-1252")
        with lines.open_text(newline="") as file:
            while piece := file.read(PIECE_NBYTES):
                while piece.endswith("\r") and (more := file.read(1)):  # the two halves of a line end stay together
                    piece += more
                yield piece
    except ValueError as error:
        raise ValueError(f"{path}:{error}") from None


def cut_into_rows(
    tokens: np.ndarray, context: int, test_share: float, num_tokens: int, name: str, *, stream: bool | None = None
) -> Dataset:
    """Cut a token sequence into rows of `context` tokens, with the following tokens as targets.

    Args:
        tokens: integers, `(num,)`.
        context: tokens per row.
        test_share: share of the rows, the last ones, that is for testing.
        num_tokens: how many different tokens there may be.
        name: the text's name, for messages.
        stream: as in `some_rows`.

    Raises:
        DatasetError: there is no row to train on.

    Example:
        >>> import numpy as np
        >>> data = cut_into_rows(np.arange(8), 3, 0.5, 8, "numbers")
        >>> data.train_inputs.tolist(), data.train_targets.tolist(), data.test_inputs.tolist()
        ([[0, 1, 2]], [[1, 2, 3]], [[3, 4, 5]])
    """
    num_rows = (len(tokens) - 1) // context
    num_train = num_rows - round(test_share * num_rows)
    if num_train < 1:
        raise DatasetError(f"data text: {name}: expected more than {context} tokens to train on; got {len(tokens)}")

    def rows(first: int, last: int, shift: int) -> Any:
        cut = np.asarray(tokens[shift : shift + num_rows * context]).reshape(num_rows, context)
        return some_rows(lambda ids: cut[ids].astype(np.int32), np.arange(first, last), stream=stream)

    train, test = (0, num_train), (num_train, num_rows)
    return Dataset(rows(*train, 0), rows(*train, 1), rows(*test, 0), rows(*test, 1), num_tokens)


# --- a text that is made up ---------------------------------------------------------------------------------------

NAMES: Final = ("Anna", "Ben", "Clara", "David", "Emma", "Felix", "Grace", "Henry")
THINGS: Final = ("apple", "ball", "book", "coin", "hat", "key", "lamp", "map", "pear", "shell", "spoon", "stone")
COLOURS: Final = ("red", "green", "blue", "yellow", "white", "black")
PLACES: Final = ("garden", "kitchen", "river", "market", "school", "forest", "harbour")


def generate_stories(nbytes: int) -> str:
    """Return at least `nbytes` of short stories about who has what, where each sentence follows from earlier ones.

    Example:
        >>> generate_stories(1).count("has")
        2
    """
    generator = rng.stream(0, "stories")
    lines: list[str] = []
    length = 0
    while length < nbytes:
        giver, taker = generator.choice(NAMES, 2, replace=False)
        thing, colour, place = (generator.choice(words) for words in (THINGS, COLOURS, PLACES))
        lines.append(
            f"{giver} has a {colour} {thing}. {taker} is at the {place}. {giver} goes to the {place} and gives the "
            f"{thing} to {taker}. Now {taker} has the {colour} {thing}."
        )
        length += len(lines[-1]) + 1
    return "\n".join(lines) + "\n"
