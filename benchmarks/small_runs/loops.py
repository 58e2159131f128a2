"""The loops that a researcher would write in numpy. Each keeps a clock and its losses, but shares no links.

A loop is a generator that yields the model after each step of the run, so that it gets psgdsim's evaluations.
"""

from __future__ import annotations

import heapq
import itertools
import math
from collections.abc import Callable, Collection, Iterator
from functools import partial
from typing import Any

import numpy as np

NUM_CLASSES = 10
RATE, PERIOD, BUFFER, BOUND = 0.02, 5, 4, 3
RATIO, RANK, LEVELS = 0.05, 2, 16
SHIFT, MEAN, LATENCY, BANDWIDTH = 5e-3, 2e-3, 100e-6, 1e9

Vector = np.ndarray
Loop = Callable[["Problem"], Iterator[Vector]]


class Problem:
    """A perceptron with tanh on random samples. Its parameters are one vector."""

    def __init__(self, widths: list[int], num_train: int, num_test: int, batch_size: int, num_workers: int) -> None:
        self.random = np.random.default_rng(0)
        self.batch_size, self.workers = batch_size, range(num_workers)
        self.train, self.test = (self._samples(num, widths[0]) for num in (num_train, num_test))
        self.shapes = [shape for a, b in itertools.pairwise([*widths, NUM_CLASSES]) for shape in ((a, b), (b,))]
        ends = list(itertools.accumulate(map(math.prod, self.shapes), initial=0))
        self.spans = [slice(start, stop) for start, stop in itertools.pairwise(ends)]
        self.start = 0.1 * self.random.standard_normal(ends[-1], np.float32)
        self.transfer = LATENCY + 8 * self.start.nbytes / BANDWIDTH
        self.now = 0.0
        self.log: list[Any] = []

    def _samples(self, num: int, width: int) -> tuple[np.ndarray, np.ndarray]:
        return self.random.standard_normal((num, width), np.float32), self.random.integers(NUM_CLASSES, size=num)

    def _forward(self, model: Vector, inputs: np.ndarray) -> tuple[list[np.ndarray], list[np.ndarray], np.ndarray]:
        """Return the weights, the inputs of each layer, and the probabilities."""
        arrays = [model[span].reshape(shape) for span, shape in zip(self.spans, self.shapes, strict=True)]
        layers = [inputs]
        for weight, bias in zip(arrays[:-2:2], arrays[1:-2:2], strict=True):
            layers.append(np.tanh(layers[-1] @ weight + bias))
        logits = layers[-1] @ arrays[-2] + arrays[-1]
        odds = np.exp(logits - logits.max(1, keepdims=True))
        return arrays[::2], layers, odds / odds.sum(1, keepdims=True)

    def gradient(self, model: Vector) -> Vector:
        """Return the gradient of a random batch, and log its loss."""
        ids = self.random.integers(len(self.train[0]), size=self.batch_size)
        right = np.arange(self.batch_size), self.train[1][ids]
        weights, layers, error = self._forward(model, self.train[0][ids])
        self.log.append(-np.log(error[right]).mean())
        error[right] -= 1
        error /= self.batch_size
        parts = []
        for index in reversed(range(len(layers))):
            parts += [error.sum(0), (layers[index].T @ error).ravel()]
            if index:
                error = error @ weights[index].T * (1 - layers[index] ** 2)
        return np.concatenate(parts[::-1])

    def train_locally(self, model: Vector) -> Vector:
        """Return a model after one period of local steps."""
        for _ in range(PERIOD):
            model = model - RATE * self.gradient(model)
        return model

    def duration(self, num_steps: int = 1) -> float:
        """Draw the time of some steps [s]."""
        return num_steps * SHIFT + self.random.gamma(num_steps, MEAN)

    def wait_for_all(self, num_steps: int = 1) -> None:
        """Advance the clock to the end of a synchronous round."""
        self.now += max(self.duration(num_steps) for _ in self.workers) + 2 * self.transfer

    def evaluate(self, model: Vector, *, has_train_loss: bool) -> None:
        """Log the loss and the accuracy on the test samples, and perhaps the loss on the training samples."""
        for inputs, labels in (self.test, self.train)[: 1 + has_train_loss]:
            probabilities = self._forward(model, inputs)[2]
            self.log.append(-np.log(probabilities[np.arange(len(labels)), labels]).mean())
            self.log.append((probabilities.argmax(1) == labels).mean())


def run(loop: Loop, problem: Problem, num_steps: int, evaluated: Collection[int], with_train: Collection[int]) -> None:
    """Run a loop, and evaluate it after the given steps."""
    for step, model in enumerate(itertools.chain([problem.start], itertools.islice(loop(problem), num_steps))):
        if step in evaluated:
            problem.evaluate(model() if callable(model) else model, has_train_loss=step in with_train)


# --- synchronous ------------------------------------------------------------------------------------------------------


def synchronous(problem: Problem, encode: Any = None, combine: Any = np.mean) -> Iterator[Vector]:
    """Combine the gradients of all workers; `encode` may keep an error for each."""
    model, errors = problem.start, [np.zeros_like(problem.start) for _ in problem.workers]
    while True:
        gradients = [problem.gradient(model) for _ in problem.workers]
        if encode is not None:
            gradients = [encode(problem, *pair) for pair in zip(gradients, errors, strict=True)]
        model = model - RATE * combine(gradients, 0)
        problem.wait_for_all()
        yield model


def _send_part(gradient: Vector, error: Vector, select: Callable[[Vector], Any]) -> Vector:
    error += gradient
    kept, sent = select(error), np.zeros_like(error)
    sent[kept] = error[kept]
    error[kept] = 0
    return sent


def top_k(_problem: Problem, gradient: Vector, error: Vector) -> Vector:
    """Send the largest values, with error feedback."""
    num = int(RATIO * error.size)
    return _send_part(gradient, error, lambda total: np.argpartition(np.abs(total), -num)[-num:])


def random_share(problem: Problem, gradient: Vector, error: Vector) -> Vector:
    """Send a random share of the values, with error feedback."""
    return _send_part(gradient, error, lambda total: problem.random.random(total.size) < RATIO)


def qsgd(problem: Problem, gradient: Vector, _error: Vector) -> Vector:
    """Round at random to a few levels."""
    unit = np.linalg.norm(gradient) / LEVELS
    return (
        np.sign(gradient) * unit * np.floor(np.abs(gradient) / unit + problem.random.random(gradient.size, np.float32))
    )


def power_sgd(problem: Problem) -> Iterator[Vector]:
    """Send one step of a power iteration for each matrix, with error feedback."""
    model, errors = problem.start, np.zeros((len(problem.workers), problem.start.size), np.float32)
    rights = [problem.random.standard_normal((shape[-1], RANK), np.float32) for shape in problem.shapes]
    while True:
        for error in errors:
            error[:] += problem.gradient(model)
        update = errors.mean(0)
        for index in range(0, len(rights), 2):
            matrices = errors[:, problem.spans[index]].reshape(-1, *problem.shapes[index])
            left = np.linalg.qr(sum(matrix @ rights[index] for matrix in matrices))[0]
            rights[index] = sum(matrix.T @ left for matrix in matrices) / len(matrices)
            update[problem.spans[index]] = (left @ rights[index].T).ravel()
        errors -= update
        model = model - RATE * update
        problem.wait_for_all()
        yield model


def gradient_coding(problem: Problem) -> Iterator[Vector]:
    """Each worker sends the sum of two blocks, and the slowest is not awaited; the number of workers is even."""
    model, num = problem.start, len(problem.workers)
    code = np.eye(num, dtype=np.float32) + np.roll(np.eye(num, dtype=np.float32), 1, axis=1)
    while True:
        blocks = [problem.gradient(model) for _ in problem.workers]
        *arrivals, _ = sorted((problem.duration(2), worker) for worker in problem.workers)
        senders = [worker for _, worker in arrivals]
        weights = np.linalg.lstsq(code[senders].T, np.ones(num, np.float32))[0]
        sums = (blocks[worker] + blocks[(worker + 1) % num] for worker in senders)
        model = model - RATE / num * sum(map(np.multiply, weights, sums))
        problem.now += arrivals[-1][0] + 2 * problem.transfer
        yield model


def rounds(problem: Problem, outer_rate: float = 1.0, momentum: float = 0.0) -> Iterator[Vector]:
    """Average the changes of a period of local steps; a step of the run is a round."""
    model, velocity = problem.start, 0.0
    while True:
        change = model - np.mean([problem.train_locally(model) for _ in problem.workers], 0)
        velocity = momentum * velocity + change
        model = model - outer_rate * (change + momentum * velocity)
        problem.wait_for_all(PERIOD)
        yield model


def local_steps(problem: Problem, **outer: float) -> Iterator[Vector]:
    """Like `rounds`, but a step of the run is a local step."""
    for model in rounds(problem, **outer):
        yield from [model] * PERIOD


def ring_gossip(problem: Problem) -> Iterator[Any]:
    """Average with both neighbours in each step."""
    num = len(problem.workers)
    models, times = [problem.start] * num, [0.0] * num
    while True:
        models = [
            (models[k - 1] + models[k] + models[(k + 1) % num]) / 3 - RATE * problem.gradient(models[k])
            for k in problem.workers
        ]
        heard = [max(times[k - 1], times[(k + 1) % num]) + problem.transfer for k in problem.workers]
        times = [max(times[k] + problem.duration(), heard[k]) for k in problem.workers]
        yield partial(np.mean, models, 0)


# --- asynchronous -----------------------------------------------------------------------------------------------------


class _Arrivals:
    """The times at which the workers' next results come."""

    def __init__(self, problem: Problem, num_steps: int = 1) -> None:
        self._problem, self._num_steps = problem, num_steps
        self._heap: list[tuple[float, int]] = []
        for worker in problem.workers:
            self.start(worker)

    def start(self, worker: int) -> None:
        problem = self._problem
        heapq.heappush(self._heap, (problem.now + problem.duration(self._num_steps) + 2 * problem.transfer, worker))

    def next_worker(self) -> int:
        self._problem.now, worker = heapq.heappop(self._heap)
        return worker


def asynchronous(problem: Problem, bound: int | None = None) -> Iterator[Vector]:
    """Apply each gradient on arrival; with a bound, no worker gets further ahead of the slowest."""
    model, arrivals = problem.start, _Arrivals(problem)
    copies, counts, waiting = [model for _ in problem.workers], [0 for _ in problem.workers], []
    while True:
        for _ in problem.workers:
            worker = arrivals.next_worker()
            model = model - RATE / len(copies) * problem.gradient(copies[worker])
            counts[worker] += 1
            limit = math.inf if bound is None else min(counts) + bound
            waiting.append(worker)
            for free in [each for each in waiting if counts[each] <= limit]:
                waiting.remove(free)
                copies[free] = model
                arrivals.start(free)
        yield model


def buffered(problem: Problem) -> Iterator[Vector]:
    """Apply the mean of a few workers' changes, each discounted by its age."""
    model, arrivals = problem.start, _Arrivals(problem, PERIOD)
    copies = [(model, 0) for _ in problem.workers]
    for version in itertools.count():
        changes = []
        for _ in range(BUFFER):
            worker = arrivals.next_worker()
            copy, seen = copies[worker]
            changes.append((problem.train_locally(copy) - copy) / math.sqrt(1 + version - seen))
            copies[worker] = model, version
            arrivals.start(worker)
        model = model + np.mean(changes, 0)
        yield model


def asynchronous_gossip(problem: Problem) -> Iterator[Any]:
    """Every second worker averages with a random neighbour after each of its gradients."""
    arrivals, models = _Arrivals(problem), [problem.start for _ in problem.workers]
    used = list(models)
    while True:
        for _ in problem.workers:
            worker = arrivals.next_worker()
            if worker % 2 == 0:
                other = (worker + (1 if problem.random.random() < 0.5 else -1)) % len(models)
                models[worker] = models[other] = (models[worker] + models[other]) / 2
            used[worker] = models[worker] = models[worker] - RATE * problem.gradient(used[worker])
            arrivals.start(worker)
        yield partial(np.mean, models, 0)
