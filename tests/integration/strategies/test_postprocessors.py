"""The public hook on updates."""

from __future__ import annotations

import itertools
from pathlib import Path
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
import pytest

import psgdsim
from psgdsim.base.errors import PsgdsimError
from psgdsim.errors import CodecError, ScenarioError
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.strategies import Postprocessor, Strategy, UpdateContext, all_reduce, elastic, postprocessed
from psgdsim.strategies.base import strategies

HOOKS = {
    "halve": lambda update, _: jax.tree.map(lambda leaf: leaf / 2, update),
    "zero": lambda update, _: jax.tree.map(jnp.zeros_like, update),
    "one": lambda update, _: jax.tree.map(jnp.ones_like, update),
    "noise": lambda update, on: jax.tree.map(lambda x: x + jax.random.normal(on.key("noise"), x.shape), update),
    "flatten": lambda update, _: jax.tree.map(jnp.ravel, update),
    "no context": lambda update: update,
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
        strategy = postprocessed(strategy, Postprocessor(name, HOOKS[name], is_elementwise=name == "halve"), ranks)
    return strategy


@psgdsim.register_strategy("test_never_encodes")
def never_encodes() -> Strategy:
    """Keep the initial model."""

    async def worker(node: Any, task: Any) -> None:
        state = await node.compute(task.init, 0, None)
        for step in task.steps():
            await node.checkpoint(step, [state.params])

    return Strategy(worker)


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
        ("parameter_server", {"servers": 2}),
        ("parameter_server", {"sync": "async"}),
    ],
    ids=["ring", "buckets", "elastic", "server", "shards", "asynchronous"],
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


def test_keys_differ_by_worker_step_piece_and_purpose(tiny: dict[str, Any]) -> None:
    keys = []

    def spy(update: Any, context: UpdateContext) -> Any:
        keys.extend(jax.random.key_data(context.key(purpose)).tobytes() for purpose in ("a", "a", "b"))
        return update

    task = build(from_dict(tiny)).task.derived(postprocessors=(Postprocessor("spy", spy),))
    for piece, rank, step in itertools.product(("codec", "codec, bucket 1"), (0, 1), (1, 2)):
        task.coding(task.codec, piece).encode.function(jnp.zeros(2), (), rank, step)
    assert len(set(keys)) == 2 * 8


@pytest.mark.parametrize(
    ("hook", "message"), [("flatten", "returns .*; expected the update's"), ("no context", "must be")]
)
def test_a_faulty_hook_is_named(hook: str, message: str, tiny: dict[str, Any], tmp_path: Path) -> None:
    with pytest.raises(CodecError, match=f"the postprocessor '{hook}' {message}"):
        run(tiny, tmp_path / "a", inner="all_reduce", hooks=[hook])


def test_wrong_arguments_are_refused_at_once() -> None:
    plain, hook = all_reduce(), Postprocessor("zero", HOOKS["zero"])
    for arguments in (plain, hook.apply), (all_reduce, hook), (plain, hook, 1):
        with pytest.raises(ValueError, match="expected a Strategy, a Postprocessor, and a list of ranks"):
            postprocessed(*arguments)
    with pytest.raises(ValueError, match="expected a name and a function"):
        Postprocessor(hook.apply, "zero")
    with pytest.raises(ValueError, match="not the other way round"):
        elastic(postprocessed(plain, hook))


def test_a_program_that_never_encodes_fails(tiny: dict[str, Any], tmp_path: Path) -> None:
    with pytest.raises(PsgdsimError, match="the postprocessor had no effect"):
        run(tiny, tmp_path / "a", inner="test_never_encodes", hooks=["zero"])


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
        ({"inner": "all_reduce", "settings": {"bucket_size": 256}}, {"kind": "identity"}, "needs whole updates"),
        ({"inner": "parameter_server", "settings": {"servers": 2}}, {"kind": "identity"}, "needs whole updates"),
        ({"inner": "streaming_diloco"}, {"kind": "identity"}, "needs whole updates"),
        ({"inner": "fedavg", "settings": {"control_variates": True}}, {"kind": "identity"}, "only their updates"),
        ({"inner": "slow_mo", "settings": {"buffers": "average"}}, {"kind": "identity"}, "only their updates"),
    ],
    ids=["no codec", "joint codec", "no such rank", "buckets", "shards", "fragments", "scaffold", "buffers"],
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
