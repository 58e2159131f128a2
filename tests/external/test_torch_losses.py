"""The user's loss and batches, and modules that come without a loss, against PyTorch's own loops."""

from __future__ import annotations

import collections
import copy
import re

import numpy as np
import pytest

import psgdsim
from psgdsim import data, models
from psgdsim.errors import PsgdsimError, ScenarioError

torch = pytest.importorskip("torch")
nn, functional, TensorDataset = torch.nn, torch.nn.functional, torch.utils.data.TensorDataset

FEDAVG = {"kind": "fedavg", "client_fraction": 1.0, "local_epochs": 1}
INPUTS = torch.randn(30, 4, generator=torch.Generator().manual_seed(0))
PAIRS = TensorDataset(INPUTS, (INPUTS[:, 0] > 0).long())
Sample = collections.namedtuple("Sample", "pixels words")


@pytest.fixture
def run(tiny, tmp_path, monkeypatch):
    """Run a module on Datasets; the result has the lines that the run said."""
    monkeypatch.chdir(tmp_path)
    bare = {key: value for key, value in tiny.items() if key not in ("model", "data")}
    bare |= {"world_size": 2, "batch_size": 4, "max_steps": 2, "evaluate": {"every": None}}
    numbers = iter(range(100))

    def call(model, samples=None, **changes):
        said = []
        given = None if "kind" in changes.get("data", {}) else samples or data.from_torch(PAIRS, PAIRS)
        result = psgdsim.run(bare | changes, model=model, data=given, out=str(next(numbers)), announce=said.append)
        vars(result)["said"] = "\n".join(said)
        return result

    return call


def scores(net, batch):
    logits = net(batch[0])
    right = (logits.argmax(1) == batch[1]).float().mean()
    return {"loss": functional.cross_entropy(logits, batch[1]), "accuracy": right, "spread": logits.std(1).max().item()}


def linear(loss=scores, **keys):
    return models.from_torch(lambda: nn.Linear(4, 2), loss=loss, **keys)


def mean_over_batches(net, samples, name, size=4):
    batches = list(torch.utils.data.DataLoader(samples, size))
    return np.average(
        [torch.as_tensor(scores(net, each)[name]).item() for each in batches], weights=[len(x) for x, _ in batches]
    )


# --- the user's loss ----------------------------------------------------------------------------------------------


def test_a_batch_arrives_as_from_a_dataloader(run):
    pixels = np.arange(24, dtype=np.uint8).reshape(2, 3, 4)
    samples, seen = [{"id": i, "x": Sample(pixels + i, "word " * i), "weight": i / 2} for i in range(8)], []

    def loss(net, batch):
        seen.append(batch)
        return net(batch["x"].pixels.float()).mean()

    run(linear(loss), data.from_torch(samples, samples))
    assert len(seen) > 4
    for batch in seen:
        [expected] = torch.utils.data.DataLoader(samples, batch_sampler=[batch["id"].tolist()])
        assert (type(batch["x"]), batch["x"].words) == (Sample, expected["x"].words)
        torch.testing.assert_close([batch["x"].pixels, batch["weight"]], [expected["x"].pixels, expected["weight"]])


def test_further_values_are_metrics_like_any_other(run):
    evaluate = {"every": "1 step", "per_worker": True, "keep_best": "test_spread"}
    clients = [torch.utils.data.Subset(PAIRS, range(*ends)) for ends in ((0, 11), (11, 30))]
    target = {"metric": "test_accuracy", "value": 0.9}
    result = run(
        linear(), data.from_torch(clients, clients), strategy=FEDAVG, evaluate=evaluate, target=target, max_steps=30
    )
    net, final = result.module(), result.summary["final"]
    assert (result.summary["ended_by"], result.summary["metrics"]["test_spread"]) == ("target", "min")
    assert "guessed the goals spread: min" in result.said
    for name in ("loss", "accuracy", "spread"):
        assert final[f"test_{name}"] == final[f"train_{name}"] == pytest.approx(mean_over_batches(net, PAIRS, name))
        assert result.worker_evals[f"test_{name}"][-2:] == pytest.approx(
            [mean_over_batches(net, each, name) for each in clients]
        )
    assert result.summary["best"]["value"] == result.evals["test_spread"].min()


def test_a_goal_is_given_or_guessed_from_the_name(run):
    def loss(net, batch):
        return dict.fromkeys(["loss", "mae", "recon_error", "iou", "drift"], scores(net, batch)["loss"])

    goals = run(linear(loss, goals={"drift": "max"}), max_steps=0).summary["metrics"]
    assert [goals[f"test_{name}"] for name in ("mae", "recon_error", "iou", "drift")] == ["min", "min", "max", "max"]


def test_a_loss_gets_built_in_data_as_a_pair(run):
    def make(shape, outputs):
        return nn.Sequential(nn.Conv2d(shape[0], 2, 3), nn.BatchNorm2d(2), nn.Flatten(), nn.Linear(72, outputs))

    changes = {"data": {"kind": "digits"}, "evaluate": {"every": None, "max_rows": 64}}
    own, usual = (run(models.from_torch(make, loss=loss), **changes) for loss in (scores, None))
    assert own.summary["params_sha256"] == usual.summary["params_sha256"]
    assert own.summary["final"]["test_loss"] == pytest.approx(usual.summary["final"]["test_loss"], rel=0.01)


@pytest.mark.parametrize("targets", [None, PAIRS.tensors[1], lambda sample: "ab"[sample[1]]])
@pytest.mark.parametrize("loss", [scores, None])
def test_a_partition_by_class_reads_or_takes_the_labels(loss, targets, tiny):
    from psgdsim.scenario import read
    from psgdsim.scenario.experiment import build
    from psgdsim.scenario.reading.objects import SourceWithObjects, wrap_objects

    scenario = tiny | {"world_size": 2, "batch_size": 2, "data": {"partition": {"kind": "by_group"}}}
    task = build(
        read(SourceWithObjects(scenario, wrap_objects(linear(loss), data.from_torch(PAIRS, PAIRS, targets=targets))))
    ).task
    assert sorted(tuple({int(PAIRS[i][1]) for i in task.blocks(2).shard(rank)}) for rank in (0, 1)) == [(0,), (1,)]


def test_batches_of_new_shapes_compile_nothing(run, monkeypatch):
    from psgdsim.base.xla.jit import compile_clock

    monkeypatch.setenv("PSGDSIM_TORCH_PROCESSES", "1")  # two threads may both compile one program

    def pad(samples):
        rows = nn.utils.rnn.pad_sequence([row for row, _ in samples], batch_first=True)
        return rows, torch.tensor([label for _, label in samples])

    def num_programs(max_steps):
        samples, before = [(torch.arange(1 + i), i % 2) for i in range(40)], compile_clock().num_programs
        model = models.from_torch(lambda: nn.EmbeddingBag(40, 2))
        result = run(model, data.from_torch(samples, samples, collate_fn=pad), max_steps=max_steps)
        assert 0 <= result.summary["final"]["test_accuracy"] <= 1
        return compile_clock().num_programs - before

    assert num_programs(1) >= num_programs(1) == num_programs(8)


def test_a_loss_may_differentiate_or_need_full_batches_or_recomputed_means(run):
    def loss(net, batch):
        inputs = batch[0].view(4, 4).requires_grad_()
        return torch.autograd.grad(net(inputs).sum(), inputs, create_graph=True)[0].square().mean()

    model = models.from_torch(lambda: nn.Sequential(nn.Linear(4, 3), nn.BatchNorm1d(3), nn.Tanh()), loss=loss)
    changes = {"codec": {"kind": "cast"}, "evaluate": {"every": None, "metrics": ["gradient_norm"]}}
    result = run(model, data.from_torch(PAIRS, PAIRS, drop_last=True), **changes)
    net, batches = result.module(), torch.utils.data.DataLoader(PAIRS, 4, drop_last=True)
    assert result.summary["final"]["test_loss"] == pytest.approx(np.mean([loss(net, each).item() for each in batches]))
    assert (result.summary["model_state"], net[1].num_batches_tracked) == ("recomputed", 100)
    assert result.summary["final"]["gradient_norm"] > 0
    assert "evaluations drop their last batch" in result.said


OTHER = nn.Linear(4, 2)


@pytest.mark.parametrize(
    ("loss", "changes", "message"),
    [
        (lambda net, batch: net(batch[0]), {}, "expected one number for 'loss'; got shape (4, 2); take its mean"),
        (lambda net, batch: net(batch[0]).sum().item(), {}, "to return a tensor, or a dict with 'loss' and metrics"),
        (lambda net, batch: {"cost": net(batch[0]).sum()}, {}, "got the keys ['cost']"),
        (lambda net, batch: scores(net, batch) | {"a b": 1}, {}, "names of letters, digits and underscores; got 'a b'"),
        (lambda net, batch: OTHER(batch[0]).sum(), {}, "depends on the parameters of its first argument"),
        (lambda net, batch: net(batch["image"]), {}, "TypeError: list indices must be integers or slices, not str ("),
        (lambda net, batch: ((loss := net(batch[0]).sum()).backward(), loss)[1], {}, "remove its call of backward()"),
        (scores, {"evaluate": {"metrics": ["f1"]}}, "only its loss sees; return it from loss="),
        (scores, {"evaluate": {"keep_best": "test_sprad"}}, "got 'test_sprad'; did you mean 'test_spread'?"),
        (lambda net, batch: net(batch[0]).sum(), {"target_accuracy": 0.5, "evaluate": {}}, "may return 'accuracy'"),
    ],
)
def test_a_loss_that_does_not_fit_is_one_clear_error(loss, changes, message, run):
    with pytest.raises(ScenarioError, match=re.escape(message)):
        run(linear(loss), **changes)


def test_other_mistakes_are_one_clear_error_each(run):
    with pytest.raises(ValueError, match=r"lambda net, batch: criterion.*got CrossEntropyLoss"):
        linear(nn.CrossEntropyLoss())
    with pytest.raises(ScenarioError, match="expected 2 Datasets, one per worker; got 3"):
        run(linear(), data.from_torch([PAIRS] * 3))
    with pytest.raises(ScenarioError, match="pool them with ConcatDataset"):
        run(linear(), data.from_torch([PAIRS] * 2), data={"partition": {"kind": "dirichlet", "alpha": 1}})
    with pytest.raises(ScenarioError, match="expected a PyTorch model, from from_torch, for data with collate_fn"):
        run(models.mlp(), data.from_torch(PAIRS, collate_fn=list))
    with pytest.raises(PsgdsimError, match=r"data: collate_fn: ZeroDivisionError: .*test_torch_losses"):
        run(linear(), data.from_torch(PAIRS, collate_fn=lambda samples: 1 / 0))


def test_state_that_a_run_does_not_keep_is_warned_of(run):
    calls = iter(range(1000))
    annealed = linear(lambda net, batch: next(calls) * net(batch[0]).sum())
    assert "two calls with the same parameters, samples and seed differ" in run(annealed).said
    normed, told = (
        models.from_torch(lambda: nn.utils.spectral_norm(nn.Linear(4, 2)), loss=scores, state=state)
        for state in ("auto", "recomputed")
    )
    with pytest.raises(ScenarioError, match="training changes the buffers weight_u, weight_v, which this strategy"):
        run(normed, codec={"kind": "cast"})
    with pytest.raises(ScenarioError, match="weight_u, weight_v and reads them"):
        run(told)
    with pytest.raises(ScenarioError, match="training changes the buffers weight_u, weight_v, which this strategy"):
        run(models.from_torch(lambda: nn.utils.spectral_norm(nn.Linear(4, 2))), codec={"kind": "cast"})
    assert "buffers" not in run(normed).said


def test_a_module_may_initialise_itself_from_data_and_have_a_sparse_buffer(run, tmp_path):
    class Net(nn.Linear):
        def __init__(self):
            super().__init__(4, 2)
            self.register_buffer("is_ready", torch.tensor(0))
            self.register_buffer("graph", torch.eye(4).to_sparse(), persistent=False)

        def forward(self, rows):
            if not self.is_ready:
                self.bias.data.fill_(7)
                self.is_ready.fill_(1)
            return super().forward(torch.sparse.mm(self.graph, rows.T).T)

    torch.save(Net().state_dict(), tmp_path / "fresh.pt")
    model = models.base.with_tuning(models.from_torch(Net, loss=scores), weights="fresh.pt")
    assert run(model).params["bias"] == pytest.approx([7, 7], abs=0.2)


# --- modules without a loss ---------------------------------------------------------------------------------------


class Windows(torch.utils.data.Dataset):
    """A random class, and an input that reveals it."""

    def __len__(self):
        return 64

    def __getitem__(self, index):
        label = int(torch.randint(4, ()))
        return torch.eye(4)[label], label


@pytest.mark.parametrize("model", [models.softmax_regression(), models.from_torch(lambda: nn.Linear(4, 4))])
def test_an_input_and_its_target_come_from_one_draw_unless_a_worker_lies(model, run):
    changes = {"optimizer": {"kind": "sgd", "learning_rate": 3.0}, "max_steps": 8}
    samples = data.from_torch(Windows(), Windows())
    assert run(model, samples, **changes).summary["final"]["test_accuracy"] == 1
    labelled = data.from_torch(*[TensorDataset(torch.eye(4).repeat(8, 1), torch.arange(32) % 4)] * 2)
    faults = [{"kind": "byzantine", "ranks": [0, 1], "attack": {"kind": "label_flip"}}]
    for strategy in ({"kind": "all_reduce"}, {"kind": "fedavg", "client_fraction": 1.0}):
        assert run(model, labelled, faults=faults, strategy=strategy, **changes).summary["final"]["test_accuracy"] == 0


@pytest.mark.parametrize("dtype", [torch.float32, torch.int64])
def test_one_logit_is_a_binary_classifier(dtype, run):
    samples = TensorDataset(INPUTS, PAIRS.tensors[1].to(dtype))
    changes = {"evaluate": {"every": None, "metrics": ["auc", "f1"]}, "world_size": 1, "batch_size": 30}
    model = models.from_torch(lambda: nn.Linear(4, 1))
    start, result = (run(model, data.from_torch(samples, samples), max_steps=num, **changes) for num in (0, 1))
    net, labels = start.module(), samples.tensors[1].float()
    functional.binary_cross_entropy_with_logits(net(INPUTS)[:, 0], labels).backward()
    torch.optim.SGD(net.parameters(), 0.1).step()
    logits, final = net(INPUTS)[:, 0].detach(), result.summary["final"]
    assert final["test_loss"] == pytest.approx(functional.binary_cross_entropy_with_logits(logits, labels).item())
    assert final["test_accuracy"] == pytest.approx(((logits > 0) == labels).float().mean().item())
    assert final["auc"] == pytest.approx(pytest.importorskip("sklearn.metrics").roc_auc_score(labels, logits))


def test_numpy_images_keep_their_axes_unless_the_module_needs_others(run):
    images = np.random.default_rng(0).normal(size=(16, 5, 6, 3)).astype("float32")
    samples = data.from_torch(*[[(image, i % 2) for i, image in enumerate(images)]] * 2)
    flat = run(models.from_torch(lambda: nn.Sequential(nn.Flatten(), nn.Linear(90, 2))), samples)
    moved = run(models.from_torch(lambda: nn.Sequential(nn.Conv2d(3, 2, (5, 6)), nn.Flatten())), samples)
    for result, inputs in ((flat, images), (moved, images.transpose(0, 3, 1, 2))):
        expected = functional.cross_entropy(result.module()(torch.tensor(inputs)), torch.arange(16) % 2)
        assert result.summary["final"]["test_loss"] == pytest.approx(expected.item())
    assert ["channels last" in each.said for each in (flat, moved)] == [False, True]


def test_a_module_that_takes_time_first_is_warned_of(run):
    class Net(nn.Module):
        def __init__(self, **keys):
            super().__init__()
            self.table, self.cell, self.head = nn.Embedding(256, 4), nn.GRU(4, 4, **keys), nn.Linear(4, 256)

        def forward(self, rows):
            return self.head(self.cell(self.table(rows))[0])

    changes = {"data": {"kind": "text", "context": 6}, "evaluate": {"max_rows": 2}, "max_steps": 0}
    assert "batch_first=True" in run(models.from_torch(Net, predict="token"), **changes).said
    assert "batch_first" not in run(models.from_torch(lambda: Net(batch_first=True), predict="token"), **changes).said


def test_an_existing_module_is_not_changed_and_shares_its_frozen_parameters(run):
    net = nn.Sequential(nn.Linear(4, 3), nn.BatchNorm1d(3), nn.Linear(3, 2))
    before, given = copy.deepcopy(net.state_dict()), models.from_torch(lambda: net)
    from psgdsim.models.base import with_tuning

    trained = run(with_tuning(given, trainable=("2",))).module()
    merged = run(with_tuning(given, lora=models.tuning.Lora(rank=1))).module()
    torch.testing.assert_close(net.state_dict(), before, rtol=0, atol=0)
    assert merged.state_dict().keys() == before.keys()
    assert net.training
    assert all(each.requires_grad for each in net.parameters())
    assert trained[0].weight.data_ptr() == net[0].weight.data_ptr()
    assert not torch.equal(trained[2].weight, net[2].weight)


def test_autocast_works_in_a_loss_and_not_around_a_run(run):
    def mixed(net, batch):
        with torch.autocast("cpu", torch.bfloat16):
            return scores(net, batch)

    plain, inside = (run(linear(loss)).summary["params_sha256"] for loss in (scores, mixed))
    assert plain != inside
    with torch.autocast("cpu", torch.bfloat16), pytest.raises(ScenarioError, match="use it in the function for loss="):
        run(linear(scores))
