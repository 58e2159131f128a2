"""Adapt the methods of a plan to the scenario.

Like any override, a method keeps the keys of the job (see `kept_keys`). A plan adds the way in which sums are sent.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from typing import Any, Final

from psgdsim import scenario
from psgdsim.base.errors import PsgdsimError
from psgdsim.planning.axis import PlanAxis
from psgdsim.planning.large_models import with_scaled_rank
from psgdsim.planning.methods import MethodVariant, merge_settings, sweep_variants
from psgdsim.planning.shortlist import ONE_STEP_BASELINE, is_federated, shortlist_entries
from psgdsim.planning.sites import island_size
from psgdsim.runs.sweeps.plan import ScenarioSource, as_assignments
from psgdsim.scenario import Scenario
from psgdsim.scenario.experiment import Experiment, build
from psgdsim.scenario.fitting.parts import check_fit
from psgdsim.scenario.non_defaults import non_default_settings
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.reading.kept_keys import ESSENTIAL_KEYS, PEER_LOSS_KEYS, has_same_meaning
from psgdsim.scenario.reading.leftovers import ALGORITHM_KEYS, RING_KEYS, keys_that_fit
from psgdsim.scenario.sweep import Setting
from psgdsim.scenario.yaml.writer import as_yaml
from psgdsim.strategies.catalogue.entry import PlanCandidate
from psgdsim.strategies.catalogue.methods import PER_SITE

DDP_BUCKET_NBYTES: Final = 25 * 2**20
"""The size of the buckets of PyTorch's DDP [byte]; larger models get such buckets, and NCCL's chunks."""

_OVERLAP_SETTINGS: Final = ({"bucket_size": "25 MiB", "chunk": "1 MiB"}, {"bucket_size": "25 MiB"})
_SENDING_KEYS: Final = (ALGORITHM_KEYS, RING_KEYS, ("bucket_size",), ("replicas",), ("round_time",), ("extra_bytes",))
"""The groups of keys that say how sums are sent."""

_COHORT_KEYS: Final = ("client_fraction", "local_epochs")
"""Federated strategies have different defaults for these keys, so all methods get the scenario's values."""

_REQUIRED_KEYS: Final = ("shard", *ESSENTIAL_KEYS)
"""A method that cannot inherit one of these keys would answer another question, and is left out."""


class PlanVariants:
    """The variants of a plan.

    Args:
        source: the scenario.
        common: the overrides that all runs share.
        base: the scenario with the user's changes alone.
        experiment: the experiment built from the scenario.
        axis: the setting that the plan is made over.

    Attributes:
        variants: the baseline first.
        scenario_variant: the variant that is the scenario's own method.
        left_out: the reason for each method that does not fit the scenario.
        notes: remarks on unexpected settings of the variants.
    """

    def __init__(
        self, source: ScenarioSource, common: Setting, base: Scenario, experiment: Experiment, axis: PlanAxis
    ) -> None:
        self._source, self._common, self._base, self._experiment = source, common, base, experiment
        self.left_out: dict[str, str] = {}
        self.notes: list[str] = []
        self._inherited = self._inheritable_keys()
        self._replicas = self._island_sizes(axis)
        first, *others = self._usable_shortlist()
        overlap = {key: value for key, value in self._overlap_keys(first).items() if key not in self._inherited}
        self._inherited = overlap | self._inherited
        variants = [self._build_variant(first)]
        if base.sweep is None:
            variants += [self._build_variant(entry) for entry in others if self._has_required_keys(entry)]
        else:
            variants = sweep_variants(base.sweep, axis.key, baseline := variants[0])
            if overlap and variants[0] is baseline:
                keys = " and ".join(f"strategy.{key}: {value}" for key, value in overlap.items())
                self.notes.append(f"{baseline.method} was given {keys}; the sweep's settings run as written")
        self.variants = [with_scaled_rank(variant, base, self._try_read) for variant in variants]
        self.scenario_variant = self._ensure_scenario_variant()

    def scenarios(self) -> list[Scenario]:
        """Return the base scenario and the scenario of each valid variant."""
        return [self._base, *filter(None, (self._try_read(variant.setting) for variant in self.variants))]

    def _try_read(self, setting: Setting) -> Scenario | None:
        try:
            resolved = scenario.read(self._source, as_assignments(merge_settings(self._common, setting)))
            check_fit(resolved)
        except PsgdsimError:
            return None
        return resolved

    def _island_sizes(self, axis: PlanAxis) -> tuple[int, ...]:
        """Return the ranks of a site's island at each value; empty without sites, or if DiLoCo has such islands."""
        scenarios = [self._try_read(axis.setting(index)) or self._base for index in range(len(axis.values))]
        sizes = [island_size(resolved) for resolved in scenarios]
        if axis.is_timing:  # sites stay where the link between them is as fast as their own
            sizes = [size if size > 1 else max(sizes) for size in sizes]
        shard = self._experiment.strategy.models.shard
        current = max(self._inherited.get("replicas", 1), shard.group_size(self._base.world_size) if shard else 1)
        return tuple(sizes) if max(sizes) > current else ()

    def _usable_shortlist(self) -> list[PlanCandidate]:
        """Return the shortlist; if the model's own code refuses the baseline, only the methods with whole rounds."""
        task = self._experiment.task
        shortlist = [entry for entry in shortlist_entries(self._base) if entry.method != PER_SITE or self._replicas]
        if task.model.own_round is None or is_federated(self._base) or self._can_run(shortlist[0]):
            return shortlist
        refused = [entry for entry in shortlist if self._acts_between_steps(entry)]
        self.left_out |= {entry.method: "the model's own code needs whole rounds of local steps" for entry in refused}
        return [ONE_STEP_BASELINE, *(entry for entry in shortlist if entry not in refused)]

    def _acts_between_steps(self, entry: PlanCandidate) -> bool:
        resolved = self._try_read(_scenario_overrides(entry))
        return resolved is not None and resolved.strategy.build().steps.between_steps is not None

    def _can_run(self, entry: PlanCandidate) -> bool:
        from psgdsim.sim.unsupported import check_sim_support

        if (resolved := self._try_read(_scenario_overrides(entry))) is None:
            return False
        try:
            check_sim_support(build(resolved, is_timed=False))
        except PsgdsimError:
            return False
        return True

    def _inheritable_keys(self) -> dict[str, Any]:
        """Return the keys of the scenario's strategy that other strategies may inherit."""
        spec = self._base.strategy
        keys = {*non_default_settings(self._base)["strategy"]} - spec.chosen
        keys |= {*_COHORT_KEYS} if is_federated(self._base) else set()
        keys |= {"on_peer_loss"} if self._experiment.strategy.recovery.tolerates_loss else set()
        return {key: value for key, value in spec.document().items() if key in keys}

    def _overlap_keys(self, baseline: PlanCandidate) -> dict[str, Any]:
        """Return the keys with which a large model's gradients are sent during the backward pass."""
        if sum(self._experiment.clock_task.backward.leaf_nbytes) <= DDP_BUCKET_NBYTES:
            return {}
        for keys in _OVERLAP_SETTINGS:
            if self._can_run(baseline._replace(strategy={**baseline.strategy, **keys})):
                return keys
        return {}

    def _has_required_keys(self, entry: PlanCandidate) -> bool:
        is_lost = any(fault.may_lose_ranks for fault in self._experiment.faults) and not self._experiment.may_restart
        required = (*_REQUIRED_KEYS, "on_peer_loss") if is_lost else _REQUIRED_KEYS
        if lacking := [key for key in required if key in self._inherited and key not in _strategy_keys(entry)]:
            self.left_out[entry.method] = f"it has no strategy.{lacking[0]}"
        return not lacking

    def _build_variant(self, entry: PlanCandidate) -> MethodVariant:
        """Build a variant from an entry, adding each group of inherited keys that keeps the scenario valid."""
        kinds = self._base.strategy.kind, entry.strategy["kind"]
        known = {key for key in _strategy_keys(entry) if has_same_meaning(FAMILIES["strategies"], key, *kinds)}
        inherited = {key: value for key, value in self._inherited.items() if key in known}

        def extended(entry: PlanCandidate, keys: Collection[str]) -> PlanCandidate:
            added = {key: value for key, value in inherited.items() if key in keys}
            own = {key: value for key, value in entry.strategy.items() if not (key in ALGORITHM_KEYS and key in added)}
            return entry._replace(strategy=added | own)

        def is_valid(entry: PlanCandidate) -> bool:
            return self._try_read(_scenario_overrides(entry)) is not None

        tries = list(_peer_loss_fallbacks(extended(entry, ("shard", *PEER_LOSS_KEYS))))
        first = next(filter(is_valid, tries), tries[0])
        groups = [[key for key in keys if key in inherited] for keys in (_COHORT_KEYS, *_SENDING_KEYS)]
        entry = extended(first, keys_that_fit(groups, lambda keys: is_valid(extended(first, keys))))
        return MethodVariant(
            entry.method,
            entry.detail,
            _scenario_overrides(entry),
            is_reserve=entry.is_reserve,
            has_default_algorithm=entry.strategy.get("algorithm") not in (None, self._inherited.get("algorithm")),
            replicas=self._replicas if entry.method == PER_SITE else (),
        )

    def _ensure_scenario_variant(self) -> MethodVariant:
        """Return the variant that equals the scenario's method; if there is none, add one."""
        base, baseline = self._base, self.variants[0]
        for i, variant in enumerate(self.variants):
            resolved = self._try_read(variant.setting_at(0))
            if resolved and _method_signature(resolved) == _method_signature(base):
                self.variants[i] = replace(variant, is_reserve=False)
                return self.variants[i]
        kinds = [kind for kind in (base.strategy.kind, base.codec.kind) if kind != "identity"]
        added = (
            MethodVariant(baseline.method, "your keys")
            if kinds == ["all_reduce"]
            else MethodVariant(f"your {' with '.join(kinds)}")
        )
        self.variants.append(with_scaled_rank(added, base, self._try_read))
        return self.variants[-1]


def _strategy_keys(entry: PlanCandidate) -> set[str]:
    return {parameter.name for parameter in FAMILIES["strategies"][entry.strategy["kind"]].parameters}


def _scenario_overrides(entry: PlanCandidate) -> dict[str, str]:
    parts: Mapping[str, Any] = {"strategy": dict(entry.strategy), "codec": dict(entry.codec), **entry.more}
    return {key: as_yaml(value) for key, value in parts.items()}


def _peer_loss_fallbacks(entry: PlanCandidate) -> Iterator[PlanCandidate]:
    """Yield an entry, then fallbacks for servers that cannot wait for lost peers or that need a quorum."""
    yield entry
    if "on_peer_loss" in entry.strategy:
        yield from (
            entry._replace(strategy={**entry.strategy, **keys}) for keys in ({"on_peer_loss": "drop"}, {"quorum": 0.5})
        )


def _method_signature(resolved: Scenario) -> tuple[str, ...]:
    return repr(resolved.strategy), repr(resolved.codec), repr(resolved.optimizer)
