"""Codecs on the host give the same bits and bytes in both modes."""

from __future__ import annotations

import pytest

import psgdsim

pytestmark = pytest.mark.real

SPARSE = {"kind": "numpy_sparse"}


@pytest.fixture
def base(tiny, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return tiny | {"world_size": 2, "execution": "exact", "plugins": ["own_parts.host_codecs"]}


def outcome(run):
    return run.summary["params_sha256"], run.summary["bytes"]["payload_total"]


def test_a_resumed_real_run_with_a_codec_in_numpy_equals_the_simulation(base):
    strategy = {"kind": "parameter_server", "downlink": SPARSE}
    base |= {"strategy": strategy, "codec": {"kind": "error_feedback", "codec": SPARSE}}
    half = psgdsim.run(base | {"max_steps": 2, "checkpoint": {"every": "2 steps"}}, mode="real")
    assert outcome(psgdsim.resume(half.folder, overrides="max_steps=4")) == outcome(psgdsim.run(base))


@pytest.mark.extra
def test_a_codec_that_trains_a_module_of_pytorch_equals_the_simulation(base):
    pytest.importorskip("torch")
    base |= {"strategy": {"kind": "d_psgd"}, "codec": {"kind": "torch_learned"}}
    assert outcome(psgdsim.run(base, mode="real")) == outcome(psgdsim.run(base))
