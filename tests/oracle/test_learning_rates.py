"""Learning-rate schedules against those of optax, which count the updates before a step: step s is count s - 1."""

from __future__ import annotations

import numpy as np
import optax
import pytest

from psgdsim.core import optimizers as opt

STEPS = 40
"""Twice as many as any schedule here takes to come to its end."""


def warm_up(steps, then):
    """Return optax' schedule of a linear warm-up in so many steps, of which the first one counts, and another."""
    rising = optax.linear_schedule(1 / steps, 1.0, steps - 1)
    return optax.join_schedules([rising, then], [steps])


@pytest.mark.parametrize(
    ("schedule", "theirs"),
    [
        (opt.constant(), optax.constant_schedule(1.0)),
        (opt.step_decay(every_steps=3, factor=0.5), optax.exponential_decay(1.0, 3, 0.5, staircase=True)),
        (opt.cosine(total_steps=20), optax.cosine_decay_schedule(1.0, 20)),
        (opt.cosine(total_steps=20, final_factor=0.1), optax.cosine_decay_schedule(1.0, 20, alpha=0.1)),
        (opt.cosine(total_steps=1), optax.cosine_decay_schedule(1.0, 1)),
        (opt.cosine(total_steps=20, warmup_steps=5), warm_up(5, optax.cosine_decay_schedule(1.0, 15))),
        (opt.warmup(steps=7), warm_up(7, optax.constant_schedule(1.0))),
        (opt.inverse_time(half_life=4), lambda count: 1 / (1 + count / 4)),  # keras' InverseTimeDecay
    ],
)
def test_every_step_has_the_rate_that_optax_gives_it(schedule, theirs):
    ours = [float(schedule.factor(step)) for step in range(1, STEPS + 1)]
    np.testing.assert_allclose(ours, [float(theirs(count)) for count in range(STEPS)], atol=1e-6)


@pytest.mark.parametrize("warmup_steps", [0, 1, 5])
def test_after_the_warm_up_cosine_is_the_one_with_warm_up_of_optax(warmup_steps):
    ours = opt.cosine(total_steps=20, warmup_steps=warmup_steps)
    theirs = optax.warmup_cosine_decay_schedule(0.0, 1.0, warmup_steps, 20)
    for step in range(warmup_steps + 1, STEPS):
        assert float(ours.factor(step)) == pytest.approx(float(theirs(step - 1)), abs=1e-6)


@pytest.mark.parametrize(
    "schedule",
    [opt.constant(), opt.step_decay(5), opt.cosine(20), opt.cosine(20, 5), opt.warmup(20), opt.inverse_time(5)],
)
def test_schedules_are_positive_at_every_step(schedule):
    assert all(float(schedule.factor(step)) > 0 for step in range(1, 21))
