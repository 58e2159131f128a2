"""A strategy's declared capabilities, in small groups; the defaults describe a plain synchronous strategy."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Annotated, Any, Final, Literal

from pydantic import Field

from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import Count, FloatType, Settings
from psgdsim.base.types import Params
from psgdsim.core.privacy import PrivacyBudget
from psgdsim.core.task import Task
from psgdsim.core.views.rules import Elasticity
from psgdsim.data.blocks.assignment import Redundancy, num_holders

_NEGLIGIBLE_REST: Final = 0.025
"""An epoch leaves out this share of the samples at most, as `drop_last` does, so that it ends with a step."""


@dataclass(frozen=True)
class StaggeredExchanges:
    """Exchanges that overlap with local steps, but not with each other.

    Args:
        delay: the number of steps for which each exchange is in flight.
        shortest: the shortest `period` that has the same exchanges, and no exchange in its first step. A longer period
            only adds steps like that first step.
    """

    delay: int
    shortest: int


@dataclass(frozen=True, kw_only=True)
class Steps:
    """The steps of a strategy.

    Args:
        period: the number of steps after which the messages repeat; `plan` ends trials at multiples of the period.
        changes_model: `(task, world_size, step)` -> whether the step changes the models that `Node.checkpoint` gets.
            Evaluations, and so a patience, wait for such a step. None for the last step of each period.
        may_drift: whether workers in lock step may be steps apart when one ends such a step, as with overlapped
            exchanges. A simulation then does not hold them up to judge a target; see `sim.targets`.
        epochs: `(task, world_size)` -> the passes over the training set that a step makes, on average. The keys that
            count epochs follow from it. None if a step uses one global batch.
        num_blocks: `(world_size) -> int`, the number of blocks that the samples of a step are divided into.
        has_epochs: whether each worker iterates over its own samples in batches, the last of which may be smaller.
            batch_size may then exceed the number of samples. `plan` and `explain` treat such a strategy as federated.
        depends_on_time: whether times can change the values in a run without faults, as through the order of arrivals
            or a timeout. If not, a sweep trains once for all networks and compute times.
        accumulation: the number of micro-batches per batch; set by the scenario key of the same name.
        batch_sizes: `(task, world_size)` -> each worker's possible batch sizes; empty for a worker that never
            trains. None for the sizes from `Task.rows`.
        repeats_from: the step from which all periods make the same calls, with messages only in their last step and
            none in flight after it; or None. The programs must take their steps from `Task.steps`, because a
            simulation without values may then skip steps.
        redundancy: the number of workers that compute each sample; throughput counts a sample once. With None, a
            worker that computes several blocks in one call is taken to share them with others, and the run says so.
            May also be a function, `(task, world_size)` -> the mean number.
        between_steps: the strategy's use of a worker's single steps, shown when a model with `train=` is refused. None
            if the strategy does not use single steps, and its workers hand whole rounds of such a model to `OwnRounds`.
        turns: allows timing a long period from a few steps; None if the exchanges are not staggered.
        num_updates: `(world_size)` -> the number of updates that the model gets from `world_size` gradients: 1 for
            their mean, `world_size` if each is applied alone. `compare` warns if this number differs between strategies
            that are ranked at one learning rate. None if each step is one update, from a varying number of workers.
        mean_weight: `({staleness: share of the gradients})` -> the mean factor on a gradient, if stale ones count less.
        has_own_optimizer: whether the strategy scales the steps itself, as with outer momentum, so that the step size
            is unknown.
        num_messages: `(world_size)` -> the messages that all ranks receive in a step, if that grows much faster than
            the number of workers. A run that will be slow then says so at its start.
        num_gradients: `(world_size)` -> the gradients or updates that all workers hold at once, for the check of the
            memory. None for one per worker; with `has_epochs`, for one in all.
    """

    period: int = 1
    changes_model: Callable[[Task, int, int], bool] | None = None
    may_drift: bool = False
    epochs: Callable[[Task, int], float] | None = None
    num_blocks: Callable[[int], int] = lambda world_size: world_size
    has_epochs: bool = False
    depends_on_time: bool = True
    accumulation: int = 1
    batch_sizes: Callable[[Task, int], Sequence[Sequence[int]]] | None = None
    repeats_from: int | None = None
    redundancy: int | Callable[[Task, int], float] | None = None
    between_steps: str | None = "acts on single steps"
    turns: StaggeredExchanges | None = None
    num_updates: Callable[[int], float] | None = lambda _world_size: 1
    mean_weight: Callable[[Mapping[float, float]], float] | None = None
    has_own_optimizer: bool = False
    num_messages: Callable[[int], int] | None = None
    num_gradients: Callable[[int], int] | None = None

    def __post_init__(self) -> None:
        if not (isinstance(self.period, int) and self.period >= 1):
            raise ValueError(f"period: expected a whole number of at least 1; got {self.period!r}")
        if not (self.num_updates is None or callable(self.num_updates)):
            raise ValueError(f"num_updates: expected a function of world_size; got {self.num_updates!r}")
        is_count = isinstance(self.redundancy, int) and self.redundancy >= 1
        if not (is_count or self.redundancy is None or callable(self.redundancy)):
            raise ValueError(f"redundancy: expected a whole number of at least 1; got {self.redundancy!r}")

    def is_model_changed(self, task: Task, world_size: int, step: int) -> bool:
        """Return `changes_model`, or its default."""
        return step % self.period == 0 if self.changes_model is None else self.changes_model(task, world_size, step)

    def per_epoch(self, task: Task, world_size: int) -> float:
        """Return the number of steps in an epoch."""
        if self.epochs is not None:
            return 1 / self.epochs(task, world_size)
        steps = task.dataset.epoch_samples / task.global_rows
        is_nearly_whole = steps % 1 <= _NEGLIGIBLE_REST * steps
        return int(steps) if is_nearly_whole else steps

    def num_full_updates(self, world_size: int, num_steps: int, staleness: Mapping[float, float]) -> float | None:
        """Return `num_updates` times the mean weight of an update, or None if the step size is unknown.

        Args:
            world_size: the number of workers.
            num_steps: the number of a run's steps.
            staleness: the number of the run's gradients for each staleness.
        """
        if self.has_own_optimizer:
            return None
        total = sum(staleness.values())
        if not total and (self.num_updates is None or self.mean_weight is not None):
            return None
        num_updates = world_size * num_steps / total if self.num_updates is None else self.num_updates(world_size)
        if self.mean_weight is not None:
            num_updates *= self.mean_weight({tau: count / total for tau, count in sorted(staleness.items())})
        return float(num_updates)

    def gradients_at_once(self, world_size: int) -> int:
        """Return `num_gradients`, or its default."""
        if self.num_gradients is not None:
            return self.num_gradients(world_size)
        return 1 if self.has_epochs else world_size

    def batches(self, task: Task, world_size: int) -> Sequence[Sequence[int]]:
        """Return the possible batch sizes of each block of samples."""
        if self.batch_sizes is not None:
            return self.batch_sizes(task, world_size)
        return [(rows,) for rows in task.rows(self.num_blocks(world_size))]


def every_local_steps(num: int) -> Callable[[Task, int, int], bool]:
    """Return `Steps.changes_model` for a server that gets an update whenever the workers have made `num` steps."""
    return lambda _task, world_size, step: step % -(-num // world_size) == 0


def declared_redundancy(redundancy: Redundancy) -> int | Callable[[Task, int], float]:
    """Return `Steps.redundancy` for a strategy's parameter, which may depend on the number of workers."""
    if isinstance(redundancy, int):
        return redundancy
    return lambda _task, world_size: num_holders(redundancy, world_size)


@also_called(keys={"group_size": "group"})
class Shard(Settings):
    """The division of a model among neighbouring ranks, as in ZeRO, FSDP and HSDP."""

    stage: Annotated[
        Literal[1, 2, 3],
        Field(description="1 divides the optimizer state; 2 also the gradients; 3 also the parameters"),
    ] = 3
    group: Annotated[Count | None, Field(description="the ranks that share one model; null for all")] = None
    param_dtype: Annotated[
        FloatType | None, Field(description="type of the gathered parameters, as in FSDP; null for the model's dtype")
    ] = None
    reduce_dtype: Annotated[
        FloatType | None, Field(description="type in which gradients are summed, as in FSDP; null for `param_dtype`")
    ] = None
    collectives: Annotated[
        bool, Field(description="whether a group's own collectives take time; false if `compute` includes them")
    ] = True

    @property
    def gradient_dtype(self) -> FloatType | None:
        """The type of the gradients that are sent; None for the model's."""
        return self.reduce_dtype or self.param_dtype

    def group_size(self, world_size: int) -> int:
        """Return the number of ranks that share one model."""
        return self.group or world_size


@dataclass(frozen=True, kw_only=True)
class Models:
    """The models that a strategy's ranks hold.

    Args:
        is_replicated: whether all counting ranks with the whole model end with the same parameters, bit for bit; the
            run fails on a mismatch. If not, and workers count the steps, the result is the mean of their models.
        has_own_copies: whether each worker steps a copy of its own, even with a period of 1 and `is_replicated`; the
            check of the memory then counts a model per worker.
        is_sharded: whether each server has a part of the model, and only workers have the whole model.
        is_personal: whether workers keep personal parameters, passed to `Node.keep_local`.
        keeps_state: `(params)` -> whether the personal parameters include some of the model's state.
        shares_worker_state: whether workers pass the state of `train=` to `Node.keep_local`, so that `evaluate=` can
            take a worker.
        sends_state_uncoded: whether the workers can send a model's state beside their updates, as `separate` needs.
        is_bitwise: whether ranks must compute bit-identical results; simulations then always use `execution: exact`.
        evaluates_average: whether `checkpoint` receives the result of `Task.evaluated`, as schedule-free optimizers
            need.
        averages_state: whether model state, such as batch normalisation statistics, is exchanged with the parameters;
            otherwise the state stays local. This suits programs that average models or fresh gradients and step with
            `Task.apply`. Other updates may make a variance negative.
        seed_offsets: `(world_size)` -> the first argument of `Task.init` for each model that is trained, so that the
            initial models can be evaluated.
        settings: `(world_size)` -> a label for each model; by default all are alike. Models with one label are seeds,
            whose metrics are averaged. The label with the lowest training loss is the result.
        shard: how groups of workers divide the model `sized`, or the `timed_as` model; None if each worker has the
            whole model.
    """

    is_replicated: bool = True
    is_sharded: bool = False
    is_personal: bool = False
    is_bitwise: bool = False
    evaluates_average: bool = False
    averages_state: bool = False
    seed_offsets: Callable[[int], Sequence[int]] = lambda _world_size: (0,)
    shard: Shard | None = None
    keeps_state: Callable[[Params], bool] = lambda _params: False
    shares_worker_state: bool = False
    sends_state_uncoded: bool = False
    has_own_copies: bool = False
    settings: Callable[[int], Sequence[Hashable]] = lambda _world_size: ()


Weighting = Literal["gradients", "steps", "mean", "equal"]


@dataclass(frozen=True, kw_only=True)
class Updates:
    """The updates that a strategy's workers send; warnings, postprocessors and attacks rely on this.

    Args:
        is_encoded: whether workers pass updates to the scenario's codec, where a `Postprocessor` can change them.
        is_in_pieces: whether the codec gets each update in several pieces: buckets, fragments or the shards of servers.
        sends_state: whether workers also send state that depends on their data, such as control variates.
        is_postprocessed: set by `postprocessed`.
        is_attackable: whether the server's program takes a third argument, the `AttackerGroup`, and forges the
            attackers' updates with an `UpdateAggregator`.
        is_summed: whether payloads are summed in transit, as in a ring, instead of being decoded one by one.
        is_weighted: whether an update is a mean of the same step over workers, weighted by their batches' sizes.
        weighting: where blocks of unequal sizes get their weights, so that every sample counts the same. `gradients`:
            the task scales each block's gradient. `steps`: each worker has its own optimizer, and scales its steps by
            `SampleOrder.step_factors`. `mean`: the strategy weights its means itself, as by `SampleOrder.weights`.
            `equal`: nowhere, so that all blocks count the same, also in `train_loss`. None for `gradients`, or with
            `Steps.has_epochs` for `mean`.
        has_feedback: whether values that the scenario's codec drops are included in a later update even without error
            feedback.
        has_downlink_feedback: the same for a codec among the strategy's own parameters.
        sends_models: whether the codec gets parameters instead of gradients or changes.
        takes_signed_steps: whether each parameter moves by about the learning rate per step, as with Adam.
        privacy: the noise that a server adds to the sum of the updates in each step; evaluations then report `epsilon`.
        island: the number of neighbouring ranks that each send one shard of the same update.
        fragments: the number of fragments that are exchanged one by one, if the model has that many arrays.
        no_rule_reason: why a model with `aggregate=` is refused; None if the server calls the model's rule.
        keys_of_mean: the strategy's parameters that have no effect if such a rule replaces the mean.
    """

    is_encoded: bool = True
    is_in_pieces: bool = False
    sends_state: bool = False
    is_postprocessed: bool = False
    is_attackable: bool = False
    is_summed: bool = False
    is_weighted: bool = True
    weighting: Weighting | None = None
    has_feedback: bool = False
    has_downlink_feedback: bool = True
    sends_models: bool = False
    takes_signed_steps: bool = False
    privacy: PrivacyBudget | None = None
    island: int = 1
    fragments: int = 1
    no_rule_reason: str | None = "does not call it; use fedavg or fedbuff"
    keys_of_mean: tuple[str, ...] = ()


@dataclass(frozen=True, kw_only=True)
class Recovery:
    """A strategy's response to the loss of a worker.

    Args:
        survives_loss: whether the programs continue without the lost worker, by catching `PeerLost`. A rank that comes
            back starts its program again from the first line.
        awaits_lost: whether the programs wait for the worker instead; the run fails if the worker does not return.
        needs_all: the reason to show when losing a rank ends the run.
        elasticity: set by `elastic`, whose programs consult a coordinator about the members.
        invariant: `(states)` -> a description of the flaw, or None. The function gets the states that all members
            passed to `Node.checkpoint` after one step, by `node.rank` and with numpy arrays. Only the search for faults
            calls it, for strategies in lock step without servers. In `sgp`, for example, the push weights must add up
            to the number of members.
        group: the number of neighbouring ranks that can only train together, if that exceeds the group of
            `Models.shard`. With `elastic`, the ranks of a group leave and join together, and may exchange messages in
            local steps.
        is_local: set by `elastic`: `(task, step)` -> whether that step has no vote, and so ends no round.
    """

    survives_loss: bool = False
    awaits_lost: bool = False
    needs_all: str = "the others wait for what each of them sends"
    elasticity: Elasticity | None = None
    invariant: Callable[[Sequence[Any]], str | None] | None = None
    group: int = 1
    is_local: Callable[[Task, int], bool] = lambda _task, _step: False

    @property
    def tolerates_loss(self) -> bool:
        """Whether the programs either continue without a lost worker or wait for the worker."""
        return self.survives_loss or self.awaits_lost


@dataclass(frozen=True, kw_only=True)
class Needs:
    """A strategy's requirements on the rest of the scenario.

    Args:
        sgd: the strategy keeps its own optimizer moments, so the scenario's optimizer must be `sgd`, or declare
            `is_plain_sgd`.
        values: the programs branch on numbers (`Node.read`), which the model `sized` does not have.
        stages: the strategy computes gradients stage by stage, which rules out dropout and model state.
        plain_ring: the strategy has rings in chunks, which rule out network models that treat each message by itself.
        matrices: the strategy compresses vectors much less than matrices.
        idle_keys: the strategy's parameters that have no effect given the other settings, each with the reason, such as
            "without redundancy". A new run is refused if such a parameter differs from its default.
    """

    sgd: bool = False
    values: bool = False
    stages: bool = False
    plain_ring: bool = False
    matrices: bool = False
    idle_keys: Mapping[str, str] = field(default_factory=dict, hash=False)


@dataclass(frozen=True, kw_only=True)
class Engines:
    """The faster engines that may simulate a strategy; the event-driven engine always can.

    Args:
        vectorized: whether all workers run the same operations on their own data. Control flow and peers must not
            depend on the rank, which may only be passed to `SampleOrder.ids`, `psgdsim.per_rank.pick` or a kernel.
            Workers send only to servers or join a collective, and do one thing at a time. A server receives from
            `range(node.world_size)` with `recv_each`, and replies with `send_each`. No program reads a number or the
            time. A simulation may then run the program once for all workers. It detects a violation, but must then
            restart.
    """

    vectorized: bool = False
