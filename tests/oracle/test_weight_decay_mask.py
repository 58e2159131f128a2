"""AdamW's mask for weight decay: with a gradient of 0, only decayed arrays move."""

from __future__ import annotations

import jax
import numpy as np
import pytest

from psgdsim.base.errors import ScenarioError
from psgdsim.core.optimizers import adamw

PARAMS = {"embed": np.ones((2, 2), "f"), "layers": [{"bias": np.ones(2, "f"), "weight": np.ones((2, 2), "f")}]}


def steps(no_decay):
    transform = adamw(weight_decay=0.5, no_decay=no_decay).transform()
    update = jax.jit(lambda: transform.update(jax.tree.map(np.zeros_like, PARAMS), transform.init(PARAMS), PARAMS)[0])
    return [float(leaf.ravel()[0]) for leaf in jax.tree.leaves(update())]


@pytest.mark.parametrize(
    ("no_decay", "expected"),
    [((), [-0.5, -0.5, -0.5]), ("vectors", [-0.5, 0, -0.5]), (("embed", "*.bias"), [0, 0, -0.5])],
)
def test_masked_arrays_do_not_decay(no_decay, expected):
    assert steps(no_decay) == expected


def test_a_pattern_must_match():
    with pytest.raises(ScenarioError, match=r"adamw: no_decay: nothing matches 'embd'.*embed"):
        steps(("embd",))
