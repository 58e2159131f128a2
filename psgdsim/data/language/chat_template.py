"""Render a conversation with a tokenizer's chat template, and locate the answers in the text.

An answer includes the token that ends its turn, whatever the template's `generation` marks say. If turns have no such
token, as in GLM, it includes the token that opens the next turn.
"""

from __future__ import annotations

import bisect
import contextlib
import functools
import itertools
import re
from collections.abc import Callable
from datetime import date
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import format_value
from psgdsim.data.language.messages import ChatMessage, Conversation
from psgdsim.data.language.template_limits import PLACEHOLDER, PROBE_QUESTION, TemplateLimits
from psgdsim.data.language.tool_calls import call_names, with_last_call_renamed
from psgdsim.data.source import DataProvenance

Span = tuple[int, int]
"""The start and the exclusive end of a range of characters in a text."""

WITHOUT_TEMPLATE: Final = "change the row, or write `data.template: false` to use no template"
"""The ways forward if a template cannot write a conversation."""

TEMPLATE_DATE: Final = date(2024, 7, 26)
"""The date that a template gets as today's, so that samples stay the same; Llama 3.1's template has this one."""

_DATE_DIRECTIVES: Final = [f"%{letter}" for letter in "aAbBdHIjmMpSyY"]

_GENERATION_TAG: Final = re.compile(r"\{%-?\s*generation\s*-?%\}")
_PROBE_ANSWER: Final = {"role": "assistant", "content": PLACEHOLDER}

_NUM_MATCHED_CHARS: Final = 16
"""The number of characters matched at either end of a message to confirm that the message was rendered."""


class RenderedChat(NamedTuple):
    """A conversation's text, the spans to learn, and a description of a message or call that the text lacks, if any."""

    text: str
    spans: list[Span]
    omitted: str


class ChatTemplate:
    """The chat template of a tokenizer of `transformers`.

    Attributes:
        text: the template, or all the tokenizer's named templates.
        writes_calls: whether the template has a form for tool calls.
        stops: the tokens that have ended the last turn of a conversation.
    """

    def __init__(self, tokenizer: Any, source: DataProvenance) -> None:
        self._tokenizer = tokenizer
        self._source = source
        self._variables = tokenizer.special_tokens_map
        self.text = str(tokenizer.chat_template)
        self.writes_calls = "tool_calls" in self.text
        self.stops: set[str] = set()
        self._preamble = ""
        if "strftime_now" in self.text:
            source.guess(f"the chat template gets {TEMPLATE_DATE} as today's date")
            self._preamble = _fixed_date_macro()
        self._has_marks = bool(_GENERATION_TAG.search(self.text))
        self._has_prompt: dict[str, bool] = {}
        # A tokenizer may have thousands of added tokens, of which its template uses a few.
        closing = self._text_after_answer()
        used = (
            f"{self.text}{self._variables}{closing}{self._text_after_answer('user')}{self._text_after_answer('tool')}"
        )
        added = sorted((token for token in tokenizer.get_added_vocab() if token.strip() and token in used), key=len)
        self._special_tokens = tuple(reversed(added))
        self._lacks_end_token = not any(token in closing for token in self._special_tokens)
        self._limits = TemplateLimits(self._render_text, writes_calls=self.writes_calls)
        with contextlib.suppress(ValueError):  # the end of a turn is needed even if all answers are cut
            self.render_with_spans(Conversation([PROBE_QUESTION, _PROBE_ANSWER], [1]), 2**20)

    def render_with_spans(self, conversation: Conversation, limit: int) -> RenderedChat:
        """Return the text of a conversation, and the spans to learn, at least in the first `limit` characters.

        Raises:
            ValueError: the template rejects the conversation.
        """
        conversation = self._limits.fit(conversation, self._source)
        text, marks = self._render(
            conversation.tools, conversation.messages, return_assistant_tokens_mask=self._has_marks
        )
        omitted = self._omitted_message(conversation, text)
        spans: list[Span] = []
        for index in conversation.answers:
            if spans and spans[-1][1] > limit:
                break
            start, end = self._find_turn(conversation, index, text)
            text, end = self._close_turn(text, start, end, conversation.messages[index])
            if any(name not in text[start:end] for name in call_names(conversation.messages[index])):
                omitted = omitted or "a tool call"
            spans += _generated_spans(text, (start, end), marks)
            if index == len(conversation.messages) - 1:
                self.stops.update(self._trailing_tokens(text[start:end])[:1])
        return RenderedChat(text, spans, omitted)

    def _omitted_message(self, conversation: Conversation, text: str) -> str:
        for index, message in enumerate(conversation.messages):
            content = message["content"].strip()
            if content[:_NUM_MATCHED_CHARS] in text or content[-_NUM_MATCHED_CHARS:] in text:
                continue
            # The content may only be escaped.
            if PLACEHOLDER not in self._render_replaced(conversation, index, message | {"content": PLACEHOLDER}):
                return f"the {message['role']} message {format_value(content)}"
        return ""

    # --- the turn of an answer --------------------------------------------------------------------------------

    def _find_turn(self, conversation: Conversation, index: int, text: str) -> Span:
        """Return the span from the start of an answer to the end of the turn in a conversation's text."""
        messages = conversation.messages
        write = functools.partial(self._render_text, conversation.tools)
        start = self._end_of_prompt(write, messages[:index], text)
        if start is not None:
            turn = text if index == len(messages) - 1 else write(messages[: index + 1])
            if text.startswith(turn) and len(turn) >= start:
                return start, len(turn)
        # Some templates write a turn differently when others follow it, and some have no generation prompt.
        later = itertools.dropwhile(lambda message: message["role"] != "user", messages[index + 1 :])
        if start is None:
            start = _common_prefix_length(
                text, _split_at_placeholder(write([*messages[:index], _PROBE_ANSWER, *later]))[0]
            )
        return start, self._end_of_calls(conversation, index, text) or self._end_of_text(conversation, index, text)

    def _end_of_text(self, conversation: Conversation, index: int, text: str) -> int:
        tail = _split_at_placeholder(self._render_replaced(conversation, index, _PROBE_ANSWER))[1]
        end = len(text) - _common_prefix_length(text[::-1], tail[::-1])
        closing = self._render_replaced(conversation, index, _PROBE_ANSWER, is_last=True).rpartition(PLACEHOLDER)[2]
        # Some templates end the last turn with another special token than the earlier ones.
        special = [len(token) for token in self._special_tokens if closing and text.startswith(token, end)]
        return end + max([self._whole_token_overlap(text[end:], closing), *special])

    def _end_of_calls(self, conversation: Conversation, index: int, text: str) -> int | None:
        """Return the end of a turn with tool calls; a template may include the tool outputs in that turn."""
        if not (names := call_names(conversation.messages[index])):
            return None
        marked = with_last_call_renamed(conversation.messages[index], names[-1] + PLACEHOLDER)
        head, mark, _ = self._render_replaced(conversation, index, marked).partition(PLACEHOLDER)
        closing = self._render_replaced(conversation, index, marked, is_last=True).partition(PLACEHOLDER)[2]
        if mark and text.startswith(head):
            return len(head) + self._whole_token_overlap(text[len(head) :], closing)
        return None

    def _whole_token_overlap(self, text: str, closing: str) -> int:
        """Return the length of the common beginning of two texts, without a part of a special token."""
        num = _common_prefix_length(text, closing)
        starts = (
            text.find(token, max(0, num + 1 - len(token)), num - 1 + len(token)) for token in self._special_tokens
        )
        return min([num, *(start for start in starts if start >= 0)])

    def _end_of_prompt(self, write: Callable[..., str], before: list[ChatMessage], text: str) -> int | None:
        """Return where the generation prompt after the messages `before` ends, if the text has one there."""
        if not before:
            return None
        prompt, role = write(before, add_generation_prompt=True), before[-1]["role"]
        if role not in self._has_prompt:
            self._has_prompt[role] = not write(before).startswith(prompt)
        return len(prompt) if self._has_prompt[role] and text.startswith(prompt) else None

    def _render_replaced(
        self, conversation: Conversation, index: int, message: ChatMessage, *, is_last: bool = False
    ) -> str:
        """Render the conversation with the message at `index` replaced."""
        later = [] if is_last else conversation.messages[index + 1 :]
        return self._render_text(conversation.tools, [*conversation.messages[:index], message, *later])

    # --- the end of a turn ------------------------------------------------------------------------------------

    def _close_turn(self, text: str, start: int, end: int, message: ChatMessage) -> tuple[str, int]:
        """Return the text and the end of a turn, such that the turn ends with a stop token."""
        eos = self._tokenizer.eos_token or ""
        if not self._lacks_end_token:
            before, separator, after = text[start:end].rpartition(eos or PLACEHOLDER)
            has_next_prompt = bool(separator and self._trailing_tokens(after))  # Command's template always writes one
            return text, start + len(before + eos) if has_next_prompt else end
        if opening := self._leading_token(text[end:]):
            return text, end + len(opening)
        if text[end:].strip():
            return text, end
        # As in GLM, an answer ends where the model begins the next turn.
        role = "tool" if "tool_calls" in message else "user"
        added = self._leading_token(self._text_after_answer(role).removeprefix(self._text_after_answer())) or eos
        self._source.guess(f"the chat template does not end a turn, so a conversation ends with {added.strip()}")
        return text + added, len(text + added)

    def _leading_token(self, text: str) -> str:
        """Return the special token that begins a text, including leading whitespace, or an empty string."""
        num_blanks = len(text) - len(text.lstrip())
        return next(
            (text[:num_blanks] + token for token in self._special_tokens if text.startswith(token, num_blanks)), ""
        )

    def _trailing_tokens(self, text: str) -> list[str]:
        stripped = text.rstrip()
        return [token for token in self._special_tokens if stripped.endswith(token)]

    def _text_after_answer(self, *roles: str) -> str:
        """Return the text that follows an answer, if messages with these roles come next."""
        try:
            text = self._render_text(
                None, [PROBE_QUESTION, _PROBE_ANSWER, *(PROBE_QUESTION | {"role": role} for role in roles)]
            )
        except ValueError:
            return ""
        return text.partition(PLACEHOLDER)[2]

    # --- transformers -----------------------------------------------------------------------------------------

    def _render_text(self, tools: Any, messages: list[ChatMessage], **options: bool) -> str:
        return self._render(tools, messages, **options)[0]

    def _render(self, tools: Any, messages: list[ChatMessage], **options: bool) -> tuple[str, list[Span]]:
        """Render like `apply_chat_template`, but return the `generation` marks as character spans."""
        from transformers.utils.chat_template_utils import render_jinja_template

        render: Any = render_jinja_template
        try:
            template = self._preamble + self._tokenizer.get_chat_template(None, tools)
            [text], marks = render([messages], tools, chat_template=template, **options, **self._variables)
        except Exception as error:  # a template can raise anything
            reason = " ".join(str(error).split())
            raise ValueError(f'the chat template refuses it with "{reason}": {WITHOUT_TEMPLATE}') from None
        return text, marks[0] if marks else []


def _fixed_date_macro() -> str:
    """Return a line of Jinja that hides the function `strftime_now`; `transformers` passes on no other function."""
    values = {directive: TEMPLATE_DATE.strftime(directive) for directive in _DATE_DIRECTIVES}
    values |= {directive.replace("%", "%-"): value.removeprefix("0") for directive, value in values.items()}
    filters = "".join(f" | replace('{directive}', '{value}')" for directive, value in values.items())
    return "{% macro strftime_now(format) %}{{ format" + filters + " }}{% endmacro %}\n"


def _generated_spans(text: str, turn: Span, marks: list[Span]) -> list[Span]:
    """Return the parts of a turn that the template marks as generated, up to the end of the turn in any case."""
    start, end = turn
    overlapping = [(first, last) for first, last in marks if first < end and last > start]
    if not overlapping:
        return [turn]
    first, last = overlapping.pop()
    is_blank = not text[min(last, end) : max(last, end)].strip()
    return [*overlapping, (first, last if is_blank else end)]


def _split_at_placeholder(text: str) -> tuple[str, str]:
    head, mark, tail = text.rpartition(PLACEHOLDER)
    if not mark:
        raise ValueError(f"the chat template leaves out an answer: {WITHOUT_TEMPLATE}")
    return head, tail


def _common_prefix_length(first: str, second: str) -> int:
    """Return the length of the common beginning of two texts."""
    sizes = range(1, min(len(first), len(second)) + 1)
    return bisect.bisect_left(sizes, 1, key=lambda size: first[:size] != second[:size])
