"""Diagnostics for data `chat`: an example sample, and the refusals of data that would not be learnt as meant."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Final

from psgdsim.base.errors import format_list, format_value
from psgdsim.data.language.chat_rows import ChatRow
from psgdsim.data.language.chat_template import WITHOUT_TEMPLATE
from psgdsim.data.language.chat_tokens import ChatEncoder, ChatSample, SampleDraft
from psgdsim.data.language.messages import HANDLED_KEYS, is_rating
from psgdsim.data.language.tokens import UnknownTokens
from psgdsim.data.source import DataProvenance

_MAX_EXAMPLE_CHARS: Final = 160
"""The most characters that the example has from each end of an answer, or of the text between two."""

_MAX_EXAMPLE_SEGMENTS: Final = 6
"""The maximum number of segments, learnt or not, in the example."""


class ChatDiagnostics:
    """A collector that inspects each row and sample once, and records what it finds in `source`."""

    def __init__(self, encoder: ChatEncoder, source: DataProvenance, leave_out: Sequence[str]) -> None:
        self._encoder = encoder
        self._source = source
        self._leave_out = leave_out
        self._keys: set[str] = set()
        self._first_ratings: dict[str, str] = {}
        self._first_omission = ""
        self._num_samples = self._num_cut = 0
        self._unknown_in_answers = UnknownTokens(encoder.unknown_token)
        self._unknown_in_prompts = UnknownTokens(encoder.unknown_token)

    def add_row(self, place: str, row: ChatRow, drafts: Sequence[SampleDraft]) -> None:
        """Record a row's keys and ratings, and the text that its drafts lack."""
        self._keys.update(*row.conversation.messages)
        for name, value in row.ratings.items():
            self._first_ratings.setdefault(name, f"{place}: {name} is {format_value(value)}")
        for draft in drafts:
            if draft.omitted and not self._first_omission:
                self._first_omission = f"{place}: the chat template leaves out {draft.omitted}"

    def add_sample(self, sample: ChatSample) -> None:
        """Count a sample that is kept."""
        self._source.example = self._source.example or self._format_example(sample)
        self._num_samples += 1
        self._num_cut += sample.is_cut
        self._unknown_in_answers.add(sample.tokens[sample.is_learnt])
        self._unknown_in_prompts.add(sample.tokens[~sample.is_learnt])

    def record(self, length: int) -> None:
        """Record the refusals, warnings and notes, once all samples are counted."""
        source = self._source
        if self._first_ratings:
            first = next(iter(self._first_ratings.values()))
            names = ", ".join([*self._leave_out, *self._first_ratings])
            source.refusals.append(
                f"{first}, but an answer is either learnt in full or not at all: remove the answers that are not to be "
                f"learnt; to learn all others, write `data.leave_out: [{names}]`"
            )
        if self._first_omission:
            source.refusals.append(f"{self._first_omission}: {WITHOUT_TEMPLATE}")
        self._unknown_in_answers.record(source, "the answers")
        self._unknown_in_prompts.record(source, "the prompts")
        if self._num_cut:
            counts = f"{self._num_cut:,} of {self._num_samples:,}"
            source.warn("dropped-samples", f"{counts} samples are cut to length: {length}")
        if unused := self._unused_keys():
            source.warn("unused-columns", f"keys of messages that are not used: {format_list(unused)}")

    def _unused_keys(self) -> list[str]:
        template = "" if self._encoder.template is None else self._encoder.template.text
        others = self._keys - HANDLED_KEYS - {*self._leave_out}
        return sorted(key for key in others if key not in template and not is_rating(key))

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
