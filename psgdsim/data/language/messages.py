"""Conversations in the layouts of OpenAI, ShareGPT and TRL, as the messages that a chat template takes."""

from __future__ import annotations

import ast
import contextlib
import json
import math
import re
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import format_value, name_hint
from psgdsim.data.language import tool_calls

ChatMessage = dict[str, Any]

_ROLES: Final = {
    **dict.fromkeys(("system", "developer"), "system"),
    **dict.fromkeys(("user", "human", "prompter"), "user"),
    **dict.fromkeys(("assistant", "gpt", "chatgpt", "model", "bot", "function_call"), "assistant"),
    **dict.fromkeys(("tool", "function", "observation", "function_response", "ipython"), "tool"),
}
_OBJECT_LIST_START: Final = re.compile(r"""\s*\[\s*\{\s*["']""")
LIST_START: Final = re.compile(r"\s*\[")
_CONTENT_KEYS: Final = ("content", "value", "text", "parts")
_LOSS_KEYS: Final = ("train", "training", "loss", "weight", "loss_weight")
"""The keys with which OpenAI, Axolotl, ms-swift and LLaMA-Factory say that a turn is not to be learnt."""

_RATING_NAME: Final = re.compile(
    r"(.*[ _.])?(label|rating|score|reward|weight)|chosen|kto_tag|(is_)?(accepted|correct)", re.IGNORECASE
)

HANDLED_KEYS: Final = frozenset({"role", "content", "tool_calls", "tool_call_id", *_LOSS_KEYS})
"""The message keys that take effect without a chat template."""


class Conversation(NamedTuple):
    """One sample.

    Attributes:
        messages: each with a `role` and a text as `content`.
        answers: the indices of the messages to learn.
        tools: the descriptions of the functions that the assistant may call.
        is_pair: whether the file has two plain texts, without roles.
    """

    messages: list[ChatMessage]
    answers: list[int]
    tools: Any = None
    is_pair: bool = False

    @property
    def has_calls(self) -> bool:
        """Whether the assistant calls a tool."""
        return any("tool_calls" in message for message in self.messages)

    def with_calls_as_text(self) -> Conversation:
        """Return the conversation with the tool calls written as JSON in the messages' content."""
        return self._replace(messages=[*map(tool_calls.with_calls_as_text, self.messages)])

    def without_role(self, role: str) -> Conversation:
        """Return the conversation with the messages of `role` as the user's, whose adjacent messages are merged."""
        messages: list[ChatMessage] = []
        new_indices = []
        for original in self.messages:
            message = {"role": "user", "content": original["content"]} if original["role"] == role else original
            if messages and message["role"] == messages[-1]["role"] == "user":
                message = {"role": "user", "content": f"{messages.pop()['content']}\n\n{message['content']}"}
            new_indices.append(len(messages))
            messages.append(message)
        return self._replace(messages=messages, answers=[new_indices[index] for index in self.answers])


def parse_list_cell(cell: Any, start: re.Pattern[str] = _OBJECT_LIST_START) -> Any:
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

    def is_message(item: Any) -> bool:
        if not isinstance(item, dict) or not {*_CONTENT_KEYS, "tool_calls", "function_call"} & item.keys():
            return False
        is_known = str(item.get("role") or item.get("from")).strip().lower() in _ROLES
        return is_known or (not isinstance(cell, str) and {"role", "content"} <= item.keys())

    items = [cell] if isinstance(cell, dict) else parse_list_cell(cell)
    return isinstance(items, list) and bool(items or cell == []) and all(map(is_message, items))


def is_learnt(message: ChatMessage) -> bool:
    """Return whether a message is an answer that no message key excludes from the loss."""
    is_empty = not message["content"].strip() and "tool_calls" not in message
    is_off = any(
        str(message[key]).strip().lower() in ("0", "0.0", "false", "no") for key in message.keys() & _LOSS_KEYS
    )
    return message["role"] == "assistant" and not (is_empty or is_off)


def is_rating(name: str) -> bool:
    """Return whether a column or a message's key has a name that usually rates or weights an answer."""
    return _RATING_NAME.fullmatch(name) is not None


def is_neutral(rating: Any) -> bool:
    """Return whether a rating is missing, or says that the answer counts in full."""
    return rating is None or str(rating).strip().lower() in ("", "nan", "true", "yes", "1", "1.0")


def parse_messages(cell: Any) -> list[ChatMessage] | None:
    """Return the messages in a cell; None for any other content.

    Raises:
        ValueError: a message has an unknown role, or no text.

    Example:
        >>> parse_messages([{"from": "gpt", "value": "Hello."}])
        [{'role': 'assistant', 'content': 'Hello.'}]
    """
    items = [cell] if isinstance(cell, dict) else parse_list_cell(cell)
    if isinstance(items, list) and all(isinstance(item, dict) and {"role", "from"} & item.keys() for item in items):
        return [_normalize_message(without_nulls(item)) for item in items]
    return None


def without_nulls(value: Any) -> Any:
    """Remove the keys without a value; Parquet gives each object the keys of all others."""
    if isinstance(value, dict):
        return {key: without_nulls(item) for key, item in value.items() if item is not None}
    return [*map(without_nulls, value)] if isinstance(value, list) else value


def _normalize_message(raw: ChatMessage) -> ChatMessage:
    role = str(raw.pop("role", None) or raw.pop("from", "")).strip()
    if role.lower() not in _ROLES:
        raise ValueError(f"unknown role {format_value(role)}; {name_hint(role, sorted({*_ROLES.values()}))}")
    calls = raw.pop("tool_calls", None) or _pop_calls_of_other_forms(raw, role)
    key = next((key for key in _CONTENT_KEYS if key in raw), "")
    if not key and not calls and raw:
        raise ValueError(f"expected a message with content; got the keys {', '.join(raw)}")
    content = content_to_text(raw.pop(key, None))
    message = {"role": _ROLES[role.lower()], "content": content, **raw}
    parsed_calls = tool_calls.parse_calls(calls) if calls else []
    return message | {"tool_calls": parsed_calls} if parsed_calls else message


def _pop_calls_of_other_forms(raw: ChatMessage, role: str) -> list[Any]:
    """Remove and return the tool calls in OpenAI's older `function_call`, or in ShareGPT's turn of that name."""
    if "function_call" in raw:
        return [{"function": raw.pop("function_call")}]
    with contextlib.suppress(ValueError, LookupError, TypeError):
        decoded = json.loads(raw["value"]) if role.lower() == "function_call" else []
        functions = decoded if isinstance(decoded, list) else [decoded]
        if functions and all(function["name"] for function in functions):
            del raw["value"]
            return functions
    return []


def content_to_text(value: Any) -> str:
    """Return a text, a number, or a list of parts as one text; raise `ValueError` for anything else."""
    if isinstance(value, list):
        return "\n".join(map(content_to_text, value))
    if isinstance(value, dict) and isinstance(value.get("text"), str):
        return content_to_text(value["text"])
    if isinstance(value, dict) and value.get("type") == "text" and isinstance(value.get("value"), str):
        return content_to_text(value["value"])
    if isinstance(value, dict | bytes):
        raise ValueError(
            f"expected a text; got {format_value(str(value))}: images and other kinds of parts are not read"
        )
    is_missing = value is None or (isinstance(value, float) and math.isnan(value))
    return "" if is_missing else str(value).encode().decode()  # refuses half of a surrogate pair
