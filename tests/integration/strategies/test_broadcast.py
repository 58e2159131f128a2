"""`broadcast` decodes all payloads in one call, with the times and numbers of one call for each payload."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest
from builders.scenarios import sized_scenario, small_scenario

import psgdsim
from psgdsim import scenario
from psgdsim.codecs import flat, on_host
from psgdsim.core import run_checkpoints
from psgdsim.scenario.experiment import build
from psgdsim.sim.node.sim_node import SimNode
from psgdsim.sim.simulation import Simulation
from psgdsim.sim.values import eager
from psgdsim.sim.values.tape.backend import TapeBackend
from psgdsim.strategies.common import gathering
from psgdsim.testing.hand_over import _simulate_from

TOP_K = {"kind": "top_k", "ratio": 0.25}
STAR = {"kind": "star", "bandwidth": "1 Gbit/s", "latency": "50 us"}


class Differences:
    """A codec whose payloads have unlike sizes, and whose decoder has a state."""

    def __init__(self):
        self.known = 0

    def encode(self, update):
        indices = np.flatnonzero(np.random.rand(update.size) < 0.5)
        payload = indices, (update - self.known)[indices]
        self.decode(payload, np.zeros_like(update))
        return payload

    def decode(self, payload, like):
        like[payload[0]] = payload[1]
        self.known = self.known + like
        return self.known


def experiment(*, is_on_host=False, **changes):
    given = {"world_size": 3, "max_steps": 4, "topology": STAR, "codec": {"kind": "ef21", "codec": TOP_K}, **changes}
    built = build(scenario.from_dict(small_scenario(compute={"kind": "exponential", "mean": "1 ms"}, **given)))
    return replace(built, task=replace(built.task, codec=flat(on_host(Differences)))) if is_on_host else built


def decode_in_turn(monkeypatch, task):
    def listed(node, coding, rows):
        return gathering.ListedGatherCoder(node, task, coding, rows, range(node.world_size))

    monkeypatch.setattr(gathering, "StackedGatherCoder", listed)
    monkeypatch.setattr(gathering, "HostGatherCoder", gathering.ListedGatherCoder)


@pytest.mark.parametrize("rate", ["auto", "10 MB/s"])
@pytest.mark.parametrize("is_on_host", [False, True])
def test_one_call_takes_the_time_of_all_and_gives_their_mean(is_on_host, rate, monkeypatch):
    run = experiment(is_on_host=is_on_host, codec_rate=rate)
    stacked = Simulation(run).run()
    decode_in_turn(monkeypatch, run.task)
    listed = Simulation(run).run()
    assert stacked.reports[0].seconds == pytest.approx(listed.reports[0].seconds, rel=1e-12)
    assert stacked.reports[0].seconds["encode"] > 0
    assert stacked.reports[0].sent_nbytes == listed.reports[0].sent_nbytes
    for name, leaf in stacked.models[0].items():
        np.testing.assert_allclose(leaf, listed.models[0][name], rtol=0, atol=0 if is_on_host else 1e-6)


@pytest.mark.parametrize("was_stacked", [False, True])
def test_a_checkpoint_resumes_with_either_form_of_decoders(was_stacked, monkeypatch):
    run = experiment()
    whole = run_checkpoints.loads("", _simulate_from(run, 1, {}, [4])[0].states[4])
    with monkeypatch.context() as patch:
        if not was_stacked:
            decode_in_turn(patch, run.task)
        saved = {rank: node.states[2] for rank, node in _simulate_from(run, 1, {}, [2]).items()}
    resumed = run_checkpoints.loads("", _simulate_from(run, 3, saved, [4])[0].states[4])
    for name, leaf in whole[0][0].items():
        np.testing.assert_allclose(resumed[0][0][name], leaf, atol=1e-6)


@pytest.mark.parametrize("is_on_host", [False, True])
def test_the_ranks_share_each_decoding(is_on_host, monkeypatch):
    names, run = [], eager.KernelCallCache._run
    monkeypatch.setattr(eager.KernelCallCache, "_run", lambda *each: names.append(each[0]._kernel.name) or run(*each))
    Simulation(experiment(is_on_host=is_on_host)).run()
    assert names.count("decode") == 4


@pytest.mark.parametrize("way", ["exact", "batched"])
def test_the_ranks_still_share_each_decoding_after_a_resume(way, monkeypatch, tmp_path):
    names, write, run = [], TapeBackend._write_call, eager.KernelCallCache._run
    monkeypatch.setattr("psgdsim.sim.run.FEW_RANKS", 0)
    saving = {"max_steps": 2, "checkpoint": {"every": "2 steps"}, "execution": way}
    half = psgdsim.run(small_scenario(world_size=3, codec={"kind": "ef21", "codec": TOP_K}, **saving), out=tmp_path)
    monkeypatch.setattr(eager.KernelCallCache, "_run", lambda *each: names.append(each[0]._kernel.name) or run(*each))
    monkeypatch.setattr(TapeBackend, "_write_call", lambda *each: names.append(each[1].operation.name) or write(*each))
    psgdsim.resume(half, overrides="max_steps=6")
    assert names.count("decode") == 4


def test_a_step_of_many_workers_has_no_single_messages(monkeypatch):
    monkeypatch.setattr(SimNode, "send", None)
    given = sized_scenario(world_size=20, parameters=1000, max_steps=2, topology=STAR, codec=TOP_K)
    assert Simulation(build(scenario.from_dict(given))).run().error is None
