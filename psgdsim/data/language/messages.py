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
_OBJECTS: Final = re.compile(r"""\s*\[\s*\{\s*["']""")
ANY_LIST: Final = re.compile(r"\s*\[")
_CONTENTS: Final = ("content", "value", "text", "parts")
_SWITCHES: Final = ("train", "training", "loss", "weight", "loss_weight")
"""The keys with which OpenAI, Axolotl, ms-swift and LLaMA-Factory say that a turn is not to be learnt."""

READ_KEYS: Final = frozenset({"role", "content", "tool_calls", "tool_call_id", *_SWITCHES})
"""The keys of a message that need no chat template to have their effect."""


class Conversation(NamedTuple):
    """One sample.

    Attributes:
        messages: each with a `role` and a text as its `content`.
        answers: the indices of the messages to learn.
        tools: the descriptions of the functions that the assistant may call.
        is_pair: whether the file has two plain texts, without roles.
    """

    messages: list[Message]
    answers: list[int]
    tools: Any = None
    is_pair: bool = False


def parsed(cell: Any, start: re.Pattern[str] = _OBJECTS) -> Any:
    """Parse a cell that matches `start` as JSON or a Python literal; otherwise return the cell unchanged."""
    if isinstance(cell, str) and start.match(cell):
        for parse in (json.loads, ast.literal_eval):
            with contextlib.suppress(ValueError, SyntaxError, TypeError, RecursionError, MemoryError):
                return parse(cell.strip())
    return cell


def are_messages(cell: Any) -> bool:
    """Return whether a prompt or a completion is meant as messages, and not as records that have a role or an origin.

    Example:
        >>> are_messages('[{"role": "user", "content": "Hi"}]'), are_messages('[{"name": "A", "role": "user"}]')
        (True, False)
    """

    def is_message(each: Any) -> bool:
        if not isinstance(each, dict) or not {*_CONTENTS, "tool_calls", "function_call"} & each.keys():
            return False
        is_known = str(each.get("role") or each.get("from")).strip().lower() in _ROLES
        return is_known or (not isinstance(cell, str) and {"role", "content"} <= each.keys())

    found = [cell] if isinstance(cell, dict) else parsed(cell)
    return isinstance(found, list) and bool(found or cell == []) and all(map(is_message, found))


def is_learnt(message: Message) -> bool:
    """Return whether a message is an answer, and none of its keys excludes it."""
    is_empty = not message["content"].strip() and "tool_calls" not in message
    is_off = any(str(message[key]).strip().lower() in ("0", "0.0", "false", "no") for key in message.keys() & _SWITCHES)
    return message["role"] == "assistant" and not (is_empty or is_off)


def has_weight(message: Message) -> bool:
    """Return whether a message is to count more or less than others."""
    return any(isinstance(weight := message.get(key), int | float) and weight not in (0, 1) for key in _SWITCHES)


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
    key = next((key for key in _CONTENTS if key in given), "")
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
    if isinstance(value, dict) and value.get("type") == "text" and isinstance(value.get("value"), str):
        return text_of(value["value"])
    if isinstance(value, dict | bytes):
        raise ValueError(f"expected a text; got {shown(str(value))}: images and other kinds of parts are not read")
    is_missing = value is None or (isinstance(value, float) and math.isnan(value))
    return "" if is_missing else str(value).encode().decode()  # refuses half of a surrogate pair
