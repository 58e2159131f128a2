"""Run folders and checkpoints that earlier versions have written open whole.

`written_by_0_1_0.tar.xz` holds what the first release, ca439c6, has written: runs in both modes, of several
models, and one that failed; and a checkpoint of format 1.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import ml_dtypes
import numpy as np
import pytest
from builders import archives

import psgdsim
from psgdsim.base.arrays import trees
from psgdsim.base.io import checkpoint

FIRST = (
    "rank",
    "step",
    "time",
    "loss",
    "bytes",
    "staleness",
    "compute_s",
    "encode_s",
    "transfer_s",
    "wait_s",
)


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder with everything that was written."""
    return archives.unpack("written_by_0_1_0", tmp_path_factory.mktemp("old"))


@pytest.mark.parametrize(
    ("name", "mode", "status", "num_ranks", "num_steps"),
    [
        ("sim", "sim", "completed", 2, 2),
        ("real", "real", "completed", 2, 3),
        ("several_models", "sim", "completed", 3, 2),
        ("failed", "sim", "failed", 2, 2),
    ],
)
def test_a_run_folder_opens_whole(name: str, mode: str, status: str, num_ranks: int, num_steps: int, old: Path) -> None:
    run = psgdsim.load_run(old / name)
    summary = run.summary
    assert (summary["mode"], summary["status"], summary["steps"]) == (mode, status, num_steps)
    assert tuple(run.steps)[:10] == FIRST
    assert set(run.steps["rank"]) == set(range(num_ranks))
    assert run.steps["step"].max() == num_steps
    assert run.evals["train_loss"][-1] == pytest.approx(summary["final"]["train_loss"], rel=0.1)
    assert set(run.evals["step"]) == set(range(1, num_steps + 1))
    carried = dict(zip(run.links["name"], run.links["nbytes"], strict=True))
    assert {link: what["nbytes"] for link, what in summary["links"].items()}.items() <= carried.items()
    series = run.link_series
    assert sum(series["nbytes"]) == sum(carried.values())


def test_the_parameters_of_a_run_are_those_that_it_had(old: Path) -> None:
    for name in ("sim", "real", "failed"):
        run = psgdsim.load_run(old / name)
        assert trees.digest([run.params]) == run.summary["params_sha256"]
    several = psgdsim.load_run(old / "several_models")
    shapes = {name: array.shape for name, array in several.params.items()}
    assert {name.split("/")[0] for name in shapes} == {"model0", "model1", "model2"}
    assert sum(np.prod(shape) for shape in shapes.values()) == 3 * (64 * 2 + 2 + 2 * 10 + 10)


def test_a_resolved_scenario_gives_the_same_run(old: Path, tmp_path: Path) -> None:
    before = psgdsim.load_run(old / "sim")
    again = psgdsim.run(old / "sim" / "scenario.yaml", out=tmp_path / "again")
    assert again.summary["bytes"] == before.summary["bytes"]
    assert again.summary["params_sha256"] == before.summary["params_sha256"]


def test_a_checkpoint_loads(old: Path) -> None:
    import jax

    def tree(params: Any, step: int, rate: float, key: int, *, is_last: bool, number: float) -> dict[str, Any]:
        return {
            "params": {"layers": [{"weight": params}, None]},
            "step": step,
            "rate": rate,
            "is_last": is_last,
            "key": jax.random.key(key),
            "half": np.array([1.5, -2.0], np.float16) * np.float16(number),
            "brain": jax.numpy.array([0.5, 3.0], jax.numpy.bfloat16) * number,
            "small": np.array([[1, 2]], np.uint8) * np.uint8(number),
            "many": np.arange(3, dtype=np.int64) * int(number),
            "pair": np.array([1 + 2j], np.complex64) * np.complex64(number),
            "empty": np.zeros((0, 4), np.float32),
            "tiny": np.array([0.5], ml_dtypes.float8_e4m3fn) * ml_dtypes.float8_e4m3fn(number),
        }

    weight = jax.numpy.arange(6.0).reshape(2, 3)
    expected = tree(weight, 3, 0.1, 5, is_last=True, number=1)
    like = tree(weight * 0, 0, 0.0, 0, is_last=False, number=0)
    found, metadata = checkpoint.load(old / "state.safetensors", like)
    assert metadata == {"scenario": "größer", "step": "3"}
    assert jax.random.key_data(found.pop("key")).tolist() == jax.random.key_data(expected.pop("key")).tolist()
    assert trees.digest({**found, "n": 0}) == trees.digest({**expected, "n": 0})
