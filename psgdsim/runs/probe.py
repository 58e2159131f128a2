"""A probe of the user's code: the results of a scenario's first updates and of a small evaluation.

No hash of code covers all that the code can reach, such as a file, the environment or `getattr`. So a run with the
user's code stores a probe, and is reused only if the same probe gives the same results again. Code may
also act only after the probe, so the variables, environment variables and files that it uses are hashed as well.
"""

from __future__ import annotations

import contextlib
import io
import json
import math
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from importlib import metadata
from pathlib import Path
from types import FunctionType
from typing import Any, Final, NamedTuple

from psgdsim import scenario
from psgdsim.base.arrays import trees
from psgdsim.base.errors import first_line, format_error
from psgdsim.base.io.file_list import rewriting
from psgdsim.base.lazy import jax, np
from psgdsim.base.system.limits import num_cores
from psgdsim.base.system.machine import cpu_description
from psgdsim.base.user_code.content_hash import content_digest, user_objects
from psgdsim.base.user_code.module_constants import module_constants
from psgdsim.base.user_code.outside_inputs import OpenedFiles, environment_digests, file_digests
from psgdsim.base.user_code.reach import ReachableState
from psgdsim.base.user_code.repeatable import reusing_loads
from psgdsim.core.trace import Outcome
from psgdsim.data.base import Dataset
from psgdsim.runs.results.identity import FILE as IDENTITY_FILE
from psgdsim.runs.results.identity import read_identity
from psgdsim.scenario import Scenario
from psgdsim.scenario.experiment import Experiment, build
from psgdsim.scenario.parts.local_code import context_with_digests
from psgdsim.scenario.reading.objects import SourceWithObjects, scenario_objects
from psgdsim.scenario.reading.user_parts import all_part_specs, user_parts_of

MAX_STEPS: Final = 32
"""A probe has two rounds, because state shows only in the second, but at most this many steps."""

EVALUATED_ROWS: Final = 256

NUM_SUMS: Final = 16
"""A model's update is stored as this many sums of its values."""

SAME_MACHINE_TOLERANCE: Final = 1e-7
TOLERANCE: Final = 1e-3
"""Relative tolerances; another CPU, library or number of threads rounds differently, and a GPU may in each call."""


class CodeProbe(NamedTuple):
    """The results of a probe, as plain data.

    Attributes:
        scenario: the probed scenario, as JSON.
        constants: the result of `user_constants`, and a hash of each file that the user's code has read.
        machine: all that affects rounding; empty for an accelerator.
        results: lists of numbers, keyed by what they describe.
        data: a hash of the samples that are in memory.
        error: why there are no results, if so.
        run_files: a hash of each file that the user's code has read in the whole run, and has not written.
        tensors: a checksum of the samples that are rows of PyTorch's tensors, if there are such.
    """

    scenario: str
    constants: Mapping[str, str]
    machine: str = ""
    results: Mapping[str, Sequence[float | None]] = {}
    data: str = ""
    error: str | None = None
    run_files: Mapping[str, str] = {}
    tensors: int | None = None

    @classmethod
    def from_document(cls, document: Mapping[str, Any] | None) -> CodeProbe | None:
        """Read the result of `_asdict`; None if there is none, or if it is damaged."""
        with contextlib.suppress(TypeError):
            return cls(**document) if document else None
        return None

    def changed_constant(self, other: CodeProbe) -> str | None:
        """Return the name of a variable, function or file that has two values."""
        return next((name for name, value in self.constants.items() if other.constants.get(name, value) != value), None)

    def changed_file(self, digests: Mapping[str, str]) -> str | None:
        """Return one of `run_files` that has another hash in `digests`."""
        return next((path for path, digest in self.run_files.items() if digests.get(path, digest) != digest), None)

    def changed_result(self, other: CodeProbe) -> str | None:
        """Return what two probes of one scenario disagree on, apart from constants."""
        if self.error or other.error:
            return None if self.error and other.error else f"whether it fails ({self.error or other.error})"
        is_same_machine = bool(self.machine) and self.machine == other.machine
        has_other_tensors = self.tensors != other.tensors and None not in (self.tensors, other.tensors)
        if is_same_machine and (self.data != other.data or has_other_tensors):
            return "the data"
        tolerance = SAME_MACHINE_TOLERANCE if is_same_machine else TOLERANCE
        names = {**self.results, **other.results}
        unequal = (name for name in names if not _are_close(self.results.get(name), other.results.get(name), tolerance))
        return next(unequal, None)

    def difference(self, other: CodeProbe) -> str | None:
        """Return what two probes of one scenario disagree on; None if they agree."""
        return self.changed_constant(other) or self.changed_result(other)


def _are_close(first: Sequence[float | None] | None, second: Sequence[float | None] | None, tolerance: float) -> bool:
    if first is None or second is None or [value is None for value in first] != [value is None for value in second]:
        return False
    a, b = ([value or 0.0 for value in values] for values in (first, second))
    return math.dist(a, b) <= tolerance * math.hypot(*a)


def has_user_code(resolved: Scenario) -> bool:
    """Whether a scenario has an object or a part that is not built in; a script's runs follow from its record."""
    return resolved.script is None and not all(spec.part.is_built_in for spec in all_part_specs(resolved))


def probe_group(resolved: Scenario) -> str:
    """Return a text that is equal for scenarios that use the user's code alike, and so can share a probe."""
    users = [spec for spec in all_part_specs(resolved) if not spec.part.is_built_in]
    specs = [spec.document() for spec in (resolved.model, resolved.data, *users)]
    return json.dumps([specs, resolved.strategy.kind, resolved.codec.kind], default=str)


def probed_scenario(resolved: Scenario) -> str:
    """Return the start of a scenario, with one small evaluation, as JSON."""
    steps = min(2 * resolved.strategy.build().steps.period, MAX_STEPS, resolved.max_steps or MAX_STEPS)
    data = resolved.model_dump(mode="json")
    rows = min(resolved.evaluate.max_rows or EVALUATED_ROWS, EVALUATED_ROWS)
    data["evaluate"] |= {"every": None, "at_start": False, "keep_best": None, "max_rows": rows}
    data |= dict.fromkeys(["epochs", "target", "target_accuracy", "checkpoint", "sweep"])
    if resolved.compute.build().is_measured:  # it would differ each time
        data["compute"] = {"kind": "constant", "time": "10 ms"}
    return json.dumps(data | {"max_steps": steps, "trace": "off"})


def user_constants(resolved: Scenario) -> dict[str, str]:
    """Return hashes of the variables that a scenario's objects and parts use, which may act only after the probe."""
    functions = [value for value in _user_code(resolved) if isinstance(value, FunctionType)]
    return module_constants(functions) | environment_digests(functions)


def _user_code(resolved: Scenario) -> list[Any]:
    objects = [wrapper.value for wrapper in scenario_objects(resolved).values()]
    return user_objects([objects, [part.factory for part in user_parts_of(resolved)]])


def run_probe(text: str, like: Scenario, loaded: Sequence[Dataset] = ()) -> CodeProbe:
    """Compute the probe of a `probed_scenario` here, silently.

    Args:
        text: the scenario.
        like: one of its group, which has the objects.
        loaded: what the user's loader has just returned in the run of `like`, which need not be loaded again.
    """
    probe, variables = CodeProbe(text, user_constants(like)), ReachableState(tuple(_user_code(like)))
    files = OpenedFiles()
    try:
        with contextlib.redirect_stdout(io.StringIO()), files.recording():
            computed = context_with_digests().run(_with_results, probe, like, loaded)
    except Exception as error:  # the run itself reports it
        return probe._replace(error=first_line(format_error(error)))
    finally:
        variables.undo()  # the user's code may keep a log of a run
    constants = {**user_constants(like), **probe.constants}  # the probe may have imported further modules
    return computed._replace(constants=constants | file_digests(files.paths))


def stored_probe(folder: Path) -> CodeProbe | None:
    """Return the probe of a run; None if it has none, as without the user's code."""
    identity = read_identity(folder)
    return None if identity is None else CodeProbe.from_document(identity.probe)


def store_probe(folder: Path, probe: CodeProbe, run_files: Mapping[str, str]) -> None:
    """Give an ended run a probe, and the hashes of the files that the user's code has read."""
    if (identity := read_identity(folder)) is not None:
        with rewriting(folder / IDENTITY_FILE):
            replace(identity, probe=probe._replace(run_files=run_files)._asdict()).write(folder)


def _with_results(probe: CodeProbe, like: Scenario, loaded: Sequence[Dataset]) -> CodeProbe:
    from psgdsim.sim.run import run_sim

    with reusing_loads(loaded if all(map(_is_in_memory, loaded)) else ()):
        experiment = build(scenario.read(SourceWithObjects(json.loads(probe.scenario), scenario_objects(like))))
    with experiment.seeded_programs():
        outcome = run_sim(experiment)
    if outcome.error is not None:
        raise outcome.error
    data = experiment.task.dataset
    digest = content_digest([rows if isinstance(rows, np.ndarray) else len(rows) for rows in _splits(data)])
    tensors = data.reader.checksum() if data.reader and data.reader.checksum else None
    results = {name: [*map(_finite_or_none, values)] for name, values in _results(experiment, outcome)}
    is_on_cpu = all(device.startswith("cpu") for device in outcome.devices)
    return probe._replace(machine=_machine() if is_on_cpu else "", results=results, data=digest, tensors=tensors)


def _is_in_memory(data: Dataset) -> bool:
    """Whether the probe hashes all samples, and reading them runs no code whose state a run could have changed."""
    if data.reader is not None:
        return data.reader.is_plain
    return all(isinstance(rows, np.ndarray) for rows in _splits(data))


def _splits(data: Dataset) -> tuple[Any, ...]:
    return data.train_inputs, data.train_targets, data.test_inputs, data.test_targets


def _results(experiment: Experiment, outcome: Outcome) -> Iterator[tuple[str, Any]]:
    if outcome.models:
        pairs = zip(jax.tree.leaves(outcome.models[0]), jax.tree.leaves(experiment.initial_models()[0]), strict=True)
        sums = [_sums(after, before) for after, before in pairs]
        yield "the initial model", sum(before for _, before in sums)
        yield "the first updates", sum(after - before for after, before in sums)
    if local := [leaf for _, leaf in trees.named_leaves(outcome.personal) if leaf.dtype != np.uint8]:
        yield "the personal models", sum(_sums(leaf)[0] for leaf in local)
    for name, value in (outcome.evals[-1] if outcome.evals else {}).items():
        if isinstance(value, float) and name != "time":
            yield name, [value]
    yield "the time", [outcome.time]
    yield "the bytes", [sum(report.sent_nbytes for report in outcome.reports)]


def _sums(*arrays: Any) -> Any:
    """Return `NUM_SUMS` sums for each of arrays of one size, with irregular weights: many gradients add up to 0."""
    vectors = [np.asarray(array).reshape(-1) for array in arrays]
    angles = np.arange(len(vectors[0][::NUM_SUMS])) ** 1.5
    sums = np.empty((len(arrays), NUM_SUMS))
    for first in range(NUM_SUMS):
        parts = [vector[first::NUM_SUMS].astype(np.float64) for vector in vectors]
        weights = np.cos(angles[: len(parts[0])] + first)
        sums[:, first] = [(part * weights).sum() for part in parts]
    return sums


def _finite_or_none(value: float) -> float | None:
    return float(value) if math.isfinite(value) else None


def _machine() -> str:
    versions = [metadata.version(name) for name in ("jaxlib", "numpy")]
    if (torch := sys.modules.get("torch")) is not None:
        versions.append(torch.__version__)
    return f"{cpu_description()}; {num_cores()} cores; {' '.join(versions)}"
