"""Tools and their calls, in OpenAI's form, which `transformers` documents for all chat templates."""

from __future__ import annotations

import contextlib
import copy
import itertools
import json
from collections.abc import Iterator
from typing import Any, Final, TypeGuard

from psgdsim.base.errors import format_value

Tool = dict[str, Any]
"""A function's description or call, under the key `function`."""

SHORT_ID_LENGTH: Final = 9
"""The only length of a call's id that Mistral's templates accept."""


def parse_tools(tools: Any) -> Any:
    """Return descriptions of functions, each under the key `function`; other values stay, for the template to judge."""
    if not isinstance(tools, list):
        return tools
    return [{"type": "function", "function": tool} if _is_bare_function(tool) else tool for tool in tools]


def parse_calls(calls: Any) -> list[Tool]:
    """Return a message's tool calls, with their arguments as objects.

    Raises:
        ValueError: a call names no function.

    Example:
        >>> parse_calls({"name": "f", "arguments": '{"a": 1}'})
        [{'type': 'function', 'function': {'name': 'f', 'arguments': {'a': 1}}}]
    """
    if isinstance(calls, str):
        calls = _parse_json_text(calls)
    return [_parse_call(call) for call in (calls if isinstance(calls, list) else [calls])]


def _parse_call(call: Any) -> Tool:
    function: Any
    if _is_bare_function(call):
        function = dict(call)
        call = {"id": function.pop("id")} if "id" in function else {}
    else:
        function = call.get("function") if isinstance(call, dict) else None
    if not _is_bare_function(function):
        raise ValueError(f"expected a tool call with the name of a function; got {format_value(str(call))}")
    if isinstance(function.get("arguments"), str):  # OpenAI has them as a text, templates as an object
        function = function | {"arguments": _parse_json_text(function["arguments"])}
    return {"type": "function", **call, "function": function}


def _is_bare_function(value: Any) -> TypeGuard[dict[str, Any]]:
    return isinstance(value, dict) and isinstance(value.get("name"), str) and "function" not in value


def _parse_json_text(text: str) -> Any:
    with contextlib.suppress(ValueError, RecursionError):
        return json.loads(text)
    return text


def call_names(message: dict[str, Any]) -> list[str]:
    """Return the names of the functions that a message calls."""
    return [call["function"]["name"] for call in message.get("tool_calls", ())]


def with_last_call_renamed(message: dict[str, Any], name: str) -> dict[str, Any]:
    """Return a message whose last tool call has another name."""
    *earlier, last = message["tool_calls"]
    return message | {"tool_calls": [*earlier, last | {"function": last["function"] | {"name": name}}]}


def with_calls_as_text(message: dict[str, Any]) -> dict[str, Any]:
    """Return a message with its tool calls as lines of JSON in the content."""
    if "tool_calls" not in message:
        return message
    calls = (json.dumps(call["function"], ensure_ascii=False, default=str) for call in message["tool_calls"])
    others = {key: value for key, value in message.items() if key != "tool_calls"}
    return others | {"content": "\n".join(filter(None, [message["content"], *calls]))}


def with_text_arguments(message: dict[str, Any]) -> dict[str, Any]:
    """Return a message with the arguments of its tool calls as texts of JSON."""
    if "tool_calls" not in message:
        return message
    calls = copy.deepcopy(message["tool_calls"])
    for call in calls:
        if not isinstance(arguments := call["function"].get("arguments", ""), str):
            call["function"]["arguments"] = json.dumps(arguments, ensure_ascii=False, default=str)
    return message | {"tool_calls": calls}


def call_ids(messages: list[dict[str, Any]]) -> Iterator[object]:
    """Yield the id of each call and of each tool's output; None where there is none."""
    for message in messages:
        yield from (call.get("id") for call in message.get("tool_calls", ()))
        if message["role"] == "tool":
            yield message.get("tool_call_id")


def with_short_ids(messages: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return messages whose calls are numbered; an output without a known id answers the first open call."""
    new_ids = (f"call{number:05d}" for number in itertools.count())
    open_calls: list[tuple[object, str]] = []  # each with its old and its new id
    numbered = []
    for message in messages:
        changes: dict[str, Any] = {}
        if calls := message.get("tool_calls"):
            open_calls = [(call.get("id"), next(new_ids)) for call in calls]
            changes["tool_calls"] = [call | {"id": new} for call, (_, new) in zip(calls, open_calls, strict=True)]
        elif message["role"] == "tool" and open_calls:
            matches = (index for index, (old, _) in enumerate(open_calls) if old == message.get("tool_call_id"))
            _, changes["tool_call_id"] = open_calls.pop(next(matches, 0))
        numbered.append(message | changes)
    return numbered
