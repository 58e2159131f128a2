"""Runs with a codec on the host, and with one that should be there."""

from __future__ import annotations

import numpy as np
import pytest

import psgdsim
from psgdsim.codecs import Codec, flat, on_host, register_codec, stateless
from psgdsim.codecs.host import HostFunctions
from psgdsim.errors import ScenarioError

SPARSE = {"kind": "numpy_sparse"}


class TopK:
    """`top_k` within `error_feedback`."""

    def __init__(self):
        self.residual = 0

    def encode(self, update):
        update += self.residual
        indices = np.argsort(-np.abs(update), kind="stable")[:20]
        values, update[indices] = update[indices], 0
        self.residual = update
        return {"indices": indices.astype(np.uint32), "values": values}

    def decode(self, payload, like):
        like[payload["indices"]] = payload["values"]
        return like


@register_codec("numpy_top_20")
def numpy_top_20() -> Codec:
    """Send the 20 largest values, and the others later."""
    return flat(on_host(TopK))


@register_codec("frozen_noise")
def frozen_noise() -> Codec:
    """Add the same noise each time."""
    return flat(stateless(lambda update, _key: update + np.random.rand(), lambda payload, _like: payload))


@pytest.fixture
def base(tiny, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return tiny | {"plugins": ["own_parts.host_codecs"], "strategy": {"kind": "all_reduce"}, "codec": SPARSE}


@pytest.mark.parametrize(
    "changes",
    [
        {"strategy": {"kind": "all_reduce", "algorithm": "direct"}},
        {"strategy": {"kind": "asgd"}},
        {"strategy": {"kind": "parameter_server"}, "world_size": 65, "batch_size": 2, "max_steps": 2},
    ],
    ids=["direct", "asynchronous", "65 workers"],
)
def test_top_k_in_numpy_has_the_values_and_bytes_of_the_built_in_one(base, changes):
    built_in = {"kind": "error_feedback", "codec": {"kind": "top_k", "k": 20}}
    own, ours = (psgdsim.run(base | changes | {"codec": codec}) for codec in ({"kind": "numpy_top_20"}, built_in))
    np.testing.assert_allclose(
        *(np.concatenate([*map(np.ravel, run.params.values())]) for run in (own, ours)), atol=1e-6
    )
    if "algorithm" not in changes["strategy"]:  # there, parts in lists have longer headers than stacked ones
        assert own.summary["bytes"] == ours.summary["bytes"]


@pytest.mark.parametrize("num", [3, 66])
def test_a_simulation_decodes_a_broadcast_message_once_for_all_receivers(num, base, monkeypatch):
    calls, call = [], HostFunctions._call
    monkeypatch.setattr(HostFunctions, "_call", lambda self, name, *more: calls.append(name) or call(self, name, *more))
    psgdsim.run(base | {"world_size": num, "batch_size": 1, "max_steps": 1, "trace": "off"})
    assert num <= calls.count("decode") < num + 5  # a few are checks before the run


@pytest.mark.parametrize(
    "changes",
    [
        {"codec": {"kind": "error_feedback", "codec": {"kind": "leafwise", "codec": {"kind": "numpy_sparse_array"}}}},
        {"strategy": {"kind": "asgd", "downlink": SPARSE}},
    ],
    ids=["nested", "asynchronous"],
)
def test_a_resumed_run_equals_the_whole_one(base, changes):
    whole = psgdsim.run(base | changes)
    half = psgdsim.run(base | changes | {"max_steps": 2, "checkpoint": {"every": "2 steps"}})
    resumed = psgdsim.resume(half.folder, overrides="max_steps=4")
    assert resumed.summary["params_sha256"] == whole.summary["params_sha256"]


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"strategy": {"kind": "all_reduce", "algorithm": "ring"}}, "write `algorithm: auto` or `direct`"),
        ({"timed_as": {"parameters": 10**6}}, "'numpy_sparse', whose message sizes depend on values"),
        ({"model": {"kind": "sized", "parameters": 100}, "data": {"kind": "none"}}, "expected messages of one size"),
        (
            {
                "strategy": {"kind": "asgd", "downlink": SPARSE},
                "codec": {"kind": "sign"},
                "timed_as": {"parameters": 10**10},
            },
            "'numpy_sparse': a codec on the host needs values",
        ),
        ({"codec": {"kind": "compressed", "codec": SPARSE}}, "got one on the host"),
        ({"codec": {"kind": "chain", "codecs": [SPARSE, {"kind": "sign"}]}}, "on the host only as the last"),
        ({"codec": {"kind": "ef21", "codec": {"kind": "frozen_noise"}}}, "'ef21' with 'frozen_noise': it draws"),
        ({"strategy": {"kind": "asgd", "downlink": {"kind": "frozen_noise"}}}, "'frozen_noise': it draws"),
    ],
)
def test_unsupported_host_codec_settings_are_refused(base, changes, message):
    with pytest.raises(ScenarioError, match=message):
        psgdsim.run(base | changes)
