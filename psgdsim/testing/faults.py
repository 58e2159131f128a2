"""Search for faults that break a strategy: Hypothesis draws fault scripts and shrinks the first failure."""

from __future__ import annotations

import os
import random
import tempfile
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import PsgdsimError, RunError, ScenarioError
from psgdsim.base.libraries.extras import install_command
from psgdsim.base.output.wording import cli_or_python
from psgdsim.base.system.user_cache import user_cache_folder
from psgdsim.scenario import from_dict
from psgdsim.scenario.disturbances.faults import Fault, RandomFaultValues
from psgdsim.scenario.experiment import build
from psgdsim.scenario.yaml.writer import write
from psgdsim.testing.fault_laws import ObservedRun, find_violations, observe_run
from psgdsim.testing.schedules import Spec, tiny_scenario

MAX_EVENTS: Final = 5
TICKS_PER_RUN: Final = 64
"""Times are multiples of the run's duration without faults, divided by this."""

MAX_EVALUATIONS: Final = 32

ScenarioData = Mapping[str, Any]


class FaultEvent(NamedTuple):
    """One fault of a script.

    Attributes:
        kind: the class of the fault.
        rank: the worker's rank, modulo the world size.
        gap: the ticks since the previous event; None for the last moment of the recovery from that event, which random
            times would rarely hit.
        length: the duration in ticks; None for the rest of the run.
        is_pair: whether a cut separates two workers from the rest, instead of one.
    """

    kind: type[Fault]
    rank: int
    gap: int | None
    length: int | None
    is_pair: bool


class FaultFinding(NamedTuple):
    """A scenario with the smallest fault script that was found, and the law that the run breaks."""

    scenario: ScenarioData
    flaw: str

    def __str__(self) -> str:
        return f"{self.flaw}\nThis scenario shows it:\n\n{write(self.scenario)}"


class _FaultScriptRunner:
    """A scenario, prepared for many runs."""

    def __init__(self, data: ScenarioData, on_end: Callable[[RunError | None], None] = lambda _error: None) -> None:
        self._on_end = on_end
        self._data = {key: value for key, value in data.items() if key not in ("faults", "sweep", "checkpoint")}
        self._data["execution"] = "exact"
        experiment = build(from_dict(self._data))
        schedule = experiment.task.schedule
        if schedule.last_step == 0 or not experiment.task.model.facts.has_values:
            raise ScenarioError(
                f"{cli_or_python('--faults', 'search_faults')}: expected a scenario that trains a model "
                "for at least one step"
            )
        every = 1 + min(schedule.last_step, 10_000) // (MAX_EVALUATIONS + 1)
        schedule = replace(
            schedule, evaluate_every=int(every), evaluate_seconds=None, has_grid=False, evaluates_start=True
        )
        task = replace(experiment.task, schedule=schedule)
        scenario = experiment.scenario.model_copy(update={"trace": "off"})
        self._experiment = replace(experiment, scenario=scenario, task=task)
        self._fault_free = observe_run(self._experiment)
        if self._fault_free.outcome.error is not None:
            raise self._fault_free.outcome.error
        self._tick = self._fault_free.outcome.time / TICKS_PER_RUN

    def try_script(self, script: Sequence[FaultEvent]) -> FaultFinding | None:
        """Return the flaw that a script brings out, if any."""
        faults: list[ScenarioData] = []
        now = 0.0
        try:
            for event in script:
                now = self._end_of_recovery(faults, now) if event.gap is None else now + event.gap * self._tick
                if (drawn := event.kind.drawn(self._make_draw(event, now))) is not None:
                    options = {key: value for key, value in drawn.items() if value is not None}
                    faults.append({"kind": event.kind.kind, **options})
            run = self._run(faults)
        except ScenarioError:  # such as a cut through the middle of a host
            return None
        self._on_end(run.outcome.error)
        flaw = next(find_violations(self._experiment, run, self._fault_free), None)
        return None if flaw is None else FaultFinding({**self._data, "faults": faults}, flaw)

    def _run(self, faults: Sequence[ScenarioData]) -> ObservedRun:
        specs = from_dict({**self._data, "faults": faults}).faults
        return observe_run(replace(self._experiment, faults=tuple(spec.build() for spec in specs)), self._fault_free)

    def _end_of_recovery(self, faults: Sequence[ScenarioData], now: float) -> float:
        """Return a time just before the next new member has received the state [s]; `now` if none joins."""
        history = self._run(faults).outcome.membership if faults else None
        for change in () if history is None else history.changes:
            if change.time > now and change.recover_s > 0:
                return change.time - min(change.recover_s, self._tick) / 4
        return now

    def _make_draw(self, event: FaultEvent, now: float) -> RandomFaultValues:
        experiment, size = self._experiment, self._experiment.world_size
        ranks = [event.rank % size]
        if event.is_pair and size > 2:
            ranks.append((event.rank + 1) % size)
        length = silence = None
        if event.length is not None:
            seconds, timeout = event.length * self._tick, experiment.scenario.real.heartbeat_timeout
            silent_seconds = seconds + timeout if event.length % 2 == 0 else seconds
            length, silence = f"{seconds:.4g} s", f"{silent_seconds:.4g} s"
        is_elastic = experiment.strategy.recovery.elasticity is not None
        return RandomFaultValues(
            ranks, f"{now:.6g} s", length, silence, f"{TICKS_PER_RUN * self._tick:.4g} s", is_elastic
        )


def search_faults(
    scenarios: Sequence[ScenarioData],
    num_scripts: int = 100,
    seed: int = 0,
    on_end: Callable[[RunError | None], None] = lambda _error: None,
) -> FaultFinding | None:
    """Run scenarios with `faults` replaced by random crashes, returns, freezes, cuts, delays and late joins.

    A run may end with an error that names a lost rank. A run must not deadlock, fail otherwise, or lose half its
    progress in the training loss at once. Without servers and in lock step, no rank may apply a step twice or use other
    samples than without faults, and after every step all ranks must have the same count of updates and equal replicas.
    The ranks' states must also keep the strategy's `Recovery.invariant`.

    Args:
        scenarios: the scenarios as plain data; a failing case is shrunk towards the first scenario.
        num_scripts: the number of scripts to try in all.
        seed: determines the scripts.
        on_end: called with the error of each run, or None for a completed run.

    Returns:
        The failing case with the smallest script, or None.

    Raises:
        PsgdsimError: Hypothesis is not installed, or a scenario fails without faults.
    """
    cache = user_cache_folder() or Path(tempfile.gettempdir())
    os.environ.setdefault("HYPOTHESIS_STORAGE_DIRECTORY", str(cache / "psgdsim" / "hypothesis"))
    try:
        import hypothesis
        from hypothesis import strategies as st
    except ModuleNotFoundError:
        raise PsgdsimError(f"a search for faults needs Hypothesis: {install_command('faults')}") from None
    runners = [_FaultScriptRunner(scenario, on_end) for scenario in scenarios]
    events = st.builds(
        FaultEvent,
        kind=st.sampled_from([kind for kind in Fault.__subclasses__() for _ in range(kind.search_weight)]),
        rank=st.integers(0, max(scenario["world_size"] for scenario in scenarios) - 1),
        gap=st.integers(0, TICKS_PER_RUN * 3 // 4) | st.integers(0, 4) | st.none(),
        length=st.integers(1, 4) | st.integers(1, TICKS_PER_RUN // 2) | st.none(),
        is_pair=st.booleans(),
    )
    cases = st.tuples(st.sampled_from(runners), st.lists(events, min_size=1, max_size=MAX_EVENTS))
    phases = hypothesis.Phase.generate, hypothesis.Phase.shrink
    settings = hypothesis.settings(max_examples=num_scripts, database=None, deadline=None, phases=phases)
    try:
        runner, script = hypothesis.find(
            cases,
            lambda case: case[0].try_script(case[1]) is not None,
            settings=settings,
            random=random.Random(seed),  # noqa: S311 - no secret
        )
    except hypothesis.errors.NoSuchExample:
        return None
    return runner.try_script(script)


def churn_scenario(strategy: Spec, world_size: int) -> dict[str, Any]:
    """Return a tiny scenario in which faults matter: messages take a third of the time, the learning rate decays."""
    schedule = {"kind": "step_decay", "every_steps": 3, "factor": 0.8}
    return {
        **tiny_scenario(strategy, world_size),
        "model": {"kind": "quadratic", "dim": 2, "noise": 0.05},
        "optimizer": {"kind": "sgd", "learning_rate": 0.1, "schedule": schedule},
        "topology": {"kind": "star", "bandwidth": "8 kbit/s", "latency": "10 ms"},
        "real": {"heartbeat_timeout": "2 s", "startup_time": "0 s"},
        "max_steps": 12,
    }
