"""PyTorch's streams at sites: a function of the rank, which each process calls only for its own site."""

from __future__ import annotations

import os
from functools import partial

import numpy as np
import pytest
from builders.scenarios import PATIENT
from builders.site_files import scenario

import psgdsim
from psgdsim.data import from_torch
from psgdsim.data.pytorch import stream_hash
from psgdsim.errors import PsgdsimError
from psgdsim.runs.site_check import check_site
from psgdsim.scenario.reading.objects import SourceWithObjects

NAMES = ["north", "south", "west"]


@pytest.fixture
def own(tmp_path, monkeypatch):
    pytest.importorskip("torch")
    from own_parts import torch_streams

    monkeypatch.chdir(tmp_path)
    return torch_streams


def run(own, data, mode="sim", out=None, **changes):
    given = scenario(batch_size=own.BATCH, data={"sites": NAMES}, max_steps=2, **PATIENT, **changes)
    del given["model"]
    return psgdsim.run(given, model=own.model, data=data, mode=mode, out=out)


def test_fedavg_equals_a_plain_loop_and_each_site_scores_its_own_test_stream(own):
    import torch

    result = run(own, own.at_sites)
    rounds = [{0: 3, 1: 5, 2: 2}] * 2
    module = own.averaged([own.plain(lambda rank=rank: own.loader(rank)) for rank in range(3)], rounds, own.SIZES)
    for name, tensor in result.module().state_dict().items():
        np.testing.assert_allclose(tensor, module.state_dict()[name], atol=1e-6)
    with torch.no_grad():
        losses = [own.loss(module, [part.clone() for part in own.site_test(rank).tensors]).item() for rank in range(3)]
    sites = result.summary["sites"].values()
    assert [site["final"]["test_loss"] for site in sites] == pytest.approx(losses, rel=1e-5)
    total = np.average(losses, weights=[site["test"] for site in sites])
    assert result.summary["final"]["test_loss"] == pytest.approx(total, rel=1e-5)


@pytest.mark.real
def test_a_real_process_opens_only_its_own_stream(own, tmp_path):
    real = run(own, own.at_sites, "real").summary
    openers = [int(path.name.split("-")[2]) for path in tmp_path.glob("opened-*")]
    assert len({*openers} - {os.getpid()}) == len(openers) >= len(NAMES)
    simulated = run(own, own.at_sites).summary
    assert (real["params_sha256"], real["sites"]) == (simulated["params_sha256"], simulated["sites"])


@pytest.mark.parametrize("kind", ["loader", "collated", "weighted", "own sampler", "generator", "endless"])
def test_resume_notices_a_changed_sample_that_no_evaluation_reads(own, monkeypatch, kind):
    import torch

    def resumed(num_steps):
        return psgdsim.resume("run", overrides=[f"max_steps={num_steps}"], model=own.model, data=data)

    monkeypatch.setattr(stream_hash, "MAX_STREAMED_EVAL_ROWS", 60)
    for rank in range(3):
        torch.save(own.table(41, rank).tensors, f"{rank}.pt")
    data = from_torch(own.STORED_STREAMS[kind], own.finite)
    strategy = {"kind": "all_reduce"}
    run(own, data, out="run", strategy=strategy, evaluate={"max_rows": 4}, checkpoint={"every": "2 steps"})
    remarks = resumed(3).summary.get("remarks", ())
    has_only_first_pass = kind in ("own sampler", "generator", "endless")
    assert any("a change is noticed only in" in line for line in remarks) == has_only_first_pass
    inputs, labels = torch.load("1.pt")
    labels[-1] = 1 - labels[-1]
    torch.save((inputs, labels), "1.pt")
    with pytest.raises(PsgdsimError, match="site south: its data has changed"):
        resumed(4)


def test_a_run_says_that_one_stream_without_a_length_makes_all_weights_equal(own, capsys):
    def make(rank):
        return own.endless(rank) if rank == 1 else own.loader(rank)

    strategy = {"kind": "fedavg", "client_fraction": 1.0, "local_steps": 2}
    result = run(own, from_torch(make, own.finite), strategy=strategy, evaluate={"max_rows": 8})
    assert "all sites count the same" in capsys.readouterr().err
    module = own.averaged([own.plain(partial(make, rank)) for rank in range(3)], [{0: 2, 1: 2, 2: 2}] * 2, [1] * 3)
    np.testing.assert_allclose(result.module().state_dict()["weight"], module.state_dict()["weight"], atol=1e-6)


@pytest.mark.parametrize("num_drawn", [8, 41, 10**10])
def test_a_run_warns_if_a_sampler_changes_the_size_of_a_site(own, capsys, num_drawn):
    from torch.utils.data import DataLoader, RandomSampler

    def make(rank):
        samples = own.table(41, rank)
        return DataLoader(samples, own.BATCH, sampler=RandomSampler(samples, replacement=True, num_samples=num_drawn))

    run(own, from_torch(make, own.finite), strategy={"kind": "all_reduce"}, evaluate={"max_rows": 8})
    assert (f"site south: the site counts as {num_drawn:,} samples" in capsys.readouterr().err) == (num_drawn != 41)


def test_one_dataset_for_all_is_refused_with_what_to_give(own):
    with pytest.raises(PsgdsimError, match=r"expected from_torch\(train\) with a function of the rank"):
        run(own, from_torch(own.SHARDS[0], own.TEST))


def test_a_site_shows_the_form_of_its_batches_among_what_leaves(own):
    given = scenario(batch_size=own.BATCH, data={"sites": NAMES}, max_steps=2)
    del given["model"]
    lines = check_site(psgdsim.scenario.read(SourceWithObjects.of_call(given, own.model, own.at_sites)), "south")
    assert "leaves the site: the form of a batch: (float32[4, 3] with fractions, int64[4] with 0/1)" in lines
