"""Token counts that weight a batch's mean loss when samples have different numbers of tokens."""

from __future__ import annotations

import contextlib
import copy
import functools
import math
import operator
from collections.abc import Callable, Iterator, Mapping, MutableMapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from psgdsim.base.arrays.tensors import to_numpy
from psgdsim.base.lazy import np
from psgdsim.models.pytorch.devices import torch_scope
from psgdsim.models.pytorch.losses import IGNORE_INDEX
from psgdsim.models.pytorch.tensors import Tensor, to_scalar_tensor, torch

if TYPE_CHECKING:
    from psgdsim.models.pytorch.user_loss import UserLossNetwork

CountFn = Callable[[Any], Any]
"""`(batch) -> number` of the terms in the batch's mean loss."""

NUM_COUNTED: Final = 1024
"""The most samples that the mean count is taken from; any constant gives all tokens the same weight."""

_PROBE_BATCH_SIZE: Final = 8

_NUM_TESTED_BATCHES: Final = 8

_MAX_MISFIT: Final = 0.1
"""A loss is a mean over targets if it is this much nearer to that than to a mean over samples."""

_GUESS_NOTE: Final = "guessed that the loss is a mean over tokens, so that workers are weighted by those"

UNKNOWN_TERMS: Final = (
    "the batches have targets of -100, but no trial shows what the loss is a mean over, by which workers must be "
    "weighted. If it is these targets, give from_torch count=lambda batch: ({0} != -100).sum(); if it is the samples, "
    "count=lambda batch: len({0})"
)

_Path = tuple[Any, ...]
"""The keys that lead from a batch to one of its tensors."""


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
    """Return the count of the targets other than -100, if the loss is a mean over those."""
    if not network.problem.has_batches or (has_own_loss and not network.problem.is_divided):
        return None
    if has_own_loss:
        return _find_count_of_user_loss(network)
    batch = network.batch(*network.read_rows(_probe_batches(network)[0]))
    is_pair = isinstance(batch, tuple | list) and len(batch) == 2 and isinstance(batch[1], torch.Tensor)
    return _count_targets if is_pair and any(_paths_with_ignored(batch[1], (1,))) else None


@dataclass(frozen=True)
class _TargetCount:
    """Counts the targets other than -100 in one tensor of a batch; a causal model's shift drops the first column."""

    path: _Path
    is_shifted: bool

    def per_sample(self, batch: Any) -> Tensor:
        targets = _part_at(batch, self.path)
        return (targets != IGNORE_INDEX).reshape(len(targets), -1)[:, int(self.is_shifted) :].sum(1)

    def __call__(self, batch: Any) -> Tensor:
        return self.per_sample(batch).sum()


def _find_count_of_user_loss(network: UserLossNetwork) -> CountFn | None:
    """Try which targets the user's loss is a mean over; record a refusal if that matters and cannot be found."""
    problem = network.problem
    parts = _probe_batches(network)
    parts = parts[:: math.ceil(len(parts) / _NUM_TESTED_BATCHES)]
    if network.needs_full_batches:
        parts = [np.resize(ids, network.rows) for ids in parts]
    readers = [functools.partial(network.batch, *network.read_rows(ids)) for ids in parts]
    paths = list(dict.fromkeys(path for read in readers for path in _paths_with_ignored(read(), ())))
    if not paths:
        return None
    counts = [_TargetCount(path, is_shifted) for path in paths for is_shifted in (False, True)]
    if problem.first_trial_id:  # sites count the targets of pairs, and a made-up batch shows nothing else
        counts = [count for count in counts if count.path == (1,)]
    elif all(len({int(num) for read in readers for num in count.per_sample(read())}) == 1 for count in counts):
        return None
    for read in readers:
        if misfits := {count: misfit for count in counts if (misfit := _misfit(network, read, count)) is not None}:
            best = min(misfits, key=misfits.__getitem__)
            if misfits[best] > _MAX_MISFIT:
                return None
            network.notes.append(_GUESS_NOTE)
            return best
    network.refusals.append(UNKNOWN_TERMS.format("batch" + "".join(f"[{key!r}]" for key in paths[0])))
    return None


def _misfit(network: UserLossNetwork, read: Callable[[], Any], count: _TargetCount) -> float | None:
    """Return how far a batch's loss is from the mean of two parts' losses, weighted by their targets.

    One part keeps the targets of one sample, and the other part those of the rest. The unit is the distance to the mean
    that is weighted by samples. None if the two means are too close to tell, or the loss fails.
    """
    nums = to_numpy(count.per_sample(read()))
    is_alone = np.arange(len(nums)) == np.where(nums > 0, abs(nums - nums.mean()), -1).argmax()
    weights = [nums[is_alone].sum(), nums[~is_alone].sum()]

    def loss_without(rows: np.ndarray) -> Tensor:
        batch = copy.deepcopy(read())
        holder, key = _part_at(batch, count.path[:-1]), count.path[-1]
        if isinstance(holder, MutableMapping | list):  # the inputs may be the same tensor
            holder[key] = holder[key].clone()
        holder[key][torch.from_numpy(rows)] = IGNORE_INDEX
        with torch_scope(0, network.device):
            return network.evaluated_batch_loss(batch)

    if not all(weights):
        return None
    try:
        whole, *parts = map(loss_without, (np.zeros_like(is_alone), ~is_alone, is_alone))
    except Exception:  # user code can raise anything
        return None
    losses = [float(part) for part in parts]
    by_targets, by_samples = (np.average(losses, weights=each) for each in (weights, [1, len(nums) - 1]))
    if not np.isfinite(by_targets):  # each sample has a mean of its own
        return math.inf if whole.isfinite() else None
    error, gap = abs(float(whole) - by_targets), abs(by_samples - by_targets)
    rounding = 20 * torch.finfo(whole.dtype).eps * abs(float(whole))
    return None if max(error, gap) <= rounding else float(error / max(gap, rounding))


def _part_at(batch: Any, path: _Path) -> Any:
    return functools.reduce(operator.getitem, path, batch)


def _paths_with_ignored(part: Any, path: _Path) -> Iterator[_Path]:
    """Yield the paths of the tensors in a container that have the ignored target -100."""
    if isinstance(part, torch.Tensor):
        is_labels = part.dtype == torch.int64 and part.layout == torch.strided and not part.is_meta and part.ndim
        if path and is_labels and IGNORE_INDEX in part:
            yield path
    elif isinstance(part, Mapping | list | tuple):
        for key, child in part.items() if isinstance(part, Mapping) else enumerate(part):
            yield from _paths_with_ignored(child, (*path, key))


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
        if abs(both - np.average(separate, weights=counts[extremes])) < _MAX_MISFIT * abs(both - np.mean(separate)):
            network.notes.append(_GUESS_NOTE)
            return True
    return False
