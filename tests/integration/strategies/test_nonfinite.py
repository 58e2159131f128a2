"""Updates with NaN or infinity in them end a run with an error that names them, or are left out and counted."""

from __future__ import annotations

import numpy as np
import pytest
from builders.scenarios import PATIENT, small_scenario

import psgdsim
from psgdsim.base.errors import CodecError, PsgdsimError


def run(tmp_path, mode="sim", **changes):
    base = small_scenario(
        "nonfinite", seed=1, world_size=2, batch_size=1,
        model={"kind": "overflowing_of_a_test"}, data={"kind": "none", "num_samples": 32},
        strategy={"kind": "parameter_server"}, codec={"kind": "cast", "dtype": "bfloat16"},
        plugins=["own_parts.overflowing"], epochs=1, evaluate={"every": None}, without=["max_steps"],
    )  # fmt: skip
    scenario = base | changes
    return psgdsim.run(scenario, mode=mode, out=tmp_path / mode)


@pytest.mark.parametrize("execution", ["exact", "batched"])
def test_the_error_names_rank_step_and_leaf(execution, tmp_path):
    with pytest.raises(CodecError, match=r"rank [01], step \d+: the update of wild has NaN or infinity in it"):
        run(tmp_path, execution=execution)


@pytest.mark.parametrize("execution", ["exact", "batched"])
def test_updates_that_are_skipped_are_counted(execution, tmp_path):
    result = run(tmp_path, execution=execution, on_nonfinite="skip")
    assert result.summary["skipped_updates"] == 2  # the rows 0 and 16, each once
    assert result.summary["status"] == "completed"


@pytest.mark.parametrize(
    ("strategy", "codec"),
    [
        ({"kind": "all_reduce"}, {"kind": "power_sgd", "rank": 1}),
        ({"kind": "all_reduce"}, {"kind": "error_feedback", "codec": {"kind": "power_sgd", "rank": 1}}),
        ({"kind": "laq"}, {"kind": "identity"}),
    ],
)
def test_multi_round_codecs_and_lazy_strategies_detect_nonfinite_updates(strategy, codec, tmp_path):
    result = run(tmp_path, strategy=strategy, codec=codec, on_nonfinite="skip")
    assert result.summary["skipped_updates"] == 2
    with pytest.raises(CodecError, match="the update of wild has NaN or infinity in it"):
        run(tmp_path / "fail", strategy=strategy, codec=codec)


@pytest.mark.parametrize("execution", ["exact", "batched"])
def test_codec_overflow_fails_the_run_or_is_skipped(execution, tmp_path):
    changes = {
        "model": {"kind": "quadratic", "dim": 4, "noise": 1e6},
        "codec": {"kind": "error_feedback", "codec": {"kind": "cast", "dtype": "float16"}},
        "execution": execution,
    }
    with pytest.raises(CodecError, match=r"the update has values that are too large for the codec"):
        run(tmp_path, **changes)
    result = run(tmp_path / "skip", on_nonfinite="skip", **changes)
    assert result.summary["skipped_updates"] > 0
    assert all(np.isfinite(array).all() for array in result.params.values())


@pytest.mark.parametrize(
    "strategy",
    [
        {"kind": "parameter_server"},
        {"kind": "parameter_server", "servers": 2},
        {"kind": "parameter_server", "sync": "async"},
        {"kind": "all_reduce", "algorithm": "ring"},
        {"kind": "all_reduce", "algorithm": "broadcast"},
        {"kind": "all_reduce", "bucket_size": "1 kB"},
        {"kind": "gradient_coding", "stragglers": 0},
    ],
    ids=lambda strategy: " ".join(map(str, strategy.values())),
)
def test_nonfinite_updates_are_skipped_without_a_codec(strategy, tmp_path):
    result = run(tmp_path, strategy=strategy, codec={"kind": "identity"}, on_nonfinite="skip")
    assert result.summary["skipped_updates"] == 2
    assert all(np.isfinite(array).all() for array in result.params.values())


STEPPING_ALONE = {
    "local_sgd": {"period": 4},
    "d_psgd": {},
    "d_psgd after the step": {"mix": "after_step"},
    "sgp": {},
    "easgd": {},
    "ad_psgd": {},
    "fedavg": {"local_epochs": 1},
}


@pytest.mark.parametrize("name", list(STEPPING_ALONE)[:-1])
def test_a_rank_that_steps_alone_leaves_out_its_own_updates(name, tmp_path):
    strategy = {"kind": name.split()[0], **STEPPING_ALONE[name]}
    result = run(tmp_path, strategy=strategy, codec={"kind": "identity"}, on_nonfinite="skip")
    assert result.summary["skipped_updates"] == 2
    # 16 steps of 0.1 down from 1, but for two of the 32 updates; with a centre or at one's own pace, about as many.
    tolerance = 0.2 if name in ("easgd", "ad_psgd") else 1e-5
    np.testing.assert_allclose(result.params["wild"], -0.5, atol=tolerance)


@pytest.mark.parametrize("name", ["all_reduce", "coded_shuffle", *STEPPING_ALONE])
def test_on_nonfinite_fail_ends_the_run_without_a_codec(name, tmp_path):
    settings = {"redundancy": 1} if name == "coded_shuffle" else STEPPING_ALONE.get(name, {})
    strategy = {"kind": name.split()[0], **settings}
    expected = r"rank [01], step \d+: the update of wild has NaN|has NaN or infinity, since step \d+ of rank"
    with pytest.raises(PsgdsimError, match=expected):
        run(tmp_path, strategy=strategy, codec={"kind": "identity"}, on_nonfinite="fail")


def test_a_model_that_the_codec_cannot_hold_is_never_left_out(tmp_path):
    changes = {"model": {"kind": "quadratic", "dim": 4, "noise": 1e6}, "codec": {"kind": "cast", "dtype": "float16"}}
    expected = r"the model has values that are too large for the codec, .*; choose another codec(\n|$)"
    with pytest.raises(CodecError, match=expected):
        run(tmp_path, strategy={"kind": "d_psgd"}, on_nonfinite="skip", **changes)


def test_updates_that_are_finite_are_not_counted(tmp_path):
    result = run(tmp_path, model={"kind": "quadratic", "dim": 4}, on_nonfinite="skip")
    assert "skipped_updates" not in result.summary


@pytest.mark.real
def test_real_mode_skips_and_counts_the_same(tmp_path):
    changes = {"on_nonfinite": "skip", "execution": "exact", **PATIENT}
    sim, real = (run(tmp_path, mode, **changes).summary for mode in ("sim", "real"))
    assert real["skipped_updates"] == sim["skipped_updates"] == 2
    assert real["params_sha256"] == sim["params_sha256"]


@pytest.mark.real
def test_real_mode_fails_with_the_same_error(tmp_path):
    with pytest.raises(Exception, match=r"step \d+: the update of wild has NaN or infinity in it"):
        run(tmp_path, "real", **PATIENT)
