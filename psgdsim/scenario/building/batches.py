"""The batches that a scenario's workers will compute, checked before the first step."""

from __future__ import annotations

from collections.abc import Sequence

from psgdsim.base.errors import format_error, format_list
from psgdsim.base.lazy import jax, np
from psgdsim.core.accumulation import micro_batch_sizes
from psgdsim.core.task import Task
from psgdsim.strategies.base import Strategy


def check_batches(strategy: Strategy, task: Task, world_size: int) -> None:
    """Raise `ValueError` if no worker has a batch, or a PyTorch model would fail on a batch of one sample."""
    sizes = strategy.steps.batches(task, world_size)
    if not any(sizes):
        most = max(len(task.blocks(world_size).shard(rank)) for rank in range(world_size))
        raise ValueError(
            f"batch_size: with drop_last, expected at most the samples of the largest client, {most}; got "
            f"{task.global_rows // world_size}"
        )
    is_cut = strategy.steps.batch_sizes is not None or task.accumulation > 1  # else the first step shows the error
    if is_cut and task.model.is_opaque and task.schedule.last_step:
        _check_single_samples(task, sizes)


def _check_single_samples(task: Task, sizes: Sequence[Sequence[int]]) -> None:
    ranks = [rank for rank, batches in enumerate(sizes) if any(_has_single_sample(task, rows) for rows in batches)]
    # A model that fails on two samples as well has another fault, which its first step reports.
    if ranks and (error := _gradient_error(task, 1)) is not None and _gradient_error(task, 2) is None:
        is_left_over = not any(_has_single_sample(task, max(sizes[rank])) for rank in ranks)
        batch = "batch" if task.accumulation == 1 else "micro-batch"
        advice = "set strategy.drop_last: true" if is_left_over else f"expected at least 2 samples per {batch}"
        last = "last " if is_left_over else ""
        raise ValueError(
            f"{len(ranks)} of {len(sizes)} workers get a {last}{batch} of one sample (ranks "
            f"{format_list(ranks, 5)}), which the model cannot take: {advice} ({error})"
        )


def _has_single_sample(task: Task, rows: int) -> bool:
    return 1 in micro_batch_sizes(rows, task.accumulation)


def _gradient_error(task: Task, rows: int) -> str | None:
    """Return the error of one gradient on this many samples, or None."""
    whole = task.derived(accumulation=1)
    ids = task.dataset.trial_ids(np.arange(rows, dtype=np.int32) % len(task.dataset.train_inputs))
    try:
        gradients = whole.gradients.function([whole.init.function(0, None).params], [ids], *whole.draws(1))
        jax.block_until_ready(gradients)  # type: ignore[no-untyped-call]
    except Exception as error:  # a user's model may raise anything
        return format_error(error)
    return None
