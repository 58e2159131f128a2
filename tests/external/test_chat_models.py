"""Data `chat` with tokenizers, templates and PyTorch's models, against `transformers` with labels of -100."""

from __future__ import annotations

import contextlib
import csv
import json
from pathlib import Path

import numpy as np
import pytest

import psgdsim
from psgdsim.data import chat
from psgdsim.data.splits import fixed_permutation
from psgdsim.errors import PsgdsimError, ScenarioError
from psgdsim.models import from_torch, hub
from psgdsim.scenario import from_dict, load
from psgdsim.scenario.experiment import build

ROOT = Path(__file__).parents[2]
SMOLLM2, DISTILGPT2 = "HuggingFaceTB/SmolLM2-135M-Instruct", "distilbert/distilgpt2"
WORDS = ["<pad>", "</s>", "<s>", "<end>", "<unk>", "system", "user", "assistant", "think", "go", *"abcdefg"]
TURN = "{{ m.role }} {{ m.content }}<end> "
ASK = "{% if add_generation_prompt %}assistant {% endif %}"
TEMPLATE = "<s>{% for m in messages %}" + TURN + "{% endfor %}" + ASK
PAIRS = [(" ".join("abc"[: 1 + i % 3]), " ".join("gfedcba"[: 1 + i % 7])) for i in range(8)]

WHOLE = "<s> user a <end> assistant a b <end> user c <end> assistant d"


@pytest.fixture(scope="module")
def torch():
    return pytest.importorskip("torch")


@pytest.fixture(scope="module")
def transformers(torch):
    pytest.importorskip("peft")
    return pytest.importorskip("transformers")


def tokenizer_of(transformers, form, template=None):
    import tokenizers

    backend = tokenizers.Tokenizer(tokenizers.models.WordLevel({word: i for i, word in enumerate(WORDS)}, "<unk>"))
    backend.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
    backend.add_special_tokens(WORDS[:5])
    backend.post_processor = tokenizers.processors.TemplateProcessing(form, special_tokens=[("</s>", 1), ("<s>", 2)])
    special = {"pad_token": "<pad>", "eos_token": "</s>", "bos_token": "<s>"}
    return transformers.PreTrainedTokenizerFast(tokenizer_object=backend, chat_template=template, **special)


@pytest.fixture(scope="module")
def folders(torch, transformers, tmp_path_factory):
    shared = {"vocab_size": len(WORDS), "pad_token_id": 0, "eos_token_id": 1}
    llama = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 2}
    t5 = {"d_model": 8, "d_kv": 4, "d_ff": 8, "num_layers": 1, "num_heads": 2, "dropout_rate": 0.0}
    torch.manual_seed(0)
    modules = {
        "llama": transformers.LlamaForCausalLM(transformers.LlamaConfig(**shared, **llama, initializer_range=0.5)),
        "t5": transformers.T5ForConditionalGeneration(transformers.T5Config(**shared, **t5, decoder_start_token_id=0)),
    }
    top = tmp_path_factory.mktemp("models")
    for name, form in (("llama", ("<s> $A", TEMPLATE)), ("t5", ("$A </s>",))):
        modules[name].save_pretrained(top / name)
        tokenizer_of(transformers, *form).save_pretrained(top / name)
    (top / "pairs.json").write_text(json.dumps([{"prompt": a, "completion": b} for a, b in PAIRS]), encoding="utf-8")
    return top


def scenario_of(tiny, folders, model, tokenizer):
    file = str(folders / "pairs.json")
    data = {"kind": "chat", "path": file, "tokenizer": str(folders / tokenizer), "test_share": 0}
    return tiny | {"model": {"kind": "hugging_face", "name": str(folders / model)}, "data": data, "world_size": 1}


def talk_of(*texts):
    return [{"role": ("user", "assistant")[i % 2], "content": each} for i, each in enumerate(texts)]


def labelled(tokenizer, talk):
    """Return the tokens of a conversation and their labels, for a template that only ever appends."""

    def tokens(messages, **options):
        return tokenizer.apply_chat_template(messages, return_dict=True, **options)["input_ids"]

    whole = tokens(talk)
    labels = [-100] * len(whole)
    for i in (i for i, message in enumerate(talk) if message["role"] == "assistant"):
        start, end = len(tokens(talk[:i], add_generation_prompt=True)), len(tokens(talk[: i + 1]))
        labels[start:end] = whole[start:end]
    return whole, labels


def batch_of(torch, samples):
    inputs, labels = (
        torch.nn.utils.rnn.pad_sequence([*map(torch.tensor, rows)], batch_first=True, padding_value=-100)
        for rows in zip(*samples, strict=True)
    )
    return {"input_ids": inputs.clamp(min=0), "attention_mask": (inputs >= 0).long(), "labels": labels}


@pytest.mark.parametrize(("name", "kind"), [("llama", "CausalLM"), ("t5", "Seq2SeqLM")])
def test_training_equals_a_plain_loop(torch, transformers, tiny, folders, name, kind, tmp_path):
    tokenizer = transformers.AutoTokenizer.from_pretrained(folders / name)
    module = getattr(transformers, f"AutoModelFor{kind}").from_pretrained(folders / name)
    if name == "t5":
        batch = batch_of(torch, [(tokenizer(a).input_ids, tokenizer(text_target=b).input_ids) for a, b in PAIRS])
    else:
        batch = batch_of(torch, [labelled(tokenizer, talk_of(*pair)) for pair in PAIRS])
    optimizer, expected = torch.optim.SGD(module.parameters(), 0.1), []
    for _ in range(4):
        optimizer.zero_grad()
        found = module(**batch)
        found.loss.backward()
        optimizer.step()
        expected.append(found.loss.item())
    scenario = scenario_of(tiny, folders, name, name) | {"max_steps": 3}
    scenario["data"]["test_path"] = str(tmp_path / "test.json")
    (tmp_path / "test.json").write_bytes((folders / "pairs.json").read_bytes())
    result = psgdsim.run(scenario | {"evaluate": {"metrics": [{"kind": "top_k_accuracy", "k": 1}]}}, out=tmp_path / "r")
    with (result.folder / "steps.csv").open(encoding="utf-8") as file:
        losses, final = [float(row["loss"]) for row in csv.DictReader(file)], result.summary["final"]
    assert [*losses, final["test_loss"]] == pytest.approx(expected, abs=1e-5)
    guesses, labels = found.logits.argmax(-1), batch["labels"]
    guesses, labels = (guesses, labels) if name == "t5" else (guesses[:, :-1], labels[:, 1:])
    accuracy = (guesses == labels)[labels >= 0].float().mean().item()
    assert final["test_accuracy"] == final["top_1_accuracy"] == pytest.approx(accuracy)


@pytest.mark.parametrize(
    ("template", "inputs", "targets"),
    [
        (TEMPLATE, WHOLE, "a b <end> d <end>"),
        (
            TEMPLATE.replace("<end>", "{{ '</s>' if loop.last and m.role == 'assistant' else '<end>' }}"),
            WHOLE,
            "a b <end> d </s>",
        ),
        (TEMPLATE.replace(ASK, ""), WHOLE, "a b <end> d <end>"),
        (
            TEMPLATE.replace("{{ m.content", "{{ 'think ' if loop.last and m.role == 'assistant' }}{{ m.content"),
            "<s> user a <end> assistant a b <end> user c <end> assistant think d",
            "a b <end> think d <end>",
        ),
        (
            TEMPLATE.replace(ASK, "{{ 'assistant go' if add_generation_prompt else '</s>' }}"),
            "<s> user a <end> assistant a b <end> user c <end> assistant d <end>",
            "a b <end> d <end> </s>",
        ),
        (
            "{% for m in messages %}{% if m.role == 'user' %}" + TURN + "{% else %}{% generation %}" + TURN
            + "{% endgeneration %}{% endif %}{% endfor %}",
            "user a <end> assistant a b <end> user c <end> assistant d",
            "assistant a b <end> assistant d <end>",
        ),
        (None, "<s> user <unk> a assistant <unk> a b </s> user <unk> c assistant <unk> d", "a b </s> d </s>"),
    ],
    ids=["usual", "last end differs", "no generation prompt", "last turn differs", "end differs", "markers", "none"],
)  # fmt: skip
def test_the_answers_are_found_in_any_template(transformers, template, inputs, targets, tmp_path):
    tokenizer_of(transformers, "<s> $A", template).save_pretrained(tmp_path / "tokenizer")
    (tmp_path / "a.jsonl").write_text(json.dumps({"messages": talk_of("a", "a b", "c", "d")}), encoding="utf-8")
    data = chat(str(tmp_path / "a.jsonl"), str(tmp_path / "tokenizer")).load(0)
    found = [" ".join(WORDS[i] for i in rows[0] if i >= 0) for rows in (data.train_inputs, data.train_targets)]
    assert found == [inputs, targets]


def test_parquet_is_read_as_json_is(folders, tmp_path):
    pyarrow, parquet = (pytest.importorskip(name) for name in ("pyarrow", "pyarrow.parquet"))
    parquet.write_table(pyarrow.table({"messages": [talk_of(*pair) for pair in PAIRS]}), tmp_path / "a.parquet")
    files = tmp_path / "a.parquet", folders / "pairs.json"
    first, second = (chat(str(file), str(folders / "llama")).load(0) for file in files)
    np.testing.assert_array_equal(first.train_targets, second.train_targets)


def test_a_template_may_refuse_a_conversation(transformers, folders, tmp_path):
    tokenizer_of(transformers, "$A", "{{ raise_exception('No users') }}").save_pretrained(tmp_path)
    with pytest.raises(PsgdsimError, match='row 1: the chat template refuses it with "No users"'):
        chat(str(folders / "pairs.json"), str(tmp_path)).load(0)


@pytest.mark.parametrize(("model", "tokenizer", "value"), [("t5", "llama", "true"), ("llama", "t5", "false")])
def test_the_data_must_have_the_form_for_the_model(tiny, folders, model, tokenizer, value):
    with pytest.raises(ScenarioError, match=f"expected its own tokenizer .* or data.text_to_text: {value}"):
        build(from_dict(scenario_of(tiny, folders, model, tokenizer)))


def test_t5_is_pointed_from_a_plain_text_to_pairs(tiny, folders):
    with pytest.raises(ScenarioError, match="encoder-decoder model: expected data 'chat'"):
        build(from_dict(scenario_of(tiny, folders, "t5", "t5") | {"data": {"kind": "text"}}))


@pytest.mark.parametrize("has_own_loss", [False, True])
def test_any_module_leaves_out_the_same_targets(torch, tiny, folders, has_own_loss, tmp_path):
    def loss(module, batch):
        return torch.nn.functional.cross_entropy(module(batch[0]).transpose(1, 2), batch[1])

    module = torch.nn.Embedding(len(WORDS), len(WORDS))
    model = from_torch(lambda: module, "token", loss=loss if has_own_loss else None)
    scenario = scenario_of(tiny, folders, "llama", "llama") | {"max_steps": 0}
    del scenario["model"]
    data = chat(str(folders / "pairs.json"), str(folders / "llama"), test_share=0).load(0)
    inputs, targets = (torch.tensor(rows).long() for rows in (data.train_inputs, data.train_targets))
    expected = loss(module, (inputs.clamp(min=0), targets.masked_fill(targets < 0, -100))).item()
    final = psgdsim.run(scenario, model=model, out=tmp_path / "run").summary["final"]
    assert final["train_loss"] == pytest.approx(expected)


def chat_model(transformers, folder):
    """Return SmolLM2 and its tokenizer; if the hub lacks it, distilgpt2 and its tokenizer with a chat template."""
    with contextlib.suppress(ValueError):
        hub.model_folder(SMOLLM2)
        return SMOLLM2, SMOLLM2
    try:
        hub.model_folder(DISTILGPT2)
    except ValueError as error:
        pytest.skip(str(error))
    turns = "{% for m in messages %}{{ m.role }}:\n{{ m.content }}{{ eos_token }}{% endfor %}"
    tokenizer = transformers.AutoTokenizer.from_pretrained(DISTILGPT2)
    tokenizer.chat_template = turns + "{% if add_generation_prompt %}{{ 'assistant:\\n' }}{% endif %}"
    tokenizer.save_pretrained(folder)
    return DISTILGPT2, str(folder)


def test_a_pretrained_chat_model_has_the_loss_of_transformers(torch, transformers, monkeypatch, tmp_path):
    monkeypatch.chdir(ROOT)
    name, vocabulary = chat_model(transformers, tmp_path)
    overrides = [f"model.name={name}", f"data.tokenizer={vocabulary}", "data.test_share=0.05", "evaluate={max_rows: 2}"]
    task = build(load("scenarios/pretrained/smollm2_chat_fedavg.yaml", overrides)).task
    lines = Path("scenarios/pretrained/help_desks.jsonl").read_text(encoding="utf-8").splitlines()
    tokenizer = transformers.AutoTokenizer.from_pretrained(vocabulary)
    samples = [labelled(tokenizer, json.loads(lines[i])["messages"]) for i in fixed_permutation(len(lines))[-2:]]
    with torch.no_grad():
        module = transformers.AutoModelForCausalLM.from_pretrained(name, dtype=torch.float32)
        expected = module(**batch_of(torch, samples)).loss.item()
    assert task.evaluate(task.init.function(0, None).params)["test_loss"] == pytest.approx(expected, abs=1e-4)


@pytest.mark.parametrize(("template", "ends"), [(True, [1, 3]), (False, 1)])
def test_an_export_stops_where_the_answers_did(template, ends, transformers, tiny, folders, tmp_path):
    scenario = scenario_of(tiny, folders, "llama", "llama") | {"max_steps": 0}
    scenario["data"]["template"] = template
    psgdsim.save_model(psgdsim.run(scenario, out=tmp_path / "run").folder, tmp_path / "out", "hugging_face")
    assert transformers.GenerationConfig.from_pretrained(tmp_path / "out").eos_token_id == ends
    assert bool(transformers.AutoTokenizer.from_pretrained(tmp_path / "out").chat_template) == template
