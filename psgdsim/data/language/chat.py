"""Conversations, and prompts with their completions: samples of which only the answers are learnt."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Annotated, Any, Final, NamedTuple

from pydantic import Field

from psgdsim.base.errors import DatasetError, listed, shown
from psgdsim.base.lazy import np
from psgdsim.base.settings import DataPath
from psgdsim.base.tables.cells import Options, as_texts
from psgdsim.base.tables.reading import check_column, read_pieces
from psgdsim.data.base import Dataset, DatasetPart, register_dataset
from psgdsim.data.language.chat_tokens import Encoder, Sample
from psgdsim.data.language.messages import Conversation, Message, messages_in, parsed, text_of, without_nulls
from psgdsim.data.language.tokens import PADDING
from psgdsim.data.memory import within_memory
from psgdsim.data.reading.table_files import TableFile, find_tables
from psgdsim.data.source import Source
from psgdsim.data.splits import fixed_permutation
from psgdsim.data.streams import some_rows

_MESSAGES: Final = ("messages", "conversations", "conversation")
_PROMPTS: Final = ("instruction", "prompt", "question", "query", "input", "inputs", "source", "article", "document")
_CONTEXTS: Final = ("input", "context")
_COMPLETIONS: Final = ("completion", "response", "output", "answer", "target", "targets", "summary", "highlights")
_RATINGS: Final = ("chosen", "label")
_SYSTEMS: Final = ("system", "system_prompt")


class _Columns(NamedTuple):
    """The columns to read, and how; a conversation is in `completion` alone if there is no `prompt`."""

    prompt: tuple[str, ...]
    completion: str | None
    group: str | None
    system: str | None = None
    quoting: bool | None = None


class _Row(NamedTuple):
    samples: list[Sample]
    group: str


@register_dataset("chat", gives_way=True)
def chat(
    path: DataPath,
    tokenizer: DataPath | None = None,
    length: Annotated[int, Field(ge=2, le=65536)] = 512,
    test_share: Annotated[float, Field(ge=0, lt=1)] = 0.1,
    *,
    messages: str | None = None,
    prompt: str | tuple[str, ...] | None = None,
    completion: str | None = None,
    group: str | None = None,
    test_path: DataPath | None = None,
    template: bool = True,
    text_to_text: bool | None = None,
    quoting: bool | None = None,
) -> DatasetPart:
    """Read conversations, or prompts with completions, from any file or folder that `table` reads.

    The targets are the tokens of the assistant's turns, each with what the chat template writes to end it; all other
    targets, and the padding, are -1. Losses and accuracies are means over these tokens. Messages have `role` and
    `content`, or ShareGPT's `from` and `value`; one with `weight: 0` is not learnt, nor is one in a `prompt` column.
    Columns named `system` and `tools` are used, too.

    Args:
        path: the file, or a folder of them; those named `test`, or else `validation`, are for testing.
        tokenizer: a model's name on the Hugging Face hub, its folder, or its `tokenizer.json`; null for bytes.
        length: the most tokens per sample; the end of a longer one is cut off.
        test_share: share of the rows that is for testing, unless the data has a test split.
        messages: the column with the conversations; null to guess.
        prompt: the column with the prompts, or several that are joined by an empty line; null to guess.
        completion: the column with the answers to the prompts; null to guess.
        group: a column with each row's group, such as its client; partitions use it.
        test_path: the file or folder to test with; null for a split in `path`, or else `test_share`.
        template: whether to apply the tokenizer's chat template, if it has one.
        text_to_text: whether the samples are for an encoder-decoder model, such as T5; null if the `config.json`
            beside the tokenizer says so. Prompt and answer then have up to `length` tokens each.
        quoting: as in `table`.
    """
    if messages is not None and (prompt or completion):
        raise ValueError("messages: expected either this column, or prompt and completion; got both")
    given = _Columns((prompt,) if isinstance(prompt, str) else prompt or (), messages or completion, group)
    given = given._replace(quoting=quoting)

    @within_memory(f"data chat: {path}")
    def load(_seed: int) -> Dataset:
        source = Source()
        try:
            splits = find_tables(path, test_path, source)
            files = splits.train, splits.test(source)
            columns = _chosen(splits.train[0], given, source, has_messages=messages is not None)
            encoder = Encoder(tokenizer, length, source, template=template, text_to_text=text_to_text)
            train, test = ([row for file in some for row in _rows(file, columns, encoder, source)] for some in files)
        except ValueError as error:
            raise DatasetError(f"data chat: {error}") from None
        _report_cuts([*train, *test], length, source)
        if not files[1]:
            rows, num = [train[i] for i in fixed_permutation(len(train))], len(train) - round(test_share * len(train))
            train, test = rows[:num], rows[num:]
        for name, rows in [(path, train), *([(files[1][0], test)] if files[1] else [])]:
            if not any(row.samples for row in rows):
                dropped = "".join(f"; {num:,} have {reason}" for reason, num in source.dropped.items())
                raise DatasetError(f"data chat: {name}: expected samples with an answer{dropped}")
        source.inputs = [*filter(None, (columns.system, *columns.prompt, columns.completion))]
        num = sum(int((each.targets != PADDING).sum()) for row in train for each in row.samples)
        source.target = f"{num:,} tokens of answers to train on, each one of {encoder.size:,} ({tokenizer or 'bytes'})"
        source.target += f"; groups by {group}" if group else ""
        data = _dataset(train, test, encoder.size, has_groups=group is not None)
        return replace(data, source=source, tokenizer=tokenizer, ignores_template=not template)

    return DatasetPart(load)


def _chosen(file: TableFile, given: _Columns, source: Source, *, has_messages: bool) -> _Columns:
    """Return the given columns, and for the others those with the usual names."""
    options = Options(header=True, parts=file.parts, quoting=given.quoting)
    names = next(read_pieces(file.path, lambda _: False, options)).columns
    free = {name.lower(): name for name in names if name not in (*given.prompt, given.completion, given.group)}

    def first(usual: Collection[str]) -> tuple[str, ...]:
        return next(((free.pop(name),) for name in usual if name in free), ())

    prompt, completion = given.prompt, given.completion
    if not prompt and not completion and (found := first(_MESSAGES)):
        completion = found[0]
        source.guesses.append(f"messages: {completion}")
    elif not has_messages:
        if not prompt and (prompt := first(_PROMPTS) + first(_CONTEXTS) or first(["text"])):
            source.guesses.append(f"prompt: [{', '.join(prompt)}]")
        if not completion and (completion := "".join(first(_COMPLETIONS))):
            source.guesses.append(f"completion: {completion}")
        if not prompt or not completion:
            raise ValueError(
                f"{file}: expected a column of messages, or of prompts and of completions; got "
                f"{listed([*names])}: set messages, or prompt and completion"
            )
    if ratings := [name for name in _RATINGS if name in free]:
        source.warnings.append(
            f"every answer is learnt, whatever the column {ratings[0]} says; for pairs of preferences, set prompt, and "
            "completion: chosen"
        )
    return given._replace(prompt=prompt, completion=completion, system="".join(first(_SYSTEMS)) or None)


def _records(file: TableFile, columns: _Columns, source: Source) -> Iterator[dict[str, Any]]:
    options = Options(header=True, parts=file.parts, guess=source.guesses.append, drop=source.drop, keeps_values=True)
    options = replace(options, quoting=columns.quoting, text=columns.completion)
    # Of several columns of a prompt, only the first must be there: Alpaca's `input` may be absent from a whole file.
    needed = [*filter(None, (*columns.prompt[:1], columns.completion, columns.group))]
    wanted = {*needed, *columns.prompt, columns.system, "tools"}
    for piece in read_pieces(file.path, wanted.__contains__, options):
        for name in needed + [*columns.prompt] * (str(file) == source.files["train"][0]):
            check_column(file.path, piece, name)
        cells = {name: as_texts(each) for name, each in piece.columns.items() if name in wanted}
        yield from (dict(zip(cells, values, strict=True)) for values in zip(*cells.values(), strict=True))


def _rows(file: TableFile, columns: _Columns, encoder: Encoder, source: Source) -> Iterator[_Row]:
    for number, record in enumerate(_records(file, columns, source), start=1):
        try:
            conversation = _conversation(record, columns)
            samples = list(encoder.samples(conversation)) if conversation.answers else []
        except ValueError as error:
            raise ValueError(f"{file}: row {number}: {error}") from None
        if conversation.is_pair and conversation.answers == [0]:
            source.drop("no prompt", 1)
            continue
        kept = [each for each in samples if (each.targets != PADDING).any()]
        source.drop("no answer", not samples)
        source.drop("no token of an answer within length", len(samples) - len(kept))
        if kept:
            yield _Row(kept, str(record.get(columns.group or "")))


def _conversation(record: dict[str, Any], columns: _Columns) -> Conversation:
    cell = record[str(columns.completion)]
    turns = messages_in(cell)
    if turns is None and cell and not columns.prompt:
        raise ValueError(f"{columns.completion}: expected messages with role and content; got {shown(str(cell))}")
    before: list[Message] = []
    texts = []
    for name in columns.prompt:
        found = messages_in(record.get(name))
        before += found or []
        texts += [text_of(record.get(name))] if found is None else []
    is_pair = turns is None and not before
    before += [{"role": "user", "content": "\n\n".join(filter(None, texts))}] if any(texts) else []
    turns = [{"role": "assistant", "content": text_of(cell)}] if turns is None else turns
    if turns[: len(before)] == before:  # some data sets repeat the prompt in the completion
        turns = turns[len(before) :]
    if (system := text_of(record.get(columns.system or ""))) and all(m["role"] != "system" for m in before + turns):
        before.insert(0, {"role": "system", "content": system})
    answers = [place for place, message in enumerate(turns, len(before)) if _is_learnt(message)]
    tools = without_nulls(parsed(record.get("tools")))
    return Conversation(before + turns, answers, None if tools in ("", "[]", []) else tools, is_pair)


def _is_learnt(message: Message) -> bool:
    is_empty = not message["content"].strip() and "tool_calls" not in message
    return message["role"] == "assistant" and message.get("weight") != 0 and not is_empty


def _report_cuts(rows: Sequence[_Row], length: int, source: Source) -> None:
    are_cut = [sample.is_cut for row in rows for sample in row.samples]
    if any(are_cut):
        source.warnings.append(f"{sum(are_cut):,} of {len(are_cut):,} samples are cut to length: {length}")


def _dataset(train: Sequence[_Row], test: Sequence[_Row], num_tokens: int, *, has_groups: bool) -> Dataset:
    """Pad the samples to the longest."""
    inputs, targets, _ = zip(*(sample for row in (*train, *test) for sample in row.samples), strict=True)
    splits = np.split(np.arange(len(inputs)), [sum(len(row.samples) for row in train)])
    first, second = ((_padded(inputs, ids), _padded(targets, ids)) for ids in splits)
    data = Dataset(*first, *second, num_tokens, has_masks=True)
    if not has_groups:
        return data
    codes: dict[str, int] = {}
    groups = np.array([codes.setdefault(row.group, len(codes)) for row in (*train, *test) for _ in row.samples])
    return replace(data, train_groups=groups[splits[0]], test_groups=groups[splits[1]])


def _padded(rows: Sequence[np.ndarray], ids: np.ndarray) -> Any:
    shape = max(map(len, rows)), *rows[0].shape[1:]

    def read(places: np.ndarray) -> np.ndarray:
        padded = np.full((len(places), *shape), PADDING, np.int32)
        for row, place in zip(padded, places, strict=True):
            row[: len(rows[place])] = rows[place]
        return padded

    return some_rows(read, ids)
