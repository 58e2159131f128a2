"""A conversation as a tokenizer's chat template writes it, and where in that text its answers are."""

from __future__ import annotations

import bisect
import collections
import contextlib
import functools
import itertools
import re
from collections.abc import Callable
from typing import Any, Final

from psgdsim.data.language import chat_forms
from psgdsim.data.language.messages import Conversation, Message
from psgdsim.data.source import Source

Span = tuple[int, int]
"""The first character of a part of a text, and the one after its last."""

_MARK: Final = "\ue000"
"""Stands in for a message, to show where a template puts it; a character for private use."""

_GENERATION: Final = re.compile(r"\{%-?\s*generation\s*-?%\}")
_ASKED: Final = {"role": "user", "content": "?"}
_MARKED: Final = {"role": "assistant", "content": _MARK}
_SOUGHT: Final = 16
"""The characters at either end of a message that show that a template has written it."""


class Template:
    """The chat template of a tokenizer of `transformers`.

    Attributes:
        text: the template, or all the tokenizer's named templates.
        stops: the tokens that have ended the last turn of a conversation.
        num_dropped: by kind, the messages and calls whose text the template has left out.
    """

    def __init__(self, tokenizer: Any, source: Source) -> None:
        self._tokenizer = tokenizer
        self._source = source
        self._variables = tokenizer.special_tokens_map
        self.text = str(tokenizer.chat_template)
        self.stops: set[str] = set()
        self.num_dropped: collections.Counter[str] = collections.Counter()
        self._has_marks = bool(_GENERATION.search(self.text))
        self._has_prompt: dict[str, bool] = {}
        # A tokenizer may have thousands of added tokens, of which its template uses a few.
        closing = self._after()
        used = f"{self.text}{self._variables}{closing}{self._after('user')}{self._after('tool')}"
        added = sorted((each for each in tokenizer.get_added_vocab() if each.strip() and each in used), key=len)
        self._tokens = tuple(reversed(added))
        self._is_open = not any(token in closing for token in self._tokens)
        with contextlib.suppress(ValueError):  # the end of a turn is needed even if all answers are cut
            self.written(Conversation([_ASKED, _MARKED], [1]), 2**20)
        self.num_dropped.clear()

    def written(self, conversation: Conversation, limit: int) -> tuple[str, list[Span]]:
        """Return the text of a conversation, and the parts to learn, at least in its first `limit` characters.

        Raises:
            ValueError: the template refuses it.
        """
        conversation, text, marks = self._accepted(conversation)
        self._count_dropped(conversation, text)
        spans: list[Span] = []
        for place in conversation.answers:
            if spans and spans[-1][1] > limit:
                break
            start, end = self._turn(conversation, place, text)
            text, end = self._closed(text, start, end, conversation.messages[place])
            names = chat_forms.names_of_calls(conversation.messages[place])
            self.num_dropped["tool calls"] += sum(name not in text[start:end] for name in names)
            spans += _as_marked(text, (start, end), marks)
            if place == len(conversation.messages) - 1:
                self.stops.update(self._last_token(text[start:end])[:1])
        return text, spans

    def _accepted(self, conversation: Conversation) -> tuple[Conversation, str, list[Span]]:
        """Return the first form of a conversation that the template takes, its text, and its `generation` marks."""
        errors = []
        for form, changes in chat_forms.forms_of(conversation, self.text):
            try:
                text, marks = self._render(form.tools, form.messages, return_assistant_tokens_mask=self._has_marks)
            except ValueError as error:
                errors.append(error)
                continue
            for change in changes:
                self._source.guess(change)
            return form, text, marks
        raise errors[0]

    def _count_dropped(self, conversation: Conversation, text: str) -> None:
        for place, message in enumerate(conversation.messages):
            content = message["content"].strip()
            if content[:_SOUGHT] not in text and content[-_SOUGHT:] not in text:  # it may only be escaped
                marked = self._with(conversation, place, message | {"content": _MARK})
                self.num_dropped[f"{message['role']} messages"] += _MARK not in marked

    # --- the turn of an answer --------------------------------------------------------------------------------

    def _turn(self, conversation: Conversation, place: int, text: str) -> Span:
        """Return where an answer begins in the text of a conversation, and where its turn ends."""
        messages = conversation.messages
        write = functools.partial(self._text, conversation.tools)
        start = self._after_prompt(write, messages[:place], text)
        if start is not None:
            turn = text if place == len(messages) - 1 else write(messages[: place + 1])
            if text.startswith(turn) and len(turn) >= start:
                return start, len(turn)
        # Some templates write a turn differently when others follow it, and some have no generation prompt.
        later = itertools.dropwhile(lambda each: each["role"] != "user", messages[place + 1 :])
        if start is None:
            start = _num_alike(text, _around_mark(write([*messages[:place], _MARKED, *later]))[0])
        return start, self._end_of_calls(conversation, place, text) or self._end_of_text(conversation, place, text)

    def _end_of_text(self, conversation: Conversation, place: int, text: str) -> int:
        tail = _around_mark(self._with(conversation, place, _MARKED))[1]
        end = len(text) - _num_alike(text[::-1], tail[::-1])
        closing = self._with(conversation, place, _MARKED, is_last=True).rpartition(_MARK)[2]
        # Some templates end the last turn with another special token than the earlier ones.
        special = [len(token) for token in self._tokens if closing and text.startswith(token, end)]
        return end + max([self._num_shared(text[end:], closing), *special])

    def _end_of_calls(self, conversation: Conversation, place: int, text: str) -> int | None:
        """Return the end of a turn with tool calls; a template may write the tools' outputs as a part of it."""
        marked = chat_forms.with_longer_name(conversation.messages[place], _MARK)
        if marked is None:
            return None
        head, mark, _ = self._with(conversation, place, marked).partition(_MARK)
        closing = self._with(conversation, place, marked, is_last=True).partition(_MARK)[2]
        return len(head) + self._num_shared(text[len(head) :], closing) if mark and text.startswith(head) else None

    def _num_shared(self, text: str, closing: str) -> int:
        """Return the length of the common beginning of two texts, without a part of a special token."""
        num = _num_alike(text, closing)
        starts = (text.find(token, max(0, num + 1 - len(token)), num - 1 + len(token)) for token in self._tokens)
        return min([num, *(each for each in starts if each >= 0)])

    def _after_prompt(self, write: Callable[..., str], before: list[Message], text: str) -> int | None:
        """Return where the generation prompt after the messages `before` ends, if the text has one there."""
        if not before:
            return None
        prompt, role = write(before, add_generation_prompt=True), before[-1]["role"]
        if role not in self._has_prompt:
            self._has_prompt[role] = not write(before).startswith(prompt)
        return len(prompt) if self._has_prompt[role] and text.startswith(prompt) else None

    def _with(self, conversation: Conversation, place: int, message: Message, *, is_last: bool = False) -> str:
        """Render the conversation with the message at `index` replaced."""
        later = [] if is_last else conversation.messages[place + 1 :]
        return self._text(conversation.tools, [*conversation.messages[:place], message, *later])

    # --- the end of a turn ------------------------------------------------------------------------------------

    def _closed(self, text: str, start: int, end: int, message: Message) -> tuple[str, int]:
        """Return the text and the end of a turn, such that its last token tells generation to stop."""
        eos = self._tokenizer.eos_token or ""
        if not self._is_open:
            before, found, after = text[start:end].rpartition(eos or _MARK)
            has_next_prompt = bool(found and self._last_token(after))  # Command's template always writes one
            return text, start + len(before + eos) if has_next_prompt else end
        if opening := self._opening(text[end:]):
            return text, end + len(opening)
        if text[end:].strip():
            return text, end
        # As in GLM, an answer ends where the model begins the next turn.
        role = "tool" if "tool_calls" in message else "user"
        added = self._opening(self._after(role).removeprefix(self._after())) or eos
        self._source.guess(f"the chat template does not end a turn, so a conversation ends with {added.strip()}")
        return text + added, len(text + added)

    def _opening(self, text: str) -> str:
        """Return the special token with which a text begins, with the blanks before it; or nothing."""
        num_blanks = len(text) - len(text.lstrip())
        return next((text[:num_blanks] + token for token in self._tokens if text.startswith(token, num_blanks)), "")

    def _last_token(self, text: str) -> list[str]:
        stripped = text.rstrip()
        return [token for token in self._tokens if stripped.endswith(token)]

    def _after(self, *roles: str) -> str:
        """Return the text that follows an answer, if messages with these roles come next."""
        try:
            text = self._text(None, [_ASKED, _MARKED, *(_ASKED | {"role": role} for role in roles)])
        except ValueError:
            return ""
        return text.partition(_MARK)[2]

    # --- transformers -----------------------------------------------------------------------------------------

    def _text(self, tools: Any, messages: list[Message], **options: bool) -> str:
        return self._render(tools, messages, **options)[0]

    def _render(self, tools: Any, messages: list[Message], **options: bool) -> tuple[str, list[Span]]:
        """Render like `apply_chat_template`, but return the `generation` marks as character spans."""
        from transformers.utils.chat_template_utils import render_jinja_template

        render: Any = render_jinja_template
        try:
            template = self._tokenizer.get_chat_template(None, tools)
            [text], marks = render([messages], tools, chat_template=template, **options, **self._variables)
        except Exception as error:  # a template can raise anything
            reason = " ".join(str(error).split())
            raise ValueError(
                f"the chat template refuses it: {reason}; remove the row, or set template: false"
            ) from None
        return text, marks[0] if marks else []


def _as_marked(text: str, turn: Span, marks: list[Span]) -> list[Span]:
    """Return the parts of a turn that the template marks as generated, up to the end of the turn in any case."""
    start, end = turn
    own = [(first, last) for first, last in marks if first < end and last > start]
    if not own:
        return [turn]
    first, last = own.pop()
    is_blank = not text[min(last, end) : max(last, end)].strip()
    return [*own, (first, last if is_blank else end)]


def _around_mark(text: str) -> tuple[str, str]:
    head, mark, tail = text.rpartition(_MARK)
    if not mark:
        raise ValueError("the chat template leaves out an answer; template: false uses none")
    return head, tail


def _num_alike(first: str, second: str) -> int:
    """Return the length of the common beginning of two texts."""
    sizes = range(1, min(len(first), len(second)) + 1)
    return bisect.bisect_left(sizes, 1, key=lambda size: first[:size] != second[:size])
