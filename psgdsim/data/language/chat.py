"""Conversations and prompt-completion pairs: samples of which only the answers are learnt."""

from __future__ import annotations

from dataclasses import replace
from typing import Annotated, Final

from pydantic import Field

from psgdsim.base.errors import DatasetError
from psgdsim.base.lazy import np
from psgdsim.base.parts.settings import ColumnName, DataPath
from psgdsim.data.base import DataDemand, Dataset, DatasetPart, register_dataset
from psgdsim.data.hold_out import HoldOut, HoldOutUnit
from psgdsim.data.language.chat_reading import Request, TokenizedChats, read_chats
from psgdsim.data.language.chat_rows import Columns
from psgdsim.data.language.tokenizer_files import AUTO_TOKENIZER, named_tokenizer
from psgdsim.data.memory import within_memory
from psgdsim.data.splits import fixed_permutation
from psgdsim.data.streams import some_rows

MAX_LOADED_NBYTES: Final = 2**28
"""Padded inputs above this size are streamed; the targets take as much again, and jax copies both [byte]."""


@register_dataset("chat", gives_way=True)
def chat(
    path: DataPath,
    tokenizer: DataPath | None = AUTO_TOKENIZER,
    length: Annotated[int, Field(ge=2, le=65536)] = 512,
    test_share: Annotated[float, Field(ge=0, lt=1)] = 0.1,
    *,
    messages: str | None = None,
    prompt: str | tuple[str, ...] | None = None,
    completion: str | None = None,
    group: str | None = None,
    leave_out: tuple[ColumnName, ...] = (),
    test_path: DataPath | None = None,
    template: bool = True,
    text_to_text: bool | None = None,
    quoting: bool | None = None,
    stream: bool | None = None,
    hold_out: HoldOutUnit | None = None,
) -> DatasetPart:
    """Read conversations, or prompts with completions, from any file or folder that `table` reads.

    The targets are the tokens of the assistant's turns, including the chat template's end-of-turn text; all other
    targets, and the padding, are -1. Losses and accuracies are means over these tokens. Messages have `role` and
    `content`, or ShareGPT's `from` and `value`; a message with `train: false`, `loss: false` or `weight: 0` is not
    learnt, nor is a message in a `prompt` column. Columns named `system`, `history` and `tools` are used, too. The
    answers in `history` are learnt, and a tool's output is not. Samples without an answer within `length` are dropped.

    Args:
        path: the file, or a folder of them; those named `test`, or else `validation`, are for testing.
        tokenizer: a model's name on the Hugging Face hub, its folder, or its `tokenizer.json`; null for bytes.
            `auto` is the tokenizer of a pretrained model, and otherwise bytes.
        length: the most tokens per sample; the end of a longer one is cut off.
        test_share: share of the rows that is for testing, unless the data has a test split.
        messages: the column with the conversations; null to guess.
        prompt: the column with the prompts, or several that are joined by an empty line; null to guess.
        completion: the column with the answers to the prompts; null to guess.
        group: a column with each row's group, such as its client; partitions use it.
        leave_out: columns and keys of messages to ignore, such as a rating; `weight: 0` still counts.
        test_path: the file or folder to test with; null for a split in `path`, or else `test_share`.
        template: whether to apply the tokenizer's chat template, if it has one.
        text_to_text: whether the samples are for an encoder-decoder model, such as T5; null if the `config.json`
            beside the tokenizer says so. Prompt and answer then have up to `length` tokens each.
        quoting: as in `table`.
        stream: whether to read samples only when a step needs them; null if the inputs would take more than 256 MiB.
        hold_out: as in `table`.
    """
    tokenizer = named_tokenizer(tokenizer)
    if messages is not None and (prompt or completion):
        raise ValueError("messages: expected either this column, or prompt and completion; got both")
    prompts = (prompt,) if isinstance(prompt, str) else prompt or ()
    columns = Columns(
        prompts, messages or completion, group, quoting, has_messages=messages is not None, leave_out=leave_out
    )
    request = Request(path, test_path, columns, tokenizer, length, template, text_to_text)

    @within_memory(f"data chat: {path}")
    def load(_seed: int, *, demand: DataDemand | None = None) -> Dataset:
        split = HoldOut(test_share, hold_out, demand)
        try:
            chats = read_chats(request, looks_beside=split.looks_beside(path, test_path))
        except ValueError as error:
            raise DatasetError(f"data chat: {error}") from None
        train, test = _split_train_test(chats, path, split, has_groups=group is not None)
        data = _build_dataset(chats, train, test, stream=stream)
        num = int(chats.store.num_learnt[train].sum())
        source = chats.source
        source.target = (
            f"{num:,} tokens of answers to train on, each one of {chats.num_tokens:,} ({tokenizer or 'bytes'})"
        )
        data = replace(data, tokenizer=tokenizer, ignores_template=not template, answer_length=num / len(train))
        if group is None:
            source.groups = []
            return data
        source.target += f"; groups by {group}"
        return _with_group_ids(data, chats, train, test)

    return DatasetPart(load)


def _split_train_test(
    chats: TokenizedChats, path: str, hold_out: HoldOut, *, has_groups: bool
) -> tuple[np.ndarray, np.ndarray]:
    """Return the training samples and the test samples; the samples of a row stay together."""
    rows, test_files = chats.store.rows, chats.source.files.get("test")
    if test_files:
        train, test = np.split(np.arange(len(rows)), [np.count_nonzero(rows < chats.num_train)])
    else:
        groups = np.zeros(chats.num_train, int)
        groups[rows] = chats.store.groups
        splits = hold_out.split(fixed_permutation(chats.num_train), groups if has_groups else None, chats.source)
        train, test = (_samples_of(split, rows, chats.num_train) for split in splits)
    if not len(train) or (test_files and not len(test)):
        dropped = "".join(f"; {num:,} have {reason}" for reason, num in chats.source.dropped.items())
        name = test_files[0] if test_files and len(train) else path
        raise DatasetError(f"data chat: {name}: expected samples with an answer{dropped}")
    return train, test


def _build_dataset(chats: TokenizedChats, train: np.ndarray, test: np.ndarray, *, stream: bool | None) -> Dataset:
    store = chats.store
    if stream is None and len(train) * store.inputs(train[:1]).nbytes > MAX_LOADED_NBYTES:
        stream = True
    train_arrays, test_arrays = (
        [some_rows(read, ids, stream=stream) for read in (store.inputs, store.targets)] for ids in (train, test)
    )
    arrays = train_arrays[0], train_arrays[1], test_arrays[0], test_arrays[1]
    return Dataset(*arrays, chats.num_tokens, source=chats.source, has_masks=True, stop_tokens=tuple(chats.stops))


def _samples_of(chosen: np.ndarray, rows: np.ndarray, num_rows: int) -> np.ndarray:
    """Return the samples of the chosen rows in their order, given the row of each sample."""
    places = np.full(num_rows, -1)
    places[chosen] = np.arange(len(chosen))
    samples = np.flatnonzero(places[rows] >= 0)
    return samples[np.argsort(places[rows[samples]], kind="stable")]


def _with_group_ids(data: Dataset, chats: TokenizedChats, train: np.ndarray, test: np.ndarray) -> Dataset:
    """Add groups to the data, numbered in order of first appearance."""
    groups = chats.store.groups[np.concatenate([train, test])]
    in_order = np.argsort(np.unique(groups, return_index=True)[1])
    chats.source.groups = [chats.source.groups[group] for group in in_order]
    numbers = np.argsort(in_order)[groups]
    return replace(data, train_groups=numbers[: len(train)], test_groups=numbers[len(train) :])
