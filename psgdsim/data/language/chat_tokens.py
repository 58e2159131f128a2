"""The tokens of a conversation, and which of them belong to its answers."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

from psgdsim.base.lazy import np
from psgdsim.data.language.messages import Conversation, Message, with_calls_as_text
from psgdsim.data.language.tokens import PADDING, Vocabulary
from psgdsim.data.source import Source

_MARK: Final = "\ue000"
"""Stands in for an answer, to show where a template puts it; a character for private use."""

_GENERATION: Final = re.compile(r"\{%-?\s*generation\s*-?%\}")
_SETTINGS: Final = ("tokenizer_config.json", "config.json", "chat_template.jinja")


class Sample(NamedTuple):
    """The inputs and targets of a sample without padding, and whether `length` has cut it."""

    inputs: np.ndarray
    targets: np.ndarray
    is_cut: bool


class Encoder:
    """Turns conversations into samples; the arguments are those of `chat`.

    Attributes:
        size: one more than the largest token.

    Raises:
        ValueError: the tokenizer cannot be read, or does not fit the arguments.
    """

    def __init__(
        self, name: str | None, length: int, source: Source, *, template: bool, text_to_text: bool | None
    ) -> None:
        self._vocabulary, self._length, self._source = Vocabulary(name, source), length, source
        self._tokenizer: Any
        self._tokenizer, is_encoder_decoder = (None, False) if name is None else _load(name, self._vocabulary)
        self.size = max(self._vocabulary.size, 0 if name is None else len(self._tokenizer))
        self._is_text_to_text = is_encoder_decoder if text_to_text is None else text_to_text
        self._template = ""
        if self._is_text_to_text and text_to_text is None:
            self._say(f"{name} has an encoder, which gets the prompt (text_to_text: true)")
        if template and not self._is_text_to_text and getattr(self._tokenizer, "chat_template", None):
            self._template = str(self._tokenizer.chat_template)  # only searched; there may be several by name
            self._say("the tokenizer's chat template applies (template: true)")
        if "strftime_now" in self._template:
            source.warnings.append("the chat template may write today's date, so that the samples change every day")

    def samples(self, conversation: Conversation) -> Iterator[Sample]:
        """Yield one sample, or for text to text one per answer."""
        if "tool_calls" not in self._template and any("tool_calls" in each for each in conversation.messages):
            self._say("tool calls are written as JSON, because no chat template has a form for them")
            conversation = conversation._replace(messages=[*map(with_calls_as_text, conversation.messages)])
        if conversation.tools and "tools" not in self._template:
            self._say("the column tools is left out, because no chat template has a place for it")
        if self._is_text_to_text:
            yield from (self._text_to_text(conversation, place) for place in conversation.answers)
            return
        tokens, is_answer = map(
            np.array, self._templated(conversation) if self._template else self._plain(conversation)
        )
        needed = 1 + np.flatnonzero(is_answer).max(initial=0)
        end = min(needed, self._length)
        yield Sample(tokens[: end - 1], np.where(is_answer, tokens, PADDING)[1:end], bool(needed > end))

    def _say(self, guess: str) -> None:
        if guess not in self._source.guesses:
            self._source.guesses.append(guess)

    def _tokens(self, text: str) -> list[int]:
        if self._tokenizer is None:
            return list(text.encode())
        return list(self._tokenizer.encode(text, add_special_tokens=False, verbose=False))

    # --- without a template -----------------------------------------------------------------------------------

    def _plain(self, conversation: Conversation) -> tuple[list[int], list[bool]]:
        tokenizer = self._tokenizer
        end = getattr(tokenizer, "eos_token_id", None)
        end = self._vocabulary.end_of_text(None) if end is None else end
        first = [] if tokenizer is None else tokenizer.encode("a")[:1]
        tokens = first if first and first[0] in tokenizer.all_special_ids and first != self._tokens("a")[:1] else []
        is_answer = [False] * len(tokens)
        for text, place in self._pieces(conversation):
            has_end = place is not None and conversation.messages[place]["role"] == "assistant"
            tokens += self._tokens(text) + [end] * has_end
            is_answer += [place in conversation.answers] * (len(tokens) - len(is_answer))
        return tokens, is_answer

    def _pieces(self, conversation: Conversation) -> Iterator[tuple[str, int | None]]:
        """Yield the texts that are tokenized apart, each with its place if it is the assistant's."""
        if conversation.is_pair:
            self._say("without a chat template, a sample is the prompt, a line break, the answer and the end of text")
            prompt, answer = _prompt(conversation, conversation.answers[0]), conversation.messages[-1]["content"]
            is_apart = not prompt or prompt[-1].isspace() or answer[0].isspace()
            yield from ((prompt if is_apart else f"{prompt}\n", None), (answer, conversation.answers[0]))
            return
        self._say("without a chat template, a message is a line `role: content`, and the end of text follows an answer")
        for place, message in enumerate(conversation.messages):
            if message["role"] == "assistant":
                yield from (("assistant:", None), (f" {message['content']}", place))
            else:
                yield f"{message['role']}: {message['content']}\n", None

    def _text_to_text(self, conversation: Conversation, place: int) -> Sample:
        texts = {"text": _prompt(conversation, place), "text_target": conversation.messages[place]["content"]}

        def encoded(key: str, length: int) -> list[int]:
            if self._tokenizer is None:
                return [*self._tokens(texts[key])[: length - 1], 0]
            return list(self._tokenizer(**{key: texts[key]}, truncation=True, max_length=length)["input_ids"])

        prompt, answer = (encoded(key, self._length) for key in texts)
        inputs = np.full((max(len(prompt), len(answer)), 2), PADDING)
        inputs[: len(prompt), 0], inputs[: len(answer), 1] = prompt, answer
        is_cut = len(inputs) == self._length and any(
            len(encoded(key, self._length + 1)) > self._length for key in texts
        )
        return Sample(inputs, np.array(answer), is_cut)

    # --- with a template --------------------------------------------------------------------------------------

    def _templated(self, conversation: Conversation) -> tuple[list[int], list[bool]]:
        has_all = len(conversation.answers) == sum(each["role"] == "assistant" for each in conversation.messages)
        if has_all and _GENERATION.search(self._template):
            found = self._apply(
                conversation, conversation.messages, tokenize=True, return_dict=True, return_assistant_tokens_mask=True
            )
            return found["input_ids"], found["assistant_masks"]
        text = self._apply(conversation, conversation.messages)
        spans = [self._span(conversation, place, text) for place in conversation.answers]
        found = self._tokenizer(text, add_special_tokens=False, return_offsets_mapping=True, verbose=False)
        is_answer = [
            any(a < end and (end <= b or start < a) for a, b in spans) for start, end in found["offset_mapping"]
        ]
        return found["input_ids"], is_answer

    def _span(self, conversation: Conversation, place: int, text: str) -> tuple[int, int]:
        """Return where an answer begins in the text of a conversation, and where its turn ends."""
        before, start = conversation.messages[:place], None
        if before:
            prompt = self._apply(conversation, before, add_generation_prompt=True)
            if text.startswith(prompt) and not self._apply(conversation, before).startswith(prompt):
                start, turn = len(prompt), self._apply(conversation, conversation.messages[: place + 1])
                if text.startswith(turn) and len(turn) >= start:
                    return start, len(turn)
        # Some templates write a turn differently when others follow it, and some have no generation prompt.
        marked = [*before, {"role": "assistant", "content": _MARK}]
        head, mark, tail = self._apply(conversation, marked + conversation.messages[place + 1 :]).rpartition(_MARK)
        if not mark:
            raise ValueError("the chat template leaves out an answer; template: false uses none")
        end = len(text) - _num_alike(text[::-1], tail[::-1])
        closing = self._apply(conversation, marked).rpartition(_MARK)[2]
        # Some templates end the last turn with another special token than the earlier ones.
        special = [len(token) for token in self._tokenizer.get_added_vocab() if closing and text.startswith(token, end)]
        start = _num_alike(text, head) if start is None else start
        return start, end + max([_num_alike(text[end:], closing), *special])

    def _apply(self, conversation: Conversation, messages: list[Message], **options: bool) -> Any:
        try:
            return self._tokenizer.apply_chat_template(
                messages, tools=conversation.tools, **{"tokenize": False, **options}
            )
        except Exception as error:  # a template can raise anything
            reason = " ".join(str(error).split())
            raise ValueError(
                f"the chat template refuses it: {reason}; remove the row, or set template: false"
            ) from None


def _num_alike(first: str, second: str) -> int:
    """Return the length of the common beginning of two texts."""
    pairs = enumerate(zip(first, second, strict=False))
    return next((i for i, (a, b) in pairs if a != b), min(len(first), len(second)))


def _prompt(conversation: Conversation, place: int) -> str:
    """Return the messages before an answer as one text; with roles if the assistant has spoken."""
    before = conversation.messages[:place]
    if any(each["role"] == "assistant" for each in before):
        return "\n".join(f"{each['role']}: {each['content']}" for each in before)
    return "\n\n".join(each["content"] for each in before)


def _load(name: str, vocabulary: Vocabulary) -> tuple[Any, bool]:
    """Return a tokenizer of `transformers`, and whether the configuration beside it is that of an encoder-decoder."""
    try:
        import transformers
    except ImportError:
        raise ValueError('tokenizer: chat templates need transformers: pip install -e ".[hugging-face]"') from None
    path = Path(name)
    folder = path.parent if path.is_file() and path.name == "tokenizer.json" else path
    is_bare = path.exists() and not any((folder / each).is_file() for each in _SETTINGS)
    if is_bare:
        return transformers.PreTrainedTokenizerFast(tokenizer_object=vocabulary.tokenizer), False
    place = str(folder) if path.exists() else name
    try:
        tokenizer = transformers.AutoTokenizer.from_pretrained(place, trust_remote_code=False)
        file = transformers.utils.cached_file(place, "config.json", _raise_exceptions_for_missing_entries=False)
        config = json.loads(Path(file).read_bytes()) if file else {}
    except Exception as error:  # the libraries have no common class for that
        raise ValueError(f"tokenizer: {name}: transformers cannot read it: {' '.join(str(error).split())}") from None
    if getattr(tokenizer.backend_tokenizer.model, "dropout", None):
        tokenizer.backend_tokenizer.model.dropout = None
    return tokenizer, bool(config.get("is_encoder_decoder"))
