"""Data `chat` in bytes, where a sample can be read; `external/test_chat_models.py` has tokenizers and templates."""

from __future__ import annotations

import gzip
import json

import pytest

import psgdsim
from psgdsim.base.tables import json_tables
from psgdsim.cli.scenarios import check
from psgdsim.data import chat, report, text
from psgdsim.data.language.messages import parse_messages
from psgdsim.errors import PsgdsimError

HI, HELLO = {"role": "user", "content": "Hi"}, {"role": "assistant", "content": "Hello"}
WRONG = {"role": "assistant", "content": "No"}
CALL = {"role": "assistant", "content": None, "tool_calls": [{"function": {"name": "f", "arguments": '{"a": 1}'}}]}
ENTITIES = '[{"type": "PER", "text": "A"}]'
TALK = "user: Hi\nassistant: Hello", " Hello\0"


def written(file, rows):
    file.write_text("".join(json.dumps(row) + "\n" for row in rows), encoding="utf-8")
    return str(file)


def read(row):
    return bytes(row[row >= 0].tolist()).decode()


@pytest.mark.parametrize(
    ("row", "inputs", "targets"),
    [
        ({"messages": [HI, HELLO]}, *TALK),
        ({"messages": [HI, HELLO, HI]}, *TALK),
        ({"messages": json.dumps([HI, HELLO])}, *TALK),
        ({"messages": str([HI, HELLO])}, *TALK),
        ({"messages": [HI | {"content": [{"type": "text", "text": "Hi"}]}, HELLO]}, *TALK),
        ({"conversations": [{"from": "human", "value": "Hi"}, {"from": "gpt", "value": "Hello"}]}, *TALK),
        ({"prompt": [HI], "completion": [HELLO]}, *TALK),
        ({"system": "Nod", "messages": [HI, HELLO]}, f"system: Nod\n{TALK[0]}", TALK[1]),
        ({"messages": [HI, HELLO, HI, HELLO]}, f"{TALK[0]}\0{TALK[0]}", 2 * TALK[1]),
        ({"messages": [HI, HELLO | {"weight": 0}, HI, HELLO]}, f"{TALK[0]}\0{TALK[0]}", TALK[1]),
        ({"messages": [HI, HELLO | {"train": False}, HI, HELLO]}, f"{TALK[0]}\0{TALK[0]}", TALK[1]),
        ({"messages": [HI, HELLO | {"loss": "false"}, HI, HELLO | {"loss": True}]}, f"{TALK[0]}\0{TALK[0]}", TALK[1]),
        ({"history": [["Hi", "Hello"]], "instruction": "Hi", "output": "Hello"}, f"{TALK[0]}\0{TALK[0]}", 2 * TALK[1]),
        ({"history": "[]", "instruction": "Hi", "output": "Hello"}, "Hi\nHello", "Hello\0"),
        ({"prompt": "?", "completion": '[{"role": "nurse"}]'}, '?\n[{"role": "nurse"}]', '[{"role": "nurse"}]\0'),
        ({"prompt": "?", "completion": [{"type": "PER", "text": "A"}]}, f"?\n{ENTITIES}", f"{ENTITIES}\0"),
        ({"prompt": "?", "completion": [1, 2]}, "?\n[1, 2]", "[1, 2]\0"),
        ({"prompt": "?", "completion": ["a", "b"]}, "?\na\nb", "a\nb\0"),
        ({"prompt": "?", "completion": {"from": "Oslo"}}, '?\n{"from": "Oslo"}', '{"from": "Oslo"}\0'),
        ({"prompt": "?", "completion": json.dumps([HELLO])}, f"?\n{json.dumps([HELLO])}", f"{json.dumps([HELLO])}\0"),
        ({"prompt": [HI, HELLO, HI], "completion": [HELLO]}, f"{TALK[0]}\0{TALK[0]}", TALK[1]),
        (
            {"messages": [CALL]},
            'assistant: {"name": "f", "arguments": {"a": 1}}',
            ' {"name": "f", "arguments": {"a": 1}}\0',
        ),
        ({"prompt": "2 + 2 =", "completion": " 4"}, "2 + 2 = 4", " 4\0"),
        ({"Question": "False?", "Answer": 0}, "False?\n0", "0\0"),
        ({"instruction": "Add", "input": "1 2", "output": "3"}, "Add\n\n1 2\n3", "3\0"),
        ({"instruction": "Nod", "context": "", "response": "Yes", "category": "a"}, "Nod\nYes", "Yes\0"),
    ],
)
def test_the_targets_are_the_answers(row, inputs, targets, tmp_path):
    data = chat(written(tmp_path / "a.jsonl", [row])).load(0)
    assert (read(data.train_inputs[0]), read(data.train_targets[0])) == (inputs, targets)


def test_a_function_call_of_sharegpt_is_a_tool_call():
    function = {"name": "f", "arguments": {"a": 1}}
    [found] = parse_messages([{"from": "function_call", "value": json.dumps(function)}])
    assert found == {"role": "assistant", "content": "", "tool_calls": [{"type": "function", "function": function}]}


@pytest.mark.parametrize(
    "content",
    [
        f"{json.dumps([HI, HELLO])}\n\n{json.dumps([HI, HELLO])}\n",
        json.dumps([HI, HELLO]),
        json.dumps([[HI, HELLO]] * 2, indent=1),
        2 * '[{"from": "human", "value": "Hi"}, {"from": "gpt", "value": "Hello"}]\r\n',
    ],
    ids=["lines", "one line", "array", "ShareGPT"],
)
@pytest.mark.parametrize(("name", "encoding"), [("a.jsonl", "utf-8"), ("a.json", "utf-16")])
def test_a_row_may_be_a_bare_list_of_messages(content, name, encoding, tmp_path):
    (tmp_path / name).write_bytes(content.encode(encoding))
    data = chat(str(tmp_path / name), test_share=0).load(0)
    assert [*map(read, data.train_inputs)] == [TALK[0]] * content.count("Hello")
    assert read(data.train_targets[0]) == TALK[1]


def test_a_bad_line_among_lists_of_messages_is_named(tmp_path):
    with pytest.raises(PsgdsimError, match=r"a\.jsonl:2: expected a JSON list of messages in each line; got '7'"):
        chat(written(tmp_path / "a.jsonl", [[HI, HELLO], 7])).load(0)


@pytest.mark.parametrize(
    ("row", "name", "value"),
    [
        ({"messages": [HI, HELLO], "label": False}, "label", "false"),
        ({"messages": [HI, HELLO], "Quality_Score": 2}, "Quality_Score", "2"),
        ({"messages": [HI, HELLO], "weight": 0}, "weight", "0"),
        ({"messages": [HI, HELLO | {"weight": 0.5}]}, "weight", "0.5"),
        ({"messages": [HI, HELLO | {"rating": "bad"}]}, "rating", "'bad'"),
    ],
)
def test_rated_answers_are_refused_until_the_rating_is_left_out(row, name, value, tmp_path):
    file = written(tmp_path / "a.jsonl", [{"messages": [HI, HELLO]}, row])
    [refusal] = chat(file).load(0).source.refusals
    assert refusal.lower().startswith(f"{file}: row 2: {name} is {value}, but".lower())
    assert refusal.endswith(f"write `data.leave_out: [{name}]`")
    source = chat(file, leave_out=(name,)).load(0).source
    assert source.refusals == source.warnings == []


def test_ratings_that_accept_every_answer_need_no_remark(tmp_path):
    messages = [HI | {"weight": 0.5}, HELLO | {"weight": 0}, HI, HELLO | {"weight": 1}]
    source = chat(written(tmp_path / "a.jsonl", [{"messages": messages, "label": True}])).load(0).source
    assert source.refusals == source.warnings == []


def test_a_refusal_stops_a_new_run(tiny, tmp_path):
    (tmp_path / "a.csv").write_text("prompt,completion,label\n" + "a,b,1\nc,d,0\n" * 30, encoding="utf-8")
    data = {"kind": "chat", "path": str(tmp_path / "a.csv")}
    with pytest.raises(PsgdsimError, match="row 2: label is '0', but an answer is either learnt in full or not"):
        psgdsim.run(tiny | {"model": {"kind": "transformer", "width": 8, "depth": 1}, "data": data})


@pytest.mark.parametrize(
    "row",
    [
        {"prompt": "Hi", "chosen": [HI, HELLO], "rejected": [HI, WRONG], "chosen_rating": 4},
        {"chosen": [HI, HELLO], "rejected": [HI, WRONG]},
        {"conversations": [HI], "chosen": HELLO, "rejected": WRONG},
        {"prompt": [HI], "response": "No", "chosen": "Hello", "rejected": "No"},
    ],
)
def test_of_a_pair_of_answers_the_chosen_one_is_learnt(row, tmp_path):
    data = chat(written(tmp_path / "a.jsonl", [row])).load(0)
    assert (read(data.train_inputs[0]), read(data.train_targets[0])) == TALK
    assert data.source.refusals == []


def test_a_guessed_prompt_that_may_lack_a_part_is_refused(tmp_path):
    file = written(tmp_path / "a.jsonl", [{"passage": "It rains.", "question": "Wet?", "answer": "Yes"}])
    [refusal] = chat(file).load(0).source.refusals
    assert "write `data.prompt: [question, passage]`, in any order, or else `data.prompt: [question]`" in refusal
    assert chat(file, prompt="question").load(0).source.refusals == []


def test_a_row_with_a_history_still_needs_a_prompt(tmp_path):
    rows = [{"history": '[["Hi", "Hello"]]', "instruction": each, "output": "Yes"} for each in ("Nod", "")]
    assert chat(written(tmp_path / "a.jsonl", rows)).load(0).source.dropped == {"no prompt": 1}


@pytest.mark.parametrize("cell", ["[]", '[["Hi", "Hello"]]'])
def test_data_text_keeps_a_cell_that_only_looks_like_a_history(tmp_path, cell):
    data = text(written(tmp_path / "a.jsonl", [{"c": cell}] * 2), len(cell), 0, "c").load(0)
    assert read(data.train_inputs[0]) == cell


def test_columns_that_are_not_used_are_named(tmp_path):
    row = {"id": 1, "question": "Why?", "history": "A fall in May", "answer": "So"}
    data = chat(written(tmp_path / "a.jsonl", [row])).load(0)
    assert report.dataset_warnings(data) == ["data: columns that are not used: history; prompt may name several"]


@pytest.mark.parametrize(
    ("content", "inputs"),
    [
        ('prompt,completion\n2 + 2 =, 4\n"a:\n","  b"\n# c, "d, e"\n', ["# c\nd, e", "2 + 2 = 4", "a:\n  b"]),
        ("prompt, completion\n2 + 2 =, 4\n", ["2 + 2 =\n4"]),
    ],
)
def test_blanks_in_csv_are_kept_unless_the_header_has_them_too(content, inputs, tmp_path):
    (tmp_path / "a.csv").write_text(content, encoding="utf-8")
    assert sorted(map(read, chat(str(tmp_path / "a.csv"), test_share=0).load(0).train_inputs)) == inputs


def test_check_shows_what_is_learnt(tiny, tmp_path, capsys):
    data = {"kind": "chat", "path": written(tmp_path / "a.jsonl", [{"messages": [HI, HELLO]}] * 30)}
    scenario = tiny | {"model": {"kind": "transformer", "width": 8, "depth": 1}, "data": data}
    (tmp_path / "a.yaml").write_text(json.dumps(scenario), encoding="utf-8")
    check([tmp_path / "a.yaml"])
    assert r"is learnt: user: Hi\nassistant:« Hello\x00»" in capsys.readouterr().err


def test_a_long_array_is_read_in_blocks_and_streamed(tmp_path, monkeypatch):
    rows = [{"prompt": "p" * (1 + i % 9), "completion": f"{i}]" * (1 + i % 40)} for i in range(50)]
    (tmp_path / "a.json").write_text(text := json.dumps(rows, indent=1), encoding="utf-8")
    whole = chat(str(tmp_path / "a.json")).load(0)
    monkeypatch.setattr(json_tables, "_BLOCK_LENGTH", 37)
    streamed = chat(str(tmp_path / "a.json"), stream=True).load(0)
    assert "read batch by batch" in " ".join(report.summary_lines(streamed))
    assert streamed.train_targets[:].tolist() == whole.train_targets.tolist()
    (tmp_path / "a.json").write_text(text.replace('"49]', "49]"), encoding="utf-8")
    with pytest.raises(PsgdsimError, match=r"a\.json:198: expected an object of JSON"):
        chat(str(tmp_path / "a.json")).load(0)


def test_splits_groups_and_formats(tmp_path):
    (tmp_path / "train.csv.gz").write_bytes(gzip.compress(b'who;q;a\nx;"1;\n2";NA\ny;3;007\nx;4;\nx;;5\n'))
    (tmp_path / "test.json").write_text(json.dumps([{"who": "y", "q": "5", "a": "6"}]), encoding="utf-8")
    data = chat(str(tmp_path), prompt="q", completion="a", group="who").load(0)
    assert [*map(read, data.train_inputs), *map(read, data.test_inputs)] == ["1;\n2\nNA", "3\n007", "5\n6"]
    assert (data.train_groups.tolist(), data.test_groups.tolist()) == ([0, 1], [1])
    assert data.group_names == ["x", "y"]
    assert data.source.dropped == {"no answer": 1, "no prompt": 1}


def test_cut_and_dropped_samples_and_guesses_are_reported(tmp_path):
    rows = [{"prompt": "p" * num, "completion": "abc"} for num in (1, 3, 5)]
    data = chat(written(tmp_path / "a.jsonl", rows), length=6, test_share=0).load(0)
    assert sorted(map(read, data.train_targets)) == ["ab", "abc\0"]
    assert report.dataset_warnings(data) == ["data: 1 of 2 samples are cut to length: 6"]
    assert "data: dropped, no token of an answer within length: 1" in report.summary_lines(data)
    assert data.source.guesses[:2] == ["prompt: [prompt]", "completion: completion"]


@pytest.mark.parametrize(
    ("row", "keys", "message"),
    [
        ({"a": "1", "b": "2"}, {}, "got a, b: set messages, or prompt and completion"),
        ({"messages": "Hi"}, {}, "row 1: messages: expected messages with role and content; got 'Hi'"),
        ({"messages": [HI]}, {}, "expected samples with an answer; 1 have no answer"),
        ({"messages": [HI | {"role": "usr"}]}, {}, "row 1: unknown role 'usr'; did you mean 'user'"),
        ({"messages": [HI | {"content": [{"type": "image"}]}]}, {}, "row 1: expected a text"),
        ({"messages": [CALL | {"tool_calls": [{"id": 1}]}]}, {}, "row 1: expected a tool call with the name of a"),
        ({"messages": [HI, HELLO]}, {"group": "who"}, "unknown column 'who'"),
        ({"prompt": "1", "output": "2"}, {"prompt": ("prompt", "inptu")}, "unknown column 'inptu'"),
    ],
)
def test_bad_rows_are_refused(row, keys, message, tmp_path):
    with pytest.raises(PsgdsimError, match=message):
        chat(written(tmp_path / "a.jsonl", [row]), **keys).load(0)


@pytest.mark.parametrize("cell", [[HI, HELLO], json.dumps([HI, HELLO]), ["Hi", "Hello"]])
def test_data_text_reads_the_texts_in_lists(cell, tmp_path):
    file = written(tmp_path / "a.jsonl", [{"c": cell}] * 2)
    data, raw = (text(file, 9, 0, "c", raw_cells=each).load(0) for each in (False, True))
    assert read(data.train_inputs[0]) == "Hi\nHello\n"
    assert read(raw.train_inputs[0]) == str(cell)[:9]


def test_data_text_refuses_objects(tmp_path):
    with pytest.raises(PsgdsimError, match="raw_cells: true reads it with its syntax"):
        text(written(tmp_path / "a.jsonl", [{"c": {"a": 1}}]), column="c").load(0)
