"""Conversations in the layouts of OpenAI, ShareGPT and TRL, as the messages that a chat template takes."""

from __future__ import annotations

import ast
import contextlib
import json
import math
import re
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import nearest, shown

Message = dict[str, Any]

_ROLES: Final = {
    **dict.fromkeys(("system", "developer"), "system"),
    **dict.fromkeys(("user", "human", "prompter"), "user"),
    **dict.fromkeys(("assistant", "gpt", "chatgpt", "model", "bot", "function_call"), "assistant"),
    **dict.fromkeys(("tool", "function", "observation", "function_response", "ipython"), "tool"),
}
_WRITTEN: Final = re.compile(r"""\s*\[\s*\{\s*["']""")


class Conversation(NamedTuple):
    """One sample.

    Attributes:
        messages: each with a `role` and a text as its `content`.
        answers: the places of the messages to learn.
        tools: the descriptions of the functions that the assistant may call.
        is_pair: whether the file has two plain texts, without roles.
    """

    messages: list[Message]
    answers: list[int]
    tools: Any = None
    is_pair: bool = False


def parsed(cell: Any) -> Any:
    """Return the list of objects that a cell of a CSV file holds as JSON or in Python's syntax, or else the cell."""
    if isinstance(cell, str) and _WRITTEN.match(cell):
        for parse in (json.loads, ast.literal_eval):
            with contextlib.suppress(ValueError, SyntaxError, TypeError, RecursionError, MemoryError):
                return parse(cell.strip())
    return cell


def messages_in(cell: Any) -> list[Message] | None:
    """Return the messages in a cell; None if it holds something else.

    Raises:
        ValueError: a message has an unknown role, or no text.

    Example:
        >>> messages_in([{"from": "gpt", "value": "Hello."}])
        [{'role': 'assistant', 'content': 'Hello.'}]
    """
    found = [cell] if isinstance(cell, dict) else parsed(cell)
    if isinstance(found, list) and all(isinstance(each, dict) and {"role", "from"} & each.keys() for each in found):
        return [_message(without_nulls(each)) for each in found]
    return None


def without_nulls(value: Any) -> Any:
    """Remove the keys without a value; Parquet gives each object the keys of all others."""
    if isinstance(value, dict):
        return {key: without_nulls(each) for key, each in value.items() if each is not None}
    return [*map(without_nulls, value)] if isinstance(value, list) else value


def _message(given: Message) -> Message:
    role = str(given.pop("role", None) or given.pop("from", None)).strip()
    if role.lower() not in _ROLES:
        raise ValueError(f"unknown role {shown(role)}; {nearest(role, sorted({*_ROLES.values()}))}")
    calls = given.pop("tool_calls", None) or _calls_in(given, role)
    key = next((key for key in ("content", "value", "text", "parts") if key in given), "")
    if not key and not calls and given:
        raise ValueError(f"expected a message with content; got the keys {', '.join(given)}")
    content = text_of(given.pop(key, None))
    for call in calls if isinstance(calls, list) else ():  # OpenAI has the arguments as a text, templates as an object
        with contextlib.suppress(ValueError, LookupError, TypeError):
            call["function"]["arguments"] = json.loads(call["function"]["arguments"])
    return {"role": _ROLES[role.lower()], "content": content, **given, **({"tool_calls": calls} if calls else {})}


def _calls_in(given: Message, role: str) -> list[Any]:
    """Remove and return the tool calls in OpenAI's older `function_call`, or in ShareGPT's turn of that name."""
    if "function_call" in given:
        return [{"function": given.pop("function_call")}]
    with contextlib.suppress(ValueError, LookupError, TypeError):
        found = json.loads(given["value"]) if role.lower() == "function_call" else []
        functions = found if isinstance(found, list) else [found]
        if functions and all(each["name"] for each in functions):
            del given["value"]
            return [{"type": "function", "function": each} for each in functions]
    return []


def text_of(value: Any) -> str:
    """Return a text, a number, or a list of parts as one text; raise `ValueError` for anything else."""
    if isinstance(value, list):
        return "\n".join(map(text_of, value))
    if isinstance(value, dict) and isinstance(value.get("text"), str):
        return text_of(value["text"])
    if isinstance(value, dict | bytes):
        raise ValueError(f"expected a text, or messages with role and content; got {shown(str(value))}")
    is_missing = value is None or (isinstance(value, float) and math.isnan(value))
    return "" if is_missing else str(value).encode().decode()  # refuses half of a surrogate pair


def with_calls_as_text(message: Message) -> Message:
    """Return a message with its tool calls as JSON in its content."""
    if "tool_calls" not in message:
        return message
    calls = message["tool_calls"] if isinstance(message["tool_calls"], list) else [message["tool_calls"]]
    functions = (each.get("function", each) if isinstance(each, dict) else each for each in calls)
    lines = [message["content"], *(json.dumps(each, ensure_ascii=False, default=str) for each in functions)]
    return {"role": message["role"], "content": "\n".join(filter(None, lines))}
