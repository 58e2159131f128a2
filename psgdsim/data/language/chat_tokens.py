"""The tokens of conversations, and which of them belong to their answers."""

from __future__ import annotations

import bisect
import itertools
from collections.abc import Iterator, Sequence
from operator import itemgetter
from typing import Any, Final, NamedTuple

from psgdsim.base.lazy import np
from psgdsim.data.language import chat_forms
from psgdsim.data.language.chat_template import Span, Template
from psgdsim.data.language.messages import Conversation
from psgdsim.data.language.tokenizer_files import load_with_settings
from psgdsim.data.language.tokens import TOKEN_CHARACTERS, Vocabulary, most_characters
from psgdsim.data.source import Source

MAX_MESSAGES: Final = 2000
"""The most messages within `length`; a template is applied several times for each answer."""


class Sample(NamedTuple):
    """The tokens of a sample, which of them are learnt, and whether `length` has cut it.

    For text to text, the tokens of the answer follow those of the prompt.
    """

    tokens: np.ndarray
    is_learnt: np.ndarray
    is_cut: bool


class Part(NamedTuple):
    """A text that is tokenized by itself.

    Attributes:
        text: the whole text.
        is_learnt: whether the tokens are learnt, or the character spans whose tokens are learnt.
        has_end: whether the end-of-text token follows.
    """

    text: str
    is_learnt: bool | list[Span]
    has_end: bool = False


class Draft(NamedTuple):
    """A sample before it is tokenized, and whether answers were left out of it for its length."""

    parts: list[Part]
    is_cut: bool = False


class Encoder:
    """Turns conversations into samples; the arguments are those of `chat`.

    Attributes:
        size: one more than the largest token.
        is_text_to_text: whether the samples are for an encoder-decoder model.
        template: the chat template, if one applies.

    Raises:
        ValueError: the tokenizer cannot be read, or does not fit the arguments.
    """

    def __init__(
        self, name: str | None, length: int, source: Source, *, template: bool, text_to_text: bool | None
    ) -> None:
        self._vocabulary = Vocabulary(name, source)
        self._length = length
        self._limit = most_characters(length)
        self._source = source
        self._tokenizer, has_encoder = load_with_settings(name, self._vocabulary.tokenizer)
        self.size = max(self._vocabulary.size, 0 if name is None else len(self._tokenizer))
        self.is_text_to_text = has_encoder if text_to_text is None else text_to_text
        self.template: Template | None = None
        self._first: list[int] = []
        self._end: int | None = None
        if self.is_text_to_text and text_to_text is None:
            source.guess(f"{name} has an encoder, which gets the prompt (text_to_text: true)")
        if template and not self.is_text_to_text and getattr(self._tokenizer, "chat_template", None):
            source.guess("the tokenizer's chat template applies (template: true)")
            self.template = Template(self._tokenizer, source)
        elif not self.is_text_to_text:
            self._first, self._end = self._first_tokens(), self._end_of_text()

    @property
    def stops(self) -> list[int]:
        """The tokens with which the answers so far have ended."""
        if self.template is not None:
            return sorted(map(self._tokenizer.convert_tokens_to_ids, self.template.stops))
        end = getattr(self._tokenizer, "eos_token_id", 0) if self.is_text_to_text else self._end
        return [] if end is None else [end]

    @property
    def unknown(self) -> int | None:
        """The token for text that the tokenizer lacks; None if there is none, or it has other uses too."""
        tokenizer = self._tokenizer
        if tokenizer is None:
            return None
        name = tokenizer.unk_token or getattr(tokenizer.backend_tokenizer.model, "unk_token", None) or "<unk>"
        token: int | None = tokenizer.backend_tokenizer.token_to_id(name)
        return None if token in (tokenizer.eos_token_id, tokenizer.bos_token_id, *self.stops) else token

    def decoded(self, tokens: Sequence[int]) -> str:
        """Return the text of `tokens`, special ones included."""
        if self._tokenizer is None:
            return bytes(tokens).decode(errors="replace")
        return str(self._tokenizer.backend_tokenizer.decode(tokens, skip_special_tokens=False))

    def _first_tokens(self) -> list[int]:
        """Return the special token that the tokenizer puts before a text, if any."""
        if self._tokenizer is None:
            return []
        first, plain = (self._tokenizer.encode("a", add_special_tokens=each)[:1] for each in (True, False))
        return list(first) if first != plain and first[0] in self._tokenizer.all_special_ids else []

    def _end_of_text(self) -> int:
        end: int | None = getattr(self._tokenizer, "eos_token_id", None)
        return self._vocabulary.end_of_text(None) if end is None else end

    # --- from conversations to texts --------------------------------------------------------------------------

    def drafts(self, conversation: Conversation) -> list[Draft]:
        """Return one sample, or for text to text one per answer.

        Raises:
            ValueError: it is too long, or the template refuses it.
        """
        if conversation.tools and (self.template is None or "tools" not in self.template.text):
            self._source.guess("the column tools is left out, because no chat template has a place for it")
        kept = conversation if self.is_text_to_text else self._shortened(conversation)
        if len(kept.messages) > MAX_MESSAGES:
            raise ValueError(
                f"expected at most {MAX_MESSAGES:,} messages; got {len(conversation.messages):,}: split it"
            )
        is_cut = kept.answers != conversation.answers
        if self.template is not None:
            return [Draft([Part(*self.template.written(kept, self._limit))], is_cut)]
        if chat_forms.has_calls(kept):
            self._source.guess(chat_forms.CALLS_AS_TEXT)
            kept = chat_forms.with_calls_as_text(kept)
        if not self.is_text_to_text:
            return [Draft([*self._plain(kept)], is_cut)]
        pairs = ((_prompt(kept, place), kept.messages[place]["content"]) for place in kept.answers)
        return [Draft([Part(a[: self._limit], is_learnt=False), Part(b, is_learnt=True)]) for a, b in pairs]

    def _shortened(self, conversation: Conversation) -> Conversation:
        """Drop messages that cannot begin within `length`, except two: templates may special-case the last."""
        ends = itertools.accumulate(max(TOKEN_CHARACTERS, len(each["content"])) for each in conversation.messages)
        num = bisect.bisect(list(ends), self._limit) + 3
        answers = [place for place in conversation.answers if place < num]
        return conversation._replace(messages=conversation.messages[:num], answers=answers)

    def _plain(self, conversation: Conversation) -> Iterator[Part]:
        say = self._source.guess
        if conversation.is_pair:
            say("without a chat template, a sample is the prompt, a line break, the answer and the end of text")
            prompt, answer = _prompt(conversation, conversation.answers[0]), conversation.messages[-1]["content"]
            is_apart = not prompt or prompt[-1].isspace() or answer[0].isspace()
            yield Part(prompt if is_apart else f"{prompt}\n", is_learnt=False)
            yield Part(answer, is_learnt=True, has_end=True)
            return
        say("without a chat template, a message is a line `role: content`, and the end of text follows an answer")
        for place, message in enumerate(conversation.messages):
            if message["role"] == "assistant":
                yield Part("assistant:", is_learnt=False)
                yield Part(f" {message['content']}", place in conversation.answers, has_end=True)
            else:
                yield Part(f"{message['role']}: {message['content']}\n", is_learnt=False)

    # --- from texts to tokens ---------------------------------------------------------------------------------

    def samples(self, drafts: Sequence[Draft]) -> list[Sample]:
        """Tokenize a batch of drafts."""
        if self.is_text_to_text:
            return self._pairs(drafts)
        texts = [part.text[: self._limit] for draft in drafts for part in draft.parts]
        found = iter(self._encodings(texts))
        return [self._joined(draft, [next(found) for _ in draft.parts]) for draft in drafts]

    def _encodings(self, texts: list[str]) -> list[Any]:
        if self._tokenizer is None:
            return [_Bytes([*text.encode()]) for text in texts]
        backend = self._tokenizer.backend_tokenizer
        backend.no_truncation()
        backend.no_padding()
        try:
            return list(backend.encode_batch(texts, add_special_tokens=False))
        except Exception as error:  # the library has no class of its own for that
            raise ValueError(f"tokenizer: cannot encode the text: {error}") from None

    def _joined(self, draft: Draft, encodings: list[Any]) -> Sample:
        tokens, flags = [*self._first], [np.zeros(len(self._first), bool)]
        is_cut = draft.is_cut
        for place, (part, encoding) in enumerate(zip(draft.parts, encodings, strict=True)):
            is_whole = len(part.text) <= self._limit
            own: list[Any] = [*encoding.ids, self._end] if part.has_end and is_whole else encoding.ids
            tokens += own
            flags.append(_learnt(part, encoding, len(own)))
            if not is_whole:
                is_cut |= _ends_after(part, self._limit) or any(each.is_learnt for each in draft.parts[place + 1 :])
                break
        is_learnt = np.concatenate(flags)
        is_learnt[:1] = False  # nothing predicts the first token
        needed = 1 + np.flatnonzero(is_learnt).max(initial=0)
        end = min(needed, self._length)
        return Sample(np.array(tokens[:end], np.int32), is_learnt[:end], is_cut or bool(needed > end))

    def _pairs(self, drafts: Sequence[Draft]) -> list[Sample]:
        prompts = self._with_ends("text", [draft.parts[0].text for draft in drafts])
        answers = self._with_ends("text_target", [draft.parts[1].text[: self._limit] for draft in drafts])
        return [
            Sample(np.array(a + b, np.int32), np.arange(len(a + b)) >= len(a), is_long or is_cut)
            for (a, is_long), (b, is_cut) in zip(prompts, answers, strict=True)
        ]

    def _with_ends(self, key: str, texts: list[str]) -> list[tuple[list[int], bool]]:
        """Return the tokens of each text for an encoder or a decoder, and whether they are cut."""
        if self._tokenizer is None:
            return [([*text.encode()[: self._length - 1], 0], len(text.encode()) >= self._length) for text in texts]
        found = self._tokenizer(**{key: texts}, truncation=True, max_length=self._length).encodings if texts else []
        return [(each.ids, bool(each.overflowing)) for each in found]


class _Bytes(NamedTuple):
    """The encoding of a text without a tokenizer."""

    ids: list[int]


def _learnt(part: Part, encoding: Any, num_tokens: int) -> np.ndarray:
    """Return for each token of a part whether it is learnt."""
    if isinstance(part.is_learnt, bool):
        return np.full(num_tokens, part.is_learnt)
    is_learnt, offsets = np.zeros(num_tokens, bool), encoding.offsets
    for start, end in part.is_learnt:
        first, last = (bisect.bisect(offsets, each, key=itemgetter(1)) for each in (start, end))
        # A token may take in what follows the span, as a special one does with blanks.
        is_shared = last < num_tokens and bool(part.text[max(start, offsets[last][0]) : end].strip())
        is_learnt[first : last + is_shared] = True
    return is_learnt


def _ends_after(part: Part, limit: int) -> bool:
    """Return whether a part that is longer than a limit has something to learn beyond it."""
    return part.is_learnt if isinstance(part.is_learnt, bool) else any(end > limit for _, end in part.is_learnt)


def _prompt(conversation: Conversation, place: int) -> str:
    """Return the messages before an answer as one text; with roles if the assistant has spoken."""
    before = conversation.messages[:place]
    if any(each["role"] == "assistant" for each in before):
        return "\n".join(f"{each['role']}: {each['content']}" for each in before)
    return "\n\n".join(each["content"] for each in before)
