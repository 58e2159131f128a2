"""Texts as rows of tokens, for language models."""

from __future__ import annotations

import itertools
import tempfile
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

from pydantic import Field

from psgdsim import rng
from psgdsim.data.base import Dataset, DatasetPart, register_dataset
from psgdsim.data.files import visible_files
from psgdsim.data.partition import NUM_RANGES
from psgdsim.data.paths import DataPath
from psgdsim.data.streams import some_rows
from psgdsim.errors import DatasetError
from psgdsim.input_columns import read_texts
from psgdsim.input_files import read_text

if TYPE_CHECKING:
    import numpy as np

NUM_BYTES: Final = 256
"""Tokens there are: one for each byte."""

PIECE_NBYTES: Final = 2**24
"""A larger text is read in pieces of about this size, and must be in UTF-8 [byte]."""

GENERATED_NBYTES: Final = 300_000
"""About the length of the text that is made up [byte]."""


@register_dataset("text")
def text(
    path: DataPath | None = None,
    context: Annotated[int, Field(ge=1, le=65536)] = 64,
    test_share: Annotated[float, Field(ge=0, lt=1)] = 0.1,
    column: str | None = None,
    tokenizer: DataPath | None = None,
    *,
    stream: bool | None = None,
) -> DatasetPart:
    """Cut a text into rows of tokens, for models that predict the next one, such as `transformer`.

    Tokens are the bytes of the text in UTF-8, 256 in all, or what a tokenizer makes of it. Row i has the tokens i c to
    i c + c - 1 with c = `context`; its targets are the tokens one place further on. The last rows are for testing.
    Partitions take the files for classes, or ten stretches of a single text.

    Args:
        path: a text file, or a folder whose files are read in the order of their names; null for a text that psgdsim
            makes up, of short stories with simple grammar.
        context: tokens per row.
        test_share: share of the rows that is for testing.
        column: where `path` is a table, such as a Parquet file or a folder that Hugging Face's `datasets` has saved,
            the column with the texts.
        tokenizer: a file of Hugging Face's `tokenizers`, often called `tokenizer.json`; null for bytes.
        stream: whether to read rows only when a step needs them; null if they would take more than 1 GiB.
    """

    def load(_seed: int) -> Dataset:
        encode, num_tokens = (_bytes_of, NUM_BYTES) if tokenizer is None else _tokenizer(tokenizer)
        try:
            texts = [[stories(GENERATED_NBYTES)]] if path is None else _read(Path(path), column)
            tokens, ends = _tokens(texts, encode, num_tokens)
        except (ValueError, OSError) as error:
            raise DatasetError(f"data text: {error}") from None
        data = rows_of(tokens, context, test_share, num_tokens, path or "text", stream=stream)
        return replace(data, train_groups=_groups(len(data.train_inputs), context, ends))

    return DatasetPart(load)


def _groups(num_rows: int, context: int, ends: list[int]) -> np.ndarray:
    import numpy as np

    rows = np.arange(num_rows)
    return np.searchsorted(ends, rows * context, "right") if len(ends) > 1 else rows * NUM_RANGES // num_rows


def _tokens(
    texts: Iterable[Iterable[str]], encode: Callable[[str], np.ndarray], num_tokens: int
) -> tuple[np.ndarray, list[int]]:
    """Return the tokens of texts that come in pieces, mapped from a temporary file, and where each text ends."""
    import numpy as np

    dtype = np.min_scalar_type(num_tokens - 1)
    ends: list[int] = []
    with tempfile.TemporaryFile() as file:
        for pieces in texts:
            for piece in itertools.chain(["\n"] if ends else [], pieces):
                file.write(encode(piece.replace("\r\n", "\n")).astype(dtype).tobytes())
            ends.append(file.tell() // dtype.itemsize)
        file.flush()
        return np.memmap(file, dtype, "r") if file.tell() else np.zeros(0, dtype), ends


def _bytes_of(piece: str) -> np.ndarray:
    import numpy as np

    return np.frombuffer(piece.encode(), np.uint8)


def _tokenizer(file: str) -> tuple[Callable[[str], np.ndarray], int]:
    """Return what makes tokens of a text, line by line, and how many different tokens it knows."""
    import numpy as np

    try:
        from tokenizers import Tokenizer
    except ImportError:
        raise DatasetError('data text: tokenizer: needs a library: pip install "psgdsim[tokenizers]"') from None
    try:
        tokenizer = Tokenizer.from_file(file)
    except Exception as error:  # the library has no class of its own for that
        raise DatasetError(f"data text: tokenizer: {file}: cannot be read: {error}") from None
    tokenizer.no_padding()  # a file may ask for lines of one length
    tokenizer.no_truncation()

    def encode(piece: str) -> np.ndarray:
        lines = tokenizer.encode_batch(piece.splitlines(keepends=True), add_special_tokens=False)
        return np.fromiter(itertools.chain.from_iterable(line.ids for line in lines), np.int32)

    return encode, tokenizer.get_vocab_size()


def _read(path: Path, column: str | None) -> list[Iterable[str]]:
    """Return the pieces of a file, of each file in a folder, or of a table's column."""
    if column is not None:
        return [(f"\n{cell}" if i else cell for i, cell in enumerate(read_texts(path, column)))]
    files = visible_files(path) if path.is_dir() else [path]
    if not files:
        raise DatasetError(f"{path}: expected a text file, or a folder with some; the folder is empty")
    if any(file.suffix in (".arrow", ".parquet") for file in files):
        raise ValueError(f"{path}: this is a table: expected a column, such as `column: text`")
    return [_pieces(file) for file in files]


def _pieces(path: Path) -> Iterator[str]:
    if not path.is_file() or path.stat().st_size <= PIECE_NBYTES:
        yield read_text(path, PIECE_NBYTES)
        return
    try:
        with path.open(encoding="utf-8-sig", newline="") as file:
            while piece := file.read(PIECE_NBYTES) + file.readline(PIECE_NBYTES):
                yield piece
    except UnicodeDecodeError as error:
        raise ValueError(f"{path}: expected text in UTF-8; got the byte 0x{error.object[error.start]:02x}") from None


def rows_of(
    tokens: np.ndarray, context: int, test_share: float, num_tokens: int, name: str, *, stream: bool | None = None
) -> Dataset:
    """Return tokens in a row as rows of so many, and as targets those that follow.

    Args:
        tokens: integers, `(num,)`.
        context: tokens per row.
        test_share: share of the rows, the last ones, that is for testing.
        num_tokens: how many different tokens there may be.
        name: of the text, for messages.
        stream: as in `some_rows`.

    Raises:
        DatasetError: there is no row to train on.

    Example:
        >>> import numpy as np
        >>> data = rows_of(np.arange(8), 3, 0.5, 8, "numbers")
        >>> data.train_inputs.tolist(), data.train_targets.tolist(), data.test_inputs.tolist()
        ([[0, 1, 2]], [[1, 2, 3]], [[3, 4, 5]])
    """
    import numpy as np

    num_rows = (len(tokens) - 1) // context
    num_train = num_rows - round(test_share * num_rows)
    if num_train < 1:
        raise DatasetError(f"data text: {name}: expected more than {context} tokens to train on; got {len(tokens)}")

    def rows(first: int, last: int, shift: int) -> Any:
        cut = np.asarray(tokens[shift : shift + num_rows * context]).reshape(num_rows, context)
        return some_rows(lambda places: cut[places].astype(np.int32), np.arange(first, last), stream=stream)

    train, test = (0, num_train), (num_train, num_rows)
    return Dataset(rows(*train, 0), rows(*train, 1), rows(*test, 0), rows(*test, 1), num_tokens)


# --- a text that is made up ---------------------------------------------------------------------------------------

NAMES: Final = ("Anna", "Ben", "Clara", "David", "Emma", "Felix", "Grace", "Henry")
THINGS: Final = ("apple", "ball", "book", "coin", "hat", "key", "lamp", "map", "pear", "shell", "spoon", "stone")
COLOURS: Final = ("red", "green", "blue", "yellow", "white", "black")
PLACES: Final = ("garden", "kitchen", "river", "market", "school", "forest", "harbour")


def stories(nbytes: int) -> str:
    """Return short stories about who has what; what comes later follows from what came before.

    Args:
        nbytes: the length that they reach [byte].

    Example:
        >>> stories(1).count("has")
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
