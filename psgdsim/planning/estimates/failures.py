"""The share of its throughput that a job keeps if GPUs fail at random: with restarts, and with elastic islands.

A simulated run needs hundreds of failures for a mean that does not depend on the seed. So the simulator times the
events, and the means are calculated; `benchmarks/estimate_failures.py` compares them with long runs.

Source: Young, CACM 17(9), 1974; Daly, FGCS 22(3), 2006.
"""

from __future__ import annotations

import itertools
import math
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from psgdsim import scenario
from psgdsim.base.units import THROUGHPUT, TIME, time_text
from psgdsim.planning.estimates.arguments import argument_error, option_name, read_positive_quantity
from psgdsim.planning.estimates.memory import method_copies, trained_shard_nbytes
from psgdsim.planning.estimates.simulations import NEVER
from psgdsim.planning.estimates.timer import MethodTimer
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.costs import STARTUP_TIME, STORAGE_RATE, stated_or
from psgdsim.scenario.building.device_memory import shard_group_size
from psgdsim.scenario.experiment import build, build_network
from psgdsim.sim.run import run_without_values
from psgdsim.sim.step_time import has_local_first_step

RESTART_TIME: Final = "10 min"
"""Meta's jobs take 5 to 20 minutes to restart (Kokolis et al., arXiv 2410.21680)."""


MAX_DISTURBED_SHARE: Final = 0.3
"""If an island is absent, or all wait for copies, for more of the time, failures overlap and only a run can tell."""

MAX_INTERVAL: Final = 30 * 86_400
MAX_EXPONENT: Final = 100


class RecoveryCost(NamedTuple):
    """The share of the undisturbed throughput that remains, and the best number of steps between checkpoints."""

    efficiency: float
    checkpoint_steps: int


class _IslandOutage(NamedTuple):
    """The loss of one of `num` alike islands: the others' step, and their wait for its copy of the state [s]."""

    num: int
    step_seconds: float
    copy_seconds: float


def failure_keys(mtbf: object, overrides: Sequence[str]) -> dict[str, Any]:
    """Return the scenario keys of a job whose GPUs each fail once in `mtbf`; each row sets its own interval."""
    if mtbf is None:
        return {}
    _refuse_ignored_overrides(overrides)
    crash = {"kind": "crash", "mtbf": TIME.format(read_positive_quantity("mtbf", mtbf, TIME)), "restart_after": "0 s"}
    rate = THROUGHPUT.format(STORAGE_RATE)
    checkpoint = {"every": "1 h", "write_rate": rate, "read_rate": rate}
    real = {"startup_time": RESTART_TIME, "join_timeout": "7 d"}  # a scheduler keeps such a job in its queue
    return {"faults": [crash], "checkpoint": checkpoint, "real": real}


def _refuse_ignored_overrides(overrides: Sequence[str]) -> None:
    for key in (override.partition("=")[0].strip() for override in overrides):
        if key.startswith(("faults", "checkpoint")) and not key.endswith("_rate"):
            why = f"expected no {key} beside {option_name('mtbf')}, which sets it; run a row's scenario with it"
            raise argument_error("overrides", why)


def describe_failures(resolved: Scenario) -> str:
    """Return the assumptions about failures in words."""
    assert resolved.checkpoint is not None
    rate = stated_or(resolved.checkpoint.write_rate, STORAGE_RATE)
    writing = f"at {THROUGHPUT.format(rate)} per GPU" if rate else "at once"
    return (
        f"Each GPU fails once in {time_text(_gpu_mtbf(resolved))} on average ({option_name('mtbf')}), so the job once "
        f"in {time_text(_gpu_mtbf(resolved) / resolved.world_size)}. It is replaced in "
        f"{time_text(_startup_time(resolved))} (real.startup_time). Training pauses to write a checkpoint, "
        f"{writing} (checkpoint.write_rate)."
    )


def _startup_time(resolved: Scenario) -> float:
    return stated_or(resolved.real.startup_time, STARTUP_TIME) or 0.0


def _gpu_mtbf(resolved: Scenario) -> float:
    return float(resolved.faults[0].parameters["mtbf"])


def daly_efficiency(interval: float, mtbf: float, write: float, restart: float) -> float:
    """Return the useful share of the time, for exponentially distributed failures; all arguments are times.

    Example:
        >>> round(daly_efficiency(500, 3600, 40, 50), 3)
        0.846
    """
    if (interval + write + restart) / mtbf > MAX_EXPONENT:
        return math.exp(-MAX_EXPONENT)
    return interval / (mtbf * math.exp(restart / mtbf) * math.expm1((interval + write) / mtbf))


def restart_cost(timer: MethodTimer) -> RecoveryCost:
    """Return the cost of failures if each one restarts the job from its last checkpoint."""
    resolved = timer.scenario
    return _cost_at_best_interval(timer, _gpu_mtbf(resolved) / resolved.world_size, _startup_time(resolved))


def _cost_at_best_interval(timer: MethodTimer, mtbf: float, startup: float) -> RecoveryCost:
    """Return the best of the intervals of whole rounds up to Young's, which is an upper bound."""
    write, read = checkpoint_seconds(timer)
    round_seconds = timer.period * timer.step().seconds
    most = math.ceil(min(math.sqrt(2 * mtbf * write), MAX_INTERVAL) / round_seconds) or 1
    tried = sorted({max(1, round(most * percent / 100)) for percent in range(1, 101)})
    return max(
        RecoveryCost(daly_efficiency(rounds * round_seconds, mtbf, write, startup + read), rounds * timer.period)
        for rounds in tried
    )


def checkpoint_seconds(timer: MethodTimer) -> tuple[float, float]:
    """Return the times in which a GPU writes and reads its state [s]."""
    resolved, experiment = timer.scenario, timer.experiment
    assert resolved.checkpoint is not None
    # The trained parameters, Adam's two moments, and the method's own state.
    nbytes = (3 + method_copies(resolved)) * trained_shard_nbytes(resolved, experiment.task)
    write_rate = stated_or(resolved.checkpoint.write_rate, STORAGE_RATE)
    read_rate = stated_or(resolved.checkpoint.read_rate, STORAGE_RATE)
    return nbytes / (write_rate or math.inf), nbytes / (read_rate or math.inf)


def can_be_elastic(resolved: Scenario) -> bool:
    """Return whether a method has several islands, and can continue without one."""
    has_islands = (
        resolved.strategy.build().models.shard is not None and shard_group_size(resolved) < resolved.world_size
    )
    return has_islands and "on_peer_loss" in resolved.strategy.parameters


def elastic_keys(keys: Mapping[str, Any]) -> dict[str, Any]:
    """Return a scenario whose islands continue without a lost one."""
    return {**keys, "strategy": {**keys["strategy"], "on_peer_loss": "drop"}}


def elastic_cost(timer: MethodTimer) -> RecoveryCost | None:
    """Return the cost of failures if the other islands continue; None if the failures overlap too often to tell."""
    resolved = timer.scenario
    island = shard_group_size(resolved)
    num_islands = resolved.world_size // island
    up = _gpu_mtbf(resolved) / island
    step = timer.variant(elastic_keys(timer.keys)).step().seconds
    between_votes = timer.steps_between_exchanges(timer.period) * step
    down = _startup_time(resolved) + between_votes / 2  # it rejoins at the next vote
    repeated = step / 2 if timer.period == 1 else 0.0  # a loss in a local step disturbs no other island
    throughput = 1.0
    stalled = 0.0
    for outage in _island_outages(timer, island):
        rate = outage.num / (up + down + outage.copy_seconds)
        throughput += rate * down * ((1 - 1 / num_islands) * step / outage.step_seconds - 1)
        throughput -= rate * (between_votes - step) / 2 / num_islands  # its steps since the last vote are lost
        stalled += rate * (outage.copy_seconds + repeated)
    if max(stalled, down / (up + down)) > MAX_DISTURBED_SHARE:
        return None
    all_lost_rate = num_islands / up * (down / (up + down)) ** (num_islands - 1)
    restarts = _cost_at_best_interval(timer, 1 / max(all_lost_rate, 1e-12), startup=0.0)
    return restarts._replace(efficiency=restarts.efficiency * throughput * (1 - stalled) * timer.step().seconds / step)


def _island_outages(timer: MethodTimer, island: int) -> Iterator[_IslandOutage]:
    """Simulate the loss of one island of each kind; those of a kind have the same speed and links."""
    network = build_network(timer.scenario)
    firsts = range(0, timer.scenario.world_size, island)

    def kind(rank: int) -> tuple[float, ...]:
        routes = (network.route(network.host_of(rank), network.host_of(other)) for other in (firsts[0], firsts[-1]))
        farthest = max(routes, key=len)
        return timer.speeds[rank], *(network.links[link].bandwidth for link in farthest[: len(farthest) // 2])

    for _, alike in itertools.groupby(sorted(firsts, key=kind), key=kind):
        ranks = list(alike)
        yield _IslandOutage(len(ranks), _step_without(timer, ranks[-1]), _copy_seconds(timer, ranks[-1]))


def _joining_late(timer: MethodTimer, rank: int, seconds: float) -> dict[str, Any]:
    keys = {key: value for key, value in elastic_keys(timer.keys).items() if key not in ("checkpoint", "real")}
    return keys | {"faults": [{"kind": "join", "rank": rank, "at": TIME.format(seconds)}]}


def _step_without(timer: MethodTimer, rank: int) -> float:
    """Return the step of the other islands, which is shorter without the slowest [s]."""
    return timer.variant(_joining_late(timer, rank, NEVER)).step().seconds


def _copy_seconds(timer: MethodTimer, rank: int) -> float:
    """Return the time in which a returning island copies another's state [s]."""
    keys = _joining_late(timer, rank, timer.step().computing / 100)
    steps = timer.experiment.strategy.steps
    period = steps.period
    if has_local_first_step(steps):  # the copy follows the first vote
        period = keys["strategy"]["period"] = 1 if steps.turns is None else steps.turns.shortest
    experiment = build(scenario.read(keys | {"max_steps": period + 1, "trace": "off"}), time.perf_counter)
    outcome = run_without_values(experiment, keeps_series=False, is_rough=True)
    if outcome.error is not None:
        raise outcome.error
    assert outcome.membership is not None
    return sum(change.recover_s for change in outcome.membership.changes[1:])
