"""The keys of every model: `weights`, `trainable` and `lora`."""

from __future__ import annotations

import json
import re

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from safetensors.numpy import load_file, save_file

import psgdsim
from psgdsim import checkpoint
from psgdsim.base.arrays import trees
from psgdsim.base.xla.jit import cached_jit
from psgdsim.errors import PsgdsimError, ScenarioError
from psgdsim.runs import dry_run
from psgdsim.runs.export import save_model
from psgdsim.runs.results.identity import compute_identity
from psgdsim.scenario import from_dict, json_schema
from psgdsim.scenario.experiment import build

SHAPES = {"layers/0/bias": (8,), "layers/0/weight": (64, 8), "layers/1/bias": (10,), "layers/1/weight": (8, 10)}
LORA = {"rank": 2, "alpha": 6, "targets": ["layers.0"]}


@pytest.fixture
def arrays():
    generator = np.random.default_rng(0)
    return {name: generator.normal(0, 0.3, shape).astype(np.float32) for name, shape in SHAPES.items()}


@pytest.fixture
def file(arrays, tmp_path):
    np.savez(tmp_path / "start.npz", **arrays)
    return str(tmp_path / "start.npz")


def changed(scenario, **keys):
    return scenario | {"model": scenario["model"] | keys}


def task_of(scenario, **keys):
    return build(from_dict(changed(scenario, **keys))).task


def start_of(scenario, **keys):
    return dict(trees.named_leaves(task_of(scenario, **keys).init.function(0, None).params))


def logits(arrays, inputs):
    hidden = jnp.tanh(inputs.reshape(len(inputs), -1) @ arrays["layers/0/weight"] + arrays["layers/0/bias"])
    return hidden @ arrays["layers/1/weight"] + arrays["layers/1/bias"]


def test_zeros_are_zeros_and_keep_the_stages(tiny):
    assert {name: np.count_nonzero(a) for name, a in start_of(tiny, weights="zeros").items()} == dict.fromkeys(
        SHAPES, 0
    )
    assert len(task_of(tiny, weights="zeros").model.stages) == 2


@pytest.mark.parametrize("form", ["npz", "float64", "safetensors", "bfloat16", "dotted", "shards", "checkpoint"])
def test_weights_are_read_from_each_kind_of_file(form, tiny, arrays, tmp_path):
    path = tmp_path / ("w.npz" if form in ("npz", "float64") else "w.safetensors")
    if form == "bfloat16":
        arrays = {name: array.astype(jnp.bfloat16) for name, array in arrays.items()}
    if path.suffix == ".npz":
        np.savez_compressed(path, **{name: a.astype(form) if form == "float64" else a for name, a in arrays.items()})
    elif form == "checkpoint":
        checkpoint.save(path, arrays)
    elif form == "shards":
        path = tmp_path
        for i, (name, array) in enumerate(arrays.items()):
            save_file({name: array}, tmp_path / f"model-{i}.safetensors")
    else:
        save_file({name.replace("/", ".") if form == "dotted" else name: a for name, a in arrays.items()}, path)
    start = start_of(tiny, weights=str(path))
    for name, array in arrays.items():
        assert start[name].dtype == np.float32
        np.testing.assert_array_equal(start[name], array.astype(np.float32))


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"layers/1/weight": np.ones((8, 3))}, "layers.1.weight: expected the model's shape [8, 10]; got [8, 3]"),
        ({"layers/1/wieght": np.ones(1)}, "the model has no such array; did you mean 'layers.1.weight'?"),
        ({"layers/1/bias": None}, "expected layers.1.bias, too"),
        ({"layers/1/bias": np.array(["a"] * 10)}, "layers.1.bias: expected real numbers; got <U1"),
        ({"layers/1/bias": np.array([{}] * 10)}, "cannot be read: Object arrays"),
    ],
)
def test_weights_that_do_not_fit_are_refused(change, message, tiny, arrays, tmp_path):
    np.savez(tmp_path / "w.npz", **{name: array for name, array in (arrays | change).items() if array is not None})
    with pytest.raises(ScenarioError, match=re.escape(message)):
        task_of(tiny, weights=str(tmp_path / "w.npz"))


@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("w.npz", None, "no such file"),
        ("w.npz", b"", "cannot be read"),
        ("w.safetensors", b"version https://git-lfs", "cannot be read"),
        ("w.pkl", b"PK", "a pickle can hold code"),
        ("", None, "expected a folder with safetensors files, or the params.npz"),
    ],
)
def test_check_finds_files_that_cannot_be_read(name, content, message, tiny, tmp_path):
    if content is not None:
        (tmp_path / name).write_bytes(content)
    scenario = from_dict(changed(tiny, weights=str(tmp_path / name)))
    assert dry_run.is_needed(scenario)
    with pytest.raises(ScenarioError, match=message):
        dry_run.dry_run(scenario)


@pytest.mark.parametrize("prefix", ["module.", "_orig_mod.module."])
def test_the_prefix_of_a_wrapped_module_is_ignored_and_reported(prefix, tiny, arrays, tmp_path):
    with (tmp_path / "W.NPZ").open("wb") as file:
        np.savez(file, **{prefix + name: array for name, array in arrays.items()})
    keys = {"weights": str(tmp_path / "W.NPZ")}
    assert f"without the prefix {prefix!r}" in task_of(tiny, **keys).model.lines()[1]
    np.testing.assert_equal(start_of(tiny, **keys), arrays)


def test_a_new_head_may_be_missing_from_the_file(tiny, arrays, tmp_path):
    np.savez(tmp_path / "w.npz", **{name: array for name, array in arrays.items() if "/0/" in name})
    lines = task_of(tiny, weights=str(tmp_path / "w.npz"), trainable=["layers.1"]).model.lines()
    assert lines[0].endswith("not in it: layers.1.bias, layers.1.weight")
    assert lines[1] == "model: 90 of 610 parameters are trained (14.8 %)"


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"trainable": ["bais"]}, "trainable: nothing matches 'bais'; did you mean 'bias'? (valid: layers.0.bias, "),
        ({"lora": {"targets": ["bias"]}}, "lora.targets: nothing matches 'bias'"),
        ({"lora": {"rnak": 2}}, "model.lora.rnak: unknown key; did you mean 'rank'?"),
        ({"lora": {"rank": 0}}, "model.lora.rank: expected at least 1; got 0"),
        ({"trainable": []}, "model.trainable: expected at least 1"),
    ],
)
def test_wrong_patterns_and_settings_are_refused(keys, message, tiny):
    with pytest.raises(ScenarioError, match=re.escape(message)):
        task_of(tiny, **keys)


@pytest.mark.parametrize("key", ["weights", "trainable"])
def test_a_key_at_the_top_level_is_sent_to_the_model(key, tiny):
    with pytest.raises(ScenarioError, match=f"{key}: unknown key; it belongs elsewhere; write `model.{key}: zeros`"):
        from_dict(tiny | {key: "zeros"})


def test_the_json_schema_has_no_dangling_reference():
    schema = json_schema()
    assert set(re.findall(r'"#/\$defs/(\w+)"', json.dumps(schema))) <= schema["$defs"].keys()


def test_the_fingerprint_follows_the_content_of_the_weights(tiny, arrays, file):
    scenario = from_dict(changed(tiny, weights=file))
    before = compute_identity(scenario, "sim").key
    np.savez(file, **{name: 2 * array for name, array in arrays.items()})
    assert compute_identity(scenario, "sim").key != before
    assert compute_identity(from_dict(tiny), "sim").settings["model"] == {"kind": "mlp", "hidden": [8]}


def test_frozen_parameters_are_those_of_the_same_seed(tiny):
    whole, task = start_of(tiny), task_of(tiny, trainable=["layers.1.bias"])
    inputs = task.dataset.train_inputs[:5]
    got = task.model.apply(task.init.function(0, None).params, inputs)
    np.testing.assert_allclose(got, logits(whole, inputs), atol=1e-6)


def test_lora_has_the_gradient_of_its_formula(tiny, arrays, file):
    task = task_of(tiny, weights=file, lora=LORA, trainable=["layers.1.bias"])
    params, ids = task.init.function(0, None).params, np.arange(16)
    assert trees.shapes(params) == {
        "layers/0/weight/lora_a": "float32[64, 2]",
        "layers/0/weight/lora_b": "float32[2, 8]",
        "layers/1/bias": "float32[10]",
    }
    assert not params["layers/0/weight/lora_b"].any()
    params["layers/0/weight/lora_b"] += jnp.linspace(-0.1, 0.1, 16).reshape(2, 8)

    def loss(params):
        a, b, bias = params.values()
        weights = arrays | {"layers/0/weight": arrays["layers/0/weight"] + 3 * a @ b, "layers/1/bias": bias}
        outputs = jax.nn.log_softmax(logits(weights, task.dataset.train_inputs[ids]))
        return -outputs[ids, task.dataset.train_targets[ids]].mean()

    _, [gradient] = task.gradients.function([params], [ids])
    for name, expected in jax.jit(jax.grad(loss))(params).items():
        assert np.abs(expected).max() > 1e-3
        np.testing.assert_allclose(gradient[name], expected, atol=1e-6)


def test_frozen_parameters_are_no_constants_of_compiled_functions(tiny, file):
    task = task_of(tiny, weights=file, lora=LORA)
    params, inputs = task.init.function(0, None).params, task.dataset.train_inputs[:2]
    outer = jax.make_jaxpr(cached_jit(task.model, task.model.apply))(params, inputs)
    [call] = outer.eqns
    assert sorted(each.shape for each in outer.consts) == sorted(SHAPES.values())
    assert call.params["jaxpr"].consts == []


def test_a_run_continues_from_the_folder_of_another(tiny, tmp_path):
    first = psgdsim.run(tiny, out=tmp_path / "first")
    for name, array in start_of(tiny, weights=str(first.folder)).items():
        np.testing.assert_array_equal(array, first.params[name])


def test_only_trained_parameters_are_sent_and_saved(tiny, file, tmp_path):
    tiny |= {"strategy": {"kind": "parameter_server"}, "compute": {"kind": "flops", "rate": "1 GFLOP/s"}}
    whole = psgdsim.run(changed(tiny, weights=file), out=tmp_path / "whole")
    part = psgdsim.run(changed(tiny, weights=file, trainable=["layers.1"]), out=tmp_path / "part")
    assert sorted(part.params) == ["layers/1/bias", "layers/1/weight"]
    assert part.summary["parameters"] == {"trained": 90, "frozen": 520}
    assert part.summary["bytes"]["total"] < 0.3 * whole.summary["bytes"]["total"]
    assert part.summary["final"]["train_loss"] > whole.summary["final"]["train_loss"]


@pytest.mark.parametrize("strategy", [{"kind": "all_reduce"}, {"kind": "parameter_server", "sync": "async"}])
def test_many_ranks_train_adapters_alike_in_each_engine(strategy, tiny, file, tmp_path):
    scenario = changed(tiny, weights=file, lora=LORA) | {"world_size": 66, "max_steps": 2, "strategy": strategy}
    fast, exact = (psgdsim.run(scenario | {"execution": way}, out=tmp_path / way) for way in ("batched", "exact"))
    assert fast.summary["ways"] != exact.summary["ways"]
    for name, array in exact.params.items():
        np.testing.assert_allclose(fast.params[name], array, atol=1e-4)


def test_a_resumed_run_ends_as_a_whole_one_unless_its_weights_have_changed(tiny, arrays, file, tmp_path):
    scenario = changed(tiny, weights=file, lora=LORA) | {"checkpoint": {"every": "2 steps"}}
    whole = psgdsim.run(scenario, out=tmp_path / "whole")
    half = psgdsim.run(scenario | {"max_steps": 2}, out=tmp_path / "half")
    assert (
        psgdsim.resume(half.folder, overrides=["max_steps=4"]).summary["params_sha256"]
        == whole.summary["params_sha256"]
    )
    np.savez(file, **{name: 2 * array for name, array in arrays.items()})
    with pytest.raises(ScenarioError, match=r"start\.npz has changed"):
        psgdsim.resume(half.folder, overrides=["max_steps=6"])


@pytest.mark.parametrize("state", ["shared", "recomputed"])
def test_batch_norm_keeps_its_state_beside_frozen_parameters(state, tiny, tmp_path):
    tiny["model"] = {"kind": "resnet", "depth": 8, "width": 2, "norm": "batch", "state": "shared"}
    np.savez(tmp_path / "w.npz", **{name: np.ones(like.shape) for name, like in task_of(tiny).backward.shapes.items()})
    task = task_of(tiny, state=state, weights=str(tmp_path / "w.npz"), lora={"rank": 1})
    params = task.backward.shapes
    assert any(name.startswith("state/") for name in params) == (state == "shared")
    gradient = jax.eval_shape(task.gradients.function, [params], [np.arange(4)])[1][0]
    assert trees.shapes(gradient) == trees.shapes(params)


def test_adapters_of_a_model_without_values_set_its_bytes(tiny, tmp_path):
    model = {"kind": "sized", "parameters": 2**36, "layers": 4, "width": 2**17, "lora": {"rank": 8}}
    result = psgdsim.run(tiny | {"model": model, "data": {"kind": "none"}, "max_steps": 1}, out=tmp_path / "run")
    assert result.summary["parameters"] == {"trained": 4 * 8 * 2**18, "frozen": 2**36}
    assert result.summary["bytes"]["total"] == pytest.approx(2 * 2 * 4 * 4 * 8 * 2**18, rel=1e-3)


@pytest.mark.real
def test_real_processes_train_the_same_adapters(tiny, tmp_path):
    scenario = changed(tiny, lora=LORA | {"freeze_a": True}) | {"world_size": 2}
    sim, real = (psgdsim.run(scenario, mode=mode, out=tmp_path / mode).summary for mode in ("sim", "real"))
    assert (real["params_sha256"], real["final"]) == (sim["params_sha256"], sim["final"])


def test_a_saved_model_has_its_frozen_parameters_and_merged_adapters(tiny, arrays, file, tmp_path):
    result, out = psgdsim.run(changed(tiny, weights=file, lora=LORA), out=tmp_path / "run"), tmp_path / "m.safetensors"
    save_model(result.folder, out)
    change = 3 * result.params["layers/0/weight/lora_a"] @ result.params["layers/0/weight/lora_b"]
    assert np.abs(change).max() > 1e-3
    saved = load_file(out)
    for name, array in (arrays | {"layers/0/weight": arrays["layers/0/weight"] + change}).items():
        np.testing.assert_allclose(saved[name], array, atol=1e-6)
    with pytest.raises(ScenarioError, match="exists; an export never overwrites"):
        save_model(result.folder, out)
    with pytest.raises(ScenarioError, match="the format peft needs a run of model 'hugging_face' with lora"):
        save_model(result.folder, tmp_path / "adapter", "peft")
    np.savez(file, **{name: 2 * array for name, array in arrays.items()})
    with pytest.raises(ScenarioError, match=r"start\.npz has changed since the run began"):
        save_model(result.folder, tmp_path / "other.safetensors")


def test_a_model_without_these_keys_is_saved_as_it_is(tiny, tmp_path):
    result = psgdsim.run(tiny, out=tmp_path / "run")
    save_model(result.folder, tmp_path / "m.safetensors")
    assert trees.digest(load_file(tmp_path / "m.safetensors")) == trees.digest(result.params)


def test_the_best_model_is_saved_on_request(tiny, tmp_path):
    worsening = {"optimizer": {"kind": "sgd", "learning_rate": 100}, "max_steps": 2}
    evaluate = {"every": "1 step", "at_start": True, "keep_best": "test_loss"}
    result = psgdsim.run(tiny | worsening | {"evaluate": evaluate}, out=tmp_path / "run")
    save_model(result.folder, tmp_path / "best", best=True)
    assert trees.digest(load_file(tmp_path / "best")) == trees.digest(result.best_params) != trees.digest(result.params)
    (result.folder / "checkpoints" / "best.safetensors").unlink()
    with pytest.raises(PsgdsimError, match=r"expected a run with evaluate\.keep_best"):
        save_model(result.folder, tmp_path / "other", best=True)


def test_weights_from_a_run_restore_its_base_weights_and_frozen_lora_a(tiny, arrays, file, tmp_path):
    lora, first = LORA | {"freeze_a": True}, tmp_path / "first"
    result = psgdsim.run(changed(tiny, weights=file, lora=lora), out=first)
    assert list(result.params) == ["layers/0/weight/lora_b"]
    psgdsim.run(changed(tiny, weights=str(first), lora=lora) | {"seed": 5, "max_steps": 0}, out=tmp_path / "second")
    for source in (tmp_path / "second", first / "params.npz"):
        task = task_of(tiny, weights=str(source), lora=LORA)
        loss = task.evaluate(task.init.function(0, None).params)["test_loss"]
        assert loss == pytest.approx(result.summary["final"]["test_loss"], abs=1e-6)
    with pytest.raises(
        ScenarioError, match=r"expected lora with rank: 2, alpha: 6\.0, as in that run; got rank: 2, alpha"
    ):
        task_of(tiny, weights=str(first), lora=lora | {"alpha": 1})
    np.savez(tmp_path / "alone.npz", **arrays, **result.params)
    with pytest.raises(ScenarioError, match=r"expected layers\.0\.weight\.lora_a beside"):
        task_of(tiny, weights=str(tmp_path / "alone.npz"), lora=lora)
    np.savez(file, **{name: 2 * array for name, array in arrays.items()})
    with pytest.raises(ScenarioError, match=r"frozen parameters of that run: its input .*start\.npz has changed"):
        task_of(tiny, weights=str(tmp_path / "second"), lora=lora)
