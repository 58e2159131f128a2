"""Values of simulated ranks: no call is made twice, and all ranks at once have the numbers of each alone."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from builders.scenarios import small_scenario, star

from psgdsim.base.arrays.per_rank import Each, EngineNotApplicable, PerRank
from psgdsim.core.collectives.base import ADD
from psgdsim.core.node import Kernel
from psgdsim.core.task import Task
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.sim.values import to_numpy, vectorized, wrap
from psgdsim.sim.values.devices import DeviceMesh
from psgdsim.sim.values.eager import PURGE_THRESHOLD, EagerBackend
from psgdsim.sim.values.handles import original_of
from psgdsim.sim.values.row_programs import RowPlan
from psgdsim.sim.values.rows import StackedValue, select_row
from psgdsim.sim.values.vectorized import MAX_PENDING, VectorizedBackend

NUM = 11


def frozen(*items: float) -> Any:
    """Return an array that cannot be changed."""
    array = np.array(items, np.float32)
    array.flags.writeable = False
    return array


# --- one by one -------------------------------------------------------------------------------------------------------


@pytest.fixture
def counted() -> tuple[Kernel, list[Any]]:
    """Return a kernel, and a list of the calls that were made."""
    calls: list[Any] = []

    def double(x: Any, factor: float) -> Any:
        calls.append(factor)
        return {"twice": x * 2, "factor": factor}

    return Kernel("double", double), calls


def test_a_call_that_another_rank_has_made_is_not_made_again(counted: tuple[Kernel, list[Any]]) -> None:
    (kernel, calls), values, data = counted, EagerBackend(), frozen(1, 2)
    first, second = (values.call(kernel, (data, 3.0)) for _ in range(2))
    assert first["twice"].array is second["twice"].array
    assert first["factor"] == second["factor"] == 3.0
    assert calls == [3.0]


def test_each_call_has_its_own_handles_and_later_calls_are_still_shared(counted: tuple[Kernel, list[Any]]) -> None:
    (kernel, calls), values, data = counted, EagerBackend(), frozen(1, 2)
    first, second = (values.call(kernel, (data, 3.0))["twice"] for _ in range(2))
    later = [values.call(kernel, (each, 5.0))["twice"] for each in (first, second)]
    assert first is not second
    assert to_numpy(later[1]).tolist() == [4, 8]
    assert calls == [3.0, 5.0]


def test_numbers_are_told_apart_by_type_and_sign(counted: tuple[Kernel, list[Any]]) -> None:
    (kernel, calls), values, data = counted, EagerBackend(), frozen(1, 2)
    kept = [values.call(kernel, (data, factor)) for factor in (0.0, -0.0, 1, 1.0, True)]
    assert len(calls) == len(kept)


def test_calls_on_a_mutable_array_are_not_cached(counted: tuple[Kernel, list[Any]]) -> None:
    (kernel, _), values, data = counted, EagerBackend(), np.zeros(2, np.float32)
    found = []
    for i in range(3):
        data[:] = i
        found.append(float(to_numpy(values.call(kernel, (data, 1.0))["twice"])[0]))
    assert found == [0.0, 2.0, 4.0]


def test_calls_that_nobody_can_repeat_are_forgotten(counted: tuple[Kernel, list[Any]]) -> None:
    (kernel, _), values, data = counted, EagerBackend(), frozen(1)
    for factor in (0.0, 0.0, *range(2 * PURGE_THRESHOLD)):
        values.call(kernel, (data, factor))
    [known] = values._caches.values()
    assert len(known._calls) <= PURGE_THRESHOLD


@pytest.mark.parametrize("reads_template", [False, True])
def test_calls_that_differ_in_their_template_are_shared_unless_it_is_read(*, reads_template: bool) -> None:
    def decode(payload: Any, like: Any) -> Any:
        return payload + (like if reads_template else jnp.zeros_like(like))

    kernel, values = Kernel("decode", jax.jit(decode), "codec", has_template=True), EagerBackend()
    payloads, likes = wrap([frozen(i) for i in range(5)]), wrap([frozen(10), frozen(20), frozen(1, 2)])
    first = [weakref.ref(values.call(kernel, (payload, likes[0]))) for payload in payloads]
    second = [values.call(kernel, (payload, likes[1])) for payload in payloads]
    assert [ref() is original_of(each) for ref, each in zip(first, second, strict=True)] == [not reads_template] * 5
    assert [to_numpy(each)[0] for each in second] == [i + 20 * reads_template for i in range(5)]
    assert values.call(kernel, (payloads[0], likes[2])).shape == (2,)


def test_a_sum_on_the_host_overflows_silently_and_cannot_be_changed() -> None:
    total = to_numpy(EagerBackend().call(ADD, (frozen(3e38, np.inf), frozen(3e38, -np.inf))))
    assert (str(total.tolist()), total.flags.writeable) == ("[inf, nan]", False)


def test_blocks_that_several_ranks_compute_are_computed_once() -> None:
    calls: list[float] = []

    def gradients(models: list[Any], blocks: list[Any]) -> tuple[list[Any], list[Any]]:
        calls.extend(float(block[0]) for block in blocks)
        return [m * 1 for m in models], [m * b for m, b in zip(models, blocks, strict=True)]

    kernel, values = Kernel("gradients", gradients, "gradient", is_mapped=True), EagerBackend()
    blocks = [frozen(i) for i in range(4)]
    model = frozen(5)
    held = [values.call(kernel, ([model] * 2, [blocks[i], blocks[(i + 1) % 4]])) for i in range(4)]
    assert sorted(calls) == [0, 1, 2, 3]
    assert [float(to_numpy(gradient)[0]) for _, pair in held for gradient in pair] == [0, 5, 5, 10, 10, 15, 15, 0]


# --- row by row: each program is run for all ranks at once, and for each of them alone --------------------------------

START = Kernel("start", lambda number: {"w": jnp.full((3,), 0.1 * number), "b": jnp.full((), 0.5)})
GRADIENT = Kernel("gradient", lambda p, x: {"w": jnp.sin(p["w"] + x), "b": p["b"] * 0.5 + x.sum()}, "gradient")
APPLY = Kernel("apply", lambda p, g: {"w": p["w"] - 0.1 * g["w"], "b": p["b"] - 0.1 * g["b"]})
CODE = Kernel("code", lambda g, state: ({"w": g["w"] + state, "b": g["b"]}, state * 0.5 + g["w"]), "codec")
VIEW = Kernel("view", lambda p, g: ({"w": g["w"], "b": g["b"]}, p["b"]))
LIKE = Kernel("like", lambda like: jnp.zeros_like(like["w"]))


class Ranks:
    """Ranks that run a program: `call` and `add_up` take and return what all of them have.

    Args:
        is_vectorized: whether the vectorized engine runs them.
    """

    def __init__(self, *, is_vectorized: bool) -> None:
        self.is_vectorized = is_vectorized
        self.values: Any = VectorizedBackend(NUM) if is_vectorized else EagerBackend()

    def each(self, make: Callable[[int], Any]) -> Any:
        """Return numbers that each rank has of its own."""
        items = [make(rank) for rank in range(NUM)]
        return PerRank(items) if self.is_vectorized else items

    def call(self, kernel: Kernel, *arguments: Any) -> Any:
        if self.is_vectorized:
            return self.values.call(kernel, arguments)
        own = [each if isinstance(each, list) else [each] * NUM for each in arguments]
        results = [self.values.call(kernel, each) for each in zip(*own, strict=True)]
        return tuple(map(list, zip(*results, strict=True))) if isinstance(results[0], tuple) else results

    def add_up(self, task: Task, weights: list[float], tree: Any) -> Any:
        return self.values.call(task.weighted_sum, (weights, Each(tree, NUM) if self.is_vectorized else tree))

    def read(self, tree: Any) -> list[Any]:
        """Return the numbers of each rank."""
        if self.is_vectorized:
            tree = [jax.tree.map(lambda leaf, rank=rank: select_row(leaf, rank), tree) for rank in range(NUM)]
        return [np.asarray(leaf) for leaf in jax.tree.leaves(to_numpy(tree))]


@pytest.fixture(scope="module")
def task() -> Task:
    """Return a small task."""
    return build(
        from_dict(
            small_scenario(
                "sums",
                world_size=NUM,
                max_steps=5,
                data={"kind": "synthetic_classification", "num_samples": 200, "num_features": 6, "num_classes": 3},
                topology=star("1 Gbit/s", "1 us"),
            )
        )
    ).task


def local_steps(ranks: Ranks, task: Task) -> list[Any]:
    """Let ranks train models of their own, and take the mean now and then."""
    state, losses = ranks.values.call(START, (1.0,)), []
    memory = ranks.call(LIKE, state)
    for step in range(8):
        data = ranks.each(lambda rank, step=step: frozen(0.1 * step, rank, 1))
        gradient = ranks.call(GRADIENT, state, data)
        coded, memory = ranks.call(CODE, gradient, memory)
        if step % 3 == 0:
            losses.append(coded)
        state = ranks.call(APPLY, state, coded)
        if step % 4 == 3:
            state = ranks.add_up(task, [1 / NUM] * NUM, state)
    return [ranks.read(each) for each in (memory, *losses)] + [to_numpy(jax.tree.leaves(state))]


def global_steps(ranks: Ranks, task: Task) -> list[Any]:
    """Let ranks compute gradients at one model and add them up."""
    state, late = ranks.values.call(START, (2.0,)), []
    for step in range(6):
        gradient = ranks.call(GRADIENT, state, ranks.each(lambda rank, step=step: frozen(step, rank, 0.5)))
        seen, _ = ranks.call(VIEW, gradient, gradient)
        total = ranks.add_up(task, [rank / NUM for rank in range(NUM)], seen)
        if step in (1, 4):
            late.append(gradient)  # somebody holds it, and reads it when the run is over
        state = ranks.values.call(APPLY, (state, total))
    return [ranks.read(each) for each in late] + [to_numpy(jax.tree.leaves(state))]


@pytest.mark.parametrize("program", [local_steps, global_steps])
@pytest.mark.parametrize("most", [1, 1 << 30], ids=["in chunks", "at once"])
def test_vectorized_values_match_per_rank_values(
    program: Callable[[Ranks, Task], list[Any]], most: int, task: Task, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("psgdsim.sim.values.row_programs.CHUNK_NBYTES", most)
    monkeypatch.setattr("psgdsim.sim.values.row_programs.SMALLEST_CHUNK", 4)  # of 11 rows: two whole, and a rest
    one, alone = (program(Ranks(is_vectorized=is_vectorized), task) for is_vectorized in (True, False))
    for found, expected in zip(jax.tree.leaves(one), jax.tree.leaves(alone), strict=True):
        np.testing.assert_allclose(found, expected, rtol=1e-5, atol=1e-5)


@pytest.mark.parametrize(
    ("platform", "stats", "nbytes"),
    [("cpu", None, None), ("gpu", {"bytes_limit": 60 << 30}, 2 << 30), ("tpu", None, 256 << 20)],
)
def test_chunks_follow_the_device(platform: str, stats: Any, nbytes: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(jax, "local_devices", lambda: [SimpleNamespace(platform=platform, memory_stats=lambda: stats)])
    call: Any = SimpleNamespace(objective=None, nbytes=1 << 20)
    plan = RowPlan((call,), (), (), (), (), ()).for_rows(4096, DeviceMesh(4096).chunk_nbytes)
    assert plan.chunk == (nbytes or 8 << 20) >> 20


# --- sums of gradients ------------------------------------------------------------------------------------------------


@pytest.fixture
def plans(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[RowPlan]]:
    """Return a list that gets each plan that is compiled."""
    found: list[RowPlan] = []
    original = vectorized.compile_plan

    def watched(plan: RowPlan, devices: Any) -> Any:
        found.append(plan)
        return original(plan, devices)

    monkeypatch.setattr(vectorized, "compile_plan", watched)
    return found


def gradients_of(ranks: Ranks, task: Task, params: Any) -> tuple[Any, Any]:
    """Return the losses and gradients of all ranks at one model."""
    ids = ranks.each(lambda rank: task.blocks(NUM).ids(1, rank))
    if ranks.is_vectorized:
        [loss], [gradient] = ranks.values.call(task.gradients, ([params], [ids]))
        return loss, gradient
    found = [ranks.values.call(task.gradients, ([params], [each])) for each in ids]
    return [loss for [loss], _ in found], [gradient for _, [gradient] in found]


def close(got: Any, expected: Any) -> None:
    for a, b in zip(jax.tree.leaves(got), jax.tree.leaves(expected), strict=True):
        np.testing.assert_allclose(a, b, rtol=1e-5, atol=1e-6)


def test_a_sum_of_gradients_is_one_gradient(task: Task, plans: list[RowPlan]) -> None:
    weights, half = [1.0 + i / 10 for i in range(NUM)], 0.5
    results = []
    for ranks in (Ranks(is_vectorized=True), Ranks(is_vectorized=False)):
        params = ranks.values.call(task.init, (0, None)).params
        loss, gradient = gradients_of(ranks, task, params)
        scaled = ranks.call(Kernel("half", lambda g: jax.tree.map(lambda x: half * x, g), is_linear=True), gradient)
        total = ranks.add_up(task, weights, scaled)
        results.append((to_numpy(total), ranks.read(loss), ranks.read(gradient)))  # what is held can be had later
    close(*results)
    assert [plan.is_one_gradient for plan in plans] == [True, False]


def test_shared_term_added_to_each_gradient_is_summed_once_per_rank(task: Task, plans: list[RowPlan]) -> None:
    """A sum with a tree that all ranks share is linear in both: it is not the tree plus the gradient of the sum."""
    results = []
    for ranks in (Ranks(is_vectorized=True), Ranks(is_vectorized=False)):
        params = ranks.values.call(task.init, (0, None)).params
        _, gradient = gradients_of(ranks, task, params)
        decay = Kernel("decay", lambda p, g: jax.tree.map(lambda x, y: 0.1 * x + y, p, g), is_linear=True)
        results.append(to_numpy(ranks.add_up(task, [1.0] * NUM, ranks.call(decay, params, gradient))))
    close(*results)
    assert not any(plan.is_one_gradient for plan in plans)


def test_rounds_reuse_one_compiled_plan(task: Task, plans: list[RowPlan]) -> None:
    ranks = Ranks(is_vectorized=True)
    state = ranks.values.call(task.init, (0, None))
    for _ in range(5):
        loss, gradient = gradients_of(ranks, task, state.params)
        state = ranks.values.call(task.apply, (state, ranks.add_up(task, [1 / NUM] * NUM, gradient)))
        assert isinstance(loss, StackedValue)
    assert len(plans) == 1


def test_pending_calls_with_unread_results_are_bounded() -> None:
    values, held = VectorizedBackend(3), []
    for i in range(2 * MAX_PENDING):
        held.append(
            values.call(GRADIENT, ({"w": frozen(i), "b": frozen(i)[0]}, PerRank([frozen(0), frozen(1), frozen(2)])))
        )
    assert sum(each["w"].call is not None for each in held) <= MAX_PENDING


def test_plain_numbers_may_differ_from_round_to_round() -> None:
    add = Kernel("add", jax.jit(lambda total, flag, number, own: total + jnp.where(flag, 100, number) + own))
    values = VectorizedBackend(3)
    total: Any = np.zeros((), np.float32)
    for flag, number in ((False, 1), (True, 1), (False, 2), (True, 1), (True, 1)):
        total = values.call(add, (total, flag, number, PerRank([0, 1000, 2000])))
    assert total.numbers.tolist() == [303, 5303, 10303]


@pytest.mark.parametrize(
    ("function", "number"),
    [
        (lambda x, s: x * ((s * 100003) % 1000), 30_000),
        (lambda x, s: x * (s / 3 - s / 3.0000001), 1e6),
        (lambda x, s: x * s.bit_length(), 5),
    ],
)
def test_scalar_kernel_arguments_keep_python_arithmetic(function: Any, number: float) -> None:
    kernel, values = Kernel("plain", function), VectorizedBackend(2)
    for each in (number, 2 * number):
        found = values.call(kernel, (PerRank([frozen(1), frozen(2)]), each))
        np.testing.assert_allclose(found.numbers[:, 0], [function(1.0, each), function(2.0, each)], rtol=1e-6)


def test_kernel_needing_a_static_per_rank_argument_cannot_be_vectorized() -> None:
    kernel = Kernel("repeat", jnp.repeat)
    with pytest.raises(EngineNotApplicable, match="'repeat' needs numbers of its own"):
        VectorizedBackend(2).call(kernel, (frozen(1), PerRank([1, 2])))
