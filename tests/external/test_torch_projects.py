"""Twelve PyTorch projects against their own loops, which have a `DataLoader` and `torch.optim`.

A loop gets the order of the samples and the seed of each step from psgdsim's run, and nothing else.
"""

from __future__ import annotations

import copy
import importlib
import itertools
from pathlib import Path

import pytest
from builders.scenarios import PATIENT, small_scenario, star

import psgdsim
from psgdsim.base.randomness.global_rng import seeded
from psgdsim.data.pytorch.samples import TorchSamples
from psgdsim.models.host import PROCESSES_VARIABLE
from psgdsim.models.pytorch.network import TorchNetwork
from psgdsim.scenario import read
from psgdsim.scenario.experiment import build
from psgdsim.scenario.reading.objects import SourceWithObjects, wrap_objects

torch = pytest.importorskip("torch")

FOLDER = Path(__file__).parents[1] / "support" / "projects"
NAMES = sorted(file.stem for file in FOLDER.glob("[a-z]*.py"))
FEDAVG = {"kind": "fedavg", "client_fraction": 1.0, "local_epochs": 1}
SCENARIO = small_scenario(
    "project", world_size=2, max_steps=3,
    topology=star("1 Gbit/s", "1 ms"), evaluate={"every": None, "max_rows": 4}, execution="exact",
    without=["model", "data", "optimizer"],
)  # fmt: skip


class Project:
    def __init__(self, name, **changes):
        self.own = importlib.import_module(f"projects.{name}")
        self.scenario = SCENARIO | {"optimizer": self.own.OPTIMIZER} | changes
        self.objects = {"model": self.own.model, "data": self.own.data}

    def run(self, out, mode="sim", **changes):
        return psgdsim.run(self.scenario | changes, **self.objects, out=out, mode=mode)

    def start(self):
        """Return the initial module, and the samples of each worker."""
        task = build(read(SourceWithObjects(self.scenario, wrap_objects(**self.objects)))).task
        shards = [set(task.blocks(2).shard(rank).tolist()) for rank in range(2)]
        return task.model.setup.prepared.module(task.init.function(0, None).params).train(), shards

    def backward(self, net, indices, seed):
        train = self.own.train
        whole = torch.utils.data.ConcatDataset(train) if isinstance(train[0], torch.utils.data.Subset) else train
        # With a generator of its own, a DataLoader does not draw from the global one.
        options = {"collate_fn": self.own.LOADER.get("collate_fn"), "generator": torch.Generator()}
        with seeded(seed):
            [batch] = torch.utils.data.DataLoader(whole, batch_sampler=[indices], **options)
            self.own.backward(net, batch)

    def optimizer(self, net, num_done):
        """Return a function that makes a step, at the rate that follows some earlier steps."""
        optimizer = self.own.make_optimizer(net)
        scheduler = self.own.make_scheduler(optimizer) if hasattr(self.own, "make_scheduler") else None
        for _ in range(num_done if scheduler else 0):
            optimizer.step()
            scheduler.step()

        def step(*, is_round):
            if hasattr(self.own, "CLIP"):
                torch.nn.utils.clip_grad_norm_(net.parameters(), self.own.CLIP)
            with torch.sparse.check_sparse_tensor_invariants():
                optimizer.step()
            optimizer.zero_grad()
            if scheduler and is_round:
                scheduler.step()

        return step


@pytest.fixture
def batches(monkeypatch):
    """The samples and the seed of each gradient that is computed from now on."""
    found, grad, last = [], TorchNetwork.gradient, []

    def reading(read):
        def noted(samples, places):
            last[:] = list(places), torch.initial_seed()
            return read(samples, places)

        return noted

    monkeypatch.setenv(PROCESSES_VARIABLE, "1")
    monkeypatch.setattr(TorchSamples, "read", reading(TorchSamples.read))
    monkeypatch.setattr(TorchSamples, "read_tensor_batch", reading(TorchSamples.read_tensor_batch))
    monkeypatch.setattr(TorchNetwork, "gradient", lambda *given: found.append(last[:]) or grad(*given))
    return found


def trained(project, batches, out):
    """Return a run, the initial module, the workers' samples, and each worker's batches."""
    net, shards = project.start()
    result = psgdsim.run(
        project.scenario,
        **project.objects,
        out=out,
        reuse=False,
        stage=lambda name: name == "saving" or batches.clear(),
    )
    return result, net, shards, [[each for each in batches if each[0][0] in shard] for shard in shards]


def average(nets, weights, into):
    states = [net.state_dict() for net in nets]
    into.load_state_dict(
        {name: sum(w * each[name] for w, each in zip(weights, states, strict=True)) for name in states[0]}
    )


def assert_equal(result, net, start, record_property):
    found, expected = result.module().state_dict(), net.state_dict()
    # The result's running means are recomputed for its final parameters.
    names = [name for name in expected if expected[name].is_floating_point() and "running_" not in name]
    difference, moved = (
        max((each[name] - expected[name]).abs().max().item() for name in names) for each in (found, start)
    )
    record_property("difference", difference)
    assert difference < 1e-5
    assert moved > 1e-3


def test_there_are_twelve_projects_with_five_lines_of_glue_at_most():
    glue = {name: (FOLDER / f"{name}.py").read_text(encoding="utf-8").split("# psgdsim\n")[1] for name in NAMES}
    assert len(glue) == 12
    assert max(len(each.splitlines()) for each in glue.values()) + len(["import", "run"]) <= 5


@pytest.mark.parametrize("name", NAMES)
def test_all_reduce_is_the_projects_loop_with_averaged_gradients(name, batches, tmp_path, record_property):
    project = Project(name)
    result, net, shards, of_workers = trained(project, batches, tmp_path)
    sizes = [len(shard) for shard in shards] if isinstance(project.own.train[0], torch.utils.data.Subset) else [1, 1]
    start, step = copy.deepcopy(net.state_dict()), project.optimizer(net, 0)
    assert [len(each) for each in of_workers] == [3, 3]
    for pair in zip(*of_workers, strict=True):
        replicas = [copy.deepcopy(net) for _ in pair]
        for replica, batch in zip(replicas, pair, strict=True):
            project.backward(replica, *batch)
        average(replicas, (0.5, 0.5), net)
        for own, first, second in zip(*(each.parameters() for each in (net, *replicas)), strict=True):
            own.grad = None if first.grad is None else (sizes[0] * first.grad + sizes[1] * second.grad) / sum(sizes)
        step(is_round=True)
    assert_equal(result, net, start, record_property)


@pytest.mark.parametrize("name", NAMES)
def test_fedavg_is_the_projects_loop_with_averaged_models(name, batches, tmp_path, record_property):
    project = Project(name, strategy=FEDAVG, max_steps=2)
    result, net, shards, of_workers = trained(project, batches, tmp_path)
    start, is_dropped = copy.deepcopy(net.state_dict()), project.own.LOADER.get("drop_last", False)
    for number in range(2):
        clients = [copy.deepcopy(net) for _ in shards]
        for client, shard, own in zip(clients, shards, of_workers, strict=True):
            sizes = [len(each) for each in torch.utils.data.BatchSampler(shard, 4, is_dropped)]
            epoch, step = own[number * len(sizes) :][: len(sizes)], project.optimizer(client, number)
            assert [len(indices) for indices, _ in epoch] == sizes
            assert len(shard & {*itertools.chain(*(indices for indices, _ in epoch))}) == sum(sizes)
            for batch in epoch:
                project.backward(client, *batch)
                step(is_round=False)
        average(clients, [len(shard) / sum(map(len, shards)) for shard in shards], net)
    assert_equal(result, net, start, record_property)


@pytest.mark.real
@pytest.mark.parametrize("name", ["gpt", "texts", "unet"])
def test_real_mode_has_the_bits_of_forks_after_a_lost_worker_and_a_resume(name, monkeypatch, tmp_path):
    monkeypatch.setenv(PROCESSES_VARIABLE, "2")
    monkeypatch.setattr("psgdsim.sim.values.fork_pool.WARM_UP_SECONDS", 0)
    strategy, faults = {"kind": "all_reduce", "on_peer_loss": "drop"}, [{"kind": "crash", "rank": 1, "at_step": 2}]
    real = PATIENT["real"] | {"emulate": "user"}
    project = Project(name, strategy=strategy, faults=faults, checkpoint={"every": "1 step"}, max_steps=4, real=real)
    simulated, first = project.run(tmp_path / "sim"), project.run(tmp_path / "real", "real", max_steps=3)
    resumed = psgdsim.resume(first.folder, overrides="max_steps=4")
    assert first.summary["params_sha256"] != resumed.summary["params_sha256"] == simulated.summary["params_sha256"]
    assert resumed.summary["final"] == simulated.summary["final"]
    assert set(resumed.steps["rank"][resumed.steps["step"] > 1]) == {0}
