"""Explain a failure that comes from a program's parameters not being the model's."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from psgdsim.base import trees
from psgdsim.base.errors import ProgramError, listed
from psgdsim.base.lazy import jax, np
from psgdsim.base.types import Params
from psgdsim.data.base import Dataset
from psgdsim.models.base import Model


@contextmanager
def blaming_params(where: str, params: Params, model: Model, data: Dataset) -> Iterator[None]:
    """Raise `ProgramError` in place of a block's error, if its parameters have other names or shapes than the model."""
    try:
        yield
    except Exception:
        like = jax.eval_shape(lambda: model.init(jax.random.key(0), data.input_shape, data.num_outputs))
        expected, got = _arrays(like), _arrays(params)
        if got == expected:
            raise
        raise ProgramError(
            f"{where}: expected parameters in the structure of task.init's, with the arrays {listed(expected, 3)}; "
            f"got a {type(params).__name__} with {listed(got, 3) or 'none'}"
        ) from None


def _arrays(tree: Any) -> list[str]:
    return [f"{name} {list(np.shape(leaf))}".lstrip() for name, leaf in trees.named_leaves(tree)]
