"""What goes into a fine-tuning run and what comes out of it, against `transformers` and `peft`."""

from __future__ import annotations

import json
import re
import shutil
from pathlib import Path

import jax
import numpy as np
import pytest
from builders.scenarios import small_scenario, star
from safetensors.numpy import load_file, save_file

import psgdsim
from psgdsim.data.language.tokenizer_files import load_tokenizer
from psgdsim.data.source import DataProvenance
from psgdsim.errors import PsgdsimError, ScenarioError
from psgdsim.models import from_torch, hub
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build

WORDS = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", "warm", "cold", "weak", "tea", "very"]
MOODS = ["good", "poor", "dull"]
BERT = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
TEXT = {"kind": "text", "path": "text.txt", "test_path": "held.txt", "tokenizer": "gpt", "context": 8}
TABLE = {"kind": "table", "path": "cups.csv", "text": "text", "target": "mood", "tokenizer": "bert", "length": 6}
RUN = small_scenario(
    "tuning", world_size=1, max_steps=2,
    optimizer={"kind": "adam", "learning_rate": 0.05}, topology=star("1 Gbit/s", "1 ms"), evaluate={"every": None},
    without=["model", "data"],
)  # fmt: skip


@pytest.fixture(scope="module")
def torch():
    return pytest.importorskip("torch")


@pytest.fixture(scope="module")
def transformers(torch):
    return pytest.importorskip("transformers")


@pytest.fixture(scope="module")
def peft(transformers):
    return pytest.importorskip("peft")


@pytest.fixture(scope="module")
def inputs(torch, transformers, peft, tmp_path_factory):
    """A folder with three checkpoints, a text and a table."""
    folder, size = tmp_path_factory.mktemp("inputs"), {"vocab_size": 256, "initializer_range": 0.3}
    torch.manual_seed(0)
    gpt = transformers.GPT2Config(**size, n_embd=16, n_layer=1, n_head=2, bos_token_id=2, eos_token_id=3)
    bert = transformers.BertConfig(**size, **BERT, id2label={0: "NEGATIVE", 1: "POSITIVE"})
    transformers.GPT2LMHeadModel(gpt).save_pretrained(folder / "gpt")
    transformers.BertForSequenceClassification(bert).save_pretrained(folder / "bert")
    transformers.BertForMaskedLM(bert).save_pretrained(folder / "encoder")
    (folder / "gpt" / hub.GENERATION).write_text('{"max_new_tokens": 3, "temperature": 0.5}', encoding="utf-8")
    tokenizer = transformers.BertTokenizer(vocab={word: i for i, word in enumerate(WORDS)})
    tokenizer.chat_template = "{{ messages[0].content }} tea"
    for name in ("gpt", "bert"):
        tokenizer.save_pretrained(folder / name)
    shutil.copyfile(folder / "bert" / "tokenizer.json", folder / "words.json")
    (folder / "held.txt").write_text("very weak tea cold tea " * 4, encoding="utf-8")
    (folder / "text.txt").write_text("very warm tea cold tea weak " * 7, encoding="utf-8")
    rows = [f"{'very ' * (i % 4)}{WORDS[5 + i % 3]} tea,{MOODS[i % 3]},{MOODS[i % 2]},{i / 7}\n" for i in range(30)]
    (folder / "cups.csv").write_text("text,mood,two,score\n" + "".join(rows), encoding="utf-8")
    return folder


@pytest.fixture
def here(inputs, tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(inputs, tmp_path / "here"))


def scenario(name, data, **keys):
    return RUN | {"model": {"kind": "hugging_face", "name": name, **keys}, "data": data}


def task_of(given):
    return build(from_dict(given)).task


def loss_at_start(given):
    task = task_of(given)
    return task.evaluate(task.init.function(0, None).params)["test_loss"]


def loss_of(torch, module, given):
    """Return the test loss of a module, sample by sample and without padding."""
    data = from_dict(given).data.load(given.get("seed", from_dict(given).seed))
    with torch.no_grad():
        logits = [
            module.eval()(input_ids=torch.tensor(row[row >= 0])[None].long()).logits for row in data.test_inputs[:]
        ]
    targets = torch.tensor(data.test_targets[:]).long()
    return torch.nn.functional.cross_entropy(torch.cat(logits).float().flatten(0, -2), targets.flatten()).item()


def exported(given, *formats):
    """Run a scenario and save it in folders that are named after the formats; return its loss and the messages."""
    said = []
    result = psgdsim.run(given, out="run", announce=said.append)
    for to in formats:
        psgdsim.save_model("run", to, to, announce=said.append)
    return result.summary["final"]["test_loss"], "\n".join(said)


# --- exports ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("name", "data", "keys"),
    [
        ("bert", {}, {"lora": {"rank": 2, "freeze_a": True}}),
        ("bert", {"target": "two", "tokenizer": None}, {"lora": {"rank": 2, "targets": ["*"]}}),
        ("gpt", {"tokenizer": "words.json"}, {"lora": {"rank": 2}, "trainable": ["bias"], "dtype": "bfloat16"}),
    ],
)
def test_a_pipeline_answers_with_the_names_of_the_data(name, data, keys, torch, transformers, here):
    given = scenario(name, TABLE | data, **keys)
    loss, said = exported(given, "hugging_face", "peft")
    assert said.count("AutoTokenizer gives the same tokens") == 2
    assert "warning: model" not in said
    card = {}
    exec(Path("peft/README.md").read_text(encoding="utf-8").split("```")[1].removeprefix("python"), card)
    dataset, is_rough = from_dict(given).data.load(from_dict(given).seed), "dtype" in keys
    for model, keywords in (("hugging_face", {}), (card["model"], {"tokenizer": "peft"})):
        pipeline = transformers.pipeline("text-classification", model, **keywords)
        assert pipeline.model.dtype == getattr(torch, keys.get("dtype", "float32"))
        assert loss_of(torch, pipeline.model, given) == pytest.approx(loss, rel=0.05 if is_rough else 1e-4)
        tokens = pipeline.tokenizer("Warm tea " * 4, truncation=True)["input_ids"]
        assert tokens == ([2, 5, 8, 5, 8, 3] if given["data"]["tokenizer"] else list(b"Warm t"))
        answers = pipeline(["warm tea", "very weak tea"], batch_size=2, top_k=None)
        assert {each["label"] for each in answers[0]} == set(dataset.class_names)
        assert answers[0][0]["score"] == pytest.approx(pipeline("warm tea")[0]["score"], abs=0.02 if is_rough else 1e-5)
        assert pipeline.model.config.id2label == dict(enumerate(dataset.class_names))


def test_a_client_of_a_private_run_is_exported_with_its_own_head(torch, transformers, here):
    strategy = {"kind": "fedavg", "client_fraction": 1.0, "local_epochs": 1, "local_parameters": ["classifier"]}
    given = scenario("bert", TABLE | {"classes": MOODS}, lora={"rank": 2, "freeze_a": True})
    given |= {"world_size": 2, "strategy": strategy | {"privacy": {"clip": 1, "noise": 0.1}}}
    run = psgdsim.run(given, out="run")
    psgdsim.save_model("run", "own", "hugging_face", client=1)
    loaded = transformers.AutoModelForSequenceClassification.from_pretrained("own")
    heads = [run.client_params(client)["classifier.weight"] for client in range(2)]
    np.testing.assert_array_equal(loaded.classifier.weight.detach(), heads[1])
    assert not np.allclose(*heads)
    assert loss_of(torch, loaded, given) == pytest.approx(loss_of(torch, run.module(client=1), given), rel=1e-4)


def test_a_regression_is_exported_without_a_softmax(torch, transformers, here):
    exported(scenario("bert", TABLE | {"target": "score", "predict": "number"}), "hugging_face")
    pipeline = transformers.pipeline("text-classification", "hugging_face")
    expected = psgdsim.load_run("run").module()(torch.tensor([[2, 5, 8, 3]])).logits.item()
    assert pipeline("warm tea")[0]["score"] == pytest.approx(expected, abs=1e-5)


def test_adapters_on_tied_embeddings_are_exported_with_all_that_generation_needs(torch, transformers, peft, here):
    given = scenario("gpt", TEXT, lora={"rank": 2, "targets": ["*"], "freeze_a": True})
    loss, _ = exported(given, "hugging_face", "safetensors")
    result = psgdsim.load_run("run")
    assert all(each.any() for each in result.params.values())
    module = transformers.AutoModelForCausalLM.from_pretrained("hugging_face")
    assert [loss_of(torch, each, given) for each in (module, result.module())] == pytest.approx([loss] * 2, abs=1e-4)
    assert module.generation_config.max_new_tokens == 3
    tokenizer = transformers.AutoTokenizer.from_pretrained("hugging_face")
    assert tokenizer.apply_chat_template([{"role": "user", "content": "cold"}], tokenize=False) == "cold tea"
    with pytest.raises(ScenarioError, match=r"expected lm_head\.weight to equal transformer\.wte\.weight"):
        task_of(scenario("gpt", TEXT, weights="safetensors"))


@pytest.mark.parametrize("dtype", ["float32", "bfloat16"])
def test_a_wrong_export_is_noticed_and_removed(dtype, transformers, peft, here, monkeypatch):
    slightly = {"optimizer": {"kind": "adam", "learning_rate": 0.002}}
    psgdsim.run(scenario("gpt", TEXT, lora={"rank": 2}, dtype=dtype) | slightly, out="run")
    before = sorted(Path().iterdir())

    def without_b(path, arrays):
        save_file({name: each * ("lora_B" not in name) for name, each in arrays.items()}, path)

    faults = [
        ("peft", "psgdsim.models.weights.save", without_b, "the outputs differ"),
        ("hugging_face", "peft.LoraModel.merge_and_unload", peft.LoraModel.unload, "the outputs differ"),
        ("hugging_face", "psgdsim.models.pytorch.hugging_face.export.save_tokenizer", lambda *_, **__: 0, "tokenizer"),
    ]
    for to, place, wrong, message in faults:
        with monkeypatch.context() as patch:
            patch.setattr(place, wrong)
            with pytest.raises(PsgdsimError, match=message):
                psgdsim.save_model("run", "out", to)
        assert sorted(Path().iterdir()) == before


def test_an_export_needs_the_tokenizer_of_the_run(here):
    psgdsim.run(scenario("gpt", TEXT | {"tokenizer": "words.json"}) | {"max_steps": 0}, out="run")
    Path("words.json").write_bytes(Path("words.json").read_bytes().replace(b'"warm"', b'"hot"'))
    with pytest.raises(ScenarioError, match=r"words\.json has changed since the run began"):
        psgdsim.save_model("run", "out", "hugging_face")


@pytest.mark.parametrize("preprocess", [True, False])
def test_the_image_processor_does_what_training_did(preprocess, torch, transformers, here):
    image = pytest.importorskip("PIL.Image")
    config = transformers.ResNetConfig(embedding_size=4, hidden_sizes=[4], depths=[1], layer_type="basic")
    transformers.ResNetForImageClassification(config).save_pretrained("resnet")
    told = {"size": {"shortest_edge": 16}, "crop_pct": 0.5, "image_mean": [0.1, 0.2, 0.3], "image_std": [0.5] * 3}
    Path("resnet", hub.PREPROCESSOR).write_text(json.dumps(told), encoding="utf-8")
    data, lora = {"kind": "digits", "standardize": not preprocess}, {"rank": 2, "targets": ["convolution"]}
    given = scenario("resnet", data, preprocess=preprocess, lora=lora) | {"evaluate": {"every": None, "max_rows": 4}}
    _, said = exported(given, "hugging_face", "peft")
    if getattr(transformers.AutoImageProcessor, "is_dummy", False):
        pytest.skip("this version of transformers needs torchvision for AutoImageProcessor")
    assert said.count("AutoImageProcessor gives the same pixels") == 2
    task, plain = task_of(given), from_dict(given | {"data": {"kind": "digits"}})
    scored = task.evaluator.with_state(psgdsim.load_run("run").params)
    expected = jax.nn.softmax(task.model.apply(scored, task.dataset.test_inputs[:1]))[0]
    file = image.fromarray(np.round(255 * plain.data.load(plain.seed).test_inputs[0]).astype(np.uint8))
    answers = transformers.pipeline("image-classification", "hugging_face")(file, top_k=10)
    assert [each["score"] for each in sorted(answers, key=lambda each: each["label"])] == pytest.approx(
        expected, abs=1e-3
    )


# --- what a run begins with -----------------------------------------------------------------------------------------


def save_adapter(torch, transformers, peft, **keys):
    base = transformers.AutoModelForCausalLM.from_pretrained("gpt")
    keys = {"r": 4, "lora_alpha": 8, "target_modules": ["c_attn"], "fan_in_fan_out": True} | keys
    adapted = peft.get_peft_model(base, peft.LoraConfig(**keys, task_type="CAUSAL_LM"))
    torch.manual_seed(1)
    for each in adapted.parameters():
        each.data += 0.2 * each.requires_grad * torch.randn_like(each)
    adapted.save_pretrained("adapter")
    return adapted


@pytest.mark.filterwarnings("ignore::UserWarning")  # peft's, about tied layers
@pytest.mark.parametrize(
    "keys",
    [
        {
            "use_rslora": True,
            "target_modules": r".*\.c_(fc|proj)",
            "alpha_pattern": {"c_fc": 1},
            "rank_pattern": {"mlp.c_proj": 2},
        },
        {"use_dora": True, "bias": "all", "lora_dropout": 0.1},
        {"modules_to_save": ["lm_head", "ln_f"], "bias": "lora_only", "lora_bias": True},
    ],
)
def test_an_adapter_keeps_its_settings_through_two_runs(keys, torch, transformers, peft, here):
    adapted, given = save_adapter(torch, transformers, peft, **keys), scenario("gpt", TEXT, weights="adapter")
    assert loss_at_start(given) == pytest.approx(loss_of(torch, adapted, given), abs=1e-4)
    result = psgdsim.run(given, out="first")
    assert result.summary["parameters"]["trained"] == adapted.get_nb_trainable_parameters()[0]
    loss, _ = exported(scenario("gpt", TEXT, weights="first") | {"max_steps": 0}, "peft", "hugging_face")
    assert loss == pytest.approx(result.summary["final"]["test_loss"], abs=1e-5)
    again = peft.AutoPeftModelForCausalLM.from_pretrained("peft")
    assert loss_of(torch, again, given) == pytest.approx(loss, abs=1e-4)


def test_an_adapter_is_refused_by_the_name_of_its_setting(torch, transformers, peft, here):
    save_adapter(torch, transformers, peft)
    file = Path("adapter/adapter_config.json")
    told = json.loads(file.read_bytes()) | {"use_next_years_trick": False}
    changes = {
        "init_lora_weights": "pissa",
        "layer_replication": [[0, 1]],
        "peft_type": "IA3",
        "use_next_years_trick": 2,
    }
    for key, value in changes.items():
        file.write_text(json.dumps(told | {key: value}), encoding="utf-8")
        with pytest.raises(ScenarioError, match=re.escape(f"{key}: {json.dumps(value)} is not supported")):
            task_of(scenario("gpt", TEXT, weights="adapter"))


def test_weights_from_a_run_restore_its_base_model_and_frozen_lora_a(here):
    lora = {"rank": 2, "freeze_a": True}
    loss, _ = exported(scenario("gpt", TEXT, lora=lora))
    assert all("lora_B" in name for name in psgdsim.load_run("run").params)
    arrays = load_file(shutil.copytree("gpt", Path("other")) / "model.safetensors")
    save_file({name: 2 * each for name, each in arrays.items()}, "other/model.safetensors")
    assert loss_at_start(scenario("other", TEXT, lora=lora, weights="run") | {"seed": 7}) == pytest.approx(
        loss, abs=1e-5
    )
    shutil.copytree("gpt", "moved")
    shutil.copyfile("other/model.safetensors", "gpt/model.safetensors")
    assert loss_at_start(scenario("moved", TEXT, lora=lora, weights="run")) == pytest.approx(loss, abs=1e-5)
    with pytest.raises(ScenarioError, match="frozen parameters of that run: its input gpt has changed"):
        task_of(scenario("gpt", TEXT, lora=lora, weights="run"))


def test_a_chain_of_runs_keeps_the_random_layers_of_a_module(torch, here):
    model = from_torch(lambda: torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, 10)))

    def run(out, seed, steps, **keys):
        keys = {"model": {"lora": {"rank": 2, "freeze_a": True}, **keys}, "seed": seed, "max_steps": steps}
        return psgdsim.run(RUN | keys | {"data": {"kind": "digits"}}, model=model, out=out)

    assert list(run("first", 1, 2).params) == ["1.weight.lora_b"]
    second, third = run("second", 2, 2, weights="first"), run("third", 3, 0, weights="second")
    assert torch.equal(second.module(model=model)[1].weight, third.module(model=model)[1].weight)
    assert torch.equal(psgdsim.load_run("first").module(model=model)[1].bias, third.module(model=model)[1].bias)


def test_an_encoder_is_made_causal_or_refused(torch, here):
    task = task_of(scenario("encoder", TEXT))
    module = task.model.setup.prepared.module({})
    first, second = module(torch.tensor([[5, 6, 7], [5, 6, 8]])).logits
    assert torch.allclose(first[:2], second[:2], atol=1e-5)
    [warning] = task.model.setup.warnings
    assert "is_decoder is set" in warning
    with pytest.raises(ScenarioError, match="expected a causal model for this data; encoder sees later tokens"):
        task_of(scenario("encoder", TEXT, config={"is_decoder": False}))


def test_a_warning_of_transformers_is_one_of_the_run(transformers, here, monkeypatch):
    forward = transformers.GPT2Model.forward

    def warning(*arguments, **keywords):
        transformers.logging.get_logger("transformers.models").warning("mind\n the gap")
        return forward(*arguments, **keywords)

    monkeypatch.setattr(transformers.GPT2Model, "forward", warning)
    warnings = task_of(scenario("gpt", TEXT)).model.setup.warnings
    # Only the first test of a process to load this model is warned of its temperature.
    assert [line for line in warnings if "temperature" not in line] == ["transformers: mind the gap"]


def test_a_new_head_is_float32(here):
    given = scenario("bert", TABLE, dtype="bfloat16", lora={"rank": 2})
    assert task_of(given).backward.shapes["classifier.weight"].dtype == np.float32


@pytest.fixture
def cache(here, monkeypatch):
    """Hugging Face's cache without a network; its model has a `vocab.txt`, and another one at an older commit."""
    top = Path("cache/models--someone--gpt").resolve()
    for commit, words in (("1" * 40, WORDS), ("2" * 40, WORDS[:5] + WORDS[:4:-1])):
        folder = shutil.copytree("encoder", top / "snapshots" / commit)
        (folder / "vocab.txt").write_text("\n".join(words), encoding="utf-8")
    (top / "refs").mkdir()
    (top / "refs" / "main").write_text("1" * 40, encoding="utf-8")
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_CACHE", str(top.parent))
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_OFFLINE", True)
    return "someone/gpt"


def test_a_revision_pins_the_model_and_its_tokenizer_offline(cache):
    assert load_tokenizer(cache, DataProvenance()).encode("very").ids == [2, 9, 3]
    given = scenario(cache, TEXT | {"tokenizer": cache}, revision="2" * 40)
    assert task_of(given).dataset.test_inputs[0][0] == 5
    assert hub.model_folder(cache, "2" * 40).name == "2" * 40
    with pytest.raises(ScenarioError, match="at the revision 'v9'"):
        task_of(scenario(cache, TEXT, revision="v9"))
    with pytest.raises(ScenarioError, match="revision: expected none, because gpt is a folder"):
        task_of(scenario("gpt", TEXT, revision="main"))
