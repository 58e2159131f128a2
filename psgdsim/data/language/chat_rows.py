"""The rows of a table as conversations: which columns hold them, and what their cells mean."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator
from dataclasses import replace
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import listed, shown
from psgdsim.base.tables.cells import Options, as_texts
from psgdsim.base.tables.formats import format_of
from psgdsim.base.tables.reading import check_column, read_pieces
from psgdsim.data.language.messages import (
    ANY_LIST,
    Conversation,
    Message,
    are_messages,
    is_learnt,
    messages_in,
    parsed,
    text_of,
    without_nulls,
)
from psgdsim.data.reading.table_files import TableFile
from psgdsim.data.source import Source

_MESSAGES: Final = ("messages", "conversations", "conversation")
_PROMPTS: Final = ("instruction", "prompt", "question", "query", "input", "inputs", "source", "article", "document")
_CONTEXTS: Final = ("input", "context")
_COMPLETIONS: Final = ("completion", "response", "output", "answer", "target", "targets", "summary", "highlights")
_RATINGS: Final = ("chosen", "label")
_SYSTEMS: Final = ("system", "system_prompt")
_IDS: Final = re.compile(r"(.*[ _.])?(id|idx|index|uuid)|unnamed: 0", re.IGNORECASE)

Record = dict[str, Any]


class Columns(NamedTuple):
    """The columns to read, and how; a conversation is in `completion` alone if there is no `prompt`."""

    prompt: tuple[str, ...]
    completion: str | None
    group: str | None
    quoting: bool | None
    has_messages: bool
    system: str | None = None
    history: str | None = None

    @property
    def inputs(self) -> list[str]:
        """The columns that the model sees."""
        return [*filter(None, (self.system, self.history, *self.prompt, self.completion))]


def chosen(file: TableFile, given: Columns, source: Source) -> Columns:
    """Complete the requested columns by looking for the usual column names.

    Raises:
        ValueError: the file has neither messages, nor prompts and completions.
    """
    options = Options(header=True, parts=file.parts, quoting=given.quoting, keeps_values=True)
    cells = next(read_pieces(file.path, lambda name: name.lower() == "history", options)).columns
    free = {name.lower(): name for name in cells if name not in (*given.prompt, given.completion, given.group)}

    def first(usual: Collection[str]) -> tuple[str, ...]:
        return next(((free.pop(name),) for name in usual if name in free), ())

    prompt, completion = given.prompt, given.completion
    if not prompt and not completion and (found := first(_MESSAGES)):
        completion = found[0]
        source.guess(f"messages: {completion}")
    elif not given.has_messages:
        if not prompt and (prompt := first(_PROMPTS) + first(_CONTEXTS) or first(["text"])):
            source.guess(f"prompt: [{', '.join(prompt)}]")
        if not completion and (completion := "".join(first(_COMPLETIONS))):
            source.guess(f"completion: {completion}")
        if not prompt or not completion:
            raise ValueError(
                f"{file}: expected a column of messages, or of prompts and of completions; got "
                f"{listed([*cells])}: set messages, or prompt and completion"
            )
    has_history = "history" in free and all(
        not each or isinstance(parsed(each, ANY_LIST), list) for each in cells[free["history"]]
    )
    history = "".join(first(["history"])) if has_history else ""
    system = "".join(first(_SYSTEMS))
    _warn_of_others(free, source)
    return given._replace(prompt=prompt, completion=completion, system=system or None, history=history or None)


def _warn_of_others(free: dict[str, str], source: Source) -> None:
    if ratings := [name for name in _RATINGS if name in free]:
        source.warn(
            "unused-columns",
            f"every answer is learnt, whatever the column {ratings[0]} says; for pairs of preferences, set prompt, and "
            "completion: chosen",
        )
    others = [name for key, name in free.items() if name != "tools" and key not in ratings and not _IDS.fullmatch(key)]
    if others:
        source.warn("unused-columns", f"columns that are not used: {listed(others)}; prompt may name several")


def conversations(file: TableFile, columns: Columns, source: Source) -> Iterator[tuple[int, Conversation, str]]:
    """Yield the number, the conversation and the group of each row that has a prompt and an answer.

    Raises:
        ValueError: a row is no conversation.
    """
    has_lists = format_of(file.path) in ("json", "arrow")
    for number, record in enumerate(_records(file, columns, source), start=1):
        try:
            conversation = _conversation(record, columns, has_lists=has_lists)
        except ValueError as error:
            raise ValueError(f"{file}: row {number}: {error}") from None
        if isinstance(cell := record[str(columns.completion)], list) and cell[1:] and isinstance(cell[0], str):
            source.guess("an answer that is a list of texts is learnt as their lines, not as JSON")
        if not conversation.answers:
            source.drop("no answer", 1)
        elif _lacks_prompt(conversation, columns):
            source.drop("no prompt", 1)
        else:
            yield number, conversation, str(record.get(columns.group or "")).strip()


def _lacks_prompt(conversation: Conversation, columns: Columns) -> bool:
    roles = [each["role"] for each in conversation.messages[-2:]]
    return roles == ["assistant"] if conversation.is_pair else bool(columns.history) and roles == ["assistant"] * 2


def _records(file: TableFile, columns: Columns, source: Source) -> Iterator[Record]:
    options = Options(header=True, parts=file.parts, guess=source.guess, drop=source.drop, keeps_values=True)
    options = replace(options, quoting=columns.quoting, text=columns.completion, keeps_blanks=True)
    # Of several columns of a prompt, only the first must be there: Alpaca's `input` may be absent from a whole file.
    needed = [*filter(None, (*columns.prompt[:1], columns.completion, columns.group))]
    wanted = {*needed, *columns.inputs, "tools"}
    for piece in read_pieces(file.path, wanted.__contains__, options):
        is_first_file = str(file) == source.files["train"][0]
        for name in [*needed, *columns.prompt] if is_first_file else needed:
            check_column(file.path, piece, name)
        cells = {name: as_texts(each) for name, each in piece.columns.items() if name in wanted}
        yield from (dict(zip(cells, values, strict=True)) for values in zip(*cells.values(), strict=True))


def _conversation(record: Record, columns: Columns, *, has_lists: bool) -> Conversation:
    prompts = [record.get(name) for name in columns.prompt]
    before = [message for cell in prompts if are_messages(cell) for message in messages_in(cell) or []]
    turns = _turns(record, columns, may_be_written=bool(before) or not has_lists)
    history = _history(record, columns)
    is_pair = turns is None and not before and not history
    texts = [text for cell in prompts if not are_messages(cell) and (text := _written(cell)).strip()]
    before += [{"role": "user", "content": "\n\n".join(texts)}] if texts else []
    if turns is None:
        turns = [{"role": "assistant", "content": _written(record[str(columns.completion)])}]
    if turns[: len(before)] == before:  # some data sets repeat the prompt in the completion
        turns = turns[len(before) :]
    system = text_of(record.get(columns.system or ""))
    has_system = not system.strip() or any(each["role"] == "system" for each in before + turns)
    top: list[Message] = [] if has_system else [{"role": "system", "content": system}]
    messages = top + history + before + turns
    given = range(len(top + history), len(messages) - len(turns))
    answers = [place for place, message in enumerate(messages) if place not in given and is_learnt(message)]
    tools = without_nulls(parsed(record.get("tools"), ANY_LIST))
    has_tools = tools.strip() if isinstance(tools, str) else tools
    return Conversation(messages, answers, tools if has_tools else None, is_pair)


def _turns(record: Record, columns: Columns, *, may_be_written: bool) -> list[Message] | None:
    """Return the messages in the column of the answers; None if it has a text, which may well be JSON."""
    cell = record[str(columns.completion)]
    if columns.prompt:
        return messages_in(cell) if are_messages(cell) and (may_be_written or not isinstance(cell, str)) else None
    turns = messages_in(cell)
    if turns is None and cell and str(cell).strip():
        raise ValueError(f"{columns.completion}: expected messages with role and content; got {shown(str(cell))}")
    return turns


def _history(record: Record, columns: Columns) -> list[Message]:
    """Return the earlier turns, which Alpaca's format has as pairs of a prompt and an answer."""
    cell = parsed(record.get(columns.history or ""), ANY_LIST) or []
    if (messages := messages_in(cell)) is not None:
        return messages
    if not isinstance(cell, list) or not all(isinstance(pair, list | tuple) and len(pair) == 2 for pair in cell):
        raise ValueError(f"{columns.history}: expected pairs [prompt, answer], or messages; got {shown(str(cell))}")
    roles = "user", "assistant"
    return [{"role": role, "content": _written(text)} for pair in cell for role, text in zip(roles, pair, strict=True)]


def _written(cell: Any) -> str:
    """Return a prompt or completion as text; a list or dict that holds more than text parts becomes JSON."""

    def is_part(each: Any) -> bool:
        if not isinstance(each, dict):
            return isinstance(each, str)
        return (
            isinstance(each.get("text"), str) and each.keys() <= {"type", "text"} and each.get("type") in (None, "text")
        )

    if not isinstance(cell, list | dict) or all(map(is_part, cell if isinstance(cell, list) else [cell])):
        return text_of(cell)
    return text_of(json.dumps(cell, ensure_ascii=False, default=str))
