"""Explain a failure that comes from a program's parameters not being the model's."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from psgdsim.base.arrays import trees
from psgdsim.base.errors import ProgramError, format_list
from psgdsim.base.lazy import jax, np
from psgdsim.base.types import Params
from psgdsim.data.base import Dataset
from psgdsim.models.base import Model


@contextmanager
def explain_param_mismatch(where: str, params: Params, model: Model, data: Dataset) -> Iterator[None]:
    """Raise `ProgramError` in place of a block's error, if `params` has other names or shapes than the model."""
    try:
        yield
    except Exception:
        like = jax.eval_shape(lambda: model.init(jax.random.key(0), data.input_shape, data.num_outputs))
        expected, got = _describe_arrays(like), _describe_arrays(params)
        if got == expected:
            raise
        raise ProgramError(
            f"{where}: expected parameters in the structure of task.init's, with the arrays "
            f"{format_list(expected, 3)}; got a {type(params).__name__} with {format_list(got, 3) or 'none'}"
        ) from None


def _describe_arrays(tree: Any) -> list[str]:
    return [f"{name} {list(np.shape(leaf))}".lstrip() for name, leaf in trees.named_leaves(tree)]
