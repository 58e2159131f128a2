"""Token counts that weight a batch's mean loss when samples have different numbers of tokens."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from psgdsim.base.diagnostics import Diagnostic
from psgdsim.base.lazy import np
from psgdsim.models.pytorch.devices import computing
from psgdsim.models.pytorch.losses import IGNORED
from psgdsim.models.pytorch.tensors import number_of, torch

if TYPE_CHECKING:
    from psgdsim.models.pytorch.own_loss import WithOwnLoss

Count = Callable[[Any], Any]
"""`(batch) -> number` of the terms in its mean loss."""

NUM_COUNTED: Final = 1024
"""The most samples that the mean count is taken from; any constant gives all tokens the same weight."""

_ROWS: Final = 8

UNCOUNTED: Final = (
    "the batches have targets of -100. If the loss is a mean over the others, the number of workers and micro-batches "
    "changes what is learnt, as in DDP; from_torch(count=lambda batch: ({} != -100).sum()) gives each the same weight"
)


class Counting(NamedTuple):
    """A function that counts the terms of a batch's loss, and the mean count per training sample."""

    count: Count
    mean: float

    def of(self, batch: Any) -> float:
        """Return the count of a batch."""
        return float(number_of("count", "count", self.count(batch)))


def counting_of(network: WithOwnLoss, count: Count | None, *, has_own_loss: bool) -> Counting | None:
    """Return how to count the terms of a network's loss; None if they are its samples, or unknown.

    Raises:
        ValueError: the user's `count` finds no terms.
    """
    if network.problem.has_masks and count is None:
        return Counting(_targets, network.problem.answer_length) if _is_mean_of_targets(network) else None
    with computing(0, network.device):
        count = count or _guessed(network, has_own_loss=has_own_loss)
        if count is None:
            return None
        parts, counting = _some_ids(network), Counting(count, 1.0)
        total = sum(counting.of(network.batch(*network.rows_of(ids))) for ids in parts)
    if not 0 < total < math.inf:
        raise ValueError(f"count: expected a number above 0 for some training samples; got {total:g} in all")
    return Counting(count, total / sum(map(len, parts)))


def _targets(batch: Any) -> Any:
    return (batch[1] != IGNORED).sum()


def _guessed(network: WithOwnLoss, *, has_own_loss: bool) -> Count | None:
    """Guess the count function of psgdsim's loss; a user's loss is never reweighted, only warned about."""
    if not network.problem.has_batches or (has_own_loss and not network.problem.is_divided):
        return None
    if has_own_loss:
        network.warnings += [
            Diagnostic("loss-convention", UNCOUNTED.format(place))
            for place in _ignoring(network.batch(*network.samples))
        ][:1]
        return None
    batch = network.batch(*network.rows_of(_some_ids(network)[0]))
    is_pair = isinstance(batch, tuple | list) and len(batch) == 2 and isinstance(batch[1], torch.Tensor)
    return _targets if is_pair and any(_ignoring(batch[1])) else None


def _ignoring(part: Any, place: str = "batch") -> Iterator[str]:
    """Yield the paths, such as `batch[1]`, of the tensors that contain the ignored target -100."""
    if isinstance(part, torch.Tensor):
        if part.dtype == torch.int64 and part.layout == torch.strided and not part.is_meta and IGNORED in part:
            yield place
    elif isinstance(part, Mapping | list | tuple):
        for key, each in part.items() if isinstance(part, Mapping) else enumerate(part):
            yield from _ignoring(each, f"{place}[{key!r}]")


def _some_ids(network: WithOwnLoss) -> list[np.ndarray]:
    """Return batches of samples that do not depend on the number of workers; for a stream, its first batches."""
    inputs = network.problem.train_rows[0]
    num = min(len(inputs), NUM_COUNTED)
    if (width := getattr(inputs, "width", None)) is not None:
        return [np.arange(first, first + width) for first in range(0, num, width)]
    return np.array_split(np.arange(num) * len(inputs) // num, math.ceil(num / _ROWS))


def _is_mean_of_targets(network: WithOwnLoss) -> bool:
    """Return whether the loss of a short and a long answer together is the mean of theirs, weighted by their tokens."""
    ids = np.concatenate(_some_ids(network))
    counts = (network.problem.train_rows[1][ids] >= 0).sum(1)
    places = [counts.argmin(), counts.argmax()]
    with contextlib.suppress(Exception), computing(0, network.device):  # the loss may take only full batches
        *apart, both = (network.evaluated_loss(ids[some]) for some in (places[:1], places[1:], places))
        if abs(both - np.average(apart, weights=counts[places])) < 0.1 * abs(both - np.mean(apart)):
            network.notes.append("guessed that the loss is a mean over tokens, so that workers are weighted by those")
            return True
    return False
