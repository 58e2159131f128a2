"""`from_torch(aggregate=)`, `evaluate=` with a worker, and FedBN, against plain PyTorch loops and real mode."""

from __future__ import annotations

import copy
import dataclasses
import itertools
from types import SimpleNamespace

import numpy as np
import pytest
from builders.scenarios import star

import psgdsim
from psgdsim import data, models
from psgdsim.base.errors import ScenarioError
from psgdsim.errors import PsgdsimError
from psgdsim.models.host import PROCESSES_VARIABLE
from psgdsim.report.summary import summary_rows
from psgdsim.strategies.base import strategies

torch = pytest.importorskip("torch")
own = pytest.importorskip("own_parts.own_server_rule")
nn = torch.nn
parameters_to_vector, vector_to_parameters = nn.utils.parameters_to_vector, nn.utils.vector_to_parameters

FEDAVG = own.SCENARIO["strategy"]
POWER_OF_CHOICE = {"kind": "power_of_choice", "pool": 3}
FEDBUFF = {"kind": "fedbuff", "client_fraction": 1.0, "buffer_size": 2}


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Run a model, or `own.make` with some arguments of `from_torch`; the result has the lines that the run said."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(PROCESSES_VARIABLE, "1")
    numbers = itertools.count()

    def call(model, samples=own.data, /, mode="sim", **changes):
        said = []
        model = models.from_torch(**{"make": own.make} | model) if isinstance(model, dict) else model
        options = {"mode": mode, "out": f"run-{next(numbers)}", "announce": said.append, "reuse": False}
        result = psgdsim.run(own.SCENARIO | changes, model=model, data=samples, **options)
        vars(result)["said"] = "\n".join(said)
        return result

    return call


def mean(net, replies, _server):
    total = sum(reply.samples for reply in replies)
    for name, parameter in net.named_parameters():
        parameter.data += sum(reply.samples / total * reply.update[name] for reply in replies)


def assert_close(first, second, tolerance=1e-6):
    assert first.keys() == second.keys()
    for name, array in first.items():
        np.testing.assert_allclose(array, second[name], atol=tolerance, err_msg=name)


def with_norms():
    torch.manual_seed(0)
    return nn.Sequential(nn.BatchNorm1d(4), nn.Linear(4, 3), nn.BatchNorm1d(3), nn.Linear(3, 2))


@pytest.mark.parametrize(
    "changes",
    [
        {"strategy": FEDAVG | {"client_fraction": 0.67, "proximal": 0.1}},
        {"strategy": FEDAVG | {"client_fraction": 0.99, "control_variates": True, "selection": POWER_OF_CHOICE}},
        {"strategy": FEDAVG | {"server_optimizer": {"kind": "momentum", "learning_rate": 0.5}}},
        {"codec": {"kind": "error_feedback", "codec": {"kind": "top_k", "ratio": 0.3}}},
        {"faults": [{"kind": "byzantine", "ranks": [0], "factor": -3}]},
        {"faults": [{"kind": "byzantine", "ranks": [1], "attack": "ipm"}]},
        {"model": {"kind": "mlp", "trainable": ["2.*"]}},
        {"model": {"kind": "mlp", "lora": {"rank": 1}}},
    ],
    ids=str,
)
def test_the_mean_as_a_rule_is_fedavg(changes, run):
    assert_close(run({"aggregate": mean}, **changes).params, run({}, **changes).params)


@pytest.mark.parametrize("local", [[], ["0.*"]])
def test_buffers_that_the_rule_leaves_get_the_mean_and_local_tensors_read_as_zeros(local, run):
    strategy = FEDAVG | {"local_parameters": local}
    ours = run({"make": with_norms, "aggregate": mean}, strategy=strategy)
    assert_close(ours.params, run({"make": with_norms}, strategy=strategy).params, 1e-5)
    assert "buffers that it leaves unchanged get the mean" in ours.said


def _as_vectors(net, replies, server):
    server.state["updates"] = [reply.update for reply in replies]
    change = sum(reply.samples / 80 * parameters_to_vector(reply.update.values()) for reply in replies)
    vector_to_parameters(parameters_to_vector(net.parameters()) + change, net.parameters())


def _as_state_dicts(net, replies, _server):
    sent = [(reply.samples / 80, reply.state_dict()) for reply in replies]
    net.load_state_dict({name: sum(share * own[name] for share, own in sent) for name in net.state_dict()})


@pytest.mark.parametrize("rule", [_as_vectors, _as_state_dicts])
@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"codec": "cast"},
        {"model": {"kind": "mlp", "trainable": ["3.*"]}},
        {"strategy": FEDAVG | {"local_parameters": ["1.*"]}},
    ],
    ids=str,
)
def test_the_usual_ways_to_write_a_mean_work_with_any_setting(rule, changes, run):
    ours, theirs = (run({"make": with_norms} | model, **changes).params for model in ({"aggregate": rule}, {}))
    assert_close(*({name: params[name] for name in params if "batches" not in name} for params in (ours, theirs)), 2e-3)


def test_a_stale_clients_model_is_the_one_that_it_trained(run):
    def train(net, _batches, worker):
        net[0].bias.data += worker.rank + 1
        return {"bias": net[0].bias.data}

    def aggregate(net, replies, _server):
        net.load_state_dict(replies[0].state_dict())
        return {"gap": max((reply.state_dict()["0.bias"] - reply.result["bias"]).abs().max() for reply in replies)}

    steps = run({"train": train, "aggregate": aggregate}, strategy=FEDBUFF).steps
    assert np.nanmax(steps["gap"]) < 1e-5 < np.nanmax(steps["staleness"])


def test_a_rule_that_never_changes_the_module_gets_a_warning(run):
    assert "aggregate has never changed" in run({"aggregate": lambda *_: None}).said
    assert "aggregate has never changed" not in run({"aggregate": lambda *_: None}, **ALL_LOCAL).said


def _plain_loop(rounds):
    """Return the server's module and state, and the clients' states, by a loop without psgdsim."""
    net, states = own.make(), [{} for _ in own.CLIENTS]
    server = SimpleNamespace(state={}, broadcast={}, learning_rate=0.1)
    for server.round in range(1, rounds + 1):
        replies = []
        for rank, loader in enumerate(own.CLIENTS):
            local = copy.deepcopy(net)
            worker = SimpleNamespace(rank=rank, state=states[rank], learning_rate=0.1, broadcast=server.broadcast)
            result = own.train(local, loader, worker)
            update = {name: (value - net.state_dict()[name]) for name, value in local.state_dict().items()}
            replies.append(
                SimpleNamespace(samples=len(loader.dataset), steps=len(loader), update=update, result=result)
            )
        own.aggregate(net, replies, server)
    return net, server, states


def test_state_broadcast_results_and_scores_are_those_of_a_plain_loop(run):
    result, (net, server, states) = run(own.model), _plain_loop(4)
    assert_close(result.params, {name: tensor.numpy() for name, tensor in net.state_dict().items()})
    assert_close(result.server_state()["velocity"], server.state["velocity"])
    scores = [
        own.evaluate(copy.deepcopy(net), loader, SimpleNamespace(state=state, broadcast=server.broadcast))[
            "loss"
        ].item()
        for loader, state in zip(own.TESTS, states, strict=True)
    ]
    np.testing.assert_allclose(result.worker_evals["test_loss"][-3:], scores, atol=1e-6)
    assert result.summary["final"]["test_loss"] == pytest.approx(np.mean(scores))
    assert result.steps["all_steps"][result.steps["rank"] == 3].tolist() == [2 + 3 + 5] * 4


@pytest.mark.parametrize("mode", ["sim", pytest.param("real", marks=pytest.mark.real)])
def test_a_resumed_run_of_either_mode_equals_the_simulation(mode, run):
    whole = run(own.model)
    half = run(own.model, mode=mode, max_steps=2, checkpoint={"every": "1 step"})
    resumed = psgdsim.resume(half.folder, overrides={"max_steps": 4}, quiet=True)
    for key in ("params_sha256", "final"):
        assert resumed.summary[key] == whole.summary[key]
    assert_close(resumed.server_state()["velocity"], whole.server_state()["velocity"], 0)
    assert half.summary["bytes"]["sent"] == run(own.model, max_steps=2).summary["bytes"]["sent"]


def test_results_and_broadcasts_count_as_bytes(run):
    def model(size):
        def aggregate(_net, _replies, server):
            server.broadcast["x"] = torch.zeros(size)

        return {"train": lambda net, batches, worker: {"x": torch.zeros(2 * size)}, "aggregate": aggregate}

    small, large = (run(model(size)).summary["bytes"]["sent"] for size in (1000, 2000))
    assert np.subtract(large, small).tolist() == [4 * 8000] * 3 + [3 * 3 * 4000]  # round 1 has no broadcast


def test_fedbuff_gives_the_rule_its_buffers_and_their_staleness(run):
    def weighted(net, replies, _server):
        for reply, (name, parameter) in itertools.product(replies, net.named_parameters()):
            parameter.data += (1 + reply.staleness) ** -0.5 / len(replies) * reply.update[name]
        return {"stalest": max(reply.staleness for reply in replies)}

    fast = {"topology": star(None, "1 ms"), "max_steps": 8}
    ours = run({"aggregate": weighted}, strategy=FEDBUFF, **fast)
    assert_close(ours.params, run({}, strategy=FEDBUFF | {"weighted": False}, **fast).params)
    assert np.nanmax(ours.steps["stalest"]) > 0
    with pytest.raises(ScenarioError, match=r"strategy\.staleness_decay has no effect with aggregate="):
        run({"aggregate": weighted}, strategy=FEDBUFF | {"staleness_decay": 1.0}, **fast)


def _with_velocity():
    velocity = [0.0]

    def aggregate(net, _replies, _server):
        velocity[0] = 0.9 * velocity[0] + 1
        net[0].bias.data += velocity[0]

    return aggregate


def _with_attribute(net, _replies, _server):
    net.calls = getattr(net, "calls", 0) + 1
    net[0].bias.data += net.calls


LOCAL = {"strategy": FEDAVG | {"local_parameters": ["0.*"]}}
ALL_LOCAL = {"strategy": FEDAVG | {"local_parameters": ["*"]}}


@pytest.mark.parametrize(
    ("model", "changes", "message"),
    [
        ({}, {"strategy": FEDAVG | {"privacy": {"clip": 1.0, "noise": 1.0}}}, "epsilon holds only"),
        ({}, {"strategy": FEDAVG | {"aggregation": "median"}}, "replaces the mean too"),
        ({}, {"strategy": {"kind": "fedasync"}}, "'fedasync' does not call it"),
        ({}, {"strategy": {"kind": "all_reduce"}}, "use fedavg or fedbuff"),
        ({}, ALL_LOCAL | {"codec": "sign"}, "no update is sent"),
        ({}, ALL_LOCAL | {"faults": [{"kind": "byzantine", "ranks": [0]}]}, "local_parameters leaves none"),
        ({"aggregate": _with_velocity()}, {}, r"changes the Python variable 'velocity'.*server\.state\["),
        ({"aggregate": _with_attribute}, {}, r"attribute 'calls'.*server\.state"),
        ({"aggregate": lambda net, *_: net.state_dict()}, {}, "got a state_dict"),
        ({"aggregate": lambda net, *_: {"x": net[0].bias.data.add_(1)[0]}}, LOCAL, "changes '0.bias', which strategy"),
        ({"aggregate": lambda _net, replies, _: replies[7]}, {}, r"IndexError.*test_server_rules\.py.*in round 1"),
        ({"aggregate": lambda net, _, server: server.state.update(net=net)}, {}, r"server\.state\['net'\].*state_dict"),
        ({"aggregate": lambda net: None}, {}, r"expected a function of \(net, replies, server\)"),
        ({"evaluate": lambda _net, _batches, worker: worker.state["x"]}, {}, "before a client's first round"),
        ({"aggregate": None, "evaluate": lambda *_: {}, "loss": own.entropy}, {}, None),
        ({"aggregate": None, "evaluate": own.evaluate}, {"strategy": {"kind": "pa"}}, "needs a federated strategy"),
    ],
)
def test_what_cannot_work_is_refused(model, changes, message, run):
    if message is None:  # a function of any arguments does not ask for the worker
        assert "each client" not in run(model, **changes).said
        return
    with pytest.raises((PsgdsimError, ValueError), match=message):
        run({"aggregate": mean} | model, **changes)


def _copy_first_model_in_second_round(net, replies, server):
    if server.round == 2:
        copies = [dataclasses.replace(reply, samples=1) for reply in copy.deepcopy(replies)]
        net.load_state_dict(copies[0].state_dict())


@pytest.mark.parametrize(
    ("mode", "changes"),
    [("sim", {}), ("sim", {"strategy": FEDBUFF, "trace": "off"}), pytest.param("real", {}, marks=pytest.mark.real)],
    ids=str,
)
def test_an_attack_on_updates_that_the_rule_never_reads_is_an_error(mode, changes, run):
    faults = [{"kind": "byzantine", "ranks": [0]}]
    with pytest.raises(PsgdsimError, match=r"faults\.0: byzantine clients falsify reply\.update, which aggregate"):
        run(own.from_results, mode=mode, faults=faults, **changes)


@pytest.mark.parametrize("trace", ["steps", "off"])
def test_one_read_update_lets_an_attack_act_if_it_has_begun(trace, run):
    model, fault = {"aggregate": _copy_first_model_in_second_round}, {"kind": "byzantine", "ranks": [0]}
    steps = run(model, faults=[fault | {"at_step": 2}], trace=trace).steps
    assert steps["step"][steps["ignores_updates"] == 1].tolist() == [1, 3, 4]
    with pytest.raises(PsgdsimError, match="has not read during the attack"):
        run(model, faults=[fault | {"at_step": 3}], trace=trace)


def test_a_log_of_the_rule_has_each_round_once(run):
    rounds = []
    run({"aggregate": lambda _net, _replies, server: rounds.append(server.round)})
    assert rounds == [1, 2, 3, 4]


# --- FedBN ---------------------------------------------------------------------------------------------------------

FEDBN = FEDAVG | {"local_parameters": ["0.*"]}


def _fedbn_loop(*, dtype=torch.float32, proximal=0.0):
    """Return the clients' modules after four rounds; layer 0 is local, and only parameters are rounded and pulled."""
    nets = [with_norms() for _ in own.CLIENTS]
    shares = [len(loader.dataset) / 80 for loader in own.CLIENTS]
    for _ in range(4):
        start = {name: value.clone() for name, value in nets[0].state_dict().items() if not name.startswith("0.")}
        for net, loader in zip(nets, own.CLIENTS, strict=True):
            optimizer = torch.optim.SGD(net.parameters(), 0.1)
            for batch in loader:
                pull = sum(
                    (value - start[name]).square().sum() for name, value in net.named_parameters() if name in start
                )
                optimizer.zero_grad()
                (own.entropy(net, batch) + proximal / 2 * pull).backward()
                optimizer.step()
        for name, old in start.items():
            sent = torch.float32 if "running" in name else dtype
            changes = [(net.state_dict()[name] - old).to(sent).float() for net in nets]
            new = old + sum(share * change for share, change in zip(shares, changes, strict=True))
            for net in nets:
                net.state_dict()[name].copy_(new)
    return nets


@pytest.mark.parametrize(
    ("changes", "settings"),
    [
        ({"codec": {"kind": "cast", "dtype": "float16"}}, {"dtype": torch.float16}),
        ({"codec": {"kind": "top_k", "ratio": 1.0}}, {}),
        ({"strategy": FEDBN | {"proximal": 0.5}}, {"proximal": 0.5}),
        ({"faults": [{"kind": "byzantine", "ranks": [0], "factor": 1}]}, {}),
    ],
    ids=str,
)
def test_fedbn_keeps_each_clients_statistics_and_averages_the_others(changes, settings, run):
    result = run({"make": with_norms}, **{"strategy": FEDBN} | changes)
    for rank, net in enumerate(_fedbn_loop(**settings)):
        ours, theirs = (
            {name: value for name, value in module.state_dict().items() if "batches" not in name}
            for module in (result.module(client=rank), net)
        )
        assert_close(ours, theirs, 2e-4 if "dtype" in settings else 1e-5)
    assert result.summary["model_state"] == "separate"
    assert "training loss rose" not in result.said


def test_personal_models_are_judged_by_the_clients_scores(run):
    result = run(
        {},
        strategy=FEDAVG | {"local_parameters": ["2.*"]},
        max_steps=30,
        target_accuracy=0.9,
        evaluate={"every": "1 step"},
    )
    scores, final = result.evals["test_accuracy_mean"], result.summary["final"]
    assert scores[-1] >= 0.9 > max(scores[:-1])
    assert final["test_accuracy"] != scores[-1]
    rows = summary_rows(result.summary, result.scenario.model_dump(mode="json"))
    assert rows["test accuracy"] == f"{scores[-1]:.4f}, the mean of the clients' personal models"


def test_a_strategy_reads_a_clients_samples_in_the_form_of_its_model(run):
    seen = {}

    async def worker(node, task):
        seen[node.rank] = task.samples(task.blocks(3).shard(node.rank))
        await psgdsim.strategies.all_reduce().worker(node, task)

    clients = data.from_torch(*([loader.dataset for loader in split] for split in (own.CLIENTS, own.TESTS)))
    reading = psgdsim.strategies.Strategy(worker, updates=psgdsim.strategies.Updates(weighting="gradients"))
    with strategies.register_temporarily("reading", lambda: reading):
        for model in ({}, {"loss": own.entropy}):
            run(model, clients, strategy={"kind": "reading"}, max_steps=1)
            np.testing.assert_array_equal(seen[1][0], own.CLIENTS[1].dataset.tensors[0])
