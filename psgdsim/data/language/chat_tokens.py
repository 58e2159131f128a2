"""Tokenize conversations, and mark the answer tokens."""

from __future__ import annotations

import bisect
import itertools
from collections.abc import Iterator, Sequence
from operator import itemgetter
from typing import Any, Final, NamedTuple

from psgdsim.base.lazy import np
from psgdsim.data.language.chat_template import ChatTemplate, Span
from psgdsim.data.language.messages import Conversation
from psgdsim.data.language.tokenizer_files import load_chat_tokenizer
from psgdsim.data.language.tokens import CHARS_PER_TOKEN, Vocabulary, max_characters, unknown_token_name
from psgdsim.data.source import DataProvenance

MAX_MESSAGES: Final = 2000
"""The most messages within `length`; a template is applied several times for each answer."""


class ChatSample(NamedTuple):
    """A sample's tokens, the mask of learnt tokens, and whether the sample was truncated to `length`.

    For text to text, the answer tokens follow the prompt tokens.
    """

    tokens: np.ndarray
    is_learnt: np.ndarray
    is_cut: bool


class TextSegment(NamedTuple):
    """A text that is tokenized by itself.

    Attributes:
        text: the whole text.
        is_learnt: whether the tokens are learnt, or the character spans whose tokens are learnt.
        has_end: whether the end-of-text token follows.
    """

    text: str
    is_learnt: bool | list[Span]
    has_end: bool = False


class SampleDraft(NamedTuple):
    """A sample before tokenization.

    Attributes:
        parts: the texts.
        is_cut: whether answers were dropped to meet the length limit.
        omitted: as in `RenderedChat`.
    """

    parts: list[TextSegment]
    is_cut: bool = False
    omitted: str = ""


class ChatEncoder:
    """Turns conversations into samples; see `chat` for the arguments.

    Attributes:
        size: one more than the largest token.
        is_text_to_text: whether the samples are for an encoder-decoder model.
        template: the chat template, if one applies.

    Raises:
        ValueError: the tokenizer cannot be read, or does not fit the arguments.
    """

    def __init__(
        self, name: str | None, length: int, source: DataProvenance, *, template: bool, text_to_text: bool | None
    ) -> None:
        self._vocabulary = Vocabulary(name, source)
        self._length = length
        self._max_chars = max_characters(length)
        self._source = source
        self._tokenizer, has_encoder = load_chat_tokenizer(name, self._vocabulary.tokenizer)
        self.size = max(self._vocabulary.size, 0 if name is None else len(self._tokenizer))
        self.is_text_to_text = has_encoder if text_to_text is None else text_to_text
        self.template: ChatTemplate | None = None
        self._bos_tokens: list[int] = []
        self._eos_token: int | None = None
        if self.is_text_to_text and text_to_text is None:
            source.guess(f"{name} has an encoder, which gets the prompt (text_to_text: true)")
        if template and not self.is_text_to_text and getattr(self._tokenizer, "chat_template", None):
            source.guess("the tokenizer's chat template applies (template: true)")
            self.template = ChatTemplate(self._tokenizer, source)
        elif not self.is_text_to_text:
            self._bos_tokens, self._eos_token = self._first_tokens(), self._end_of_text()

    @property
    def stops(self) -> list[int]:
        """The tokens with which the answers so far have ended."""
        if self.template is not None:
            return sorted(map(self._tokenizer.convert_tokens_to_ids, self.template.stops))
        end = getattr(self._tokenizer, "eos_token_id", 0) if self.is_text_to_text else self._eos_token
        return [] if end is None else [end]

    @property
    def unknown_token(self) -> int | None:
        """The token for out-of-vocabulary text; None if there is none, or if the token has other uses too."""
        tokenizer = self._tokenizer
        if tokenizer is None:
            return None
        name = tokenizer.unk_token or unknown_token_name(tokenizer.backend_tokenizer)
        token: int | None = tokenizer.backend_tokenizer.token_to_id(name)
        return None if token in (tokenizer.eos_token_id, tokenizer.bos_token_id, *self.stops) else token

    def decode(self, tokens: Sequence[int]) -> str:
        """Return the text of `tokens`, special ones included."""
        if self._tokenizer is None:
            return bytes(tokens).decode(errors="replace")
        return str(self._tokenizer.backend_tokenizer.decode(tokens, skip_special_tokens=False))

    def _first_tokens(self) -> list[int]:
        """Return the special token that the tokenizer puts before a text, if any."""
        if self._tokenizer is None:
            return []
        first, plain = (self._tokenizer.encode("a", add_special_tokens=flag)[:1] for flag in (True, False))
        return list(first) if first != plain and first[0] in self._tokenizer.all_special_ids else []

    def _end_of_text(self) -> int:
        end: int | None = getattr(self._tokenizer, "eos_token_id", None)
        return self._vocabulary.end_of_text(None) if end is None else end

    # --- from conversations to texts --------------------------------------------------------------------------

    def make_drafts(self, conversation: Conversation) -> list[SampleDraft]:
        """Return one sample, or for text to text one per answer.

        Raises:
            ValueError: the conversation is too long, or is rejected by the template.
        """
        if conversation.tools and (self.template is None or "tools" not in self.template.text):
            self._source.guess("the column tools is left out, because no chat template has a place for it")
        trimmed = conversation if self.is_text_to_text else self._truncate(conversation)
        if len(trimmed.messages) > MAX_MESSAGES:
            raise ValueError(
                f"expected at most {MAX_MESSAGES:,} messages; got {len(conversation.messages):,}: split it"
            )
        is_cut = trimmed.answers != conversation.answers
        if trimmed.has_calls and (self.template is None or not self.template.writes_calls):
            self._source.guess("tool calls are written as JSON, because no chat template has a form for them")
            trimmed = trimmed.with_calls_as_text()
        if self.template is not None:
            text, spans, omitted = self.template.render_with_spans(trimmed, self._max_chars)
            return [SampleDraft([TextSegment(text, spans)], is_cut, omitted)]
        if not self.is_text_to_text:
            return [SampleDraft([*self._plain_segments(trimmed)], is_cut)]
        pairs = ((_prompt_text(trimmed, index), trimmed.messages[index]["content"]) for index in trimmed.answers)
        return [
            SampleDraft([TextSegment(a[: self._max_chars], is_learnt=False), TextSegment(b, is_learnt=True)])
            for a, b in pairs
        ]

    def _truncate(self, conversation: Conversation) -> Conversation:
        """Drop messages that cannot begin within `length`, except two: templates may special-case the last."""
        ends = itertools.accumulate(max(CHARS_PER_TOKEN, len(message["content"])) for message in conversation.messages)
        num = bisect.bisect(list(ends), self._max_chars) + 3
        answers = [index for index in conversation.answers if index < num]
        return conversation._replace(messages=conversation.messages[:num], answers=answers)

    def _plain_segments(self, conversation: Conversation) -> Iterator[TextSegment]:
        record_guess = self._source.guess
        if conversation.is_pair:
            record_guess(
                "without a chat template, a sample is the prompt, a line break, the answer and the end of text"
            )
            prompt, answer = _prompt_text(conversation, conversation.answers[0]), conversation.messages[-1]["content"]
            is_separated = not prompt or prompt[-1].isspace() or answer[0].isspace()
            yield TextSegment(prompt if is_separated else f"{prompt}\n", is_learnt=False)
            yield TextSegment(answer, is_learnt=True, has_end=True)
            return
        record_guess(
            "without a chat template, a message is a line `role: content`, and the end of text follows an answer"
        )
        for index, message in enumerate(conversation.messages):
            if message["role"] == "assistant":
                yield TextSegment("assistant:", is_learnt=False)
                yield TextSegment(f" {message['content']}", index in conversation.answers, has_end=True)
            else:
                yield TextSegment(f"{message['role']}: {message['content']}\n", is_learnt=False)

    # --- from texts to tokens ---------------------------------------------------------------------------------

    def tokenize(self, drafts: Sequence[SampleDraft]) -> list[ChatSample]:
        """Tokenize a batch of drafts."""
        if self.is_text_to_text:
            return self._tokenize_pairs(drafts)
        texts = [part.text[: self._max_chars] for draft in drafts for part in draft.parts]
        encodings = iter(self._encode_texts(texts))
        return [self._join_segments(draft, [next(encodings) for _ in draft.parts]) for draft in drafts]

    def _encode_texts(self, texts: list[str]) -> list[Any]:
        if self._tokenizer is None:
            return [_ByteEncoding([*text.encode()]) for text in texts]
        backend = self._tokenizer.backend_tokenizer
        backend.no_truncation()
        backend.no_padding()
        try:
            return list(backend.encode_batch(texts, add_special_tokens=False))
        except Exception as error:  # the library has no class of its own for that
            raise ValueError(f"tokenizer: cannot encode the text: {error}") from None

    def _join_segments(self, draft: SampleDraft, encodings: list[Any]) -> ChatSample:
        tokens, flags = [*self._bos_tokens], [np.zeros(len(self._bos_tokens), bool)]
        is_cut = draft.is_cut
        for index, (part, encoding) in enumerate(zip(draft.parts, encodings, strict=True)):
            is_whole = len(part.text) <= self._max_chars
            part_tokens: list[Any] = [*encoding.ids, self._eos_token] if part.has_end and is_whole else encoding.ids
            tokens += part_tokens
            flags.append(_loss_mask(part, encoding, len(part_tokens)))
            if not is_whole:
                is_cut |= _is_learnt_beyond(part, self._max_chars) or any(
                    later.is_learnt for later in draft.parts[index + 1 :]
                )
                break
        is_learnt = np.concatenate(flags)
        is_learnt[:1] = False  # nothing predicts the first token
        needed = 1 + np.flatnonzero(is_learnt).max(initial=0)
        end = min(needed, self._length)
        return ChatSample(np.array(tokens[:end], np.int32), is_learnt[:end], is_cut or bool(needed > end))

    def _tokenize_pairs(self, drafts: Sequence[SampleDraft]) -> list[ChatSample]:
        prompts = self._tokenize_side("text", [draft.parts[0].text for draft in drafts])
        answers = self._tokenize_side("text_target", [draft.parts[1].text[: self._max_chars] for draft in drafts])
        return [
            ChatSample(np.array(a + b, np.int32), np.arange(len(a + b)) >= len(a), is_long or is_cut)
            for (a, is_long), (b, is_cut) in zip(prompts, answers, strict=True)
        ]

    def _tokenize_side(self, key: str, texts: list[str]) -> list[tuple[list[int], bool]]:
        """Return the tokens of each text for an encoder or a decoder, and whether the text was truncated."""
        if self._tokenizer is None:
            return [([*text.encode()[: self._length - 1], 0], len(text.encode()) >= self._length) for text in texts]
        encodings = self._tokenizer(**{key: texts}, truncation=True, max_length=self._length).encodings if texts else []
        return [(encoding.ids, bool(encoding.overflowing)) for encoding in encodings]


class _ByteEncoding(NamedTuple):
    """The encoding of a text without a tokenizer."""

    ids: list[int]


def _loss_mask(part: TextSegment, encoding: Any, num_tokens: int) -> np.ndarray:
    """Return the mask of the learnt tokens in a segment."""
    if isinstance(part.is_learnt, bool):
        return np.full(num_tokens, part.is_learnt)
    is_learnt, offsets = np.zeros(num_tokens, bool), encoding.offsets
    for start, end in part.is_learnt:
        first, last = (bisect.bisect(offsets, bound, key=itemgetter(1)) for bound in (start, end))
        # A token may take in what follows the span, as a special one does with blanks.
        is_shared = last < num_tokens and bool(part.text[max(start, offsets[last][0]) : end].strip())
        is_learnt[first : last + is_shared] = True
    return is_learnt


def _is_learnt_beyond(part: TextSegment, limit: int) -> bool:
    """Return whether a segment longer than `limit` has text to learn beyond the limit."""
    return part.is_learnt if isinstance(part.is_learnt, bool) else any(end > limit for _, end in part.is_learnt)


def _prompt_text(conversation: Conversation, index: int) -> str:
    """Return the messages before an answer as one text; with roles if the assistant has spoken."""
    before = conversation.messages[:index]
    if any(message["role"] == "assistant" for message in before):
        return "\n".join(f"{message['role']}: {message['content']}" for message in before)
    return "\n\n".join(message["content"] for message in before)
