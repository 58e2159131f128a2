"""What the outputs of a pretrained model mean in a run and in its export, against `transformers` and `peft`."""

from __future__ import annotations

import json
import re
import shutil
from pathlib import Path

import numpy as np
import pytest
from builders.finished_run import accept_edits
from builders.scenarios import small_scenario, star

import psgdsim
from psgdsim.data import chat
from psgdsim.errors import PsgdsimError
from psgdsim.scenario import from_dict
from psgdsim.scenario.building.streams import data_spec
from psgdsim.scenario.experiment import build

torch = pytest.importorskip("torch")
transformers = pytest.importorskip("transformers")
peft = pytest.importorskip("peft")

WORDS = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", "warm", "cold", "weak", "tea", "very"]
MOODS = {"warm": "good", "cold": "bad", "weak": "dull"}
SIZES = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
TABLE = {"kind": "table", "path": "cups.csv", "text": "text", "target": "mood", "tokenizer": "bert", "length": 8}
PRICES = TABLE | {"target": "price", "scale_target": True}
CHAT = {"kind": "chat", "path": "cups.csv", "prompt": "text", "completion": "mood", "test_share": 0}
TEXTS = [f"{'very ' * (row % 4)}{WORDS[5 + row % 3]}" for row in range(12)]
RUN = small_scenario(
    "heads", world_size=1, max_steps=2,
    optimizer={"kind": "sgd", "learning_rate": 0.01}, topology=star("1 Gbit/s", "1 ms"),
    evaluate={"every": None, "at_start": True}, without=["model", "data"],
)  # fmt: skip


@pytest.fixture(scope="module")
def inputs(tmp_path_factory):
    """A folder with a table, and a classifier that is always right on it; its outputs are not in alphabetical order."""
    folder = tmp_path_factory.mktemp("inputs")
    torch.manual_seed(0)
    tokenizer = transformers.BertTokenizer(vocab={word: i for i, word in enumerate(WORDS)})
    config = transformers.BertConfig(
        vocab_size=10, initializer_range=0.3, **SIZES, id2label=dict(enumerate(["GOOD", "BAD", "DULL"]))
    )
    module, batch = (
        transformers.BertForSequenceClassification(config).eval(),
        tokenizer(TEXTS, padding=True, return_tensors="pt"),
    )
    optimizer = torch.optim.Adam(module.parameters(), 0.01)
    for _ in range(60):
        optimizer.zero_grad()
        module(**batch, labels=torch.arange(12) % 3).loss.backward()
        optimizer.step()
    for each in (module, tokenizer):
        each.save_pretrained(folder / "bert")
    rows = [f"{text},{MOODS[text[-4:]]},{900.5 - 300 * (row % 3)}\n" for row, text in enumerate(TEXTS)]
    (folder / "cups.csv").write_text("text,mood,price\n" + "".join(rows), encoding="utf-8")
    return folder


@pytest.fixture(autouse=True)
def _here(inputs, tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(inputs, tmp_path / "here"))


def scenario(name, data=TABLE, **keys):
    return RUN | {"model": {"kind": "hugging_face", "name": name, **keys}, "data": data}


def test_a_pretrained_model_gets_its_own_tokenizer_unless_the_scenario_asks_for_bytes():
    untold = {key: value for key, value in TABLE.items() if key != "tokenizer"}
    assert psgdsim.run(scenario("bert", untold) | {"max_steps": 0}).summary["final"]["test_accuracy"] == 1
    assert data_spec(from_dict(scenario("bert", TABLE | {"tokenizer": None}))).parameters["tokenizer"] is None
    config = transformers.BertConfig(vocab_size=1000, **SIZES)
    transformers.BertForSequenceClassification(config).save_pretrained("bare")
    with pytest.raises(psgdsim.errors.ScenarioError, match="bare has 1,000 tokens, but no tokenizer"):
        psgdsim.run(scenario("bare", untold))


def test_a_kept_head_answers_by_name_and_is_trained_as_in_peft():
    run = psgdsim.run(scenario("bert", lora={"rank": 2}), out="run")
    assert run.evals["test_accuracy"].tolist() == [1, 1]
    module = transformers.AutoModelForSequenceClassification.from_pretrained("bert")
    adapted = peft.get_peft_model(module, peft.LoraConfig(r=2, task_type="SEQ_CLS"))
    assert run.summary["parameters"]["trained"] == adapted.get_nb_trainable_parameters()[0]
    psgdsim.save_model(run, "merged", "hugging_face")
    psgdsim.save_model(run, "adapter", "peft")
    assert [each["label"] for each in transformers.pipeline("text-classification", "merged")([*MOODS])] == [
        *MOODS.values()
    ]
    for later in (
        scenario("merged"),
        scenario("bert", weights="adapter"),
        scenario("bert", weights="run", lora={"rank": 2}),
    ):
        task = build(from_dict(later)).task
        assert task.evaluate(task.init.function(0, None).params) == pytest.approx(run.summary["final"], abs=1e-5)


def test_a_run_of_an_earlier_release_keeps_its_frozen_head_in_the_order_of_the_classes():
    given = scenario("bert", lora={"rank": 2}, head="as_is") | {"checkpoint": {"every": "2 steps"}}
    whole = psgdsim.run(given | {"max_steps": 3}, out="whole")
    folder = psgdsim.run(given, out="old").folder
    (folder / "meaning.json").unlink()
    text = (folder / "scenario.yaml").read_text(encoding="utf-8")
    (folder / "scenario.yaml").write_text(re.sub(r"  head: as_is\n|, head: as_is", "", text), encoding="utf-8")
    accept_edits(folder)
    psgdsim.save_model(folder, "merged", "hugging_face")
    assert [*transformers.AutoConfig.from_pretrained("merged").id2label.values()] == ["bad", "dull", "good"]
    later = psgdsim.run(scenario("bert", weights="old", lora={"rank": 2}), out="later")
    assert later.evals["test_loss"][0] == pytest.approx(psgdsim.load_run(folder).summary["final"]["test_loss"])
    assert psgdsim.resume(folder, overrides="max_steps=3").summary["params_sha256"] == whole.summary["params_sha256"]


@pytest.mark.parametrize("to", ["hugging_face", "peft"])
def test_an_exported_regression_gives_prices_and_can_be_trained_on(to):
    run = psgdsim.run(scenario("bert", PRICES, lora={"rank": 2}), out="run")
    psgdsim.save_model(run, "export", to)
    batch = transformers.AutoTokenizer.from_pretrained("export")(TEXTS, padding=True, return_tensors="pt")
    auto = (
        peft.AutoPeftModelForSequenceClassification if to == "peft" else transformers.AutoModelForSequenceClassification
    )
    exported = auto.from_pretrained("export", num_labels=1, ignore_mismatched_sizes=True)
    scale = json.loads(Path("run/meaning.json").read_bytes())["target"]
    with torch.no_grad():
        prices = exported(**batch).logits
        np.testing.assert_allclose(prices, run.module()(**batch).logits, rtol=1e-5)
    assert abs(prices.mean() - scale["means"][0]) < scale["spreads"][0] < prices.min()
    second = scenario("bert", PRICES, weights="export")
    third = scenario("bert", PRICES, weights="run0", lora={"rank": 2}) if to == "peft" else scenario("export", PRICES)
    for number, later in enumerate((second, third)):
        start = psgdsim.run(later | {"max_steps": 0}, out=f"run{number}").summary["final"]["test_loss"]
        assert start == pytest.approx(run.evals["test_loss"][-1], rel=1e-4)


@pytest.mark.parametrize(
    ("kind", "sizes", "exported"),
    [("xlnet", {"d_model": 16, "n_layer": 1, "n_head": 2, "d_inner": 16}, "left"), ("bert", SIZES, "right")],
)
def test_padding_is_on_the_tokenizers_side_unless_that_changes_the_outputs(kind, sizes, exported):
    config = transformers.AutoConfig.for_model(kind, vocab_size=10, pad_token_id=0, initializer_range=0.5, **sizes)
    transformers.AutoModel.from_config(config).save_pretrained("base")
    transformers.AutoTokenizer.from_pretrained("bert", padding_side="left").save_pretrained("words")
    given = scenario("base", TABLE | {"tokenizer": "words"}) | {"max_steps": 0}
    run, data = psgdsim.run(given, out="run"), from_dict(given).data.load(0)
    psgdsim.save_model(run, "export", "hugging_face")
    assert transformers.AutoTokenizer.from_pretrained("export").padding_side == exported
    module = transformers.AutoModelForSequenceClassification.from_pretrained("export")
    labels = [module.config.label2id[data.class_names[each]] for each in data.train_targets]
    with torch.no_grad():
        logits = torch.cat(
            [module(input_ids=torch.tensor(row[row >= 0])[None].long()).logits for row in data.train_inputs]
        )
    expected = torch.nn.functional.cross_entropy(logits, torch.tensor(labels)).item()
    assert run.summary["final"]["train_loss"] == pytest.approx(expected, abs=1e-5)


def test_a_step_of_a_mixture_of_experts_has_its_auxiliary_loss():
    routing = {"num_local_experts": 4, "output_router_logits": True, "router_aux_loss_coef": 0.5}
    module = transformers.MixtralForCausalLM(
        transformers.MixtralConfig(vocab_size=256, **SIZES, num_key_value_heads=2, **routing)
    )
    module.save_pretrained("mixtral")
    run = psgdsim.run(scenario("mixtral", CHAT) | {"batch_size": 12, "max_steps": 1}, out="run")
    data = chat(**{key: value for key, value in CHAT.items() if key != "kind"}).load(0)
    tokens, targets = (torch.tensor(each).long() for each in (data.train_inputs, data.train_targets))
    labels = targets.masked_fill(targets < 0, -100)
    loss = module(tokens.clamp(min=0), (tokens >= 0).long(), labels=labels, shift_labels=labels).loss
    loss.backward()
    assert run.steps["loss"][0] == pytest.approx(loss.item())
    for name, parameter in module.named_parameters():
        np.testing.assert_allclose(run.params[name], (parameter - 0.01 * parameter.grad).detach(), atol=1e-7)


@pytest.mark.parametrize("targets", [None, "all-linear", ["all-linear"]])
def test_all_linear_is_that_of_peft_and_the_default_for_other_models(targets):
    module = transformers.CohereForCausalLM(transformers.CohereConfig(vocab_size=256, **SIZES, eos_token_id=1))
    module.save_pretrained("cohere")
    lora = {"rank": 2, "targets": targets, "dropout": 0.5}
    psgdsim.save_model(run := psgdsim.run(scenario("cohere", CHAT, lora=lora), out="run"), "adapter", "peft")
    expected = peft.get_peft_model(module, peft.LoraConfig(r=2, target_modules="all-linear"))
    stored = json.loads(Path("adapter/adapter_config.json").read_bytes())
    assert (sorted(stored["target_modules"]), stored["lora_dropout"]) == (sorted(expected.targeted_module_names), 0.5)
    if targets is None:
        without = psgdsim.run(scenario("cohere", CHAT, lora={"rank": 2}), out="without")
        assert without.summary["params_sha256"] != run.summary["params_sha256"]


def test_other_models_take_all_linear_but_no_dropout():
    def trained(model, **lora):
        given = RUN | {
            "model": model | {"lora": {"rank": 1, **lora}},
            "data": CHAT,
            "plugins": ["builders.divided_steps"],
        }
        return [*build(from_dict(given)).task.backward.shapes]

    assert trained({"kind": "bigrams"}, targets="all-linear") == ["1.weight.lora_a", "1.weight.lora_b"]
    assert not any("embed" in name for name in trained({"kind": "transformer", "width": 8}, targets="all-linear"))
    for model in ({"kind": "bigrams"}, {"kind": "transformer", "width": 8}):
        with pytest.raises(PsgdsimError, match=r"lora\.dropout: expected 0, or the model hugging_face"):
            trained(model, dropout=0.1)
