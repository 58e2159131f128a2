"""`from_torch(train=, evaluate=, optimizer=)`, against plain PyTorch loops and against real mode."""

from __future__ import annotations

import copy
import itertools
import os
import time
from collections import Counter
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple

import numpy as np
import pytest
from builders.scenarios import PATIENT
from own_parts.keeping_containers import assert_continues, containers_after

import psgdsim
from psgdsim import data, models
from psgdsim.errors import PsgdsimError, ScenarioError
from psgdsim.models.host import PROCESSES_VARIABLE
from psgdsim.models.pytorch import devices, user_optimizer, worker_state
from psgdsim.models.pytorch.worker_state import pack_state, unpack_state
from psgdsim.planning.axis import PlanAxis
from psgdsim.planning.candidates import PlanVariants
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim.values import fork_pool

torch = pytest.importorskip("torch")
own = pytest.importorskip("own_parts.own_training")
nn, Subset = torch.nn, torch.utils.data.Subset

FEDAVG = {"kind": "fedavg", "client_fraction": 1.0, "local_epochs": 1}
SIZES = (8, 16)
CLIENTS = [Subset(own.PAIRS, range(8)), Subset(own.PAIRS, range(8, 24))]
START = nn.Sequential(nn.Linear(4, 3), nn.Tanh(), nn.Linear(3, 2))


@pytest.fixture
def run(tiny, tmp_path, monkeypatch):
    """Run a model, or `START` with some arguments of `from_torch`; the result has the lines that the run said."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(PROCESSES_VARIABLE, "1")
    monkeypatch.setattr(fork_pool, "WARM_UP_SECONDS", 0)
    bare = {key: value for key, value in tiny.items() if key not in ("model", "data")}
    bare |= {"world_size": 2, "batch_size": 4, "max_steps": 3, "strategy": FEDAVG, "evaluate": {"every": None}}
    bare |= {"compute": {"kind": "constant", "time": "1 s"}}
    numbers = itertools.count()

    def call(model, samples=own.data, mode="sim", **changes):
        said = []
        model = models.from_torch(lambda: START, **model) if isinstance(model, dict) else model
        if "learning_rate" not in (model.facts.of_optimizer or ["learning_rate"]):
            changes.setdefault("optimizer", None)
        scenario = {key: value for key, value in (bare | changes).items() if value is not None}
        out = f"run-{next(numbers)}"
        result = psgdsim.run(scenario, model=model, data=samples, mode=mode, out=out, announce=said.append)
        vars(result)["said"] = "\n".join(said)
        return result

    return call


def descend(net, batches, worker):
    optimizer = torch.optim.SGD(net.parameters(), lr=worker.learning_rate)
    losses = []
    for batch in batches:
        optimizer.zero_grad()
        losses.append(own.entropy(net, batch))
        losses[-1].backward()
        optimizer.step()
    return sum(losses) / len(losses)


def whole(client):
    return torch.utils.data.default_collate(list(client))


def averaged(nets, weights=SIZES):
    states = [net.state_dict() for net in nets]
    return {
        name: sum(w * each[name] for w, each in zip(weights, states, strict=True)) / sum(weights) for name in states[0]
    }


def assert_close(params, net):
    assert max(np.abs(params[name] - each.numpy()).max() for name, each in net.state_dict().items()) < 1e-6
    assert not torch.allclose(net[0].weight, START[0].weight, atol=1e-3)


# --- train --------------------------------------------------------------------------------------------------------


def ditto(net, batches, worker):
    """Train the shared model, and then a personal one that is pulled towards the received model."""
    descend(net, batches, worker)
    personal = copy.deepcopy(worker.start).requires_grad_().train()
    personal.load_state_dict(worker.state.get("personal", personal.state_dict()))
    for batch in batches:
        personal.zero_grad()
        own.entropy(personal, batch).backward()
        for each, anchor in zip(personal.parameters(), worker.start.parameters(), strict=True):
            each.data -= worker.learning_rate * (each.grad + (1 + worker.rank) / worker.round * (each.data - anchor))
    worker.state["personal"] = personal.state_dict()


def test_a_method_with_state_equals_its_plain_loop(run):
    result = run({"train": ditto}, data.from_torch(CLIENTS, own.PAIRS), strategy=FEDAVG | {"full_batch": True})
    server, personals = copy.deepcopy(START), [copy.deepcopy(START) for _ in CLIENTS]
    for number in (1, 2, 3):
        nets = [copy.deepcopy(server) for _ in CLIENTS]
        for rank, (net, personal, client) in enumerate(zip(nets, personals, CLIENTS, strict=True)):
            pairs = zip(personal.parameters(), server.parameters(), strict=True)
            pull = (1 + rank) / number / 2 * sum((a - b.detach()).square().sum() for a, b in pairs)
            for each, extra in ((net, 0), (personal, pull)):
                each.zero_grad()
                (own.entropy(each, whole(client)) + extra).backward()
                torch.optim.SGD(each.parameters(), 0.1).step()
        server.load_state_dict(averaged(nets))
    assert_close(result.params, server)
    for rank, personal in enumerate(personals):
        assert_close({name: each.numpy() for name, each in result.client_state(rank)["personal"].items()}, personal)


@pytest.mark.parametrize(
    "changes",
    [
        {"strategy": FEDAVG | {"local_epochs": 2, "stragglers": 0.5}, "codec": {"kind": "top_k", "ratio": 0.5}},
        {"strategy": FEDAVG | {"privacy": {"clip": 0.1, "noise": 0.1, "delta": 1e-3}}},
        {"strategy": FEDAVG | {"local_parameters": ["2.*"]}},
        {"strategy": {"kind": "fedbuff", "client_fraction": 1.0, "buffer_size": 2}},
        {"strategy": {"kind": "fedasync"}},
        {"strategy": {"kind": "local_sgd", "period": 3}, "max_steps": 7},
        {"strategy": {"kind": "diloco", "period": 2}, "world_size": 34, "batch_size": 2, "max_steps": 2},
        {"strategy": {"kind": "no_loco", "period": 1}},
        {"strategy": {"kind": "async_diloco", "period": 2, "dynamic_period": False}},
    ],
    ids=lambda changes: changes["strategy"]["kind"],
)
def test_plain_sgd_as_a_function_has_the_model_the_time_and_the_bytes_of_a_loss(changes, run):
    usual, given = (run(keys, **changes) for keys in ({"loss": own.entropy}, {"train": descend}))
    assert max(np.abs(usual.params[name] - each).max() for name, each in given.params.items()) < 1e-6
    assert given.summary["time_s"] == pytest.approx(usual.summary["time_s"])
    assert given.summary["bytes"] == usual.summary["bytes"]
    assert given.steps["samples"].sum() == usual.steps["samples"].sum()


@pytest.mark.parametrize(("num", "seconds"), [(1, 1), (3, 2.5), (6, 5)])
def test_time_is_charged_for_the_batches_that_are_taken(num, seconds, run):
    def train(net, batches, worker):
        assert (len(batches), len(batches.dataset), batches.batch_size) == (3, 10, 4)
        descend(net, itertools.islice(itertools.chain(batches, batches), num), worker)

    steps = run({"train": train}, data.from_torch([Subset(own.PAIRS, range(10))] * 2, own.PAIRS), max_steps=1).steps
    assert steps["compute_s"][steps["rank"] == 0] == pytest.approx([seconds])
    assert steps["samples"][steps["rank"] == 0] == [4 * seconds]


def test_the_learning_rate_follows_the_schedule_and_other_keys_of_the_optimizer_are_named(run):
    schedule = {"kind": "step_decay", "every_steps": 1, "factor": 0.5}
    optimizer = {"kind": "sgd", "learning_rate": 0.1, "schedule": schedule}
    result = run({"train": lambda net, batches, worker: {"rate": worker.learning_rate}}, optimizer=optimizer)
    assert result.steps["rate"][result.steps["rank"] == 1].tolist() == [0.1, 0.05, 0.025]
    with pytest.raises(ScenarioError, match="weight_decay has no effect, because the model brings its own optimizer"):
        run({"train": descend}, optimizer=optimizer | {"weight_decay": 0.1})
    assert "has no effect" not in run({"train": descend}, optimizer=None).said


@pytest.mark.parametrize("work", [{"local_epochs": 2}, {"local_steps": 1}])
@pytest.mark.parametrize("load", [lambda each: each, lambda each: torch.utils.data.DataLoader(each, 4)])
def test_a_worker_knows_the_size_of_its_data_whatever_a_round_takes(work, load, run):
    def train(net, batches, worker):
        worker.state["sizes"] = [len(batches.dataset), worker.num_samples, worker.total_samples]

    samples = data.from_torch([*map(load, CLIENTS)], load(own.PAIRS))
    result = run({"train": train}, samples, strategy={"kind": "fedavg", "client_fraction": 1.0} | work, max_steps=1)
    assert [result.client_state(rank)["sizes"] for rank in range(2)] == [[size, size, sum(SIZES)] for size in SIZES]
    assert ("contain 2 epochs" in result.said) == ("local_epochs" in work)


@pytest.mark.parametrize(
    ("train", "doubts"),
    [
        (descend, []),
        (lambda net, batches, worker: descend(copy.deepcopy(net), batches, worker), ["changed no parameter"]),
        (lambda net, batches, worker: descend(net, [whole(CLIENTS[0])], worker), ["took nothing from"]),
    ],
)
def test_a_round_that_ignores_its_module_or_its_batches_is_reported(train, doubts, run):
    said = run({"train": train}, max_steps=1).said
    assert [" ".join(line.split()[:3]) for line in said.split("in a trial round, train ")[1:]] == doubts


def test_a_personal_submodule_is_scored_on_its_clients_samples(run):
    def make():
        return nn.ModuleDict({"shared": copy.deepcopy(START), "personal": copy.deepcopy(START)})

    def train(net, batches, worker):
        descend(net["shared"], batches, worker)
        nn.init.constant_(net["personal"][2].bias, worker.rank + 1)

    model = models.from_torch(make, train=train, evaluate=lambda net, _: {"mark": net["personal"][2].bias[0]})
    changes = {"strategy": FEDAVG | {"local_parameters": ["personal.*"]}, "evaluate": {"per_worker": True}}
    result = run(model, data.from_torch(CLIENTS, CLIENTS), **changes, max_steps=1)
    assert result.worker_evals["test_mark"].tolist() == [1, 2]


def test_flags_gradients_and_modes_do_not_reach_the_next_worker(run):
    def train(net, batches, worker):
        assert all(layer.training for layer in net.modules())
        assert all(each.requires_grad and each.grad is None for each in net.parameters())
        descend(net, batches, worker)
        net[0].requires_grad_(False).eval()

    assert run({"train": train}).summary["status"] == "completed"


def test_a_state_comes_back_with_its_types():
    tensors = [torch.ones(2, 3, dtype=torch.bfloat16).T, torch.tensor(True), torch.ones(0), nn.Parameter(torch.ones(1))]
    state = {1: tensors, "arrays": (np.arange(3), np.float32(2)), "plain": [None, "text", 2**40, float("inf")]}
    found = unpack_state(pack_state(state))
    torch.testing.assert_close(found[1], tensors)
    assert [each.requires_grad for each in found[1]] == [False, False, False, True]
    assert repr(found["arrays"]) == repr(state["arrays"])
    assert found["plain"] == state["plain"]


def test_a_state_has_the_bytes_of_earlier_releases():
    saved = np.fromfile(Path(__file__).parents[1] / "integration/migrate/saved_state/worker_state.bin", np.uint8)
    state = {"layer": nn.BatchNorm1d(2).bfloat16().state_dict(), 1: (np.arange(3.0), np.float32(2), [None, np.inf])}
    np.testing.assert_array_equal(pack_state(state), saved)
    np.testing.assert_array_equal(pack_state(unpack_state(saved)), saved)


def test_a_state_keeps_its_containers():
    class Best(NamedTuple):
        shape: tuple
        seed: int

    best = Best(torch.Size([2, 3]), 2**100)
    state = unpack_state(pack_state({"containers": containers_after(2), "best": best}))
    assert_continues(state["containers"], 3)
    assert repr(state["best"]) == repr(best)


@pytest.mark.parametrize("holding", [lambda key: {key: 1.0}, lambda key: {key}, lambda key: {("step", key): 1.0}])
def test_a_tensor_is_refused_as_a_key_of_the_state(holding):
    with pytest.raises(ValueError, match=r"worker.state\['momentum'\]: expected keys such as the names"):
        pack_state({"momentum": holding(nn.Parameter(torch.ones(2)))})


def test_a_counter_in_the_state_adds_up_over_rounds(run):
    def train(net, batches, worker):
        batches = list(batches)
        for _, labels in batches:
            worker.state.setdefault("seen", Counter()).update(Counter(labels.tolist()))
        descend(net, batches, worker)

    assert run({"train": train}).client_state(0)["seen"].total() == 3 * 48


def remembering():
    drifts = {}

    def train(net, batches, worker):
        descend(net, batches, worker)
        drifts[worker.rank] = drifts.get(worker.rank, 0) + net[0].bias.data - worker.start[0].bias
        net[0].bias.data += drifts[worker.rank]

    return train


def remembering_from_the_second_round():
    heads = {}

    def train(net, batches, worker):
        if worker.round > 1:
            net[2].load_state_dict(heads[worker.rank])
        descend(net, batches, worker)
        heads[worker.rank] = copy.deepcopy(net[2].state_dict())

    return train


def test_train_function_that_mutates_a_closure_list_gets_a_warning(run):
    losses = []
    said = run({"train": lambda *given: losses.append(descend(*given).item())}, max_steps=1).said
    assert "train changes the variable 'losses', of which each process has its own copy" in said


@pytest.mark.parametrize(
    ("train", "changes", "message"),
    [
        (descend, {"strategy": {"kind": "all_reduce"}}, "whole round, but strategy 'all_reduce' acts on single steps"),
        (descend, {"strategy": FEDAVG | {"proximal": 0.1}}, r"corrects each gradient \(proximal\)"),
        (descend, {"strategy": {"kind": "des_loc"}}, "averages between the steps of a round"),
        (descend, {"strategy": FEDAVG | {"accumulation": 2}}, "strategy.accumulation divides single gradients"),
        (remembering(), {}, "Keep what a worker remembers in worker.state"),
        (remembering_from_the_second_round(), {}, "Keep what a worker remembers in worker.state"),
        (lambda net, _, __: net.state_dict(), {}, "got a state_dict. psgdsim takes the new parameters from"),
        (lambda _, __, worker: setattr(worker, "n", 1), {}, r"keep it in worker.state\['n'\]"),
        (lambda _, batches, __: batches.dataset[0], {}, "batches.dataset has only a length"),
        (lambda net, _, worker: worker.state.update(old=net), {}, r"worker.state\['old'\]: .* Keep its state_dict"),
        (lambda net, _, __: net, {}, "train: expected it to return a dict of numbers, the loss, or None"),
        (
            lambda _, __, worker: worker.rank > 0 and 1 / 0,
            {},
            r"ZeroDivisionError: .*test_torch_training.py:\d+\); in round 1 of rank 1",
        ),
        (lambda net, _, worker: worker.rank and net.append(nn.Linear(2, 2)) and None, {}, "new parameter '3.weight'"),
    ],
    ids=lambda value: value[:24] if isinstance(value, str) else "",
)
def test_a_function_that_cannot_be_right_is_refused(train, changes, message, run):
    with pytest.raises(PsgdsimError, match=message):
        run({"train": train}, **changes)


def test_arguments_of_the_wrong_kind_are_refused_at_once():
    adam = torch.optim.Adam(START.parameters())
    for keys, message in [
        ({"train": own.entropy}, r"train: expected a function of \(net, batches, worker\); got entropy"),
        ({"optimizer": adam}, "optimizer: expected a function of the module, such as lambda net: .*; got a Adam"),
        ({"train": descend, "optimizer": own.adam_with_decay}, "expected either train or optimizer"),
    ]:
        with pytest.raises(ValueError, match=message):
            models.from_torch(own.make, **keys)


# --- evaluate -----------------------------------------------------------------------------------------------------


def test_evaluate_scores_a_whole_split_and_changes_nothing(run):
    def evaluate(net, batches):
        assert not net.training
        margins = torch.cat([net(x).diff() for x, _ in batches])
        net[0].weight.data.zero_()
        return {"median": margins.median(), "count": len(margins)}

    samples, every = data.from_torch(CLIENTS, CLIENTS), {"every": "1 step", "per_worker": True}
    result = run({"loss": own.entropy, "evaluate": evaluate}, samples, evaluate=every)
    final = result.summary["final"]
    assert result.summary["params_sha256"] == run({"loss": own.entropy}, samples).summary["params_sha256"]
    assert final["test_median"] == pytest.approx(result.module()(own.INPUTS[:24]).diff().median().item())
    assert (final["train_count"], result.worker_evals["test_count"][-2:].tolist()) == (24, [8, 16])
    assert final["test_loss"] is None


def test_train_and_evaluate_get_the_batches_of_streams(run):
    def train(net, batches, worker):
        worker.state.setdefault("seen", []).extend(x for x, _ in batches)

    def evaluate(net, batches):
        return {"declared": len(batches.dataset), "counted": sum(len(y) for _, y in batches)}

    loaders = [torch.utils.data.DataLoader(Subset(own.PAIRS, range(rank, rank + 10)), 4) for rank in range(2)]
    strategy = {"kind": "fedavg", "client_fraction": 1.0, "local_steps": 2}
    result = run({"train": train, "evaluate": evaluate}, data.from_torch(loaders, loaders[0]), strategy=strategy)
    torch.testing.assert_close(result.client_state(1)["seen"], [x for x, _ in loaders[1]] * 2)
    assert (result.summary["final"]["test_declared"], result.summary["final"]["test_counted"]) == (10, 10)


def test_a_model_without_a_known_loss_trains_and_says_that_it_is_not_evaluated(run):
    def train(net, batches, worker):
        descend(net, ((each["x"], each["y"]) for each in batches), worker)

    result = run({"train": train}, data.from_torch([{"x": x, "y": y} for x, y in own.PAIRS]))
    assert "it is not evaluated, as its loss is unknown" in result.said
    assert not np.allclose(result.params["0.weight"], START[0].weight.detach())


# --- optimizer ----------------------------------------------------------------------------------------------------


def same_samples():
    """Return data in which all batches of a worker are equal, and those batches."""
    clients = [Subset(own.PAIRS, [rank] * 8) for rank in range(2)]
    return data.from_torch(clients, own.PAIRS), [whole(each) for each in clients]


@pytest.mark.parametrize("loss", [own.entropy, None])
def test_with_local_steps_an_optimizer_and_its_scheduler_run_as_they_are(loss, run):
    samples, batches = same_samples()
    strategy = {"kind": "local_sgd", "period": 3}
    result = run({"loss": loss, "optimizer": own.adam_with_decay}, samples, strategy=strategy, max_steps=6)
    nets = [copy.deepcopy(START) for _ in batches]
    pairs = [own.adam_with_decay(net) for net in nets]
    for _ in range(2):
        for (net, batch, (optimizer, scheduler)), _ in itertools.product(
            zip(nets, batches, pairs, strict=True), range(3)
        ):
            optimizer.zero_grad()
            own.entropy(net, batch).backward()
            optimizer.step()
            scheduler.step()
        mean = averaged(nets, (1, 1))
        for net in nets:
            net.load_state_dict(mean)
    assert_close(result.params, nets[0])
    with pytest.raises(ScenarioError, match=r"optimizer\.learning_rate has no effect"):
        run({"optimizer": own.adam_with_decay}, optimizer={"kind": "sgd", "learning_rate": 0.1})


class Trailing:
    """Pulls the parameters back to a copy in every third step, and has no `state_dict`."""

    def __init__(self, inner):
        self.inner, self.param_groups = inner, inner.param_groups
        self.fast = [each.data for each in inner.param_groups[0]["params"]]
        self.slow, self.count = [], 0

    def step(self):
        self.slow = self.slow or [each.clone() for each in self.fast]
        self.inner.step()
        self.count += 1
        for fast, slow in zip(self.fast, self.slow, strict=True) if self.count % 3 == 0 else ():
            fast.copy_(slow.lerp_(fast, 0.5))


def two_optimizers(net):
    first, second = torch.optim.Adam(net[0].parameters(), 0.1), torch.optim.SGD(net[2].parameters(), 0.1, momentum=0.9)
    return [first, second]


def nested_objects(net):
    inner, schedulers = torch.optim.Adam(net.parameters(), 0.1), torch.optim.lr_scheduler
    chained = schedulers.SequentialLR(inner, [schedulers.LinearLR(inner), schedulers.StepLR(inner, 1, 0.8)], [3])
    return Trailing(inner), chained


class Named:
    """Steps the optimizers and schedulers in a dict."""

    def __init__(self, **parts):
        self.parts, self.param_groups = parts, parts["adam"].param_groups

    def step(self):
        for each in self.parts.values():
            each.step()


def objects_in_a_dict(net):
    adam = torch.optim.Adam(net.parameters(), 0.1)
    return [Named(adam=adam, decay=torch.optim.lr_scheduler.StepLR(adam, 1, 0.8))]


@pytest.mark.parametrize(
    ("make", "strategy", "steps"),
    [
        (two_optimizers, FEDAVG, 1),
        (two_optimizers, {"kind": "local_sgd", "period": 2}, 8),
        (nested_objects, {"kind": "local_sgd", "period": 2}, 8),
        (objects_in_a_dict, {"kind": "local_sgd", "period": 2}, 8),
    ],
)
def test_several_optimizers_and_all_their_attributes_equal_a_plain_loop(make, strategy, steps, run):
    client = Subset(own.PAIRS, [0] * 4)
    keys = {"loss": own.entropy, "optimizer": make}
    result = run(keys, data.from_torch([client], own.PAIRS), world_size=1, strategy=strategy, max_steps=steps)
    net = copy.deepcopy(START)
    steppers = make(net)
    for _ in range(steps):
        net.zero_grad()
        own.entropy(net, whole(client)).backward()
        for each in steppers:
            each.step()
    assert_close(result.params, net)


@pytest.mark.parametrize(
    ("make", "strategy", "message"),
    [
        (
            lambda net: (two_optimizers(net), []),
            FEDAVG,
            "one flat tuple of optimizers and schedulers.* got a list in it",
        ),
        (two_optimizers, {"kind": "local_sgd", "accumulation": 2}, "got Adam, SGD; .* because strategy.accumulation"),
    ],
)
def test_optimizers_that_cannot_run_as_they_are_meant_are_refused(make, strategy, message, run):
    with pytest.raises(ScenarioError, match=message):
        run({"loss": own.entropy, "optimizer": make}, strategy=strategy)


def test_an_optimizer_continues_from_saved_state_dicts(run, monkeypatch):
    def state_dicts(steppers, _module):
        optimizer, scheduler = steppers.single_pair()
        return SimpleNamespace(take=lambda: {"optimizer": optimizer.state_dict(), "scheduler": scheduler.state_dict()})

    keys = {"strategy": {"kind": "local_sgd", "period": 2}, "max_steps": 6}
    usual = run(own.with_optimizer, **keys)
    monkeypatch.setattr(user_optimizer, "_OptimizerAttributes", state_dicts)
    monkeypatch.setattr(worker_state, "pack_state", lambda state: pack_state(state["attributes"]))
    assert run(own.with_optimizer, **keys).summary["params_sha256"] == usual.summary["params_sha256"]


def test_reading_past_the_last_batch_raises_a_clear_error(run):
    def train(net, batches, worker):
        remaining = iter(batches)
        for _ in range(len(batches) + 1):
            next(remaining)

    with pytest.raises(PsgdsimError, match=r"only len\(batches\) of them \(.*test_torch_training"):
        run({"train": train})


@pytest.mark.parametrize("needs_closure", [False, True])
def test_an_optimizer_with_a_scheduler_gets_a_closure_only_if_it_needs_one(needs_closure, run):
    class Plain(torch.optim.SGD):
        def step(self):
            super().step()

    class WithClosure(torch.optim.SGD):
        def step(self, closure):
            return super().step(closure)

    def optimizer(net):
        made = (WithClosure if needs_closure else Plain)(net.parameters(), 0.1)
        return made, torch.optim.lr_scheduler.LambdaLR(made, lambda _: 1.0)

    given, usual = (run(model, max_steps=1) for model in ({"optimizer": optimizer}, {"train": descend}))
    assert given.summary["params_sha256"] == usual.summary["params_sha256"]


@pytest.mark.parametrize("strategy", [FEDAVG, {"kind": "all_reduce"}], ids=["as it is", "translated"])
def test_an_optimizer_makes_the_steps_of_the_scenarios_own(strategy, run):
    def optimizer(net, learning_rate):
        made = torch.optim.SGD(net.parameters(), learning_rate, momentum=0.9, weight_decay=0.1)
        return made, torch.optim.lr_scheduler.ExponentialLR(made, 0.5)

    schedule = {"kind": "step_decay", "every_steps": 1, "factor": 0.5}
    clipping = {"kind": "sgd", "learning_rate": 0.1, "clip_norm": 0.5}
    written = clipping | {"kind": "momentum", "weight_decay": 0.1, "schedule": schedule}
    given = run({"loss": own.entropy, "optimizer": optimizer}, strategy=strategy, optimizer=clipping)
    usual = run({"loss": own.entropy}, strategy=strategy, optimizer=written)
    assert max(np.abs(usual.params[name] - each).max() for name, each in given.params.items()) < 1e-6
    assert given.summary["time_s"] == pytest.approx(usual.summary["time_s"])
    assert ("translated" in given.said, "no effect" in given.said) == (strategy is not FEDAVG, False)


@pytest.mark.parametrize(("brings", "baseline"), [("train", "one-step local SGD"), ("optimizer", "all-reduce")])
def test_a_plan_has_the_methods_that_the_code_allows(brings, baseline, tiny):
    settings = tiny | {"plugins": ["draws.drawn_own_code"], "model": {"kind": "own_code", "brings": brings}}
    settings |= {"strategy": {"kind": "diloco", "period": 2}}
    base = from_dict(settings)
    found = PlanVariants(settings, {}, base, build(base, is_timed=False), PlanAxis())
    methods = [each.method for each in found.variants]
    assert methods[0] == baseline
    assert "DiLoCo" in methods
    assert ("PowerSGD" in found.left_out) == ("PowerSGD" not in methods) == (brings == "train")


def test_wrong_labels_are_refused_with_an_optimizer(run):
    faults = [{"kind": "byzantine", "ranks": [0], "attack": {"kind": "label_flip"}}]
    with pytest.raises(ScenarioError, match="expected a model without train= or optimizer="):
        run({"optimizer": own.adam_with_decay}, faults=faults)


def test_an_optimizer_without_a_translation_is_refused_by_name(run):
    keys = {"loss": own.entropy, "optimizer": lambda net: torch.optim.LBFGS(net.parameters(), max_iter=2)}
    with pytest.raises(ScenarioError, match=r"got torch\.optim\.lbfgs\.LBFGS; it is translated, because strategy"):
        run(keys, strategy={"kind": "all_reduce"})
    assert run(keys, max_steps=1).summary["status"] == "completed"


# --- cores, modes and checkpoints ---------------------------------------------------------------------------------

STATEFUL = {
    "fedavg": (own.model, {"strategy": FEDAVG | {"client_fraction": 0.7}, "world_size": 3}),
    "diloco": (own.model, {"strategy": {"kind": "diloco", "period": 2}, "codec": {"kind": "sign"}}),
    "optimizer": (own.with_optimizer, {"strategy": {"kind": "local_sgd", "period": 2}}),
}


@pytest.mark.parametrize("name", STATEFUL)
def test_forks_and_a_resume_change_no_bit(name, run, monkeypatch):
    model, changes = STATEFUL[name]
    changes = changes | {"checkpoint": {"every": "1 step"}, "evaluate": {"every": None, "max_rows": 8}}
    alone = run(model, **changes, max_steps=6)
    monkeypatch.setenv(PROCESSES_VARIABLE, "3")
    resumed = psgdsim.resume(run(model, **changes, max_steps=4).folder, overrides="max_steps=6")
    for key in ("params_sha256", "final", "time_s"):
        assert resumed.summary[key] == alone.summary[key]


def test_workers_make_their_rounds_at_the_same_time(run, monkeypatch, tmp_path):
    def train(net, batches, worker):
        if (worker.round, worker.world_size) == (2, 2):  # no trial; the first call of all runs alone
            (tmp_path / f"in {os.getpid()}").touch()
            for _ in range(200):
                time.sleep(0.01 * (len([*tmp_path.glob("in *")]) < 2))
        return {"met": len([*tmp_path.glob("in *")])}

    monkeypatch.setenv(PROCESSES_VARIABLE, "2")
    steps = run({"train": train}, compute=None).steps
    assert steps["met"][(steps["step"] == 2) & (steps["rank"] < 2)].tolist() == [2, 2]


def test_a_lost_worker_costs_the_others_no_round_and_a_restarted_client_has_no_state(run):
    fault = {"kind": "crash", "rank": 1, "at_step": 4}
    strategy = {"kind": "diloco", "period": 4, "on_peer_loss": "drop"}
    steps = run(own.model, strategy=strategy, faults=[fault], max_steps=8).steps
    assert steps["compute_s"][steps["rank"] == 0].sum() == pytest.approx(8)
    fault |= {"at_step": 2, "restart_after": "1 s"}
    result = run(own.model, strategy=FEDAVG | {"on_peer_loss": "drop", "quorum": 0.5}, faults=[fault], max_steps=4)
    assert [result.client_state(rank)["rounds"] for rank in range(2)] == [[1, 2, 3, 4], [3, 4]]
    assert "after a crash, train continued on rank 1 with an empty worker.state" in result.said


def test_a_restart_from_a_checkpoint_restores_the_states(run):
    changes = {"checkpoint": {"every": "2 steps"}, "max_steps": 4}
    fault = {"kind": "crash", "rank": 1, "at_step": 4, "restart_after": "1 s"}
    calm, restarted = (run(own.model, **changes, faults=faults) for faults in ([], [fault]))
    assert restarted.summary["params_sha256"] == calm.summary["params_sha256"]
    assert restarted.summary["time_s"] > calm.summary["time_s"]


@pytest.mark.real
def test_workers_are_spread_over_gpus_with_a_process_for_each(run, monkeypatch):
    alone = run(own.model)
    monkeypatch.setattr(devices, "device_name", lambda _: "cuda (stand-in)")
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "3,5")
    monkeypatch.setenv(PROCESSES_VARIABLE, "2")
    spread = run(own.model)
    assert spread.summary["params_sha256"] == alone.summary["params_sha256"]
    assert set(spread.steps["gpu"][spread.steps["rank"] < 2]) == {3, 5}
    assert "they cannot import what was given as model=; one GPU computes" in run({"train": descend}).said


@pytest.mark.real
@pytest.mark.parametrize("name", ["fedavg", "diloco"])
def test_real_mode_has_the_same_bits_and_states_after_a_resume(name, run):
    model, changes = STATEFUL[name]
    changes = (
        changes
        | {"world_size": 2}
        | PATIENT
        | {"checkpoint": {"every": "2 steps"}, "evaluate": {"every": "2 steps", "max_rows": 8}}
    )
    simulated = run(model, **changes, max_steps=4)
    real = psgdsim.resume(run(model, mode="real", **changes, max_steps=2).folder, overrides="max_steps=4")
    assert real.summary["params_sha256"] == simulated.summary["params_sha256"]
    assert real.evals["test_loss"].tolist() == simulated.evals["test_loss"].tolist()
    assert "lost-state" not in real.summary.get("remark_codes", ())
    if name == "fedavg":
        got, expected = ([each.client_state(rank).get("rounds") for rank in range(2)] for each in (real, simulated))
        assert got == expected != [None, None]


@pytest.mark.real
def test_a_translated_optimizer_and_its_scheduler_have_the_same_bits_in_real_mode(tiny, tmp_path):
    settings = (
        tiny | {"plugins": ["draws.drawn_own_code"], "model": {"kind": "own_code", "brings": "optimizer"}} | PATIENT
    )
    settings |= {"strategy": {"kind": "all_reduce"}, "world_size": 2, "max_steps": 5, "execution": "exact"}
    simulated, real = (psgdsim.run(settings, mode=mode, out=tmp_path / mode) for mode in ("sim", "real"))
    assert real.summary["params_sha256"] == simulated.summary["params_sha256"]
