"""`psgdsim.log`, the only name of psgdsim that a script may need. This module imports neither jax nor PyTorch."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

listeners: list[Callable[[Mapping[str, Any]], None]] = []
"""The watcher, in a process that psgdsim has started for a script; empty in all other processes."""


def log(**values: Any) -> None:
    """Report metrics from a script that psgdsim runs; under plain `torchrun`, do nothing.

    Each name becomes a column of `evals.csv`, in the row of the last step that has ended, and can be a `target`.
    If several ranks report a name, the row has the mean over the reporting ranks. The summary's `final` has
    the last value of each name.

    Args:
        values: numbers or tensors with one element. The tools know `train_loss`, `test_loss` and `test_accuracy`
            (0 to 1). Smaller values count as better if the name contains `loss`, `error`, `perplexity` or `ppl`.

    Example:
        >>> import psgdsim
        >>> psgdsim.log(test_accuracy=0.93, test_loss=0.21)
    """
    for listener in listeners:
        listener(values)
