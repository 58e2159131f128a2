"""The public hook on updates."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
import pytest

import psgdsim
from psgdsim.errors import CodecError, ScenarioError
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.strategies import Postprocessor, Strategy, UpdateContext, postprocessed, strategies

HOOKS = {
    "halve": lambda update, _: jax.tree.map(lambda leaf: leaf / 2, update),
    "zero": lambda update, _: jax.tree.map(jnp.zeros_like, update),
    "one": lambda update, _: jax.tree.map(jnp.ones_like, update),
    "noise": lambda update, on: jax.tree.map(lambda x: x + jax.random.normal(on.key("noise"), x.shape), update),
    "flatten": lambda update, _: jax.tree.map(jnp.ravel, update),
}


@psgdsim.register_strategy("test_hooked")
def hooked(
    inner: str, hooks: list[str], settings: dict[str, Any] | None = None, ranks: list[int] | None = None
) -> Strategy:
    """Apply hooks to a built-in strategy.

    Args:
        inner: its kind.
        hooks: names in `HOOKS`, the first to be applied first.
        settings: its parameters.
        ranks: the workers with hooks.
    """
    strategy = strategies[inner].factory(**settings or {})
    for name in hooks:
        strategy = postprocessed(strategy, Postprocessor(name, HOOKS[name]), ranks)
    return strategy


def run(keys: dict[str, Any], out: Path, mode: Any = "sim", **strategy: Any) -> psgdsim.RunResult:
    return psgdsim.run(keys | {"strategy": {"kind": "test_hooked", **strategy}}, out=out, mode=mode)


def vector(result: psgdsim.RunResult) -> np.ndarray:
    return np.concatenate([np.ravel(leaf) for leaf in result.params.values()])


@pytest.mark.parametrize(
    ("inner", "settings"),
    [
        ("all_reduce", {}),
        ("all_reduce", {"bucket_size": 256}),
        ("all_reduce", {"on_peer_loss": "drop"}),
        ("parameter_server", {}),
        ("parameter_server", {"sync": "async"}),
    ],
    ids=["ring", "buckets", "elastic", "server", "asynchronous"],
)
def test_halving_gradients_is_halving_the_learning_rate(
    inner: str, settings: dict[str, Any], tiny: dict[str, Any], tmp_path: Path
) -> None:
    fast, slow = (tiny | {"optimizer": {"kind": "sgd", "learning_rate": rate}} for rate in (0.5, 0.25))
    halved = run(fast, tmp_path / "a", inner=inner, settings=settings, hooks=["halve"])
    plain = run(slow, tmp_path / "b", inner=inner, settings=settings, hooks=[])
    assert vector(halved) == pytest.approx(vector(plain), abs=1e-6)
    assert (halved.summary["time_s"], halved.summary["bytes"]) == (plain.summary["time_s"], plain.summary["bytes"])


def test_hooks_apply_from_the_innermost_on_and_only_to_their_ranks(tiny: dict[str, Any], tmp_path: Path) -> None:
    tiny |= {"optimizer": {"kind": "sgd", "learning_rate": 1.0}, "max_steps": 1}
    start = vector(run(tiny, tmp_path / "a", inner="all_reduce", hooks=["zero"]))
    assert start - vector(run(tiny, tmp_path / "b", inner="all_reduce", hooks=["one", "halve"])) == pytest.approx(0.5)
    zero, one = (
        vector(run(tiny, tmp_path / name, inner="all_reduce", hooks=[name], ranks=[1])) for name in ("zero", "one")
    )
    assert zero - one == pytest.approx(1 / tiny["world_size"], abs=1e-6)


def test_a_hook_reaches_the_changes_of_federated_clients(tiny: dict[str, Any], tmp_path: Path) -> None:
    start = run(tiny | {"max_steps": 0}, tmp_path / "a", inner="fedavg", hooks=[])
    assert vector(run(tiny, tmp_path / "b", inner="fedavg", hooks=["zero"])) == pytest.approx(vector(start), abs=1e-6)


def test_keys_differ_by_worker_step_piece_and_seed() -> None:
    context = UpdateContext(rank=0, step=1, is_model=False, seed=0, piece="")
    others = [
        context._replace(**{name: value}) for name, value in {"rank": 1, "step": 2, "seed": 1, "piece": ", 1"}.items()
    ]
    assert len({jax.random.key_data(each.key("noise")).tobytes() for each in (context, context, *others)}) == 5


def test_a_hook_that_changes_the_shapes_is_named(tiny: dict[str, Any], tmp_path: Path) -> None:
    with pytest.raises(CodecError, match=r"the postprocessor 'flatten' returns .*; expected the form of the update"):
        run(tiny, tmp_path / "a", inner="all_reduce", hooks=["flatten"])


@pytest.mark.parametrize(
    ("strategy", "codec", "message"),
    [
        (
            {"inner": "ad_psgd"},
            {"kind": "identity"},
            "needs a strategy that passes its updates to the scenario's codec",
        ),
        ({"inner": "all_reduce"}, {"kind": "power_sgd", "rank": 1}, "needs algorithm 'broadcast' with this codec"),
        ({"inner": "all_reduce", "ranks": [9]}, {"kind": "identity"}, "expected workers, 0 to .; got 9"),
    ],
    ids=["no codec", "joint codec", "no such rank"],
)
def test_a_hook_that_would_be_skipped_is_refused(
    strategy: dict[str, Any], codec: dict[str, Any], message: str, tiny: dict[str, Any], tmp_path: Path
) -> None:
    with pytest.raises(ScenarioError, match=message):
        run(tiny | {"codec": codec}, tmp_path / "a", hooks=["zero"], **strategy)


def test_a_derived_task_shares_only_the_kernels_that_stay_the_same(tiny: dict[str, Any]) -> None:
    task = build(from_dict(tiny)).task
    later, other = (
        task.derived(first_step=3),
        task.derived(model=build(from_dict(tiny | {"model": {"kind": "softmax_regression"}})).task.model),
    )
    assert (later.gradients, later.encode, later.blocks(2)) == (task.gradients, task.encode, task.blocks(2))
    assert other.gradients is not task.gradients
    assert other.blocks(2) is task.blocks(2)


@pytest.mark.real
def test_noise_is_the_same_in_both_modes(tiny: dict[str, Any], tmp_path: Path) -> None:
    tiny |= {"execution": "exact", "plugins": [__name__]}
    runs = [run(tiny, tmp_path / mode, mode, inner="all_reduce", hooks=["noise"]) for mode in ("sim", "real")]
    plain = run(tiny, tmp_path / "plain", inner="all_reduce", hooks=[])
    assert runs[0].summary["params_sha256"] == runs[1].summary["params_sha256"] != plain.summary["params_sha256"]
