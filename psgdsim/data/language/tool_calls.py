"""Tools and their calls, in OpenAI's form, which `transformers` documents for all chat templates."""

from __future__ import annotations

import contextlib
import json
from typing import Any, TypeGuard

from psgdsim.base.errors import format_value

Tool = dict[str, Any]
"""A function's description or call, under the key `function`."""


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
