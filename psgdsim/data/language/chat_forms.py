"""Other forms of a conversation, for chat templates that lack tools or a system message, or are strict about them."""

from __future__ import annotations

import copy
import itertools
import json
from collections.abc import Callable, Iterator
from typing import Final

from psgdsim.data.language.messages import Conversation, Message

CALLS_AS_TEXT: Final = "tool calls are written as JSON, because no chat template has a form for them"


def forms_of(conversation: Conversation, template: str) -> Iterator[tuple[Conversation, list[str]]]:
    """Yield a conversation with ever more changes, none at first, each time with the changes' descriptions."""
    changes: list[str] = []
    if "tool_calls" not in template and has_calls(conversation):
        conversation = with_calls_as_text(conversation)
        changes.append(CALLS_AS_TEXT)
    yield conversation, changes
    for num in range(1, len(_CHANGES) + 1):
        for some in itertools.combinations(_CHANGES, num):
            if (form := _changed(conversation, some)) is not None:
                yield form, [*changes, *(f"the chat template needs {change}" for change in some)]


def _changed(conversation: Conversation, changes: tuple[str, ...]) -> Conversation | None:
    """Apply the named changes to a conversation; return None if any change has no effect."""
    for change in changes:
        changed = _CHANGES[change](conversation)
        if changed == conversation:
            return None
        conversation = changed
    return conversation


def has_calls(conversation: Conversation) -> bool:
    """Return whether the assistant calls a tool."""
    return any("tool_calls" in each for each in conversation.messages)


def with_calls_as_text(conversation: Conversation) -> Conversation:
    """Return a conversation with the tool calls as JSON in the content of their messages."""

    def as_text(message: Message) -> Message:
        functions = (each.get("function", each) if isinstance(each, dict) else each for each in _calls(message))
        lines = [message["content"], *(json.dumps(each, ensure_ascii=False, default=str) for each in functions)]
        return {"role": message["role"], "content": "\n".join(filter(None, lines))}

    return conversation._replace(messages=[as_text(m) if "tool_calls" in m else m for m in conversation.messages])


def names_of_calls(message: Message) -> list[str]:
    """Return the names of the functions that a message calls."""
    return [each["name"] for each in _functions(message) if isinstance(each.get("name"), str)]


def with_longer_name(message: Message, suffix: str) -> Message | None:
    """Return a message whose last call has a suffix to its name; None if it has no call with a name."""
    if not names_of_calls(message):
        return None
    changed = copy.deepcopy(message)
    last = _functions(changed)[-1]
    last["name"] = f"{last.get('name')}{suffix}"
    return changed


def _functions(message: Message) -> list[Message]:
    functions = (each.get("function", each) for each in _calls(message) if isinstance(each, dict))
    return [each for each in functions if isinstance(each, dict)]


def _calls(message: Message) -> list[Message]:
    calls = message.get("tool_calls", [])
    return calls if isinstance(calls, list) else [calls]


def _in_full(conversation: Conversation) -> Conversation:
    """Wrap each function as OpenAI does, and pair calls and outputs by ids of nine characters, as Mistral needs."""

    def wrapped(each: Message) -> Message:
        return {"type": "function", "function": each.get("function", each)} if isinstance(each, dict) else {}

    messages: list[Message] = []
    ids = (f"call{number:05d}" for number in itertools.count())
    waiting: list[tuple[object, str]] = []
    for message in conversation.messages:
        more: Message = {}
        if calls := _calls(message):
            more["tool_calls"] = [wrapped(each) | {"id": next(ids)} for each in calls]
            given = (each.get("id") if isinstance(each, dict) else None for each in calls)
            waiting = [(old, new["id"]) for old, new in zip(given, more["tool_calls"], strict=True)]
        elif message["role"] == "tool" and waiting:
            place = next((i for i, (old, _) in enumerate(waiting) if old == message.get("tool_call_id")), 0)
            more["tool_call_id"] = waiting.pop(place)[1]
        messages.append(message | more)
    tools = [*map(wrapped, conversation.tools)] if isinstance(conversation.tools, list) else conversation.tools
    return conversation._replace(messages=messages, tools=tools)


def _with_written_arguments(conversation: Conversation) -> Conversation:
    messages = copy.deepcopy(conversation.messages)
    for function in (each for message in messages for each in _functions(message)):
        if not isinstance(arguments := function.get("arguments", ""), str):
            function["arguments"] = json.dumps(arguments, ensure_ascii=False, default=str)
    return conversation._replace(messages=messages)


def _as_users(conversation: Conversation, role: str) -> Conversation:
    """Turn the messages of `role` into user messages, and merge adjacent user messages."""
    if all(message["role"] != role for message in conversation.messages):
        return conversation
    messages: list[Message] = []
    places = []
    for given in conversation.messages:
        message = {"role": "user", "content": given["content"]} if given["role"] == role else given
        if messages and message["role"] == messages[-1]["role"] == "user":
            message = {"role": "user", "content": f"{messages.pop()['content']}\n\n{message['content']}"}
        places.append(len(messages))
        messages.append(message)
    return conversation._replace(messages=messages, answers=[places[each] for each in conversation.answers])


_CHANGES: Final[dict[str, Callable[[Conversation], Conversation]]] = {
    "tools in OpenAI's form, and gets new ids for their calls": _in_full,
    "the arguments of a call as a text": _with_written_arguments,
    "a tool's output as a message of the user": lambda conversation: _as_users(conversation, "tool"),
    "the system's message as a part of the user's": lambda conversation: _as_users(conversation, "system"),
}
