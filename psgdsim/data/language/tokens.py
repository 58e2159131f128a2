"""Tokenize a text that comes in pieces, as bytes or with one of Hugging Face's `tokenizers`."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final

from psgdsim.base.errors import format_value
from psgdsim.base.lazy import np
from psgdsim.data.language.tokenizer_files import load_tokenizer
from psgdsim.data.source import DataProvenance

NUM_BYTES: Final = 256
"""The number of tokens without a tokenizer."""

CHUNK_CHARS: Final = 2**16
"""The length of text that is encoded at once; a tokenizer takes hundreds of bytes for each [character]."""

OVERLAP_TOKENS: Final = 256
"""The tokens at the end of a chunk that are encoded again with the next."""

_MAX_CHUNKS: Final = 16

CHARS_PER_TOKEN: Final = 32
"""A generous mean length of tokens; about 4 is usual [character]."""

PADDING: Final = -1
"""Fills a row after the end of the text; replaced by the model's padding token."""

END_OF_TEXT: Final = ("<|endoftext|>", "<|end_of_text|>", "</s>", "<eos>", "[SEP]")
"""The end-of-text tokens of GPT-2, Llama 3, Llama 2 and T5, Gemma, and BERT."""

MAX_UNKNOWN_SHARE: Final = 0.2
"""With more unknown tokens, a tokenizer is for another script; a vocabulary of words leaves about 5 % unknown."""


class UnknownTokens:
    """A count of the tokens that stand for text which a tokenizer lacks.

    Args:
        token: the tokenizer's token for such text; None if it has none.
    """

    def __init__(self, token: int | None) -> None:
        self._token = token
        self._num_unknown = self._num_tokens = 0

    def add(self, tokens: np.ndarray) -> None:
        """Count some tokens."""
        if self._token is not None:
            self._num_unknown += int(np.count_nonzero(tokens == self._token))
            self._num_tokens += tokens.size

    def record(self, source: DataProvenance, texts: str) -> None:
        """Note a few unknown tokens in `texts`, and refuse many."""
        finding = f"{self._num_unknown:,} of {self._num_tokens:,} tokens of {texts} are unknown to the tokenizer"
        if self._num_unknown > MAX_UNKNOWN_SHARE * self._num_tokens:
            source.refusals.append(
                f"{finding}: expected at most {MAX_UNKNOWN_SHARE:.0%}; choose a model or a `data.tokenizer` for this "
                "language, or write `data.tokenizer: null` for bytes"
            )
        elif self._num_unknown:
            source.guess(finding)


def unknown_token_name(tokenizer: Any) -> str:
    """Return the token with which a `tokenizers.Tokenizer` replaces unknown text; a Unigram model does not tell."""
    return getattr(tokenizer.model, "unk_token", None) or "<unk>"


def max_characters(length: int) -> int:
    """Return how many characters of a text to tokenize, if only the first `length` tokens are needed."""
    return CHARS_PER_TOKEN * (length + CHARS_PER_TOKEN)


class Vocabulary:
    """The tokens that encode a text: either bytes or a tokenizer's tokens.

    Args:
        name: as in `load_tokenizer`; None for bytes.
        source: records the guesses.

    Attributes:
        size: one more than the largest token.
        tokenizer: the `tokenizers.Tokenizer`; None for bytes.

    Raises:
        ValueError: the tokenizer cannot be read, or cannot encode a text.
    """

    def __init__(self, name: str | None, source: DataProvenance) -> None:
        self._name, self._source = name, source
        source.has_byte_tokens = name is None
        self.tokenizer: Any = None if name is None else load_tokenizer(name, source)
        tokens = range(NUM_BYTES) if self.tokenizer is None else self.tokenizer.get_vocab().values()
        self.size: int = 1 + max(tokens, default=0)

    def encode(self, pieces: Iterable[str]) -> Iterator[np.ndarray]:
        """Yield the tokens of one text that comes in pieces, without special tokens."""
        if self.tokenizer is None:
            return (np.frombuffer(piece.encode(), np.uint8) for piece in pieces)
        return _encode_in_chunks(functools.partial(self._encode_text, add_special_tokens=False), self._source, pieces)

    def encode_rows(self, texts: Sequence[str], length: int) -> np.ndarray:
        """Return each text as a row of int32 with the special tokens of a classifier, cut or padded with `PADDING`."""
        rows, num_cut = np.full((len(texts), length), PADDING, np.int32), 0
        if self.tokenizer is not None:
            self.tokenizer.enable_truncation(length)
        for row, text in zip(rows, texts, strict=True):
            prefix = text[: max_characters(length)]
            encoding = None if self.tokenizer is None else self._encode_text(prefix)
            tokens = list(prefix.encode()) if encoding is None else encoding.ids
            row[: len(tokens)] = tokens[:length]
            num_cut += len(tokens) > length or len(prefix) < len(text) or bool(encoding and encoding.overflowing)
        if num_cut:
            self._source.guesses.append(f"{num_cut:,} of {len(texts):,} different texts are cut to length: {length}")
        self.review(rows[rows != PADDING])
        return rows

    def review(self, tokens: np.ndarray) -> None:
        """Record how much of a tokenized text is unknown to the tokenizer."""
        if self.tokenizer is None or (name := unknown_token_name(self.tokenizer)) in END_OF_TEXT:
            return
        unknown = UnknownTokens(self.tokenizer.token_to_id(name))
        unknown.add(tokens)
        unknown.record(self._source, "the texts")

    def end_of_text(self, token: str | None) -> int:
        """Return the number of the token between documents: the given one, or else the usual one."""
        if self.tokenizer is None and token is None:
            return 0
        token_to_id = _byte_token_id if self.tokenizer is None else self.tokenizer.token_to_id
        for candidate in END_OF_TEXT if token is None else [token]:
            if (token_id := token_to_id(candidate)) is not None:
                self._source.guesses += [f"documents end with the token {candidate}"] if token is None else []
                return int(token_id)
        got = f"it has none of {', '.join(END_OF_TEXT)}" if token is None else f"got {format_value(token)}"
        raise ValueError(f"end_of_text: expected one token of {self._name or 'the bytes'}; {got}")

    def _encode_text(self, text: str, *, add_special_tokens: bool = True) -> Any:
        try:
            return self.tokenizer.encode(text, add_special_tokens=add_special_tokens)
        except Exception as error:  # the library has no class of its own for that
            raise ValueError(f"tokenizer: {self._name}: cannot encode the text: {error}") from None


def _byte_token_id(token: str) -> int | None:
    return ord(token) if len(token.encode()) == 1 else None


def _encode_in_chunks(
    encode: Callable[[str], Any], source: DataProvenance, pieces: Iterable[str]
) -> Iterator[np.ndarray]:
    """Yield the tokens of the whole text.

    A tokenizer treats the beginning and the end of a text specially, so chunks overlap, and are joined in the middle
    of a stretch for which both give the same tokens.
    """
    text = ""
    num_done = 0
    length = CHUNK_CHARS
    for part in (piece[at : at + CHUNK_CHARS] for piece in pieces for at in range(0, len(piece), CHUNK_CHARS)):
        text += part
        if len(text) < length:
            continue
        encoding = encode(text)
        ids, length = encoding.ids, len(text) + CHUNK_CHARS
        if len(ids) > num_done + OVERLAP_TOKENS:
            rest = text[encoding.token_to_chars(len(ids) - OVERLAP_TOKENS)[0] :]
            rest_ids, half = encode(rest).ids, OVERLAP_TOKENS // 2
            if rest_ids[-half - 1 :] == ids[-half - 1 :]:
                yield np.array(ids[num_done:-half], np.int64)
                text = rest
                num_done = len(rest_ids) - half
                length = len(rest) + CHUNK_CHARS
        if len(text) > _MAX_CHUNKS * CHUNK_CHARS:
            source.guesses.append(f"the text is cut for the tokenizer after {_MAX_CHUNKS * CHUNK_CHARS:,} characters")
            yield np.array(ids[num_done:], np.int64)
            text = ""
            num_done = 0
            length = CHUNK_CHARS
    yield np.array(encode(text).ids[num_done:], np.int64)
