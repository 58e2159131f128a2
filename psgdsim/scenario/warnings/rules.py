"""One-line warnings about scenarios that are valid but may not do what the user expects."""

from __future__ import annotations

import math
import unicodedata
from collections.abc import Callable, Iterator
from typing import Any, Final

from psgdsim.base.arrays import trees
from psgdsim.base.errors import CodecError, ScenarioError
from psgdsim.base.lazy import np
from psgdsim.base.output.diagnostics import Diagnostic, no_effect, with_code
from psgdsim.base.output.wording import cli_or_python
from psgdsim.base.units import horizon
from psgdsim.codecs.oriented import adapt_to_layout
from psgdsim.codecs.shapes import size_ratio
from psgdsim.core.columns import PREFIXED_COLUMNS, RECORDED_PREFIX
from psgdsim.core.task import Task
from psgdsim.core.trace import Outcome
from psgdsim.data.report import dataset_warnings
from psgdsim.data.sites.report import site_warnings
from psgdsim.models.base import split_state
from psgdsim.scenario.codec_facts import kinds_for_matrices
from psgdsim.scenario.disturbances.fault_kinds import ByzantineFault
from psgdsim.scenario.experiment import Experiment, scheduled_parts
from psgdsim.scenario.fitting.nesting import nested_specs
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import PartSpec
from psgdsim.scenario.sweep import count_settings
from psgdsim.scenario.warnings import recovery
from psgdsim.scenario.warnings.coarse_target import coarse_target_warning
from psgdsim.scenario.warnings.idle_keys import idle_key_warnings
from psgdsim.scenario.warnings.learning import no_learning_warning
from psgdsim.scenario.warnings.missing_sites import missing_sites_warning
from psgdsim.scenario.warnings.skipped_faults import skipped_fault_warning

MAX_LISTED: Final = 3
"""The maximum number of items listed in one warning."""


CheckBefore = Callable[[Experiment], str | None]
CheckAfter = Callable[[Experiment, Outcome], str | None]


def _ignored_sweep(experiment: Experiment) -> str | None:
    sweep = experiment.scenario.sweep
    if sweep is None:
        return None
    try:
        num = f"{count_settings(sweep)} settings"
    except ScenarioError:  # a file that only the sweep needs
        num = "other settings"
    return f"this is the scenario alone; {cli_or_python('`psgdsim sweep`', 'psgdsim.sweep')} runs it with {num}"


def _similar_host_names(experiment: Experiment) -> str | None:
    """Warn about nearly identical names in a network file, which may be typos."""
    if not experiment.topology.has_written_names:
        return None
    links = experiment.topology.build(experiment.num_ranks).links
    known: dict[str, str] = {}
    for name in dict.fromkeys(end for link in links for end in (link.src, link.dst) if end):
        first = known.setdefault(unicodedata.normalize("NFKC", name).casefold().strip(" ."), name)
        if first != name:
            return f"topology: {first!r} and {name!r} are two places in the network; write them alike if they are one"
    return None


def kind_needing_matrices(scenario: Scenario) -> str | None:
    """Return the kind of a part that is designed for matrices, if the model has no values and declares no width."""
    facts = scenario.model.build().facts
    if facts.has_values or facts.blocks is not None:
        return None
    if scenario.strategy.build().needs.matrices:
        return scenario.strategy.kind
    return min([*kinds_for_matrices(scenario.strategy), *kinds_for_matrices(scenario.codec)], default=None)


def _vectors_for_matrices(experiment: Experiment) -> str | None:
    """Warn that methods designed for matrices compress vectors far less."""
    kind = kind_needing_matrices(experiment.scenario)
    if kind is None or any(leaf.ndim > 1 for _, leaf in trees.named_leaves(experiment.task.backward.shapes)):
        return None
    fix = ": set model.width" if "width" in experiment.scenario.model.parameters else ""
    return f"model: its arrays are vectors, of which {kind} sends more than of matrices{fix}"


MAX_SENT_SHARE: Final = 0.9
"""A codec for matrices that sends more than this share of a model's bytes compresses next to nothing."""


def _negligible_compression(experiment: Experiment) -> str | None:
    """Warn if a codec such as PowerSGD finds few matrices that are larger than their factors."""
    scenario = experiment.scenario
    inner = [
        (f"strategy.{name}", spec) for name, spec in nested_specs(scenario.strategy) if spec.part.family == "codec"
    ]
    for path, spec in [] if _vectors_for_matrices(experiment) else [("codec", scenario.codec), *inner]:
        kind = min(kinds_for_matrices(spec), default=None)
        if kind and (share := _share_sent(spec, experiment.task)) > MAX_SENT_SHARE:
            return (
                f"{path}: {kind} sends {100 * share:.3g} % of the model's bytes, as it compresses only matrices with "
                "many more inputs and outputs than its rank: lower the rank, or check the model's layout"
            )
    return None


def _share_sent(codec: PartSpec, task: Task) -> float:
    try:
        return size_ratio(adapt_to_layout(codec.build(), task.model.layout), task.backward.shapes)
    except CodecError:  # a downlink's; the run reports it
        return 0.0


def _buckets_without_stages(experiment: Experiment) -> str | None:
    strategy, task = experiment.scenario.strategy, experiment.task
    has_buckets = experiment.strategy.updates.is_in_pieces and strategy.parameters.get("bucket_size") is not None
    if not has_buckets or task.backward.has_stages or experiment.large is not None:
        return None
    return (
        "strategy.bucket_size: this model computes its gradient in one call, so its buckets are sent without overlap; "
        "to simulate the overlap of PyTorch's DDP, add timed_as, or run your script"
    )


def _exceeds_device_memory(experiment: Experiment) -> str | None:
    """Warn if the model's state alone is larger than a device's memory."""
    device = experiment.compute.device
    if device is None or device.memory is None or experiment.memory.total <= device.memory:
        return None
    return (
        f"compute: parameters, gradients and optimizer state take {experiment.memory.total / 1e9:,.4g} GB on each "
        f"device, which has {device.memory / 1e9:.4g} GB, and activations come on top; divide them among more devices "
        "with strategy.shard, or choose a larger device"
    )


def _single_group(experiment: Experiment) -> str | None:
    """Warn that `drop` and `wait` cannot continue if a loss takes all ranks out."""
    elasticity, size = experiment.strategy.recovery.elasticity, experiment.world_size
    if elasticity is None or size == 1 or elasticity.groups.size < size:
        return None
    result = "ends the run" if experiment.scenario.checkpoint is None else "restarts the run from its checkpoint"
    return (
        f"strategy.on_peer_loss: all {size} ranks form one group, so any loss {result}, as with fail; to continue, "
        "lower strategy.shard.group or strategy.replicas"
    )


CHECKS_BEFORE: Final[dict[CheckBefore, str]] = {
    _similar_host_names: "similar-names",
    _ignored_sweep: "sweep-not-run",
    _vectors_for_matrices: "weak-compression",
    _negligible_compression: "weak-compression",
    _buckets_without_stages: "no-overlap",
    _exceeds_device_memory: "low-memory",
    _single_group: "single-group",
}
"""Checks before a run, with their codes. Each returns a warning that names the key and the fix, or None."""


def warnings_before(experiment: Experiment) -> Iterator[Diagnostic]:
    """Yield the warnings about an experiment before the run."""
    yield from dataset_warnings(experiment.task.dataset)
    yield from site_warnings(experiment.task.dataset)
    yield from (line.prefixed("model: ") for line in with_code("suspect-model", experiment.task.model.setup.warnings))
    yield from experiment.assumptions
    yield from idle_key_warnings(experiment.scenario)
    for check, code in CHECKS_BEFORE.items():
        yield from with_code(code, [check(experiment)])


def divergence_warning(experiment: Experiment, outcome: Outcome) -> str | None:
    """Return a warning if a run completed with a diverged model, otherwise None."""
    where = next(_nonfinite_results(outcome), None)
    if where is None:
        return None
    rows = (row for report in outcome.reports for row in report.rows)
    first_bad = min(((row["step"], row["rank"]) for row in rows if not _is_finite(row.get("loss"))), default=None)
    if experiment.has_stand_ins:
        when = f", first in step {first_bad[0]}" if first_bad else ""
        return f"the training has diverged: the script's loss is NaN or infinity{when}"
    since = f", since step {first_bad[0]} of rank {first_bad[1]}" if first_bad else ""
    advice = (
        "for on_nonfinite: skip leaves out what is not finite, but not what is only too large"
        if experiment.scenario.on_nonfinite == "skip"
        else "or leave out updates that are not finite with on_nonfinite: skip"
    )
    if experiment.task.model.server_rule is not None:
        advice = "or look for a division by 0 in aggregate"
    return f"the training has diverged: {where} NaN or infinity{since}; lower optimizer.learning_rate, {advice}"


def _nonfinite_results(outcome: Outcome) -> Iterator[str]:
    """Yield a description of everything that is not finite at the end of a run."""
    for i, model in enumerate(outcome.models):
        for name, leaf in trees.named_leaves(model):
            if not _is_finite(leaf):
                yield f"{name}{f' of model {i}' if len(outcome.models) > 1 else ''} has"
    for report in outcome.reports:
        if report.rows and not _is_finite(report.rows[-1].get("loss")):
            yield f"the loss of rank {report.rank} is"
    finals = [row for row in outcome.evals if row["step"] == outcome.evals[-1]["step"]]  # one for each model
    if not all(_is_finite(row["train_loss"]) for row in finals):
        yield "the training loss is"


def _is_finite(value: Any) -> bool:
    return value is None or (math.isfinite(value) if isinstance(value, float) else bool(np.isfinite(value).all()))


def _idle_attackers(experiment: Experiment, outcome: Outcome) -> str | None:
    """Warn if the workers of a byzantine fault have sent no update from its first step on."""
    last_rows = {report.rank: report.rows[-1] for report in outcome.reports if report.rows}
    for i, fault in enumerate(experiment.faults):
        if isinstance(fault, ByzantineFault):
            rows = [last_rows[rank] for rank in fault.ranks or () if rank in last_rows]
            if all(max(row["step"], row.get("version") or 0) < fault.falsification.first_step for row in rows):
                return f"faults.{i} has changed nothing, because no worker had a step as {fault}"
    return None


def _idle_server_rule(experiment: Experiment, outcome: Outcome) -> str | None:
    """Warn if the model's own server rule has left the shared parameters as they began."""
    if experiment.task.model.server_rule is None or not outcome.models:
        return None
    local = {name for saved in outcome.personal.values() for name in saved}
    initial, final = (split_state(params)[0] for params in (experiment.initial_models()[0], outcome.models[0]))
    shared = initial.keys() - local
    if not shared or not all(np.array_equal(initial[name], final[name]) for name in shared):
        return None
    return (
        "model: aggregate has never changed the module that it is given, and only that module is sent. If it builds "
        "another one, end with net.load_state_dict(other.state_dict())"
    )


def _unused_codec_rate(experiment: Experiment, outcome: Outcome) -> str | None:
    if experiment.codec_rate is None or not (outcome.engine and outcome.time):
        return None
    has_coded = any(report.seconds["encode"] for report in outcome.reports)
    return None if has_coded else no_effect("codec_rate", "without a codec: nothing was encoded")


def late_event_warning(experiment: Experiment, outcome: Outcome) -> str | None:
    """Warn about events scheduled after the end of the run."""
    late = [(place, spec, begin) for place, spec, begin in scheduled_parts(experiment) if begin > horizon(outcome.time)]
    if not late or not outcome.engine:  # real mode ignores all of these
        return None
    listed = "; ".join(
        f"{place} ({spec.kind}) {'has no row that holds' if math.isinf(begin) else f'begins at {begin:.12g} s'}"
        for place, spec, begin in late[:MAX_LISTED]
    )
    if len(late) > MAX_LISTED:
        listed += "; ..."
    return f"the run ended at {outcome.time:.6g} s, so this has changed nothing: {listed}"


def long_pause_warning(experiment: Experiment, outcome: Outcome) -> str | None:
    """Warn if an elastic run has waited too long for workers to be comparable with runs of the same length."""
    limit = experiment.task.schedule.max_time
    if limit is None or outcome.membership is None:
        return None
    pauses = (min(change.recover_s, change.time - limit) for change in outcome.membership.changes)
    if max(pauses, default=0.0) <= limit / 10:
        return None
    return (
        f"the run ended at {outcome.time:,.1f} s, long after max_time ({limit:,.1f} s), which does not end the copy "
        "of a state; its efficiency includes all of that time"
    )


def _renamed_columns(experiment: Experiment, outcome: Outcome) -> str | None:
    """Name the columns that were renamed because a user's strategy recorded a reserved name."""
    if experiment.scenario.strategy.part.is_built_in:  # spares reading millions of rows
        return None
    columns = {name for row in outcome.rows for name in row}
    moved = [
        f"{name} is in {RECORDED_PREFIX}{name}"
        for name in sorted({*PREFIXED_COLUMNS, "members"})
        if RECORDED_PREFIX + name in columns
    ]
    return f"steps.csv: the strategy records names that psgdsim uses too; its {', '.join(moved)}" if moved else None


def _guessed_redundancy(experiment: Experiment, outcome: Outcome) -> str | None:
    if not experiment.has_undeclared_redundancy(outcome):
        return None
    return (
        "strategy: its workers compute several blocks at once, so a step counts at most one global batch of samples; "
        "declare how many workers compute each sample, with Strategy(steps=Steps(redundancy=...))"
    )


def _reset_programs(experiment: Experiment, outcome: Outcome) -> str | None:
    """Say which ranks have started again without the state of a user's strategy or `train` function."""
    lost = _lost_state_template(experiment, outcome)
    if lost is None:
        return None
    restarted = {row["rank"] for row in outcome.rows if row.get("incarnation", 1) > 1}
    if experiment.scenario.strategy.part.is_built_in and outcome.membership is None:
        restarted &= {downtime.rank for downtime in outcome.downtimes}  # resuming also begins a new incarnation
    if outcome.restarts:  # all ranks have started again, and only the counting ones have saved a state
        restarted.update(range(experiment.counting_ranks[0]))
    if not restarted:
        return None
    ranks = ", ".join(map(str, sorted(restarted)[:MAX_LISTED]))
    if len(restarted) > MAX_LISTED:
        ranks += ", ..."
    return lost.format(ranks)


def _lost_state_template(experiment: Experiment, outcome: Outcome) -> str | None:
    """Return the warning for crashed ranks whose user code has state, with `{}` in place of the ranks."""
    is_elastic = experiment.strategy.recovery.elasticity is not None  # a new member gets a copy of the state
    if not (is_elastic or experiment.scenario.strategy.part.is_built_in):
        return (
            "strategy: after a crash, the program of rank {} started again from its first line; what it had kept in "
            "its variables, such as momentum, residuals or its count of steps, was reset"
        )
    custom_round = experiment.task.model.own_round
    if custom_round is None or custom_round.is_optimizer or outcome.restarts:  # a checkpoint has restored all states
        return None
    state = "a copy of another worker's worker.state" if is_elastic else "an empty worker.state"
    return f"model: after a crash, train continued on rank {{}} with {state}"


CHECKS_AFTER: Final[dict[CheckAfter, str]] = {
    divergence_warning: "diverged",
    no_learning_warning: "not-learning",
    coarse_target_warning: "rare-evaluations",
    _idle_attackers: "late-events",
    missing_sites_warning: "missing-sites",
    _idle_server_rule: "no-effect",
    _unused_codec_rate: "no-effect",
    late_event_warning: "late-events",
    skipped_fault_warning: "skipped-faults",
    long_pause_warning: "out-of-time",
    _renamed_columns: "renamed-columns",
    _guessed_redundancy: "undeclared-redundancy",
    _reset_programs: "lost-state",
    **recovery.CHECKS_AFTER,
}
"""Checks after a successful run, with their codes. Each returns a warning or None."""


def warnings_after(experiment: Experiment, outcome: Outcome) -> Iterator[Diagnostic]:
    """Yield the warnings about a run that did not fail."""
    if outcome.error is None:
        for check, code in CHECKS_AFTER.items():
            yield from with_code(code, [check(experiment, outcome)])


def timing_warnings(experiment: Experiment, outcome: Outcome) -> Iterator[Diagnostic]:
    """Yield the warnings about a run of which only the clock was simulated."""
    yield from idle_key_warnings(experiment.scenario)
    for check in (late_event_warning, skipped_fault_warning, long_pause_warning):
        yield from with_code(CHECKS_AFTER[check], [check(experiment, outcome)])
