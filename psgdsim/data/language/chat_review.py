"""Diagnostics for data `chat`: an example sample, and warnings that unintended tokens are learnt."""

from __future__ import annotations

import itertools
from typing import Final

from psgdsim.base.errors import format_list
from psgdsim.data.language.chat_tokens import ChatEncoder, ChatSample
from psgdsim.data.language.messages import HANDLED_KEYS, Conversation, has_weight
from psgdsim.data.source import DataProvenance

_MAX_EXAMPLE_CHARS: Final = 160
"""The most characters that the example has from each end of an answer, or of the text between two."""

_MAX_EXAMPLE_SEGMENTS: Final = 6
"""The maximum number of segments, learnt or not, in the example."""


class ChatDiagnostics:
    """A collector that inspects each conversation and sample once, for the example and the warnings."""

    def __init__(self, encoder: ChatEncoder) -> None:
        self._encoder = encoder
        self._unknown_token = encoder.unknown_token
        self._keys: set[str] = set()
        self._has_weights = False
        self._example = ""
        self._num_samples = self._num_cut = self._num_unknown_answers = self._num_unknown_prompts = 0

    def add_conversation(self, conversation: Conversation) -> None:
        """Record the keys of a conversation's messages."""
        self._keys.update(*conversation.messages)
        self._has_weights |= any(has_weight(message) for message in conversation.messages if len(message) > 2)

    def add_sample(self, sample: ChatSample) -> None:
        """Count a sample that is kept."""
        self._example = self._example or self._format_example(sample)
        self._num_samples += 1
        self._num_cut += sample.is_cut
        if self._unknown_token is not None:
            are_learnt = sample.is_learnt[sample.tokens == self._unknown_token]
            self._num_unknown_answers += bool(are_learnt.any())
            self._num_unknown_prompts += not are_learnt.all()

    def record(self, source: DataProvenance, length: int) -> None:
        """Store the example and the warnings in `source`."""
        source.example = self._example
        total = self._num_samples
        if self._num_cut:
            source.warn("dropped-samples", f"{self._num_cut:,} of {total:,} samples are cut to length: {length}")
        counts = {"answers": self._num_unknown_answers, "prompts": self._num_unknown_prompts}
        if shares := [f"{num:,} of {total:,} {name} ({num / total:.0%})" for name, num in counts.items() if num]:
            token = self._encoder.decode([self._unknown_token or 0])
            source.warn("suspect-data", f"the tokenizer lacks some of the text: {' and '.join(shares)} have {token}")
        template = self._encoder.template
        text = "" if template is None else template.text
        if unused := sorted(key for key in self._keys - HANDLED_KEYS if key not in text):
            source.warn("unused-columns", f"keys of messages that are not used: {format_list(unused)}")
        if self._has_weights:
            source.warn("unused-columns", "a message's weight other than 0 counts as 1")
        for kind, num in () if template is None else (+template.num_dropped).items():
            source.warn(
                "chat-template", f"the chat template leaves out the text of {num:,} {kind}; template: false uses none"
            )
        if "strftime_now" in text:
            source.warn(
                "chat-template", "the chat template may write today's date, so that the samples change every day"
            )

    def _format_example(self, sample: ChatSample) -> str:
        """Return a sample's text in one line, with the learnt parts between « and »."""
        pairs = zip(sample.is_learnt.tolist(), sample.tokens.tolist(), strict=True)
        texts = []
        for is_learnt, segment in itertools.groupby(pairs, key=lambda pair: pair[0]):
            text = self._encoder.decode([token for _, token in segment])
            if len(text) >= 2 * _MAX_EXAMPLE_CHARS + 20:
                text = f"{text[:_MAX_EXAMPLE_CHARS]} … {text[-_MAX_EXAMPLE_CHARS:]}"
            text = "".join(char if char.isprintable() else ascii(char)[1:-1] for char in text)
            texts.append(f"«{text}»" if is_learnt else text)
        return "".join(texts[:_MAX_EXAMPLE_SEGMENTS]) + (" …" if len(texts) > _MAX_EXAMPLE_SEGMENTS else "")
