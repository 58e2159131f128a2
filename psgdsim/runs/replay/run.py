"""Replay a run: execute the entries of all processes in time order, with sends before receives."""

from __future__ import annotations

import contextlib
import heapq
import os
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain, groupby
from numbers import Integral
from typing import Any

from psgdsim import scenario
from psgdsim._version import __version__
from psgdsim.base.arrays import trees
from psgdsim.base.errors import PsgdsimError, ScenarioError, format_value
from psgdsim.base.output.wording import cli_or_python, setting_advice
from psgdsim.base.xla.jit import use_cache_on_disk
from psgdsim.core.metrics.mean_model import mean_models
from psgdsim.core.node import Message
from psgdsim.real import record_format
from psgdsim.runs.migrate.records import recording_release
from psgdsim.runs.replay.divergence import Divergence
from psgdsim.runs.replay.message_store import MessageStore
from psgdsim.runs.replay.node import ReplayNode
from psgdsim.runs.replay.views import ProcessSnapshot, snapshot_process
from psgdsim.runs.results import StoredRun, load_run
from psgdsim.runs.results.identity import read_identity
from psgdsim.runs.results.summary import software_versions
from psgdsim.scenario.experiment import Experiment, build

QueueItem = tuple[float, int, ReplayNode]
"""The time of a rank's next entry, the rank, and the rank's process."""


@dataclass(frozen=True)
class Replay:
    """The state of a run at the point where the replay stopped.

    Attributes:
        step: the last step of the first counting rank.
        time: the time in the real run [s].
        params_sha256: the hash of `models`, as in `summary.json`.
        is_complete: whether this is the end of a completed run; the parameters are then the run's, bit for bit.
        kernels: the number of calls of each kernel, by name.
        num_hashed: the number of kernel results that were compared with recorded hashes; all were equal.
        num_messages: the number of messages received; all matched the recorded checksums.
        metrics: an evaluation of each model.
        models: the run's result, or with `until` the first counting rank's parameters, as pytrees of numpy arrays.
        processes: each with `rank`, `incarnation`, `status`, `step`, `state` and `waits`.
        unread: the messages that were sent but not received, by destination rank.
    """

    step: int
    time: float
    params_sha256: str
    is_complete: bool
    kernels: dict[str, int]
    num_hashed: int
    num_messages: int
    metrics: list[dict[str, float | None]]
    models: list[Any] = field(repr=False)
    processes: list[ProcessSnapshot] = field(repr=False)
    unread: dict[int, list[Message]] = field(repr=False)


def replay(folder: str | os.PathLike[str], *, until: int | None = None) -> Replay:
    """Replay a recorded real run in this process, in the same order and bit for bit.

    A failed, stopped or killed run is replayed to the end of its record. The record of a resumed run starts at its
    checkpoint. In a replay, `node.moment()` returns None.

    Args:
        folder: the run folder of a run with `real.record`; the folder is only read.
        until: stop when the first counting rank has finished this step; by default at the end of the record.

    Returns:
        The state of the run at that point: `step`, `time` [s], `models`, `params_sha256`, `metrics`, the number of
        calls of all `kernels`, each rank's `unread` messages, and `processes`. A process has a `rank`, `incarnation`,
        `status`, `step`, the `state` of its last `node.checkpoint`, and `waits`: the `call`, `place` and local
        `variables` of each coroutine.

    Raises:
        PsgdsimError: the record is missing, is damaged or has no such step, or the replay differs from the record.
    """
    run = load_run(folder)
    experiment, release = _recorded_experiment(run)
    _check_step(until, experiment.task.first_step, run)
    try:
        return _replay_record(run, experiment, until)
    except PsgdsimError as error:
        if release != __version__:
            error.add_note(f"psgdsim {release} wrote this record, and {__version__} cannot replay it: use that release")
        raise


def _replay_record(run: StoredRun, experiment: Experiment, until: int | None) -> Replay:
    store = MessageStore()
    with _open_nodes(run, experiment, store) as nodes:
        counting = nodes
        if experiment.strategy.recovery.elasticity is None:
            counting = [next(node for node in nodes if node.rank == experiment.counting_ranks[0])]
        is_complete = until is None and run.summary["status"] == "completed"
        try:
            time, stuck = _play_entries(
                nodes, lambda: until is not None and any(node.step >= until for node in counting)
            )
            first = max(counting, key=lambda node: (node.step, node.has_ended))
            if until is None or first.step < until:
                _check_end(first, _stuck_reason(stuck, nodes, store), run, until)
            is_mean = until is None and experiment.task.measures.scores_mean
            models = _final_means(experiment, first, nodes) if is_mean else trees.to_host(list(first.models))
            if is_complete and not _is_mean_between_steps(experiment, run):
                _check_final_models(models, run)
        except Divergence as error:
            error.add_note(_divergence_causes(run, experiment))
            raise
        return Replay(
            step=first.step,
            time=time,
            params_sha256=trees.digest(models),
            is_complete=is_complete,
            kernels=dict(sum((node.kernels for node in nodes), Counter[str]()).most_common()),
            num_hashed=sum(node.num_hashed for node in nodes),
            num_messages=sum(node.num_messages for node in nodes),
            metrics=[experiment.task.evaluate(model) for model in models],
            models=models,
            processes=[snapshot_process(node) for node in nodes],
            unread={rank: store.unread(rank) for rank in range(experiment.num_ranks)},
        )


def _recorded_experiment(run: StoredRun) -> tuple[Experiment, str]:
    """Return the recorded experiment, starting at the first step of the record, and the release that recorded it."""
    files = record_format.record_files(run.folder)
    if not files:
        how = cli_or_python(
            "of `psgdsim run FILE --mode real --record`", 'with mode="real", overrides="real.record=order"'
        )
        raise ScenarioError(f"{run.folder}: no record; expected a run {how}")
    use_cache_on_disk()
    if (identity := read_identity(run.folder)) is not None:
        identity.import_plugins()
    experiment = build(scenario.read(run.folder / "scenario.yaml"), is_timed=False)
    is_elastic = experiment.strategy.recovery.elasticity is not None  # such a run may lack any rank
    first, incarnation = min(files) if is_elastic else (experiment.counting_ranks[0], 1)
    path = files.get((first, incarnation))
    begin = None if path is None else next(record_format.read(path), None)
    if begin is None:
        raise PsgdsimError(f"{run.folder / record_format.FOLDER}: nothing of rank {first}, which leads the run")
    if begin.call != "begin" or begin.answer[0] != record_format.FORMAT:
        raise PsgdsimError(f"{path}: expected format {record_format.FORMAT}: use the psgdsim that wrote it")
    task = replace(experiment.task, first_step=begin.answer[1])
    return replace(experiment, task=task), recording_release(run.folder, begin.answer)


def _check_step(until: object, first: int, run: StoredRun) -> None:
    last = run.summary["steps"] if run.summary["status"] == "completed" else None
    if until is not None and not (isinstance(until, Integral) and first <= int(until) <= (last or int(until))):
        raise ScenarioError(
            f"until: expected a step from {first} {f'to {last}' if last else 'on'}; got {format_value(until)}"
        )


@contextlib.contextmanager
def _open_nodes(run: StoredRun, experiment: Experiment, store: MessageStore) -> Iterator[list[ReplayNode]]:
    """Create a node for each process, and close the nodes' programs on exit."""
    nodes = []
    try:
        for (rank, incarnation), path in record_format.record_files(run.folder).items():
            entries = record_format.read(path)
            next(entries, None)  # `begin`
            nodes.append(ReplayNode(experiment, rank, incarnation, entries, store))
        yield nodes
    finally:
        for node in nodes:
            node.close()


def _play_entries(nodes: Sequence[ReplayNode], should_stop: Callable[[], bool]) -> tuple[float, list[ReplayNode]]:
    """Advance the node with the earliest entry until all are blocked or the stopping point is reached.

    Returns:
        The time [s], and the nodes that wait for an unsent message, the earliest first.
    """
    incarnations = {rank: list(group) for rank, group in groupby(nodes, lambda node: node.rank)}
    queue: list[QueueItem] = []
    early = defaultdict[int, list[QueueItem]](list)  # keyed by the awaited rank; needed because clocks differ slightly

    def enqueue(rank: int) -> None:
        for node in incarnations[rank]:  # incarnations run in sequence
            if node.next_entry is not None:
                heapq.heappush(queue, (node.next_entry.time, rank, node))
                return

    for rank in incarnations:
        enqueue(rank)
    now = 0.0
    while queue and not should_stop():
        time, rank, node = turn = heapq.heappop(queue)
        if not node.advance():
            early[node.awaited_message[0]].append(turn)
            continue
        now = max(now, time)
        enqueue(rank)
        for turn in early.pop(rank, []):
            heapq.heappush(queue, turn)
    return now, [node for _, _, node in sorted(chain(*early.values()))]


def _stuck_reason(stuck: Sequence[ReplayNode], nodes: Sequence[ReplayNode], store: MessageStore) -> str:
    """Describe any gap in the record; raise `Divergence` if a message has the wrong checksum."""
    intact = {node.rank for node in nodes if node.next_entry is not None or node.has_ended}
    wanted = [(node, *node.awaited_message) for node in stuck]
    cut_short = [(node, src, tag) for node, src, tag in wanted if src not in intact]  # others may wait for these
    for node, src, tag in () if cut_short else wanted:
        if store.has_any(src, node.rank, tag):
            raise node.diverge(f"message {tag!r} from rank {src} has another checksum")
    return "".join(f": it lacks how rank {src} came to send {tag!r}" for _, src, tag in (cut_short or wanted)[:1])


def _check_end(first: ReplayNode, stuck_reason: str, run: StoredRun, until: int | None) -> None:
    """Raise unless an exhausted replay has reached the expected step."""
    is_completed = run.summary["status"] == "completed"
    if until is not None or (is_completed and (stuck_reason or not first.has_ended)):
        expected = f"expected step {until or run.summary['steps']}"
        raise PsgdsimError(f"{run.folder}: {expected}; the record ends after step {first.step}{stuck_reason}")


def _final_means(experiment: Experiment, first: ReplayNode, nodes: Sequence[ReplayNode]) -> list[Any]:
    """Return the mean models of the workers that took part until the end."""
    latest = {node.rank: node for node in nodes if node.rank < experiment.world_size}
    if experiment.strategy.recovery.elasticity is not None:
        latest = {rank: node for rank, node in latest.items() if node.step == first.step}
    replicas = {rank: node.models for rank, node in latest.items() if node.models}
    return [mean.params for mean in mean_models(experiment.task.model, replicas)]


def _is_mean_between_steps(experiment: Experiment, run: StoredRun) -> bool:
    """Return whether the result is a mean that was taken while workers were training, at no recorded moment."""
    has_stopped_early = run.summary["ended_by"] in ("target", "target_accuracy", "patience")
    return has_stopped_early and experiment.changes_between_steps


def _check_final_models(models: list[Any], run: StoredRun) -> None:
    digest = trees.digest(models)
    if digest != run.summary["params_sha256"]:
        raise Divergence(f"the replay ends with params_sha256 {digest}; the run with {run.summary['params_sha256']}")


def _divergence_causes(run: StoredRun, experiment: Experiment) -> str:
    """Return the possible causes of a divergence."""
    then, now = run.summary.get("versions", {}), software_versions()
    lines = ["a replay needs the run's scenario, data and code, and a machine that rounds alike"]
    lines += [f"{name} was {then[name]}, and is {now[name]}" for name in now if then.get(name, now[name]) != now[name]]
    if experiment.scenario.real.record != "hashes":
        lines.append(
            f"of a run with {setting_advice('real.record', 'hashes')}, it names the first update and array that differ"
        )
    return "\n".join(lines)
