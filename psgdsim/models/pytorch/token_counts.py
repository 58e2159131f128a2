"""Token counts that weight a batch's mean loss when samples have different numbers of tokens."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from psgdsim.base.lazy import np
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.models.pytorch.devices import torch_scope
from psgdsim.models.pytorch.losses import IGNORE_INDEX
from psgdsim.models.pytorch.tensors import to_scalar_tensor, torch

if TYPE_CHECKING:
    from psgdsim.models.pytorch.user_loss import UserLossNetwork

CountFn = Callable[[Any], Any]
"""`(batch) -> number` of the terms in the batch's mean loss."""

NUM_COUNTED: Final = 1024
"""The most samples that the mean count is taken from; any constant gives all tokens the same weight."""

_PROBE_BATCH_SIZE: Final = 8

UNCOUNTED_WARNING: Final = (
    "the batches have targets of -100. If the loss is a mean over the others, the number of workers and micro-batches "
    "changes what is learnt, as in DDP; from_torch(count=lambda batch: ({} != -100).sum()) gives each the same weight"
)


class LossTermCounter(NamedTuple):
    """A function that counts the terms of a batch's loss, and the mean count per training sample."""

    count: CountFn
    mean: float

    def count_batch(self, batch: Any) -> float:
        """Return the count of a batch."""
        return float(to_scalar_tensor("count", "count", self.count(batch)))


def make_term_counter(network: UserLossNetwork, count: CountFn | None, *, has_own_loss: bool) -> LossTermCounter | None:
    """Return a counter for the terms of a network's loss; None if the terms are samples, or unknown.

    Raises:
        ValueError: the user's `count` finds no terms.
    """
    if network.problem.has_masks and count is None:
        return LossTermCounter(_count_targets, network.problem.answer_length) if _is_mean_of_targets(network) else None
    with torch_scope(0, network.device):
        count = count or _guess_count_fn(network, has_own_loss=has_own_loss)
        if count is None:
            return None
        if network.problem.first_trial_id and (network.problem.has_batches or network.problem.has_masks):
            return LossTermCounter(count, network.problem.answer_length)  # the sites have counted
        parts, counting = _probe_batches(network), LossTermCounter(count, 1.0)
        total = sum(counting.count_batch(network.batch(*network.read_rows(ids))) for ids in parts)
    if not 0 < total < math.inf:
        raise ValueError(f"count: expected a number above 0 for some training samples; got {total:g} in all")
    return LossTermCounter(count, total / sum(map(len, parts)))


def _count_targets(batch: Any) -> Any:
    return (batch[1] != IGNORE_INDEX).sum()


def _guess_count_fn(network: UserLossNetwork, *, has_own_loss: bool) -> CountFn | None:
    """Guess the count function of psgdsim's loss; a user's loss is never reweighted, only warned about."""
    if not network.problem.has_batches or (has_own_loss and not network.problem.is_divided):
        return None
    if has_own_loss:
        network.warnings += [
            Diagnostic("loss-convention", UNCOUNTED_WARNING.format(path))
            for path in _paths_with_ignored(network.batch(*network.samples))
        ][:1]
        return None
    batch = network.batch(*network.read_rows(_probe_batches(network)[0]))
    is_pair = isinstance(batch, tuple | list) and len(batch) == 2 and isinstance(batch[1], torch.Tensor)
    return _count_targets if is_pair and any(_paths_with_ignored(batch[1])) else None


def _paths_with_ignored(part: Any, path: str = "batch") -> Iterator[str]:
    """Yield the paths, such as `batch[1]`, of the tensors that contain the ignored target -100."""
    if isinstance(part, torch.Tensor):
        if part.dtype == torch.int64 and part.layout == torch.strided and not part.is_meta and IGNORE_INDEX in part:
            yield path
    elif isinstance(part, Mapping | list | tuple):
        for key, child in part.items() if isinstance(part, Mapping) else enumerate(part):
            yield from _paths_with_ignored(child, f"{path}[{key!r}]")


def _probe_batches(network: UserLossNetwork) -> list[np.ndarray]:
    """Return batches of samples that do not depend on the number of workers; for a stream, the first batches."""
    inputs, first = network.problem.train_rows[0], network.problem.first_trial_id
    num = min(len(inputs), NUM_COUNTED)
    if first:
        return [np.arange(first, first + max(_PROBE_BATCH_SIZE, network.rows))]
    if (width := getattr(inputs, "width", None)) is not None:
        return [np.arange(start, start + width) for start in range(0, num, width)]
    return np.array_split(np.arange(num) * len(inputs) // num, math.ceil(num / _PROBE_BATCH_SIZE))


def _is_mean_of_targets(network: UserLossNetwork) -> bool:
    """Return whether a short and a long answer's joint loss is the token-weighted mean of the two losses."""
    ids = np.concatenate(_probe_batches(network))
    counts = (network.problem.train_rows[1][ids] >= 0).sum(1)
    extremes = [counts.argmin(), counts.argmax()]
    with contextlib.suppress(Exception), torch_scope(0, network.device):  # the loss may take only full batches
        *separate, both = (network.evaluated_loss(ids[subset]) for subset in (extremes[:1], extremes[1:], extremes))
        if abs(both - np.average(separate, weights=counts[extremes])) < 0.1 * abs(both - np.mean(separate)):
            network.notes.append("guessed that the loss is a mean over tokens, so that workers are weighted by those")
            return True
    return False
