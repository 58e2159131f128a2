"""Checks, warnings and plans follow what a part declares, so a user's part is treated like a built-in one."""

from __future__ import annotations

from dataclasses import replace

import optax
import pytest

import psgdsim
from psgdsim import codecs
from psgdsim.base.parts.registry import REQUIRED
from psgdsim.codecs import Codec, CodecFacts, register_codec
from psgdsim.codecs.base import codecs as codec_registry
from psgdsim.core.compute_times.base import ComputeTime, register_compute_time, resolved_before_run
from psgdsim.errors import ScenarioError
from psgdsim.models import Model, register_model
from psgdsim.models.sized import sized
from psgdsim.optimizers import Optimizer, register_optimizer
from psgdsim.planning.shortlist import SIGNED_RATE, shortlist_entries
from psgdsim.runs.emulation import limits
from psgdsim.scenario import from_dict
from psgdsim.scenario.codec_facts import declared_facts, scale_ranks
from psgdsim.scenario.disturbances.change_kinds import latency_trace, link_down
from psgdsim.scenario.disturbances.changes import NetworkChange, register_change
from psgdsim.scenario.experiment import build
from psgdsim.scenario.fitting.parts import check_fit, fitted
from psgdsim.scenario.spec import read_spec
from psgdsim.scenario.warnings.rules import warnings_before
from psgdsim.strategies import Strategy, register_strategy
from psgdsim.strategies.federated.fedavg import fedavg
from psgdsim.topologies import Link, Topology, TopologyPart, register_topology

TOP_K = {"kind": "top_k", "ratio": 0.5}
FEEDBACK = {"kind": "error_feedback", "codec": TOP_K}


@register_codec("declared_wrapper")
def declared_wrapper(codec: Codec, fact: str | None = None) -> Codec:
    wrapped = replace(codec, is_identity=False)  # inherits the inner codec's facts
    return wrapped if fact is None else wrapped.declaring(**{fact: True})


@register_codec("declared_low_rank")
def declared_low_rank(columns: int = 2) -> Codec:
    return codecs.power_sgd(columns).declaring(rank_key="columns")


@register_codec("declared_fixed_rank")
def declared_fixed_rank() -> Codec:
    return codecs.error_feedback(codecs.power_sgd(2))


@register_optimizer("declared_optimizer")
def declared_optimizer(rate: float = 0.02, fact: str | None = None) -> Optimizer:
    facts = {} if fact is None else {fact: True}
    return Optimizer(rate, lambda: optax.sgd(1.0), **facts)


@register_strategy("declared_federation")
def declared_federation() -> Strategy:
    return fedavg()


@register_model("declared_vectors")
def declared_vectors() -> Model:
    return sized(10_000)


@register_compute_time("declared_stopwatch")
def declared_stopwatch() -> ComputeTime:
    return resolved_before_run(lambda machine: machine.seconds(3))


@register_topology("declared_names")
def declared_names(*, has_written_names: bool = True) -> TopologyPart:
    def build_network(num_hosts):
        hosts = tuple(f"host{i}" for i in range(num_hosts))
        links = (Link("out", 1e9, 0.0, src="Paris", dst="paris"),)
        return Topology(hosts, links, lambda _src, _dst: (0,), "unicast", lambda _host, _is_upload: (0,))

    return TopologyPart(build_network, "unicast", has_written_names=has_written_names)


@register_change("declared_change")
def declared_change(*, is_latency: bool) -> NetworkChange:
    return latency_trace(rows=((1.0, "*", 0.1),)) if is_latency else link_down("*", 1.0, 1.0)


def said(scenario):
    """Return the warnings before a run, with an exchange that takes any codec."""
    broadcast = {"kind": "all_reduce", "algorithm": "broadcast"}
    return " ".join(warnings_before(build(from_dict({**scenario, "strategy": broadcast}))))


def wrapper(codec, fact=None):
    return {"kind": "declared_wrapper", "codec": codec, "fact": fact}


def test_built_in_codecs_declare_only_what_they_add_themselves():
    inner = {"kind": "error_feedback", "codec": {"kind": "power_sgd"}}
    given = {"codec": inner, "codecs": [inner], "layers": {"default": inner}}
    found = {}
    for part in codec_registry:
        if part.is_built_in:
            keys = {each.name: given[each.name] for each in part.parameters if each.name in given}
            keys |= {each.name: 1 for each in part.parameters if each.default is REQUIRED and each.name not in given}
            found[part.name] = declared_facts(read_spec(codec_registry, {"kind": part.name, **keys}))
    assert {kind: facts for kind, facts in found.items() if facts != CodecFacts()} == {
        **dict.fromkeys(["momentum_correction", "dgc", "fetch_sgd"], CodecFacts(has_feedback=True, momentum="sum")),
        "error_feedback": CodecFacts(has_feedback=True),
        "worker_momentum": CodecFacts(momentum="mean"),
        **dict.fromkeys(["identity", "cast", "layers"], CodecFacts(suits_state=True)),
        **dict.fromkeys(
            ["qsgd", "block_quantize", "natural", "natural_dithering", "eden", "drive"], CodecFacts(is_quantizer=True)
        ),
        "ef21": CodecFacts(sends_differences=True),
        "power_sgd": CodecFacts(needs_matrices=True, rank_key="rank"),
    }


@pytest.mark.parametrize("fact", ["has_feedback", "sends_differences", None])
def test_error_feedback_is_dropped_inside_a_custom_codec_that_has_it(fact, tiny):
    codec = fitted(from_dict({**tiny, "strategy": "all_reduce", "codec": wrapper(FEEDBACK, fact)})).codec
    assert (codec.parameters["codec"].kind == "error_feedback") == (fact is None)


@pytest.mark.parametrize("inner", [wrapper(TOP_K, "has_feedback"), {"kind": "declared_fixed_rank"}])
def test_a_custom_codec_with_error_feedback_is_refused_inside_another(inner, tiny):
    with pytest.raises(ScenarioError, match=f"inside codec 'ef21', which has it already; got '{inner['kind']}'"):
        check_fit(from_dict({**tiny, "strategy": "all_reduce", "codec": {"kind": "ef21", "codec": inner}}))


def test_a_users_codec_for_matrices_is_warned_of_a_users_model_of_vectors(tiny):
    vectors = {**tiny, "model": {"kind": "declared_vectors"}, "data": {"kind": "none"}}
    assert "of which declared_wrapper sends more" in said({**vectors, "codec": wrapper(TOP_K, "needs_matrices")})
    assert "vectors" not in said({**vectors, "codec": wrapper(TOP_K)})


def test_a_users_rank_grows_with_the_width(tiny):
    model = {"kind": "mlp", "hidden": [8]}
    timed_as = {"parameters": 100_000, "layers": 2, "width": 80, "scale_rank": True}
    large = {**tiny, "model": model, "timed_as": timed_as}
    own = build(from_dict({**large, "codec": {"kind": "declared_low_rank"}})).large.codec
    built_in = build(from_dict({**large, "codec": {"kind": "power_sgd"}})).large.codec
    assert own.parameters["columns"] == built_in.parameters["rank"] == 20


def test_a_run_says_if_scale_rank_finds_no_rank(tiny, tmp_path):
    timed_as = {"parameters": 10**6, "layers": 1, "width": 1000, "scale_rank": True}
    scenario = {**tiny, "timed_as": timed_as, "codec": {"kind": "declared_fixed_rank"}, "max_steps": 1}
    psgdsim.run(scenario, out=tmp_path / "run")
    assert "timed_as.scale_rank has no effect" in (tmp_path / "run/log.txt").read_text(encoding="utf-8")


def test_a_rank_that_is_no_parameter_stays():
    spec = read_spec(codec_registry, {"kind": "declared_fixed_rank"})
    assert scale_ranks(spec, 10) == spec


def test_custom_codec_must_declare_suits_state_to_send_shared_state(tiny):
    shared = {**tiny, "model": {"kind": "resnet", "norm": "batch", "state": "shared"}}
    assert from_dict({**shared, "codec": wrapper({"kind": "cast"}, "suits_state")}).model.build().has_shared_state
    with pytest.raises(ScenarioError, match="codec 'declared_wrapper' would distort it"):
        from_dict({**shared, "codec": wrapper({"kind": "cast"})})


def test_a_users_plain_sgd_serves_a_strategy_with_its_own_moments(tiny, tmp_path):
    given = {**tiny, "strategy": {"kind": "one_bit_adam", "warmup_steps": 2}}
    optimizers = {
        "own": {"kind": "declared_optimizer", "fact": "is_plain_sgd"},
        "sgd": {"kind": "sgd", "learning_rate": 0.02},
    }
    own, built_in = (
        psgdsim.run({**given, "optimizer": each}, out=tmp_path / name, quiet=True) for name, each in optimizers.items()
    )
    assert own.summary["final"] == built_in.summary["final"]
    with pytest.raises(ScenarioError, match="expected sgd with strategy 'one_bit_adam'"):
        from_dict({**given, "optimizer": {"kind": "declared_optimizer"}})


@pytest.mark.parametrize(("fact", "rate"), [("is_like_adam", 0.02), (None, SIGNED_RATE)])
def test_demo_starts_at_the_rate_of_a_users_optimizer_like_adam(fact, rate, tiny):
    base = from_dict({**tiny, "optimizer": {"kind": "declared_optimizer", "fact": fact}})
    assert {each.more["optimizer"]["learning_rate"] for each in shortlist_entries(base) if each.method == "DeMo"} == {
        rate
    }


def test_a_users_federated_strategy_is_planned_against_federated_methods(tiny):
    own = from_dict({**tiny, "strategy": {"kind": "declared_federation"}})
    built_in = from_dict({**tiny, "strategy": {"kind": "fedavg", "local_epochs": 1, "client_fraction": 1.0}})
    assert shortlist_entries(own) == shortlist_entries(built_in)


def test_a_users_measured_time_is_refused_with_timed_as(tiny):
    with pytest.raises(ScenarioError, match="compute 'declared_stopwatch', which times the small model"):
        from_dict({**tiny, "compute": {"kind": "declared_stopwatch"}, "timed_as": {"parameters": 100_000}})


def test_similar_names_in_a_custom_topology_get_a_warning(tiny):
    assert "'Paris' and 'paris' are two places" in said({**tiny, "topology": {"kind": "declared_names"}})
    assert "two places" not in said({**tiny, "topology": {"kind": "declared_names", "has_written_names": False}})


def test_the_kernel_follows_a_users_change_of_bandwidths_only(tiny, monkeypatch):
    def check(*, is_latency):
        changes = [{"kind": "declared_change", "is_latency": is_latency}]
        limits.check(from_dict({**tiny, "changes": changes, "real": {"emulate": "kernel"}}), has_hosts=False)

    monkeypatch.setattr(limits.namespaces, "missing_requirement", lambda: None)
    check(is_latency=False)
    with pytest.raises(ScenarioError, match=r"expected a change of bandwidths .* got 'declared_change'"):
        check(is_latency=True)
