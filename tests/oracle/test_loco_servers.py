"""DiLoCo's asynchronous descendants against plain processes of SimPy in numpy, on workers of four speeds."""

from __future__ import annotations

import itertools
import math

import numpy as np
import pytest
import simpy
from builders.loco_runs import ROWS, STEPS, WORKERS, agreement, local_steps, run, start, vector
from builders.scenarios import star

SPEEDS, LATENCY = [1.0, 0.613, 0.791, 0.283], 0.37
SECONDS = ROWS / ROWS.mean() / SPEEDS
UNLIKE = {
    "hosts": {"kinds": [{"count": 1, "speed": speed} for speed in [*SPEEDS, 1.0]]},
    "topology": star(None, f"{LATENCY} s"),
}


class Server:
    """Delayed Nesterov momentum, and dynamic local updates."""

    rounded = math.floor

    def __init__(self, rate, beta, n, c=0.0):
        self.settings, self.theta, self.momentum, self.buffer, self.known = (rate, beta, n, c), start(), 0, [], set()

    def step(self, g):
        rate, beta, n, c = self.settings
        self.buffer.append(g)
        if len(self.buffer) == n:
            self.momentum, self.buffer, c = beta * self.momentum + np.mean(self.buffer, axis=0), [], 1 - c * n + c
        self.theta = self.theta - rate * (c * beta * self.momentum + g / n)

    def serve(self, env, worker, period, begin, latency, after):
        done, steps = 0, period
        yield env.timeout(begin)
        while True:
            g = self.theta - local_steps(self.theta, worker, done, steps)
            yield env.timeout(2 * latency + steps * SECONDS[worker])
            self.step(g)
            after(steps)
            self.known.add(SECONDS[worker])
            done, steps = done + steps, max(1, self.rounded(period * (min(self.known) / SECONDS[worker])))


def hold(row, kind, settings, time, theta, source, **changes):
    outcome = run(kind, settings, **UNLIKE, **changes)
    assert outcome.reports[WORKERS].rows[-1]["time"] == pytest.approx(time)
    row(agreement(f"{kind} against a plain loop", vector(outcome.models), theta, source))


def test_async_diloco_matches_a_reference_loop(row):
    env, server, made = simpy.Environment(), Server(0.7, 0.9, 3, 0.1), []
    for worker in range(WORKERS):
        env.process(server.serve(env, worker, 3, LATENCY, LATENCY, made.append))
    while sum(made) < WORKERS * STEPS:
        env.step()
    assert set(made) == {1, 2, 3}
    settings = {"period": 3, "momentum_delay": 3, "momentum_share": 0.1}
    hold(row, "async_diloco", settings, env.now, server.theta, "arXiv 2401.09135")


def test_halos_matches_a_reference_loop(row):
    env, central, made = simpy.Environment(), Server(0.3, 0.5, 2), []

    class Region(Server):
        rounded = math.ceil
        merged, changes, steps = start(), 0, 0

        def after(self, steps):
            self.changes, self.steps = self.changes + 1, self.steps + steps
            if self.changes == 2:
                env.process(self.exchange(self.merged - self.theta, self.steps))
                self.steps = 0

        def exchange(self, g, steps):
            yield env.timeout(LATENCY)
            central.step(g)
            made.append(steps)
            theta = yield env.timeout(LATENCY, central.theta)
            self.merged = self.theta = 0.75 * self.theta + 0.25 * theta
            self.changes = 0

    for first in (0, 2):
        region = Region(0.6, 0.9, 3)
        env.process(region.serve(env, first, 2, 2 * LATENCY, 0, region.after))
        env.process(region.serve(env, first + 1, 2, 2 * LATENCY, LATENCY, region.after))
    env.run(20)  # by time, for a region that has made the last of max_steps reports early
    before = sum(made) // WORKERS
    while sum(made) // WORKERS == before:
        env.step()
    settings = {"period": 2, "region_size": 2, "accumulation": 2, "local_momentum_delay": 3}
    hold(row, "halos", settings, env.now, central.theta, "arXiv 2506.04531", max_steps=None, max_time="20 s")


def radial(changes, weights):
    lengths = np.linalg.norm(changes, axis=1)
    direction = weights @ (changes / lengths[:, None])
    return np.average(lengths, weights=weights) * direction / np.linalg.norm(direction)


def test_decoupled_diloco_matches_a_reference_loop(row):
    """Nobody waits, so that step s of a worker ends at a known time, and the server hears of it a latency later."""
    ends = 2 * LATENCY + SECONDS[:, None] * np.arange(1, 100)
    parts, theta, momentum, sent = [slice(8, None), slice(8)], start(), np.zeros(104), []

    def change(worker, steps, part):
        own, age = start(), 0
        for done in range(steps):
            own, age = local_steps(own, worker, done, 1), age + 1
            for time, which, values in sent:
                if np.searchsorted(ends[worker], time + LATENCY) == done:
                    own[which], age = values, 0 if which == part else age
        return (theta - own)[part], (age * ROWS[worker]) ** 2 / age

    call, now, sizes = 0.0, 0.0, set()
    for part in itertools.cycle(parts):
        call = max(now, sorted(times[times > call][2] for times in ends + LATENCY)[1])
        steps = (ends < call + LATENCY).sum(axis=1) + 1
        arrivals = ends[range(WORKERS), steps - 1] + LATENCY
        now = min(sorted(arrivals)[1] + 0.2, arrivals.max())
        answers = [change(worker, steps[worker], part) for worker in np.flatnonzero(arrivals <= now)]
        delta = radial(*map(np.array, zip(*answers, strict=True)))
        momentum[part] = 0.9 * momentum[part] + delta
        theta[part] -= 0.4 * (delta + 0.9 * momentum[part])
        sent.append((now, part, theta[part].copy()))
        sizes.add(len(answers))
        if (ends + LATENCY <= now).sum() >= WORKERS * STEPS:
            break
    assert len(sizes) > 1
    settings = {"period": 6, "fragments": 2, "quorum": 2, "grace": "0.2 s"}
    hold(row, "decoupled_diloco", settings, now, theta, "arXiv 2604.21428")
