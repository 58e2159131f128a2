"""Advice names only changes that a scenario does not have yet, and that it accepts."""

from __future__ import annotations

import html
import re

import pytest

import psgdsim
from psgdsim import scenario
from psgdsim.core.trace import Outcome
from psgdsim.errors import ScenarioError
from psgdsim.report.explain import causes, explain, what_if
from psgdsim.report.explain.limits import main_bottleneck
from psgdsim.report.explain.remedies import RemedyAdvisor
from psgdsim.report.html.page import page_text
from psgdsim.scenario.experiment import build
from psgdsim.scenario.warnings.rules import divergence_warning

GOALS = (causes.SEND_LESS, causes.SEND_LESS_OFTEN, causes.SKIP_STRAGGLERS, causes.RECOVER_SOONER)
TWO_SITES = {
    "kind": "wan", "sites": ["a", "b"], "hosts_per_site": 4, "bandwidth": [[None, "10 Mbit/s"], ["10 Mbit/s", None]],
    "latency": [[None, "1 ms"], ["1 ms", None]], "local_bandwidth": "10 Gbit/s", "local_latency": "10 us",
}  # fmt: skip
FEDERATED = [
    {"kind": "fedavg", "client_fraction": 1.0},
    {"kind": "fedavg", "local_steps": 2, "timeout": "1 s", "quorum": 0.5},
    {"kind": "fedavg", "client_fraction": 0.5, "privacy": {"clip": 1.0, "noise": 1.0}},
    {"kind": "fedbuff", "buffer_size": 2},
]
OTHERS = [
    {"strategy": {"kind": "all_reduce"}},
    {"strategy": {"kind": "all_reduce"}, "codec": {"kind": "top_k", "ratio": 0.1}},
    {"strategy": {"kind": "all_reduce", "algorithm": "broadcast", "on_peer_loss": "drop", "min_workers": 2}},
    {"strategy": {"kind": "all_reduce"}, "world_size": 8, "topology": TWO_SITES},  # no host is left for a server
    {"strategy": {"kind": "parameter_server"}},
    {"strategy": {"kind": "parameter_server", "sync": "async"}},
    {"strategy": {"kind": "diloco"}},
    {"strategy": {"kind": "d_psgd"}},
    {"strategy": {"kind": "coded_shuffle", "code": "ccdc", "redundancy": 1}},
]


def remedies(advice: str) -> list[list[str]]:
    """Return the overrides in each pair of brackets."""
    return [re.split(r", (?=[\w.]+=)", each) for each in re.findall(r"\(([\w.]+=.*?)\)", advice)]


def all_advice(data) -> str:
    advisor = RemedyAdvisor(scenario.read(data).model_dump(mode="json"), None, 1.0)
    return " ".join(map(advisor.advice, GOALS))


@pytest.mark.parametrize("changes", [*({"strategy": each} for each in FEDERATED), *OTHERS], ids=str)
def test_every_remedy_is_new_and_accepted(tiny, changes):
    tiny |= {"world_size": 4, "model": {"kind": "softmax_regression"}, **changes}
    found = remedies(all_advice(tiny))
    assert found
    for overrides in found:
        changed = scenario.read(tiny, overrides)
        assert changed != scenario.read(tiny)
        build(changed, is_timed=False)


@pytest.mark.parametrize("strategy", FEDERATED, ids=str)
def test_federated_clients_keep_their_strategy(tiny, strategy):
    advice = all_advice(tiny | {"strategy": strategy, "world_size": 4})
    assert not re.search(r"strategy=|\bring\b|server|reduce|batch_size", advice)
    assert "more local work" in advice


def test_advice_to_switch_from_ssp_to_async_clears_the_staleness_bound(tiny):
    tiny["strategy"] = {"kind": "parameter_server", "sync": "ssp", "staleness_bound": 2}
    assert ["strategy.sync=async", "strategy.staleness_bound=null"] in remedies(all_advice(tiny))
    with pytest.raises(ScenarioError, match=r"also set strategy\.staleness_bound=null"):
        scenario.read(tiny, ["strategy.sync=async"])


def test_a_model_of_vectors_gets_no_codec_for_matrices(tiny):
    sized = tiny | {"model": {"kind": "sized", "parameters": 1000}, "data": {"kind": "none"}}
    assert "power_sgd" in all_advice(tiny)
    assert "a codec (codec={kind: cast})" in all_advice(sized)


def test_a_federated_run_gets_its_advice_in_explain_and_in_the_report(tiny, tmp_path):
    tiny |= {"model": {"kind": "softmax_regression"}, "max_steps": 2, "evaluate": {"every": "1 step"}}
    tiny["strategy"] = {"kind": "fedavg", "client_fraction": 1.0, "local_steps": 2}
    tiny["topology"]["bandwidth"] = "100 kbit/s"
    psgdsim.run(tiny, out=tmp_path / "run")
    advice = explain(tmp_path / "run").limit.advice
    assert remedies(advice) == [["strategy.local_steps=4"], ["strategy.client_fraction=0.5"], ["codec={kind: qsgd}"]]
    page = html.unescape(page_text([tmp_path / "run"]).partition("</head>")[2])
    assert advice in page
    assert "Train longer: raise max_steps." in page


@pytest.mark.parametrize("trace", ["full", "steps"])
def test_hierarchical_all_reduce_is_advised_for_two_sites_and_is_faster(tiny, tmp_path, trace):
    tiny |= {"world_size": 8, "topology": TWO_SITES, "trace": trace}
    tiny |= {"model": {"kind": "sized", "parameters": 100_000}, "data": {"kind": "none"}}
    first = remedies(main_bottleneck(psgdsim.run(tiny, out=tmp_path / "run"))[1].advice)[0]
    assert first == ["strategy.algorithm=hierarchical", "strategy.group_size=4"]
    changed = what_if(tmp_path / "run", [*first, "trace=full"])
    assert changed.seconds < 0.7 * changed.seconds_before
    assert "hierarchical" not in changed.explanation.limit.advice


@pytest.mark.parametrize(("group", "size"), [(4, None), (2, 2)])
def test_groups_of_shards_count_as_sums_within_a_site(tiny, tmp_path, group, size):
    tiny |= {"world_size": 8, "topology": TWO_SITES, "max_steps": 1}
    tiny |= {"model": {"kind": "sized", "parameters": 100_000}, "data": {"kind": "none"}}
    tiny["strategy"] = {"kind": "all_reduce", "shard": {"stage": 3, "group": group}}
    advice = main_bottleneck(psgdsim.run(tiny, out=tmp_path / "run"))[1].advice
    assert f"strategy.group_size={size}" in advice if size else "hierarchical" not in advice


def test_advice_needs_no_plugin(tiny):
    data = scenario.read(tiny).model_dump(mode="json") | {"plugins": ["no_such_module"]}

    def advice(*keys):
        return RemedyAdvisor(data | {key: {"kind": "of_a_plugin"} for key in keys}, None, 1.0).advice(
            causes.SEND_LESS_OFTEN
        )

    assert advice("model", "data", "optimizer", "topology", "compute") == advice()
    assert remedies(advice("codec")) == [["batch_size=16"]]  # other algorithms may refuse it
    assert advice("strategy") == "To wait less for latency, try links with less latency."


def test_any_of_several_models_can_diverge(tiny):
    evals = [{"step": 4, "model": 0, "train_loss": float("nan")}, {"step": 4, "model": 1, "train_loss": 0.5}]
    experiment = build(scenario.read(tiny), is_timed=False)
    assert "the training loss is NaN" in divergence_warning(experiment, Outcome(1.0, [], evals, []))


@pytest.mark.parametrize(("kind", "is_advised"), [("crash", False), ("freeze", True)])
def test_a_shorter_timeout_is_advised_only_for_silent_losses(tiny, kind, is_advised):
    tiny |= {
        "strategy": {"kind": "all_reduce", "on_peer_loss": "wait"},
        "faults": [{"kind": kind, "rank": 1, "at": "1 s"}],
    }
    assert ("real.heartbeat_timeout" in all_advice(tiny)) == is_advised
