"""The learnt tokens under chat templates with the habits of Gemma, Mistral, GLM and Command, and large inputs."""

from __future__ import annotations

import json
import re

import pytest

from psgdsim.data import chat, report
from psgdsim.data.language import chat_reading, chat_tokens
from psgdsim.data.language.messages import Conversation
from psgdsim.data.language.template_limits import TemplateLimits
from psgdsim.data.language.tokens import Vocabulary
from psgdsim.data.source import DataProvenance
from psgdsim.errors import PsgdsimError

tokenizers = pytest.importorskip("tokenizers")
transformers = pytest.importorskip("transformers")

SPECIAL = ["<unk>", "<eos>", "<end>", "<system>", "<user>", "<assistant>", "<tool>"]
WORDS = [*SPECIAL, "call", "rules", "ask", "one", "two", "f", "out"]


def said(role, content, **keys):
    return {"role": role, "content": content, **keys}


TALK = [said("user", "ask"), said("assistant", "one"), said("user", "ask"), said("assistant", "two")]
CALL = said("assistant", "", tool_calls=[{"function": {"name": "f", "arguments": {}}}])
WITH_TOOL = [TALK[0], CALL, said("tool", "out"), *TALK[1:3], CALL]

TEXT = "{{ m.content }}{% for c in m.tool_calls %}call {{ c.function.name }}{% endfor %}"
HEAD = "<{{ m.role }}>"
ASK = "{% if add_generation_prompt %}<assistant>{% endif %}"


def each(turn, after=ASK):
    return "{% for m in messages %}" + turn + "{% endfor %}" + after


def refusing(condition):
    return "{% if " + condition + " %}{{ raise_exception('no') }}{% endif %}"


PLAIN = each(HEAD + TEXT + "<end>")
MARKED = each(
    HEAD
    + "{% if m.role != 'user' %}{% generation %}"
    + TEXT
    + "{% endgeneration %}{% else %}"
    + TEXT
    + "{% endif %}<end>"
)
OUTPUT_IN_TURN = each(
    "{% if m.role == 'user' %}<user>{{ m.content }}<end><assistant>{% elif m.tool_calls %}" + TEXT + "<tool>"
    "{% if not loop.last %}{{ loop.nextitem.content }} {% endif %}{% elif m.role != 'tool' %}"
    + TEXT
    + "<end>{% endif %}",
    "",
)


def load(folder, template, rows, **keys):
    backend = tokenizers.Tokenizer(tokenizers.models.WordLevel({word: i for i, word in enumerate(WORDS)}, "<unk>"))
    backend.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
    backend.add_special_tokens(SPECIAL)
    tokenizer = transformers.PreTrainedTokenizerFast(
        tokenizer_object=backend, eos_token="<eos>", chat_template=template
    )
    tokenizer.save_pretrained(folder / "tokenizer")
    (folder / "a.jsonl").write_text("".join(json.dumps({"messages": row}) + "\n" for row in rows), encoding="utf-8")
    return chat(str(folder / "a.jsonl"), str(folder / "tokenizer"), test_share=0, **keys).load(0)


@pytest.mark.parametrize(
    ("template", "messages", "learnt", "stops"),
    [
        (MARKED, TALK, ["one <end>", "two <end>"], ["<end>"]),
        (MARKED, [TALK[0], TALK[1] | {"train": False}, *TALK[2:]], ["two <end>"], ["<end>"]),
        (MARKED, WITH_TOOL, ["call f <end>", "one <end>", "call f <end>"], ["<end>"]),
        (each(HEAD + TEXT), WITH_TOOL, ["call f <tool>", "one <user>", "call f <tool>"], ["<user>", "<tool>"]),
        (each("{{ m.content }} ", ""), TALK, ["one", "two <eos>"], ["<eos>"]),
        (each(HEAD + TEXT + "<eos>", "<assistant>"), TALK, ["one <eos>", "two <eos>"], ["<eos>"]),
        (OUTPUT_IN_TURN, WITH_TOOL, ["call f <tool>", "one <end>", "call f <tool>"], ["<end>", "<tool>"]),
        (
            each(refusing("m.role == 'system'") + HEAD + TEXT + "<end>"),
            [said("system", "rules"), *TALK[:2]],
            ["one <end>"],
            ["<end>"],
        ),
        (
            each(refusing("m.role == 'tool'") + HEAD + TEXT + "<end>"),
            WITH_TOOL[:4],
            ["call f <end>", "one <end>"],
            ["<end>"],
        ),
        (
            each(refusing("m.role == 'tool' and m.tool_call_id|length != 9") + HEAD + TEXT + "<end>"),
            WITH_TOOL[:4],
            ["call f <end>", "one <end>"],
            ["<end>"],
        ),
        (
            each(refusing("m.tool_calls and m.tool_calls[0].function.arguments != '{}'") + HEAD + TEXT + "<end>"),
            WITH_TOOL[:4],
            ["call f <end>", "one <end>"],
            ["<end>"],
        ),
        (
            each(refusing("m.role == 'system' and not loop.first") + HEAD + TEXT + "<end>"),
            [*TALK[:2], said("system", "rules"), *TALK[2:]],
            ["one <end>", "two <end>"],
            ["<end>"],
        ),
    ],
    ids=[
        "end after the mark",
        "turn off",
        "marked output",
        "open turns",
        "no end",
        "always a prompt",
        "output in the turn",
        "no system",
        "no tool",
        "strict ids",
        "arguments as text",
        "system only first",
    ],
)
def test_an_answer_is_learnt_with_its_end_and_nothing_else(template, messages, learnt, stops, tmp_path):
    data = load(tmp_path, template, [messages])
    targets = " ".join(WORDS[token] if token >= 0 else "|" for token in data.train_targets[0])
    assert (
        [part.strip() for part in targets.split("|") if part.strip()]
        == learnt
        == re.findall("«(.*?)»", data.source.example)
    )
    assert [WORDS[token] for token in data.stop_tokens] == stops
    assert report.dataset_warnings(data) == []


def words(row):
    return " ".join(WORDS[token] for token in row if token >= 0)


def test_a_system_message_that_the_template_would_drop_goes_to_the_user(tmp_path):
    template = each("{% if m.role != 'system' %}" + HEAD + TEXT + "<end>{% endif %}")
    data = load(tmp_path, template, [[said("system", "rules"), *TALK[:2]]])
    assert words(data.train_inputs[0]) == "<user> rules ask <end> <assistant> one"
    assert data.source.refusals == data.source.warnings == []


def test_a_template_that_needs_tools_keeps_the_system_message():
    def render(tools, messages):
        if not tools:
            raise ValueError
        return " ".join(message["content"] for message in messages)

    conversation = Conversation([said("system", "rules"), *TALK[:2]], [2])
    assert TemplateLimits(render, writes_calls=True).fit(conversation, DataProvenance()) == conversation


@pytest.mark.parametrize(
    ("turn", "messages", "omitted"),
    [
        ("{{ m.content if loop.revindex < 3 or m.role != 'user' }}", [said("user", "rules"), *TALK[1:]], "the user"),
        ("{{ m.content if not m.tool_calls }}", WITH_TOOL[:4], "a tool call"),
    ],
)
def test_other_dropped_text_is_refused(turn, messages, omitted, tmp_path):
    [refusal] = load(tmp_path, each(HEAD + turn + "<end>"), [TALK[:2], messages]).source.refusals
    assert re.search(f"row 2: the chat template leaves out {omitted}.*`data.template: false`", refusal)


def test_the_templates_own_error_is_quoted(tmp_path):
    template = each(refusing("m.content == 'out'") + HEAD + TEXT + "<end>")
    with pytest.raises(PsgdsimError, match=r'row 1: the chat template refuses it with "no": .*data\.template: false'):
        load(tmp_path, template, [WITH_TOOL])


def test_a_template_gets_a_fixed_date(tmp_path):
    today = "{{ 'one' if strftime_now is defined and strftime_now('%d %b %Y, %-m') == '26 Jul 2024, 7' else 'two' }}"
    data = load(tmp_path, today + PLAIN, [TALK[:2]])
    assert words(data.train_inputs[0]) == "one <user> ask <end> <assistant> one"
    assert data.source.warnings == []


def test_a_few_unknown_tokens_are_noted_and_many_refused(tmp_path):
    few, many = (load(tmp_path, PLAIN, [[TALK[0], said("assistant", f"{text}three")]]) for text in ("one " * 8, ""))
    assert "1 of 10 tokens of the answers are unknown to the tokenizer" in few.source.guesses
    assert few.source.refusals == few.source.warnings == []
    assert many.source.refusals[0].startswith("1 of 2 tokens of the answers are unknown to the tokenizer: expected")
    source = DataProvenance()
    Vocabulary(str(tmp_path / "tokenizer"), source).encode_rows(["one three", "four"], 8)
    assert source.refusals[0].startswith("2 of 3 tokens of the texts are unknown")


def test_unused_keys_are_named(tmp_path):
    data = load(tmp_path, PLAIN, [[TALK[0], TALK[1] | {"sent": "at noon"}]])
    assert report.dataset_warnings(data) == ["data: keys of messages that are not used: sent"]


def test_huge_rows_are_cut_before_they_are_tokenized(tmp_path, monkeypatch):
    sizes, encodings = [], chat_tokens.ChatEncoder._encode_texts
    monkeypatch.setattr(
        chat_tokens.ChatEncoder,
        "_encode_texts",
        lambda self, texts: sizes.extend(map(len, texts)) or encodings(self, texts),
    )
    data = load(tmp_path, PLAIN, [[TALK[0], said("assistant", "one " * 10**6)], TALK * 2500], length=16)
    assert max(sizes) < 2000
    assert data.train_inputs.shape == (2, 15)
    assert (report.dataset_warnings(data), data.stop_tokens) == (["data: 2 of 2 samples are cut to length: 16"], (2,))
    with pytest.raises(PsgdsimError, match="row 1: expected at most 2,000 messages; got 10,000"):
        load(tmp_path, PLAIN, [TALK * 2500], length=65536)


def test_the_cache_follows_the_template(tmp_path, monkeypatch):
    monkeypatch.setenv("PSGDSIM_CACHE_DIR", str(tmp_path / "cache"))
    monkeypatch.setattr(chat_reading, "MIN_CACHED_NBYTES", 0)
    first, other = (load(tmp_path, template, [TALK]) for template in (PLAIN, PLAIN.replace("<end>", "<eos>")))
    monkeypatch.setattr(chat_reading, "ChatEncoder", None)
    again = load(tmp_path, PLAIN, [TALK])
    assert (again.source, again.stop_tokens, other.stop_tokens) == (first.source, (2,), (1,))
    assert again.train_targets.tolist() == first.train_targets.tolist()
