"""`psgdsim server`: the meaning of its flags, and of the same words in a scenario."""

from __future__ import annotations

import json
import re

import pytest
from builders.scenarios import small_scenario, star

from psgdsim.base.errors import ScenarioError
from psgdsim.cli import classic, main
from psgdsim.scenario import from_dict

BASE = small_scenario(
    "words", world_size=4, batch_size=12, max_steps=1,
    model="softmax_regression", data="digits", strategy="all_reduce", topology=star("1 Gbit/s", "50 us"),
)  # fmt: skip
DC_ASGD = "{kind: parameter_server, sync: async, delay_compensation: {kind: adaptive}}"
STRATEGIES = {
    "--psgd ssgd --codec plain": "{kind: all_reduce, algorithm: broadcast}",
    "--psgd ssgd --codec sgq": "{kind: all_reduce, algorithm: broadcast}",
    "--codec unicast --redundancy 2 --block_assignment dpa": (
        "{kind: all_reduce, algorithm: broadcast, redundancy: 2, assignment: duplicate}"
    ),
    "--psgd asgd": "asgd",
    "--psgd pa": "pa",
    "--psgd fast --codec tqn": "fast",
    "--codec ps": "ssgd",
    "--server_codec simple": "ssgd",
    "--server_codec GradDiffPS": "{kind: ssgd, downlink: identity}",
    "--psgd asgd --codec tqn --server_codec sgq": "{kind: asgd, downlink: sgq}",
    "--codec ccdc": "{kind: coded_shuffle, code: cdc_all_gather, redundancy: 1}",
    "--psgd ssgd --codec ccdc --redundancy 3": "{kind: coded_shuffle, code: cdc_all_gather, redundancy: 3}",
    "--codec ndc --redundancy 2": "{kind: coded_shuffle, code: ndc, redundancy: 2, assignment: subsets}",
    "--codec ndc --redundancy 2 --block_assignment dpa": (
        "{kind: coded_shuffle, code: ndc, redundancy: 2, assignment: duplicate}"
    ),
    "--codec dc-asgd": DC_ASGD,
    "--psgd DC_ASGD": DC_ASGD,
    "--psgd asgd --codec ps --server_codec dc": DC_ASGD,
    "--codec fed-avg": "{kind: fedavg, client_fraction: 1.0, local_epochs: 1}",
    "--codec laq": "laq",
}


def serve(flags):
    """Run the command, and return its exit code."""
    with pytest.raises(SystemExit) as ended:
        main(["server", "--node_count", "4", "--batch_size", "48", *flags.split()])
    return ended.value.code


@pytest.fixture
def scenario_of(monkeypatch):
    """A function that returns the scenario of some flags, without running it."""
    scenarios = []

    def keep(source, _mode, *, overrides, **_):
        scenarios.append(from_dict(source, overrides))

    def read(flags):
        assert serve(flags) == 0
        return scenarios.pop()

    monkeypatch.setattr(classic, "run_and_print", keep)
    return read


def test_server_validates_the_scenario_before_inviting_clients(capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(SystemExit) as ended:
        main(["server", "--node_count", "4", "--batch_size", "8", "--data", "digist"])
    out, err = capsys.readouterr()
    assert (ended.value.code, out) == (2, "")
    assert "did you mean 'digits'" in err
    assert "client" not in err


@pytest.mark.parametrize("flags", STRATEGIES)
def test_flags_and_scenarios_agree_on_the_method(flags, scenario_of):
    words = {key: int(value) if value.isdecimal() else value for key, value in re.findall(r"--(\w+) (\S+)", flags)}
    with pytest.raises(ScenarioError) as refused:
        from_dict(BASE | words)
    [(removed, strategy)] = set(re.findall(r"remove (.*); write `strategy: (.*)`", str(refused.value)))
    kept = {key: value for key, value in words.items() if key not in removed.split(", ")}
    advised, served = from_dict(BASE | kept, [f"strategy={strategy}"]), scenario_of(flags)
    assert (advised.strategy, advised.codec) == (served.strategy, served.codec)
    assert served.strategy == from_dict(BASE, [f"strategy={STRATEGIES[flags]}"]).strategy


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        ({"node_count": 3}, "global_batch_size here; for the nodes, write `world_size: 3`"),
        ({"redundancy": 2}, "write `strategy.redundancy: 2`"),
        ({"redundancy": 3, "strategy": "ccdc"}, "write `strategy.redundancy: 3`"),
        ({"block_assignment": "dpa"}, "write `strategy.assignment: dpa`"),
        ({"codec": {"kind": "ccdc", "redundancy": 3}}, "code: cdc_all_gather, redundancy: 3}`"),
        ({"codec": "GradDiffPS"}, "`strategy: {kind: ssgd, downlink: {kind: identity}}`"),
        ({"psgd": "asgd", "redundancy": 2}, "redundancy: 2 does not go with psgd asgd"),
        ({"strategy": "diloco", "redundancy": 2}, "the strategy diloco has no redundancy; choose one that does"),
    ],
)
def test_a_scenario_gets_advice(words, advice):
    with pytest.raises(ScenarioError, match=re.escape(advice)):
        from_dict(BASE | words)


def test_a_scenario_takes_the_names_that_have_one_meaning():
    scenario = from_dict(BASE | {"optimizer": "sgd", "learn_rate": 0.3, "working_ports": 5000})
    assert (scenario.optimizer.parameters["learning_rate"], scenario.real.port) == (0.3, 5000)


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--psgd asgd --codec ndc", "--codec: ndc does not go with --psgd asgd; it is a method of its own"),
        ("--psgd ssgd --server_codec dc", "--server-codec: dc does not go with --psgd ssgd"),
        ("--psgd asgd --redundancy 2", "--redundancy: 2 does not go with --psgd asgd; it needs one of ssgd, ccdc, ndc"),
        ("--codec ps --block_assignment dpa", "--block-assignment: dpa does not go with --codec ps"),
        ("--codec ccdc --server_codec grad", "--server-codec: grad does not go with --codec ccdc"),
        ("--psgd pa --codec ps", "--codec: ps does not go with --psgd pa; it needs the parameter server"),
        ("--psgd laq --codec sgq", "--codec: sgq does not go with --psgd laq"),
        ("--codec GradDiffPS", "--codec: nothing is called 'GradDiffPS'; that is a value of --server-codec"),
        ("--node_count 0", "--node-count: expected numbers of at least 1"),
        ("--node_count 2..9", "--node-count: a client joins only one run; for several, add --mode sim"),
        ("--node_count 2,3 --json", "--json: expected one --node-count"),
    ],
)
def test_flags_that_do_not_fit_get_one_error(flags, message, capsys):
    assert serve(flags) == 2
    [line] = capsys.readouterr().err.splitlines()
    assert line.startswith(message)


def test_an_epoch_of_fed_avg_is_one_round(scenario_of):
    scenario = scenario_of("--psgd fed-avg --epochs 3")
    assert (scenario.max_steps, scenario.epochs) == (3, None)


def test_a_simulation_prints_its_assumptions_and_follows_them(capsys, tmp_path):
    small = "--set model=softmax_regression --set max_steps=2"
    assert serve(f"--mode sim --set bandwidth=1Mbit/s {small} --json --out {tmp_path / 'run'}") == 0
    out, err = capsys.readouterr()
    assert "--set 'topology={kind: star, bandwidth: 1Mbit/s, latency: 200 us, multicast: unicast}'" in err
    assert "--set 'compute={kind: flops, rate: 10 GFLOP/s" in err
    summary = json.loads(out)
    assert summary["time_s"] == pytest.approx(summary["bytes"]["total"] / 4 * 8 / 1e6 * 1514 / 1448, rel=0.02)
