"""Alternative forms of a conversation, for chat templates that lack or restrict tools or system messages."""

from __future__ import annotations

import copy
import itertools
import json
from collections.abc import Callable, Iterator
from typing import Final

from psgdsim.data.language.messages import ChatMessage, Conversation

CALLS_AS_TEXT: Final = "tool calls are written as JSON, because no chat template has a form for them"


def candidate_forms(conversation: Conversation, template: str) -> Iterator[tuple[Conversation, list[str]]]:
    """Yield a conversation with ever more changes, none at first, each time with the changes' descriptions."""
    changes: list[str] = []
    if "tool_calls" not in template and has_tool_calls(conversation):
        conversation = with_calls_as_text(conversation)
        changes.append(CALLS_AS_TEXT)
    yield conversation, changes
    for num in range(1, len(_CHANGES) + 1):
        for selection in itertools.combinations(_CHANGES, num):
            if (form := _apply_changes(conversation, selection)) is not None:
                yield form, [*changes, *(f"the chat template needs {change}" for change in selection)]


def _apply_changes(conversation: Conversation, changes: tuple[str, ...]) -> Conversation | None:
    """Apply the named changes to a conversation; return None if any change has no effect."""
    for change in changes:
        changed = _CHANGES[change](conversation)
        if changed == conversation:
            return None
        conversation = changed
    return conversation


def has_tool_calls(conversation: Conversation) -> bool:
    """Return whether the assistant calls a tool."""
    return any("tool_calls" in message for message in conversation.messages)


def with_calls_as_text(conversation: Conversation) -> Conversation:
    """Return a conversation with the tool calls written as JSON in the message content."""

    def as_text(message: ChatMessage) -> ChatMessage:
        functions = (call.get("function", call) if isinstance(call, dict) else call for call in _tool_calls(message))
        lines = [message["content"], *(json.dumps(function, ensure_ascii=False, default=str) for function in functions)]
        return {"role": message["role"], "content": "\n".join(filter(None, lines))}

    return conversation._replace(messages=[as_text(m) if "tool_calls" in m else m for m in conversation.messages])


def called_function_names(message: ChatMessage) -> list[str]:
    """Return the names of the functions that a message calls."""
    return [function["name"] for function in _called_functions(message) if isinstance(function.get("name"), str)]


def with_call_name_suffix(message: ChatMessage, suffix: str) -> ChatMessage | None:
    """Return a message with a suffix added to the last tool call's name; None if no call has a name."""
    if not called_function_names(message):
        return None
    changed = copy.deepcopy(message)
    last = _called_functions(changed)[-1]
    last["name"] = f"{last.get('name')}{suffix}"
    return changed


def _called_functions(message: ChatMessage) -> list[ChatMessage]:
    functions = (call.get("function", call) for call in _tool_calls(message) if isinstance(call, dict))
    return [function for function in functions if isinstance(function, dict)]


def _tool_calls(message: ChatMessage) -> list[ChatMessage]:
    calls = message.get("tool_calls", [])
    return calls if isinstance(calls, list) else [calls]


def _to_openai_tool_format(conversation: Conversation) -> Conversation:
    """Wrap each function as OpenAI does, and pair calls and outputs by ids of nine characters, as Mistral needs."""

    def wrap(tool: ChatMessage) -> ChatMessage:
        return {"type": "function", "function": tool.get("function", tool)} if isinstance(tool, dict) else {}

    messages: list[ChatMessage] = []
    ids = (f"call{number:05d}" for number in itertools.count())
    waiting: list[tuple[object, str]] = []
    for message in conversation.messages:
        updates: ChatMessage = {}
        if calls := _tool_calls(message):
            updates["tool_calls"] = [wrap(call) | {"id": next(ids)} for call in calls]
            old_ids = (call.get("id") if isinstance(call, dict) else None for call in calls)
            waiting = [(old, new["id"]) for old, new in zip(old_ids, updates["tool_calls"], strict=True)]
        elif message["role"] == "tool" and waiting:
            index = next((i for i, (old, _) in enumerate(waiting) if old == message.get("tool_call_id")), 0)
            updates["tool_call_id"] = waiting.pop(index)[1]
        messages.append(message | updates)
    tools = [*map(wrap, conversation.tools)] if isinstance(conversation.tools, list) else conversation.tools
    return conversation._replace(messages=messages, tools=tools)


def _with_json_arguments(conversation: Conversation) -> Conversation:
    messages = copy.deepcopy(conversation.messages)
    for function in (called for message in messages for called in _called_functions(message)):
        if not isinstance(arguments := function.get("arguments", ""), str):
            function["arguments"] = json.dumps(arguments, ensure_ascii=False, default=str)
    return conversation._replace(messages=messages)


def _merge_into_user_turns(conversation: Conversation, role: str) -> Conversation:
    """Turn the messages of `role` into user messages, and merge adjacent user messages."""
    if all(message["role"] != role for message in conversation.messages):
        return conversation
    messages: list[ChatMessage] = []
    new_indices = []
    for original in conversation.messages:
        message = {"role": "user", "content": original["content"]} if original["role"] == role else original
        if messages and message["role"] == messages[-1]["role"] == "user":
            message = {"role": "user", "content": f"{messages.pop()['content']}\n\n{message['content']}"}
        new_indices.append(len(messages))
        messages.append(message)
    return conversation._replace(messages=messages, answers=[new_indices[index] for index in conversation.answers])


_CHANGES: Final[dict[str, Callable[[Conversation], Conversation]]] = {
    "tools in OpenAI's form, and gets new ids for their calls": _to_openai_tool_format,
    "the arguments of a call as a text": _with_json_arguments,
    "a tool's output as a message of the user": lambda conversation: _merge_into_user_turns(conversation, "tool"),
    "the system's message as a part of the user's": lambda conversation: _merge_into_user_turns(conversation, "system"),
}
