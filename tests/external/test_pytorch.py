"""PyTorch modules and models of `transformers`, against those libraries; one file, because importing them is slow."""

from __future__ import annotations

import gc
import json
import re
import shutil
import weakref
from dataclasses import replace
from pathlib import Path

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from builders.scenarios import PATIENT
from safetensors.numpy import load_file
from typer.testing import CliRunner

import psgdsim
from psgdsim.base import rng
from psgdsim.base.arrays import trees
from psgdsim.cli.app import app
from psgdsim.data.language.tokenizer_files import load_tokenizer
from psgdsim.data.source import DataProvenance
from psgdsim.errors import PsgdsimError, ScenarioError
from psgdsim.models import from_torch, hub, in_precision
from psgdsim.models.base import ModelContext
from psgdsim.runs.export import save_model
from psgdsim.runs.results.identity import compute_identity
from psgdsim.scenario import from_dict, load
from psgdsim.scenario.experiment import build

ROOT = Path(__file__).parents[2]
FEDAVG = {"kind": "fedavg", "client_fraction": 1.0, "local_steps": 2}


@pytest.fixture(scope="module")
def torch():
    return pytest.importorskip("torch")


@pytest.fixture(scope="module")
def transformers(torch):
    return pytest.importorskip("transformers")


@pytest.fixture(scope="module")
def peft(transformers):
    return pytest.importorskip("peft")


@pytest.fixture
def modules(torch):
    import torch_models

    return torch_models


@pytest.fixture
def cnn(tiny, modules):
    return tiny | {"plugins": ["torch_models"], "model": {"kind": "torch_cnn"}, "world_size": 2}


def changed(scenario, **keys):
    return scenario | {"model": scenario["model"] | keys}


def task_of(scenario, **keys):
    return build(from_dict(changed(scenario, **keys))).task


def start_of(task):
    return task.init.function(0, None).params


def loaded(torch, module, arrays, *, strict=True):
    tensors = {name.removeprefix("state/"): torch.tensor(np.asarray(array)) for name, array in arrays.items()}
    module.load_state_dict(tensors, strict=strict)
    return module


def images_of(torch, task, ids):
    return torch.tensor(task.dataset.train_inputs[ids])[:, None], torch.tensor(task.dataset.train_targets[ids]).long()


# --- any module ---------------------------------------------------------------------------------------------------


def test_a_round_of_fedavg_is_that_of_a_plain_loop(torch, modules, cnn, tmp_path):
    scenario = changed(cnn, dropout=0.0) | {"max_steps": 1, "strategy": FEDAVG | {"full_batch": True}}
    task, result = task_of(scenario), psgdsim.run(scenario, out=tmp_path / "run")
    expected = dict.fromkeys(result.params, 0.0)
    for ids in task.partition.split(task.dataset.train_targets, 2, rng.stream(1, "partition")):
        net, (images, labels) = loaded(torch, modules.cnn(10, 0.0), start_of(task)), images_of(torch, task, ids)
        optimizer = torch.optim.SGD(net.parameters(), 0.1)
        for _ in range(2):
            optimizer.zero_grad()
            torch.nn.functional.cross_entropy(net(images), labels).backward()
            optimizer.step()
        for name in expected:
            share = len(ids) / len(task.dataset.train_inputs)
            expected[name] += share * net.state_dict()[name.removeprefix("state/")].numpy()
    assert {"state/1.running_var", "state/1.num_batches_tracked", "0.weight"} <= expected.keys()
    for name, array in expected.items():
        np.testing.assert_allclose(result.params[name], array, atol=2e-6)


def test_dropout_and_initial_weights_follow_the_seed_alone(torch, cnn):
    def loss(task, step):
        torch.rand(3)
        before = torch.get_rng_state()
        found = float(task.gradients.function([start_of(task)], [np.arange(8)], *task.draws(step))[0][0])
        assert torch.equal(torch.get_rng_state(), before)
        return found

    first, again, other = task_of(cnn), task_of(cnn), task_of(cnn | {"seed": 2})
    assert loss(first, 1) == loss(again, 1) != loss(first, 2)
    assert not np.array_equal(start_of(first)["0.weight"], start_of(other)["0.weight"])


@pytest.mark.real
def test_both_modes_end_with_the_same_bits(cnn, tmp_path):
    scenario = cnn | {"strategy": FEDAVG, "max_steps": 2, **PATIENT}  # no heartbeats while PyTorch is loaded
    sim, real = (psgdsim.run(scenario, mode=mode, out=tmp_path / mode).summary for mode in ("sim", "real"))
    assert (real["params_sha256"], real["final"]) == (sim["params_sha256"], sim["final"])


def test_a_resumed_run_ends_as_a_whole_one(cnn, tmp_path):
    scenario = cnn | {"checkpoint": {"every": "2 steps"}}
    whole, half = (psgdsim.run(scenario | {"max_steps": num}, out=tmp_path / str(num)) for num in (4, 2))
    resumed = psgdsim.resume(half.folder, overrides=["max_steps=4"])
    assert resumed.summary["params_sha256"] == whole.summary["params_sha256"]


def test_many_ranks_train_alike_in_each_engine(cnn, monkeypatch, tmp_path):
    monkeypatch.setattr("psgdsim.sim.run.MANY_NBYTES", 0)
    evaluate = {"max_rows": 100, "metrics": ["f1"], "per_worker": True}
    scenario = changed(cnn, lora={"rank": 2}) | {"world_size": 66, "max_steps": 1}
    scenario |= {"strategy": {"kind": "all_reduce"}, "evaluate": evaluate}
    fast, exact = (psgdsim.run(scenario | {"execution": way}, out=tmp_path / way) for way in ("batched", "exact"))
    assert fast.summary["engine"] != exact.summary["engine"]
    for name, array in exact.params.items():
        np.testing.assert_allclose(fast.params[name], array, atol=1e-4)
    assert exact.worker_evals["samples"].sum() == 100
    np.testing.assert_allclose(fast.worker_evals["f1"], exact.worker_evals["f1"])


def test_unusual_module_matches_autograd_on_both_gradient_paths(torch, modules, cnn):
    task, ids = task_of(cnn, kind="torch_odd"), np.arange(70)
    params, inputs, targets = start_of(task), task.dataset.train_inputs[ids], task.dataset.train_targets[ids]
    assert {"first.weight", "state/calls"} <= params.keys()
    assert not {"second.weight", "second.bias", "state/scale"} & params.keys()
    [loss], [gradient] = task.gradients.function([params], [ids], *task.draws(1))
    through = jax.jit(jax.grad(lambda each: task.model.loss(task.model.apply(each, inputs), targets).mean()))(params)
    assert (gradient["state/calls"], params["state/calls"]) == (-1, 0)
    assert not gradient["unused.weight"].any()

    torch.default_generator.manual_seed(rng.derive(1, "init", 0) % 2**32)  # for the frozen bias
    net, (images, labels) = modules.Odd((1, 8, 8), 10), images_of(torch, task, ids)
    net(images.clone())
    expected = torch.nn.functional.cross_entropy(loaded(torch, net, params, strict=False)(images), labels)
    expected.backward()
    assert float(loss) == pytest.approx(expected.item(), abs=1e-6)
    for name, parameter in net.named_parameters():
        if parameter.grad is not None:
            np.testing.assert_allclose(gradient[name], parameter.grad, atol=1e-6)
            np.testing.assert_allclose(through[name], parameter.grad, atol=1e-6)


@pytest.mark.parametrize(
    "keys",
    [
        {"kind": "torch_odd", "lora": {"rank": 2}, "trainable": ["head.bias"]},
        {"kind": "torch_cnn", "trainable": ["5"]},
    ],
)
def test_a_saved_model_is_the_evaluated_one_for_pytorch_and_for_psgdsim(keys, torch, modules, cnn, tmp_path):
    codec = {"kind": "identity" if "lora" in keys else "cast"}  # with a codec, running means are recomputed
    result = psgdsim.run(cnn | {"model": keys, "codec": codec}, out=tmp_path / "run")
    assert all(array.any() for name, array in result.params.items() if not name.startswith("unused"))
    save_model(result.folder, tmp_path / "model.safetensors")
    net = modules.Odd((1, 8, 8), 10) if "lora" in keys else modules.cnn(10, 0.25)
    task = task_of(cnn | {"max_steps": 0}, kind=keys["kind"], weights=str(tmp_path / "model.safetensors"))
    images, labels = images_of(torch, task, slice(None))
    outputs = loaded(torch, net, load_file(tmp_path / "model.safetensors")).eval()(images)
    expected = pytest.approx(result.summary["final"]["train_loss"], abs=1e-5)
    assert torch.nn.functional.cross_entropy(outputs, labels).item() == expected
    assert task.evaluate(start_of(task))["train_loss"] == expected
    continued = start_of(task_of(cnn | {"codec": codec}, **keys, weights=str(result.folder)))
    assert trees.digest(continued) == trees.digest(result.params)


def test_regression_and_custom_loss_gradients_match_their_formulas(torch):
    inputs, targets = np.arange(6, dtype=np.float32).reshape(2, 3), np.array([1, -1], np.float32)
    squared = from_torch(lambda: torch.nn.Linear(3, 1), predict="number")
    absolute = replace(squared, loss=lambda outputs, targets: jnp.abs(outputs[:, 0] - targets))
    for model, slope in ((squared, lambda errors: errors), (absolute, np.sign)):
        built = model.setup.prepare(model, ModelContext(inputs, targets, 1))
        params = built.init(None, (3,), 1)
        errors = inputs @ params["weight"][0] + params["bias"] - targets
        gradient = jax.jit(jax.grad(built.train_loss))(params, inputs, targets, np.arange(2))
        np.testing.assert_allclose(gradient["weight"][0], slope(errors) @ inputs / 2, rtol=1e-5)


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda nn: nn.Linear(3, 7), "shape (2,) for a sample of this data, whose labels count from 0 to 1; got (7,)"),
        (lambda nn: nn.Linear(4, 2), "RuntimeError: mat1 and mat2 shapes cannot be multiplied"),
        (lambda nn: nn.Linear(3, 2).double(), "its parameter 'weight' has torch.float64: expected float32"),
        (lambda nn: nn.Linear(3, 2).requires_grad_(False), "it has no parameters to train"),
        (lambda nn: nn.GRU(3, 2), "expected the module to return one tensor with 2 rows; got a tuple"),
        (lambda nn: None, "expected a torch.nn.Module from its function; got a NoneType"),
    ],
)
def test_a_module_that_does_not_fit_is_one_clear_error(make, message, torch):
    model = from_torch(lambda: make(torch.nn))
    with pytest.raises(ValueError, match=re.escape(message)):
        model.setup.prepare(model, ModelContext(np.ones((2, 3), np.float32), np.zeros(2, np.int32), 2))


def test_module_instance_and_mixed_precision_are_refused(torch):
    with pytest.raises(ValueError, match="expected a function that creates a module"):
        from_torch(torch.nn.Linear(1, 1))
    with pytest.raises(ValueError, match="computes in its own precision"):
        in_precision(from_torch(torch.nn.Identity), "mixed")


def test_a_gradient_takes_six_operations_per_multiplication(torch, tiny, tmp_path):
    model = from_torch(lambda: torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, 10, bias=False)))
    changes = {"compute": {"kind": "flops", "rate": "1 MFLOP/s"}, "max_steps": 1}
    seconds = psgdsim.run(tiny | changes, model=model, out=tmp_path).summary["seconds"]["compute"]
    assert seconds == pytest.approx(6 * 64 * 10 * tiny["batch_size"] / 1e6)


def test_an_error_in_training_is_one_line(torch, modules, cnn, monkeypatch, tmp_path):
    layers = torch.nn.Flatten(), torch.nn.BatchNorm1d(64), torch.nn.Linear(64, 10)
    monkeypatch.setattr(modules, "cnn", lambda *_: torch.nn.Sequential(*layers))
    with pytest.raises(PsgdsimError, match="model: ValueError: Expected more than 1 value per channel") as caught:
        psgdsim.run(cnn | {"batch_size": 1}, out=tmp_path / "run")
    assert "\n" not in str(caught.value)


def test_a_module_is_freed_after_its_run(modules, cnn, monkeypatch, tmp_path):
    made, make = weakref.WeakSet(), modules.cnn
    monkeypatch.setattr(modules, "cnn", lambda *given: (module := make(*given), made.add(module))[0])
    assert psgdsim.run(cnn, out=tmp_path / "run").summary["status"] == "completed"
    gc.collect()
    assert not made


# --- transformers and peft ----------------------------------------------------------------------------------------


def saved(torch, kind, config, folder):
    """Save a new model whose biases and norms are random, too."""
    torch.manual_seed(0)
    module = kind(config)
    for parameter in module.parameters():
        parameter.data += 0.1 * torch.randn_like(parameter)
    module.save_pretrained(folder)
    return str(folder)


@pytest.fixture(scope="module")
def gpt(torch, transformers, tmp_path_factory):
    sizes = {"vocab_size": 256, "n_positions": 32, "n_embd": 16, "n_layer": 2, "n_head": 2}
    config = transformers.GPT2Config(**sizes, bos_token_id=0, eos_token_id=0)
    return saved(torch, transformers.GPT2LMHeadModel, config, tmp_path_factory.mktemp("gpt"))


@pytest.fixture
def language(tiny, gpt):
    data = {"kind": "text", "path": str(ROOT / "LICENSE"), "context": 16}
    return tiny | {"model": {"kind": "hugging_face", "name": gpt}, "data": data, "batch_size": 2, "world_size": 2}


@pytest.fixture
def reviews(tiny, tmp_path):
    import tokenizers

    words = ["[UNK]", "good", "bad", "film", "very"]
    tokenizer = tokenizers.Tokenizer(tokenizers.models.WordLevel({word: i for i, word in enumerate(words)}, "[UNK]"))
    tokenizer.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
    tokenizer.save(str(tmp_path / "tokenizer.json"))
    rows = [f"{'very ' * (i % 5)}{words[1 + i % 3]} film,{'abc'[i % 3]}" for i in range(60)]
    (tmp_path / "reviews.csv").write_text("\n".join(["review,mood", *rows]), encoding="utf-8")
    files = {"path": str(tmp_path / "reviews.csv"), "tokenizer": str(tmp_path / "tokenizer.json")}
    return tiny | {"data": {"kind": "table", "target": "mood", "text": "review", "length": 8, **files}}


def language_loss(torch, module, data):
    with torch.no_grad():
        logits = module.eval()(input_ids=torch.tensor(data.test_inputs[:]).long()).logits
    return torch.nn.functional.cross_entropy(logits.transpose(1, 2), torch.tensor(data.test_targets[:]).long()).item()


def test_the_transformer_loads_a_gpt2_checkpoint(torch, transformers, gpt, language, tmp_path):
    scenario = language | {"model": {"kind": "transformer", "width": 16, "depth": 2, "heads": 2, "weights": gpt}}
    task = task_of(scenario, biases=True)
    expected = language_loss(torch, transformers.AutoModelForCausalLM.from_pretrained(gpt), task.dataset)
    assert task.evaluate(start_of(task))["test_loss"] == pytest.approx(expected, abs=1e-5)
    with pytest.raises(ScenarioError, match="a GPT-2 checkpoint needs biases: true"):
        task_of(scenario)
    with pytest.raises(ScenarioError, match=re.escape("expected heads: 2, as its config.json says; got 4")):
        task_of(scenario, biases=True, heads=4)
    (shutil.copytree(gpt, tmp_path / "damaged") / "config.json").write_text('{"n_head": 2,}', encoding="utf-8")
    with pytest.raises(ScenarioError, match="expected the checkpoint's settings as a JSON object"):
        task_of(scenario, biases=True, heads=4, weights=str(tmp_path / "damaged"))


def test_a_trained_adapter_is_loaded_by_peft_and_merged_for_transformers(torch, transformers, peft, language, tmp_path):
    scenario = changed(language, lora={"rank": 2}) | {"strategy": {"kind": "diloco", "period": 2}}
    result, task = psgdsim.run(scenario, out=tmp_path / "run"), task_of(scenario)
    assert result.summary["parameters"]["trained"] == 2 * 2 * (16 + 48)
    expected = pytest.approx(result.summary["final"]["test_loss"], abs=1e-5)
    assert task.evaluate(start_of(task))["test_loss"] != expected
    for to, kind in (("peft", peft.AutoPeftModelForCausalLM), ("hugging_face", transformers.AutoModelForCausalLM)):
        done = CliRunner().invoke(app, ["export", str(result.folder), "--to", to, "--out", str(tmp_path / to)])
        assert done.exit_code == 0, done.exception
        assert language_loss(torch, kind.from_pretrained(tmp_path / to), task.dataset) == expected
    for source in (tmp_path / "peft", result.folder):
        again = task_of(scenario, weights=str(source))
        assert again.evaluate(start_of(again))["test_loss"] == expected
    with pytest.raises(ScenarioError, match=re.escape("expected lora.alpha: 16")):
        task_of(scenario, weights=str(tmp_path / "peft"), lora={"rank": 2, "alpha": 1})


def test_a_resumed_asynchronous_run_trains_the_adapter_of_a_whole_one(peft, language, tmp_path):
    strategy = {"kind": "parameter_server", "sync": "async"}
    scenario = changed(language, lora={"rank": 2}) | {"strategy": strategy, "checkpoint": {"every": "2 steps"}}
    whole, half = (psgdsim.run(scenario | {"max_steps": num}, out=tmp_path / str(num)).summary for num in (4, 2))
    resumed = psgdsim.resume(tmp_path / "2", overrides=["max_steps=4"]).summary
    assert resumed["params_sha256"] == whole["params_sha256"] != half["params_sha256"]


def test_check_builds_a_pretrained_model(peft, language, tmp_path):
    (tmp_path / "s.yaml").write_text(json.dumps(changed(language, lora={"rank": 2})), encoding="utf-8")
    done = CliRunner().invoke(app, ["check", str(tmp_path / "s.yaml")])
    assert done.exit_code == 0
    assert "model: 256 of 11,456 parameters are trained" in done.output


def test_a_tokenizer_needs_a_vocabulary_in_the_models_folder(transformers, tmp_path):
    transformers.BertConfig().save_pretrained(tmp_path)
    with pytest.raises(ValueError, match=r"it has no tokenizer\.json"):
        load_tokenizer(str(tmp_path), DataProvenance())
    (tmp_path / "vocab.txt").write_text("[PAD]\n[UNK]\n[CLS]\n[SEP]\n[MASK]\ngood\nfilm\n", encoding="utf-8")
    assert load_tokenizer(str(tmp_path), DataProvenance()).encode("good film").ids == [2, 5, 6, 3]


def test_an_adapter_that_cannot_hold_the_model_is_not_written(peft, language, tmp_path):
    scenario = changed(language, lora={"rank": 2}, trainable=["c_attn"]) | {"max_steps": 1}
    result = psgdsim.run(scenario, out=tmp_path / "run")
    with pytest.raises(PsgdsimError, match=r"cannot hold the changes of transformer\.h\.0\.attn\.c_attn; use hugging"):
        save_model(result.folder, tmp_path / "adapter", "peft")
    assert [each.name for each in tmp_path.iterdir()] == ["run"]


@pytest.mark.parametrize("kind", ["encoder", "decoder"])
def test_a_text_classifier_ignores_padding_and_its_adapter_has_the_head(
    kind, torch, transformers, peft, gpt, reviews, tmp_path
):
    config = transformers.BertConfig(
        vocab_size=8, hidden_size=8, num_hidden_layers=1, num_attention_heads=2, intermediate_size=8
    )
    name = gpt if kind == "decoder" else saved(torch, transformers.BertForMaskedLM, config, tmp_path / "bert")
    scenario = reviews | {"model": {"kind": "hugging_face", "name": name, "lora": {"rank": 2}}}
    result, data = psgdsim.run(scenario, out=tmp_path / "run"), from_dict(scenario).data.build().load(1)
    save_model(result.folder, tmp_path / "adapter", "peft")
    base = transformers.AutoModelForSequenceClassification.from_pretrained(name, num_labels=3)
    module = peft.PeftModel.from_pretrained(base, tmp_path / "adapter").eval()
    logits = torch.cat([module(input_ids=torch.tensor(row[row >= 0])[None].long()).logits for row in data.test_inputs])
    loss = torch.nn.functional.cross_entropy(logits, torch.tensor(data.test_targets).long())
    assert loss.item() == pytest.approx(result.summary["final"]["test_loss"], abs=1e-5)


def test_an_image_classifier_gets_a_new_head_and_the_checkpoints_preprocessing(
    torch, transformers, peft, tiny, tmp_path
):
    config = transformers.ResNetConfig(embedding_size=4, hidden_sizes=[4], depths=[1], layer_type="basic", num_labels=3)
    name = saved(torch, transformers.ResNetForImageClassification, config, tmp_path / "resnet")
    told = {"size": {"height": 16, "width": 16}, "image_mean": [0.1, 0.2, 0.3], "image_std": [0.5, 0.5, 0.5]}
    Path(name, "preprocessor_config.json").write_text(json.dumps(told), encoding="utf-8")
    scenario = tiny | {"model": {"kind": "hugging_face", "name": name}}
    result, data = psgdsim.run(scenario, out=tmp_path / "run"), from_dict(scenario).data.build().load(1)
    assert result.summary["model_state"] == "recomputed"
    save_model(result.folder, tmp_path / "saved", "hugging_face")
    module = transformers.AutoModelForImageClassification.from_pretrained(tmp_path / "saved").eval()
    images = torch.nn.functional.interpolate(torch.tensor(data.test_inputs)[:, None], 16, mode="bilinear")
    logits = module((images - torch.tensor(told["image_mean"])[:, None, None]) / 0.5).logits
    loss = torch.nn.functional.cross_entropy(logits, torch.tensor(data.test_targets).long())
    assert loss.item() == pytest.approx(result.summary["final"]["test_loss"], abs=1e-4)


def test_bfloat16_and_changes_of_the_configuration_reach_the_module(peft, language):
    task = task_of(language, dtype="bfloat16", config={"resid_pdrop": 0, "embd_pdrop": 0, "attn_pdrop": 0})
    params = start_of(task)
    (one, [gradient]), (other, _) = (task.gradients.function([params], [np.arange(2)], *task.draws(i)) for i in (1, 2))
    assert one == other
    assert {array.dtype.name for array in gradient.values()} == {"bfloat16"}


@pytest.mark.parametrize(
    ("keys", "data", "message"),
    [
        ({"config": {"resid_drop": 0}}, {}, "has no 'resid_drop'; did you mean 'resid_pdrop'?"),
        ({"lora": {"targets": ["q_proj"]}}, {}, "lora.targets: nothing matches 'q_proj'"),
        ({}, {"context": 33}, "expected at most 32 tokens per sample; got 33"),
    ],
)
def test_settings_that_do_not_fit_a_checkpoint_are_refused(keys, data, message, peft, language):
    with pytest.raises(ScenarioError, match=re.escape(message)):
        task_of(language | {"data": language["data"] | data}, **keys)


def test_neither_a_pickle_nor_code_of_a_checkpoint_is_read(peft, language, gpt, tmp_path):
    config = {"model_type": "own", "auto_map": {"AutoConfig": "own.Config"}}
    (tmp_path / "config.json").write_text(json.dumps(config), encoding="utf-8")
    (tmp_path / "pytorch_model.bin").write_bytes(b"")
    with pytest.raises(ScenarioError, match=r"expected weights in model\.safetensors"):
        task_of(language, name=str(tmp_path))
    (tmp_path / "model.safetensors").write_bytes(Path(gpt, "model.safetensors").read_bytes())
    with pytest.raises(ScenarioError, match="needs code of its own, which psgdsim never runs"):
        task_of(language, name=str(tmp_path))
    keys = [compute_identity(from_dict(changed(language, name=str(tmp_path))), "sim").inputs[str(tmp_path)]]
    (tmp_path / "model.safetensors").write_bytes(b"other")
    assert compute_identity(from_dict(changed(language, name=str(tmp_path))), "sim").inputs[str(tmp_path)] not in keys


def test_distilgpt2_has_the_loss_of_transformers_in_both_models(torch, transformers, peft):
    name, file = "distilbert/distilgpt2", ROOT / "scenarios" / "pretrained" / "distilgpt2_lora_diloco.yaml"
    try:
        hub.model_folder(name)
    except ValueError as error:
        pytest.skip(str(error))
    ours = f"model={{kind: transformer, width: 768, depth: 6, heads: 12, biases: true, weights: 'hf://{name}'}}"
    for overrides in ([], [ours]):
        task = build(load(file, overrides)).task
        data = replace(
            task.dataset, test_inputs=task.dataset.test_inputs[:2], test_targets=task.dataset.test_targets[:2]
        )
        outputs = jax.jit(task.model.apply)(start_of(task), data.test_inputs)
        expected = language_loss(torch, transformers.AutoModelForCausalLM.from_pretrained(name), data)
        assert float(task.model.loss(outputs, data.test_targets).mean()) == pytest.approx(expected, abs=1e-3)
