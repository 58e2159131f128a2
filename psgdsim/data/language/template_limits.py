"""Find out once what a chat template cannot write, so that each conversation is rendered in only one form.

Gemma's template has no system messages, Mistral's needs ids of nine characters, and DeepSeek's needs a call's arguments
as a text. `transformers` passes conversations on as they are.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from psgdsim.data.language import tool_calls
from psgdsim.data.language.messages import ChatMessage, Conversation
from psgdsim.data.source import DataProvenance

PLACEHOLDER: Final = "\ue000"
"""A private-use character that replaces a message, to locate the message in the rendered text."""

PROBE_QUESTION: Final = {"role": "user", "content": "?"}

_REPLY: Final = {"role": "assistant", "content": "!"}
_SYSTEM: Final = {"role": "system", "content": PLACEHOLDER}
_FUNCTION: Final = {"name": "f", "description": "f", "parameters": {"type": "object", "properties": {}}}
_TOOLS: Final = [{"type": "function", "function": _FUNCTION}]


class TemplateLimits:
    """The changes that a template needs.

    Args:
        render: `(tools, messages) -> text`, which raises `ValueError` if the template refuses them.
        writes_calls: whether the template has a form for tool calls.
    """

    def __init__(self, render: Callable[[Any, list[ChatMessage]], str], *, writes_calls: bool) -> None:
        self._render = render
        self._has_system = self._writes_system([_SYSTEM, PROBE_QUESTION, _REPLY])
        self._has_late_system = self._writes_system([PROBE_QUESTION, _REPLY, _SYSTEM, PROBE_QUESTION, _REPLY])

        short_id = "0" * tool_calls.SHORT_ID_LENGTH
        only_call = _tool_probe(short_id).without_role("tool")
        self._needs_text_arguments = (
            writes_calls and not self._writes(only_call) and self._writes(_with_text_arguments(only_call))
        )
        probes = [_tool_probe(call_id) for call_id in (short_id, "any id", None)]
        if self._needs_text_arguments:
            probes = [_with_text_arguments(probe) for probe in probes]
        if not writes_calls:
            probes = [probe.with_calls_as_text() for probe in probes]
        self._has_tool, self._takes_any_id, self._takes_no_id = map(self._writes, probes)

    def fit(self, conversation: Conversation, source: DataProvenance) -> Conversation:
        """Return a conversation in a form that the template writes, and record the changes."""
        if self._has_tool and not all(map(self._takes_id, tool_calls.call_ids(conversation.messages))):
            source.guess("tool calls get new ids, as the chat template needs them")
            conversation = conversation._replace(messages=tool_calls.with_short_ids(conversation.messages))
        if self._needs_text_arguments:
            conversation = _with_text_arguments(conversation)

        roles = [message["role"] for message in conversation.messages]
        if "tool" in roles and not self._has_tool:
            source.guess("the chat template has no role tool, so the user says these messages")
            conversation = conversation.without_role("tool")
        if ("system" in roles and not self._has_system) or ("system" in roles[1:] and not self._has_late_system):
            source.guess("the chat template has no place for the system's messages, so the user says them")
            conversation = conversation.without_role("system")
        return conversation

    def _takes_id(self, call_id: object) -> bool:
        if call_id is None:
            return self._takes_no_id
        return self._takes_any_id or len(str(call_id)) == tool_calls.SHORT_ID_LENGTH

    def _writes_system(self, messages: list[ChatMessage]) -> bool:
        # Some templates refuse every conversation without tools.
        return any(self._writes(Conversation(messages, [], tools)) for tools in (None, _TOOLS))

    def _writes(self, probe: Conversation) -> bool:
        try:
            return PLACEHOLDER in self._render(probe.tools, probe.messages)
        except ValueError:
            return False


def _tool_probe(call_id: str | None) -> Conversation:
    """Return a conversation in which a tool says the placeholder."""
    call: dict[str, Any] = {"type": "function", "function": {"name": "f", "arguments": {}}}
    output = {"role": "tool", "content": PLACEHOLDER}
    if call_id is not None:
        call["id"] = call_id
        output |= {"tool_call_id": call_id, "name": "f"}
    asking = {"role": "assistant", "content": "", "tool_calls": [call]}
    return Conversation([PROBE_QUESTION, asking, output, _REPLY], [], _TOOLS)


def _with_text_arguments(conversation: Conversation) -> Conversation:
    return conversation._replace(messages=[*map(tool_calls.with_text_arguments, conversation.messages)])
