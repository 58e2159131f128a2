"""Simulate a script's record on a scenario's network."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from typing import Final, NamedTuple

from psgdsim.base.errors import Interrupted, ScenarioError
from psgdsim.base.units import horizon
from psgdsim.core.compute_times import ComputeTime
from psgdsim.core.compute_times.devices import FLOPS_PER_BYTE, Accelerator
from psgdsim.core.compute_times.speeds import DeviceSpeeds
from psgdsim.core.network_model import TCP_PRESETS
from psgdsim.core.trace import Outcome, ProgressCallback
from psgdsim.scenario import Scenario
from psgdsim.scenario.building.ring_chunks import CHANNELS, CHUNK_NBYTES
from psgdsim.scenario.experiment import MAX_FULL_TRACE_RANKS, Experiment, build
from psgdsim.scenario.fields import Evaluation
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.script import script_backend, script_section
from psgdsim.scenario.spec import read_spec
from psgdsim.scripts.record import ScriptRecord, SourceLine

FLOPS_PER_BYTE_OF_CPU: Final = 5
"""The approximate number of operations that a core computes in the time needed to move one byte."""


class TimedRecord(NamedTuple):
    """The simulation of a record, and a rank's mean waiting time at each line of the script [s]."""

    experiment: Experiment
    outcome: Outcome
    wait_seconds: Counter[SourceLine]


def placeholder_experiment(scenario: Scenario) -> Experiment:
    """Return an experiment with placeholder parts, for use before the script has run."""
    return replace(_build_experiment(_timing_scenario(scenario, scenario.max_steps), is_timed=False), scenario=scenario)


def _build_experiment(scenario: Scenario, *, is_timed: bool = True) -> Experiment:
    experiment = build(scenario.model_copy(update={"script": None}), is_timed=is_timed)
    return replace(experiment, scenario=scenario, assumptions=())  # the assumptions are about the stand-in model


def _timing_scenario(scenario: Scenario, num_steps: int | None) -> Scenario:
    """Return a scenario in which each rank has one sample, and only a number of steps ends the run."""
    ends = {"max_steps": num_steps, "max_time": None, "target": None, "target_accuracy": None}
    samples = {"batch_size": 1, "global_batch_size": None, "evaluate": Evaluation(every=None)}
    script = script_section(scenario).model_copy(update={"backend": script_backend(scenario)})
    return scenario.model_copy(update={**ends, **samples, "script": script})


def simulate(
    scenario: Scenario, record: ScriptRecord, num_steps: int, progress: ProgressCallback | None = None
) -> TimedRecord:
    """Simulate the first steps of a record, or fewer if `max_time` is over before."""
    if record.has_values:  # by default it has a whole timeline, and `evals.csv` always needs the times of its steps
        is_full = scenario.trace == "full" or (scenario.trace is None and record.world_size <= MAX_FULL_TRACE_RANKS)
        scenario = scenario.model_copy(update={"trace": "full" if is_full else "steps"})
    if scenario.max_time is not None:
        # The clock cannot stop by itself: a rank may need a message of its peer's next step.
        ends = step_ends(simulate_step_times(scenario, record, num_steps))
        num_steps = next((step for step, time in ends.items() if horizon(time) >= scenario.max_time), num_steps)
    return _simulate_record(scenario, record, num_steps, progress)


def simulate_step_times(scenario: Scenario, record: ScriptRecord, num_steps: int) -> Outcome:
    """Simulate only the timing of a record's first steps; raise `Interrupted` after a signal."""
    outcome = _simulate_record(scenario.model_copy(update={"trace": "steps"}), record, num_steps, None).outcome
    if isinstance(outcome.error, Interrupted):
        raise outcome.error
    return outcome


def step_ends(outcome: Outcome) -> dict[int, float]:
    """Return when the last rank has ended each step [s], in the order of the steps."""
    ends: dict[int, float] = {}
    for row in outcome.rows:
        ends[row["step"]] = max(row["time"], ends.get(row["step"], 0.0))
    return dict(sorted(ends.items()))


def _simulate_record(
    scenario: Scenario, record: ScriptRecord, num_steps: int, progress: ProgressCallback | None
) -> TimedRecord:
    from psgdsim.scripts.timing import gloo, nccl
    from psgdsim.scripts.timing.program import ScriptReplay
    from psgdsim.scripts.timing.work import ScriptComputeTimes
    from psgdsim.sim.run import run_sim

    is_gloo = script_backend(scenario) == "gloo"
    if is_gloo and scenario.world_size <= gloo.MAX_EXACT_MEMBERS:
        scenario = _without_tcp_pauses(scenario)
    is_stated = scenario.compute.build().resolve is None
    work = ScriptComputeTimes(record, device_speeds(scenario, record), is_stated=is_stated)
    experiment = _build_experiment(_with_known_compute(_timing_scenario(scenario, num_steps), work.usual_step_time))
    is_fluid = not experiment.scenario.network.has_queues
    backend = gloo.gloo_library() if is_gloo else nccl.nccl_library(_nccl_chunk(experiment), is_fluid=is_fluid)
    replay = ScriptReplay(record, num_steps, work, backend)
    experiment = replace(experiment, strategy=replay.strategy())
    outcome = run_sim(experiment, progress)
    total = sum(replay.wait_times.values(), Counter[SourceLine]())
    return TimedRecord(
        experiment, outcome, Counter({line: wait / len(replay.wait_times) for line, wait in total.items()})
    )


def _nccl_chunk(experiment: Experiment) -> float | None:
    """Return what NCCL's rings forward at once [byte]; within a data centre, there are no latencies worth hiding."""
    is_over_tcp = experiment.network.tcp == "nccl" and not experiment.network.has_queues
    return script_section(experiment.scenario).chunk or (CHANNELS["nccl"] * CHUNK_NBYTES if is_over_tcp else None)


def _without_tcp_pauses(scenario: Scenario) -> Scenario:
    """Remove `tcp.pause_every`, which stands for the waits that gloo's own messages already have."""
    tcp = TCP_PRESETS["gloo"] if scenario.network.tcp == "auto" else scenario.network.tcp_model
    if tcp is None or scenario.network.model != "fluid":
        return scenario
    network = scenario.network.model_copy(update={"tcp": tcp.model_copy(update={"pause_every": None})})
    return scenario.model_copy(update={"network": network})


def device_speeds(scenario: Scenario, record: ScriptRecord) -> DeviceSpeeds | None:
    """Return the speeds that set the absolute or relative compute times; None for measured times."""
    compute: ComputeTime = scenario.compute.build()
    if compute.is_measured:
        if not record.has_values or any(rank.device not in ("cpu", "") for rank in record.ranks):
            raise ScenarioError("compute: expected flops or a given time, as only a CPU's times are measured")
        return None
    if compute.speeds is not None and record.has_number_types:
        return compute.speeds
    ratio = FLOPS_PER_BYTE_OF_CPU if script_backend(scenario) == "gloo" else FLOPS_PER_BYTE
    unnamed = Accelerator.of_speeds(ratio, 1)
    speeds = DeviceSpeeds.of_any_type(compute.device or unnamed)
    return speeds if compute.speeds is None else replace(speeds, launch_time=compute.speeds.launch_time)


def _with_known_compute(scenario: Scenario, seconds: float) -> Scenario:
    """Replace `flops` and `measured` compute by the resulting time of a typical step [s]."""
    compute = scenario.compute.build()
    if compute.resolve is None:
        return scenario
    return scenario.model_copy(update={"compute": read_spec(FAMILIES["compute"], compute.as_constant(seconds, 1))})
