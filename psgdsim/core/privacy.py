"""The privacy accountant: the epsilon of noisy sums over clients that are drawn independently, by `dp-accounting`."""

from __future__ import annotations

import bisect
import contextlib
import functools
import logging
import math
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Any, Final

from psgdsim.base.io.model_metadata import TrainingStage
from psgdsim.base.lazy import np
from psgdsim.base.libraries.extras import install_command

EPSILON_COLUMN: Final = "epsilon"
"""The column of `evals.csv`."""

MAX_ROUNDS: Final = 10**9


@dataclass(frozen=True)
class PrivacyAccountant:
    """The Renyi accountant of the Poisson-sampled Gaussian mechanism, for adding or removing one client.

    Source: Mironov, Talwar and Zhang, "Renyi Differential Privacy of the Sampled Gaussian Mechanism", arXiv 1908.10530.

    Args:
        sampling_rate: the probability that a client is drawn in a round.
        noise: the standard deviation of the noise in a round's sum, divided by the bound on one client's part.
        delta: the delta of each epsilon.
        earlier: the private runs that have led to the initial weights; each epsilon includes these runs.
        repeated_rounds: the rounds that were lost to interruptions, and made again; each epsilon includes them.
        is_seeded: whether the noise and the clients follow from the seed, as in a simulation.
    """

    sampling_rate: float
    noise: float
    delta: float
    earlier: tuple[TrainingStage, ...] = ()
    repeated_rounds: int = 0
    is_seeded: bool = True

    @property
    def earlier_epsilon(self) -> float:
        """The epsilon of the initial weights."""
        return replace(self, repeated_rounds=0).epsilon(0)

    def epsilon(self, rounds: int) -> float:
        """Return the epsilon after `rounds` rounds; infinity without noise."""
        rounds += self.repeated_rounds
        if rounds and not self.noise:
            return math.inf
        stages = private_stages([*self.earlier, TrainingStage(rounds, self.sampling_rate, self.noise)])
        if not stages:
            return 0.0
        orders = _rdp_of_round(stages[0].sampling_rate, stages[0].noise)[0]
        divergences = sum(stage.rounds * _rdp_of_round(stage.sampling_rate, stage.noise)[1] for stage in stages)
        with _quiet_dp_accounting() as library:
            return float(library.rdp.compute_epsilon(orders, divergences, self.delta)[0])

    def rounds_within(self, epsilon: float) -> int:
        """Return the largest number of rounds that spends no more than `epsilon`."""
        return bisect.bisect_right(range(1, MAX_ROUNDS + 1), epsilon, key=self.epsilon)


@dataclass(frozen=True)
class PrivacyBudget:
    """A strategy's privacy: the sampling rate, and the keys of `Privacy` with either `noise` or the final `epsilon`."""

    sampling_rate: float
    delta: float
    noise: float | None = None
    epsilon: float | None = None
    public: tuple[str, ...] = ()
    answer_length: float | None = None

    def accountant(self, last_step: float, earlier: Iterable[TrainingStage] = ()) -> PrivacyAccountant:
        """Return the accountant of a run that follows the `earlier` runs, or raise `ValueError`."""
        spent = private_stages(earlier)
        if self.noise is not None:
            accountant = PrivacyAccountant(self.sampling_rate, self.noise, self.delta, spent)
            accountant.epsilon(1)  # the library loads now, and not while a clock runs
            return accountant
        if math.isinf(last_step):
            raise ValueError("epsilon: needs max_steps, the number of rounds that it is spent on")
        if (before := PrivacyAccountant(self.sampling_rate, 0.0, self.delta, spent).epsilon(0)) >= (self.epsilon or 0):
            raise ValueError(
                f"epsilon: expected more than the {before:.4g} that the weights have spent; got {self.epsilon:g}"
            )
        return _calibrate_noise(self, max(1, int(last_step)), spent)


def private_stages(stages: Iterable[TrainingStage]) -> tuple[TrainingStage, ...]:
    """Return the runs that have added noise."""
    return tuple(stage for stage in stages if stage.rounds and stage.noise)


@functools.cache
def _calibrate_noise(budget: PrivacyBudget, rounds: int, earlier: tuple[TrainingStage, ...]) -> PrivacyAccountant:
    """Return the accountant with the least noise, rounded up to four digits, that keeps to a budget."""
    with _quiet_dp_accounting() as library:

        def event(noise: float) -> Any:
            stages = *earlier, TrainingStage(rounds, budget.sampling_rate, noise)
            return library.ComposedDpEvent(
                [library.SelfComposedDpEvent(_round_event(library, x.sampling_rate, x.noise), x.rounds) for x in stages]
            )

        try:
            min_noise = library.calibrate_dp_mechanism(library.rdp.RdpAccountant, event, budget.epsilon, budget.delta)
        except (ValueError, library.mechanism_calibration.NoBracketIntervalFoundError):
            raise ValueError(f"epsilon: no noise gives {budget.epsilon:g} after {rounds} rounds") from None
    digits = 3 - math.floor(math.log10(min_noise))
    noise = round(math.ceil(min_noise * 10**digits) / 10**digits, digits)
    return PrivacyAccountant(budget.sampling_rate, noise, budget.delta, earlier)


@functools.cache
def _rdp_of_round(sampling_rate: float, noise: float) -> tuple[np.ndarray, np.ndarray]:
    """Return the orders, and the Renyi divergences of one round, which add up over rounds."""
    with _quiet_dp_accounting() as library:
        accountant = library.rdp.RdpAccountant().compose(_round_event(library, sampling_rate, noise))
    return accountant.orders, accountant.rdp


def _round_event(library: Any, sampling_rate: float, noise: float) -> Any:
    return library.PoissonSampledDpEvent(sampling_rate, library.GaussianDpEvent(noise))


@contextlib.contextmanager
def _quiet_dp_accounting() -> Iterator[Any]:
    """Yield `dp_accounting`, silencing the reports of omitted orders; an omission only raises an epsilon."""
    try:
        import dp_accounting
    except ImportError:
        raise ValueError(f"needs dp-accounting: {install_command('privacy')}") from None
    logger, handler = logging.getLogger("absl"), logging.NullHandler()
    level = logger.level
    logger.setLevel(logging.ERROR)
    logging.root.addHandler(handler)  # or absl would add one that prints all of the program's logging
    try:
        yield dp_accounting
    finally:
        logging.root.removeHandler(handler)
        logger.setLevel(level)
