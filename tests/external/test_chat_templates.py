"""The learnt tokens under chat templates with the habits of Gemma, Mistral, GLM and Command, and large inputs."""

from __future__ import annotations

import json
import re

import pytest

from psgdsim.data import chat, report
from psgdsim.data.language import chat_reading, chat_tokens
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
            each(refusing("m.role == 'tool' and m.tool_call_id|length != 9") + HEAD + TEXT + "<end>"),
            WITH_TOOL[:4],
            ["call f <end>", "one <end>"],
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
        "strict ids",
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


def test_text_dropped_by_template_or_tokenizer_gets_warnings(tmp_path):
    template = each("{% if m.role != 'system' %}" + HEAD + TEXT + "<end>{% endif %}")
    rows = [[said("system", "rules"), TALK[0], said("assistant", "one three", reasoning="why")], TALK]
    assert report.dataset_warnings(load(tmp_path, template, rows)) == [
        "data: the tokenizer lacks some of the text: 1 of 2 answers (50%) have <unk>",
        "data: keys of messages that are not used: reasoning",
        "data: the chat template leaves out the text of 1 system messages; template: false uses none",
    ]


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
