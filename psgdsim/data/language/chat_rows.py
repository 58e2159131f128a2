"""Convert table rows to conversations: find the columns and interpret the cells."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator
from dataclasses import replace
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import format_list, format_value
from psgdsim.base.tables.cells import ColumnFilter, TableChunk, TableReadOptions, as_texts
from psgdsim.base.tables.formats import detect_format
from psgdsim.base.tables.reading import check_column, read_chunks
from psgdsim.data.language.message_lists import read_message_lists
from psgdsim.data.language.messages import (
    LIST_START,
    ChatMessage,
    Conversation,
    are_messages,
    content_to_text,
    is_learnt,
    is_neutral,
    is_rating,
    parse_list_cell,
    parse_messages,
    without_nulls,
)
from psgdsim.data.language.tool_calls import parse_tools
from psgdsim.data.reading.table_files import TableFile
from psgdsim.data.source import DataProvenance

_MESSAGE_COLUMNS: Final = ("messages", "conversations", "conversation")
_PROMPT_COLUMNS: Final = (
    "instruction",
    "prompt",
    "question",
    "query",
    "input",
    "inputs",
    "source",
    "article",
    "document",
)
_CONTEXT_COLUMNS: Final = ("input", "context")
_COMPLETION_COLUMNS: Final = (
    "completion",
    "response",
    "output",
    "answer",
    "target",
    "targets",
    "summary",
    "highlights",
)
_OTHER_PROMPT_PARTS: Final = frozenset(
    {*_PROMPT_COLUMNS, "context", "contexts", "passage", "paragraph", "story", "choices", "options", "schema"}
) - {"source"}
"""The columns without which a guessed prompt is probably incomplete; `source` often names a row's origin."""

_PREFERENCE_PAIR: Final = frozenset({"chosen", "rejected"})
_SYSTEM_COLUMNS: Final = ("system", "system_prompt")
_ID_COLUMNS: Final = re.compile(r"(.*[ _.])?(id|idx|index|uuid)|unnamed: 0", re.IGNORECASE)

Record = dict[str, Any]


class Columns(NamedTuple):
    """The columns to read, and how; a conversation is in `completion` alone if there is no `prompt`.

    `leave_out` has the columns and the messages' keys that are known not to matter.
    """

    prompt: tuple[str, ...]
    completion: str | None
    group: str | None
    quoting: bool | None
    has_messages: bool
    leave_out: tuple[str, ...] = ()
    system: str | None = None
    history: str | None = None

    @property
    def inputs(self) -> list[str]:
        """The columns that the model sees."""
        return [*filter(None, (self.system, self.history, *self.prompt, self.completion))]

    def is_unused_rating(self, name: str) -> bool:
        """Return whether a column seems to rate the answers, and has no other purpose."""
        return is_rating(name) and name not in (*self.inputs, self.group, *self.leave_out)


class ChatRow(NamedTuple):
    """A row that has a prompt and an answer.

    Attributes:
        number: counted from 1, without the header.
        conversation: the row's messages.
        group: the name of the row's group.
        ratings: by column or key, the values which say that an answer is not to count in full.
    """

    number: int
    conversation: Conversation
    group: str
    ratings: Record


def choose_columns(file: TableFile, requested: Columns, source: DataProvenance) -> Columns:
    """Complete the requested columns by looking for the usual column names.

    Raises:
        ValueError: the file has neither messages, nor prompts and completions.
    """
    options = TableReadOptions(header=True, parts=file.parts, quoting=requested.quoting, keeps_values=True)
    cells = next(_read_chunks(file, lambda name: name.lower() == "history", options)).columns
    taken = *requested.prompt, requested.completion, requested.group, *requested.leave_out
    unused = {name.lower(): name for name in cells if name not in taken}
    is_preference_pair = _PREFERENCE_PAIR.issubset(map(str.lower, cells))

    def take_first(candidates: Collection[str]) -> tuple[str, ...]:
        return next(((unused.pop(name),) for name in candidates if name in unused), ())

    message_names: Collection[str] = _MESSAGE_COLUMNS
    prompt_names: Collection[str] = _PROMPT_COLUMNS
    completion_names: Collection[str] = _COMPLETION_COLUMNS
    if is_preference_pair:  # the chosen answer is learnt; a column of messages then leads up to it
        prompt_names = *_PROMPT_COLUMNS, *_MESSAGE_COLUMNS
        message_names = () if unused.keys() & prompt_names else ("chosen",)
        completion_names = ("chosen",)
    prompt, completion = requested.prompt, requested.completion
    if not prompt and not completion and (match := take_first(message_names)):
        completion = match[0]
        source.guess(f"messages: {completion}")
    elif not requested.has_messages:
        if not prompt and (prompt := take_first(prompt_names) + take_first(_CONTEXT_COLUMNS) or take_first(["text"])):
            source.guess(f"prompt: [{', '.join(prompt)}]")
            _refuse_partial_prompt(file, prompt, unused, source)
        if not completion and (completion := "".join(take_first(completion_names))):
            source.guess(f"completion: {completion}")
        if not prompt or not completion:
            raise ValueError(
                f"{file}: expected a column of messages, or of prompts and of completions; got "
                f"{format_list([*cells])}: set messages, or prompt and completion"
            )
    has_history = "history" in unused and all(
        not cell or isinstance(parse_list_cell(cell, LIST_START), list) for cell in cells[unused["history"]]
    )
    history = "".join(take_first(["history"])) if has_history else ""
    system = "".join(take_first(_SYSTEM_COLUMNS))
    _name_unused_columns(unused, source)
    # The ratings beside a pair are the reason for the choice, which is made.
    leave_out = (*requested.leave_out, *filter(is_rating, cells)) if is_preference_pair else requested.leave_out
    return requested._replace(
        prompt=prompt, completion=completion, leave_out=leave_out, system=system or None, history=history or None
    )


def _refuse_partial_prompt(
    file: TableFile, prompt: tuple[str, ...], unused: dict[str, str], source: DataProvenance
) -> None:
    if parts := [name for key, name in unused.items() if key in _OTHER_PROMPT_PARTS]:
        source.refusals.append(
            f"{file}: the prompt may need {format_list(parts)}, too: write `data.prompt: "
            f"[{', '.join([*prompt, *parts])}]`, in any order, or else `data.prompt: [{', '.join(prompt)}]`"
        )


def _name_unused_columns(unused: dict[str, str], source: DataProvenance) -> None:
    def is_expected(key: str) -> bool:
        is_checked_by_row = is_rating(key) and key != "chosen"
        return key in ("tools", "rejected") or is_checked_by_row or _ID_COLUMNS.fullmatch(key) is not None

    if others := [name for key, name in unused.items() if not is_expected(key)]:
        source.warn("unused-columns", f"columns that are not used: {format_list(others)}; prompt may name several")


def read_conversations(file: TableFile, columns: Columns, source: DataProvenance) -> Iterator[ChatRow]:
    """Yield each row that has a prompt and an answer.

    Raises:
        ValueError: a row is no conversation.
    """
    has_lists = detect_format(file.path) in ("json", "arrow")
    for number, record in enumerate(_read_records(file, columns, source), start=1):
        try:
            conversation = _build_conversation(record, columns, has_lists=has_lists)
        except ValueError as error:
            raise ValueError(f"{file}: row {number}: {error}") from None
        if isinstance(cell := record[str(columns.completion)], list) and cell[1:] and isinstance(cell[0], str):
            source.guess("an answer that is a list of texts is learnt as their lines, not as JSON")
        if not conversation.answers:
            source.drop("no answer", 1)
        elif _lacks_prompt(conversation, columns):
            source.drop("no prompt", 1)
        else:
            group = str(record.get(columns.group or "")).strip()
            yield ChatRow(number, conversation, group, _ratings(record, conversation, columns))


def _ratings(record: Record, conversation: Conversation, columns: Columns) -> Record:
    holders = record, *(conversation.messages[index] for index in conversation.answers)
    return {
        name: value
        for holder in holders
        for name, value in holder.items()
        if columns.is_unused_rating(name) and not is_neutral(value)
    }


def _lacks_prompt(conversation: Conversation, columns: Columns) -> bool:
    roles = [message["role"] for message in conversation.messages[-2:]]
    return roles == ["assistant"] if conversation.is_pair else bool(columns.history) and roles == ["assistant"] * 2


def _read_records(file: TableFile, columns: Columns, source: DataProvenance) -> Iterator[Record]:
    options = TableReadOptions(
        header=True, parts=file.parts, on_guess=source.guess, on_drop=source.drop, keeps_values=True
    )
    options = replace(options, quoting=columns.quoting, text=columns.completion, keeps_blanks=True)
    # Of several columns of a prompt, only the first must be there: Alpaca's `input` may be absent from a whole file.
    needed = [*filter(None, (*columns.prompt[:1], columns.completion, columns.group))]
    wanted = {*needed, *columns.inputs} | ({"tools"} - {*columns.leave_out})

    def is_wanted(name: str) -> bool:
        return name in wanted or columns.is_unused_rating(name)

    for piece in _read_chunks(file, is_wanted, options):
        is_first_file = str(file) == source.files["train"][0]
        for name in [*needed, *columns.prompt] if is_first_file else needed:
            check_column(file.path, piece, name)
        cells = {name: as_texts(column) for name, column in piece.columns.items() if is_wanted(name)}
        yield from (dict(zip(cells, values, strict=True)) for values in zip(*cells.values(), strict=True))


def _read_chunks(file: TableFile, is_wanted: ColumnFilter, options: TableReadOptions) -> Iterator[TableChunk]:
    return read_message_lists(file.path) or read_chunks(file.path, is_wanted, options)


def _build_conversation(record: Record, columns: Columns, *, has_lists: bool) -> Conversation:
    prompts = [record.get(name) for name in columns.prompt]
    before = [message for cell in prompts if are_messages(cell) for message in parse_messages(cell) or []]
    turns = _completion_turns(record, columns, may_be_serialized=bool(before) or not has_lists)
    history = _history_turns(record, columns)
    is_pair = turns is None and not before and not history
    texts = [text for cell in prompts if not are_messages(cell) and (text := _cell_to_text(cell)).strip()]
    before += [{"role": "user", "content": "\n\n".join(texts)}] if texts else []
    if turns is None:
        turns = [{"role": "assistant", "content": _cell_to_text(record[str(columns.completion)])}]
    if turns[: len(before)] == before:  # some data sets repeat the prompt in the completion
        turns = turns[len(before) :]
    system = content_to_text(record.get(columns.system or ""))
    has_system = not system.strip() or any(turn["role"] == "system" for turn in before + turns)
    top: list[ChatMessage] = [] if has_system else [{"role": "system", "content": system}]
    messages = top + history + before + turns
    prompt_indices = range(len(top + history), len(messages) - len(turns))
    answers = [index for index, message in enumerate(messages) if index not in prompt_indices and is_learnt(message)]
    tools = without_nulls(parse_list_cell(record.get("tools"), LIST_START))
    has_tools = tools.strip() if isinstance(tools, str) else tools
    return Conversation(messages, answers, parse_tools(tools) if has_tools else None, is_pair)


def _completion_turns(record: Record, columns: Columns, *, may_be_serialized: bool) -> list[ChatMessage] | None:
    """Return the messages in the answer column; None if the cell is text, which may well be JSON."""
    cell = record[str(columns.completion)]
    if columns.prompt:
        return parse_messages(cell) if are_messages(cell) and (may_be_serialized or not isinstance(cell, str)) else None
    turns = parse_messages(cell)
    if turns is None and cell and str(cell).strip():
        raise ValueError(
            f"{columns.completion}: expected messages with role and content; got {format_value(str(cell))}"
        )
    return turns


def _history_turns(record: Record, columns: Columns) -> list[ChatMessage]:
    """Return the earlier turns, which Alpaca's format has as pairs of a prompt and an answer."""
    cell = parse_list_cell(record.get(columns.history or ""), LIST_START) or []
    if (messages := parse_messages(cell)) is not None:
        return messages
    if not isinstance(cell, list) or not all(isinstance(pair, list | tuple) and len(pair) == 2 for pair in cell):
        raise ValueError(
            f"{columns.history}: expected pairs [prompt, answer], or messages; got {format_value(str(cell))}"
        )
    roles = "user", "assistant"
    return [
        {"role": role, "content": _cell_to_text(text)} for pair in cell for role, text in zip(roles, pair, strict=True)
    ]


def _cell_to_text(cell: Any) -> str:
    """Return a prompt or completion as text; a list or dict that holds more than text parts becomes JSON."""

    def is_part(item: Any) -> bool:
        if not isinstance(item, dict):
            return isinstance(item, str)
        return (
            isinstance(item.get("text"), str) and item.keys() <= {"type", "text"} and item.get("type") in (None, "text")
        )

    if not isinstance(cell, list | dict) or all(map(is_part, cell if isinstance(cell, list) else [cell])):
        return content_to_text(cell)
    return content_to_text(json.dumps(cell, ensure_ascii=False, default=str))
