"""The parameter server: workers push gradients and pull parameters, synchronously or asynchronously."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Annotated, Final, Literal

from pydantic import Field

from psgdsim.base.parts.aliases import RejectedAlias, also_called
from psgdsim.base.parts.settings import Count
from psgdsim.codecs.base import Codec
from psgdsim.core.node import Node
from psgdsim.core.task import Task
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.capabilities import Engines, Models, Recovery, Steps, Updates
from psgdsim.strategies.common.aggregation import Aggregation
from psgdsim.strategies.common.attacks import AttackerGroup
from psgdsim.strategies.common.parameters import check_within_world
from psgdsim.strategies.common.peer_loss import OnPeerLoss, tolerated_errors
from psgdsim.strategies.delay_compensation import DelayCompensation
from psgdsim.strategies.other_names import translate_backup, translate_ssp_bound
from psgdsim.strategies.server.server import ParameterServer, SynchronousServer, UpdateRule, mean_discount
from psgdsim.strategies.server.shards import ShardServer, check_shards
from psgdsim.strategies.server.sync_modes import RestartingServer, RingmasterServer, SspServer
from psgdsim.strategies.server.workers import RestartedWorker, SspWorker, push_pull_worker

SyncMode = Literal[
    "bsp",
    "async",
    "backup",
    "k_sync",
    "k_batch_sync",
    "k_async",
    "k_batch_async",
    "staleness_aware",
    "ssp",
    "ringmaster",
]

RESTARTING_MODES: Final = ("backup", "k_sync", "k_batch_sync")
"""The modes in which all workers restart after every update."""

WAITING_MODES: Final = ("bsp", "backup", "k_sync", "k_async", "ssp")
"""The modes in which progress may depend on a particular worker. In the others, any gradients will do."""

MODES_BY_SETTING: Final[dict[str, tuple[str, ...]]] = {
    "k": ("k_sync", "k_batch_sync", "k_async", "k_batch_async", "staleness_aware"),
    "backup": ("backup",),
    "staleness_bound": ("ssp",),
    "cached_reads": ("ssp",),
    "delay_threshold": ("ringmaster",),
    "interrupt": ("ringmaster",),
    "aggregation": ("bsp", "backup", "k_sync", "k_async"),
    "delay_compensation": ("async", "k_async", "k_batch_async", "staleness_aware"),
    "downlink": ("bsp", "async", "k_async", "k_batch_async", "staleness_aware"),
}
"""The values of `sync` that accept each setting."""

REQUIRED_SETTINGS: Final = {
    "k": "how many gradients make an update",
    "backup": "the number of workers not to wait for",
    "staleness_bound": "how many gradients a worker may be ahead of the slowest",
    "delay_threshold": "the staleness at which a gradient is dropped",
}
"""Descriptions of the settings that sync modes require. Without `k`, `staleness_aware` updates on every gradient."""


NumServers = Annotated[int, Field(ge=1, le=10_000)]


@register_strategy("parameter_server")
@also_called(
    "ps param_server",
    {
        "mode consistency": "sync",
        "staleness s bound slack": "staleness_bound",
        "backup_workers num_backup_workers num_backup": translate_backup,
        "async asynchronous": RejectedAlias("sync says who waits", "sync: async"),
        "max_staleness": translate_ssp_bound,
    },
)
def parameter_server(
    sync: SyncMode = "bsp",
    on_peer_loss: OnPeerLoss = "fail",
    *,
    k: Count | None = None,
    backup: Annotated[int, Field(ge=0)] | None = None,
    staleness_bound: Annotated[int, Field(ge=0)] | None = None,
    cached_reads: bool = False,
    delay_compensation: DelayCompensation | None = None,
    servers: NumServers = 1,
    downlink: Codec | None = None,
    delay_threshold: Count | None = None,
    interrupt: bool = False,
    aggregation: Aggregation | None = None,
) -> Strategy:
    """Keep the model on a server, which collects gradients from the workers and sends them parameters.

    `sync` says when the server updates the model, and who waits. N workers; m bytes of parameters; K is `k`; tau is the
    staleness of a gradient, the number of updates between reading w and using the gradient.

    - `bsp`: in every step the server waits for all workers, applies the mean of their gradients, weighted by sample
      count, and answers all workers. The result equals `all_reduce`. Source: Li et al., OSDI 2014; Zinkevich et al.,
      NIPS 2010.
    - `async`: the server applies each gradient as it arrives and answers the sender, which continues at once. The mean
      of tau is N - 1, no matter how fast each worker is. Source: Dean et al., NIPS 2012 (Downpour SGD); Lian et al.,
      NIPS 2015.
    - `k_sync`: an update uses the first K gradients of different workers at the current w. Then all workers start again
      from the new w; unfinished work is abandoned, and gradients that arrive late are dropped. tau is 0.
    - `k_batch_sync`: the same with any K gradients: until there are K, a worker that is done continues at the same w
      with other samples.
    - `k_async`: an update uses the next K gradients of different workers, however old. These workers wait for the new
      w; the others continue. The mean of tau is N / K - 1.
    - `k_batch_async`: the same with any K gradients: a worker reads w as soon as it has sent its gradient, and never
      waits for others. The mean of tau is (N - 1) / K. Source of the four `k_` modes: Dutta et al., AISTATS 2018.
    - `backup`: `k_sync` with K = N - `backup`. Source: Chen et al., ICLR workshop 2016.
    - `staleness_aware`: `k_batch_async`, with gradients weighted by 1 / tau if tau > 1; `k` is 1 by default. This is
      n-softsync with n = N / K. Source: Zhang et al., IJCAI 2016.
    - `ssp`: each gradient is applied as it arrives, but a worker waits while it is more than `staleness_bound`
      gradients ahead of the slowest. 0 takes the time of `bsp`; a large bound is `async`. Source: Ho et al., NIPS 2013.
    - `ringmaster`: `async`, but a gradient with tau >= `delay_threshold` is dropped, and its worker starts again from
      the current w. Slow workers may never count, so all should have the same kind of data. Source: Maranjyan, Tyurin
      and Richtárik, ICML 2025, arXiv 2501.16168, algorithm 4; with `interrupt`, algorithm 5.

    With `servers: s`, the model is cut into s contiguous parts of equal size, each on its own server. Workers send and
    receive all parts at once, in s times as many messages. On a star with latency alpha and bandwidth B, communication
    takes 2 (alpha + N m / (s B)) per step, but at least 2 (alpha + m / B). With the codec `identity`, the result equals
    the result with one server; `clip_norm` and aggregations that use distances, however, apply to each part separately.

    With `downlink`, the server answers C(w - w_i) instead of w, where w_i is the worker's copy; both ends add the
    decoded difference to w_i. Values that the codec C drops are part of the next difference, so w_i follows w if C is a
    contraction. The first parameters are sent uncompressed. With `bsp` and `on_peer_loss: fail`, all copies are equal,
    are encoded once per step, and are the model that is evaluated. Otherwise w is evaluated, and the server stores a
    copy and a codec state for each worker. Source: the server of SGQ in the Parallel-SGD project; Tang et al., ICML
    2019, arXiv 1905.05957 (DoubleSqueeze), where the server keeps a residual instead.

    Bytes per step: with `bsp` 2 N m. With `async`, `k_batch_async` and `k_async` 2 m per gradient. With `k_sync`,
    `k_batch_sync` and `backup`, N m down and at least K m up per update, including gradients that arrive late. With
    `ringmaster` 2 m per gradient, used or not, and m per interruption.

    Note:
        The optimizer runs on the server. Except with `bsp`, a step of the server is as many updates as use N gradients;
        workers have a row in `steps.csv` for each gradient that was used, and the server counts late gradients in
        `dropped`. In real mode a computation cannot be interrupted: a worker that has to start again first finishes the
        computation, and drops the result. `staleness_aware` scales the gradient, not the learning rate; with optimizers
        that normalise gradients this is not the same.

    Args:
        sync: when the server updates the model, and who waits for it.
        on_peer_loss: `fail`, losing a worker ends the run. `drop`, the run continues with the others, and with the lost
            worker once it is back and asks for the model; with `bsp` the mean is then over the gradients that exist,
            and each worker computes one gradient more at the end. `wait`, as `drop`, but a step or update that needs
            the lost worker waits until it is back; a worker that never returns ends the run, as does losing all workers
            at once. In real mode, `real.restarts` says how often lost workers are started again. `wait` is not
            available with `async`, `k_batch_sync`, `k_batch_async`, `staleness_aware` and `ringmaster`, which wait for
            no particular worker.
        k: gradients per update, 1 to N; for the `k_` modes and `staleness_aware`.
        backup: number of slowest workers that the server does not wait for, less than N; for `backup`.
        staleness_bound: how many gradients a worker may be ahead of the slowest; for `ssp`.
        cached_reads: whether workers keep using their own copy of w, with their own updates applied, and continue while
            a gradient is being sent, until the bound requires them to read w. Sends fewer bytes down, but uses older
            parameters. Only for `ssp`.
        delay_compensation: how stale gradients are corrected; null for not at all. For `async`, `k_async`,
            `k_batch_async` and `staleness_aware`.
        servers: number of servers that the model is divided among. More than 1 only with `bsp` and
            `on_peer_loss: fail`.
        downlink: codec of the server's answers; null or `identity` for none. Do not use `error_feedback` here: dropped
            values are corrected anyway. For `bsp`, `async`, `k_async`, `k_batch_async` and `staleness_aware`.
        delay_threshold: staleness at or above which a gradient is dropped, R; for `ringmaster`.
        interrupt: whether a worker starts again as soon as its gradient is too old, without finishing it; for
            `ringmaster`.
        aggregation: a robust rule that replaces the mean, to tolerate faulty workers; null for the mean. For `bsp`,
            `backup`, `k_sync` and `k_async`, where each gradient of an update is another worker's.
    """
    downlink = None if downlink is None or downlink.is_identity else downlink
    settings = {"k": k, "backup": backup, "staleness_bound": staleness_bound, "delay_compensation": delay_compensation}
    _check_settings(sync, {**settings, "cached_reads": cached_reads or None, "downlink": downlink})
    _check_settings(
        sync, {"delay_threshold": delay_threshold, "interrupt": interrupt or None, "aggregation": aggregation}
    )
    _check_loss_and_servers(sync, on_peer_loss, servers)
    is_server_driven = sync != "bsp" or on_peer_loss != "fail"
    tolerated = tolerated_errors(on_peer_loss)
    rule_for = partial(_update_rule, sync, k, backup, delay_compensation)

    def check(world_size: int, codec: Codec) -> None:
        _check_counts(world_size, k, backup, aggregation)
        _check_sharded_codecs(servers, codec, downlink)

    async def worker(node: Node, task: Task) -> None:
        # A worker has nothing to do without the server, but with `wait` it must fail so that the run stops waiting.
        with contextlib.suppress(*(tolerated if on_peer_loss == "drop" else ())):
            if sync in (*RESTARTING_MODES, "ringmaster"):
                num = k if k is not None and sync == "k_batch_sync" else 1
                await RestartedWorker(node, task, tolerated, num=num).run()
            elif sync == "ssp":
                await SspWorker(node, task, tolerated, bound=staleness_bound if cached_reads else None).run()
            else:
                await push_pull_worker(node, task, downlink, is_server_driven=is_server_driven)

    async def server(node: Node, task: Task, attackers: Sequence[AttackerGroup] = ()) -> None:
        rule = replace(rule_for(node.world_size), awaits_lost=on_peer_loss == "wait", downlink=downlink)
        rule = replace(rule, aggregation=aggregation, attackers=attackers)
        program: Callable[..., ParameterServer] = RestartingServer if sync in RESTARTING_MODES else ParameterServer
        if staleness_bound is not None:
            program = partial(SspServer, bound=staleness_bound)
        elif delay_threshold is not None:
            program = partial(RingmasterServer, threshold=delay_threshold, interrupts=interrupt)
        elif not is_server_driven:
            program = SynchronousServer if servers == 1 else ShardServer
        await program(node, task, rule, tolerated).run(is_server_driven=is_server_driven)

    return Strategy(
        worker,
        check,
        server=server,
        num_servers=servers,
        is_lock_step=not is_server_driven,
        check_task=partial(check_shards, num_servers=servers) if servers > 1 else None,
        steps=Steps(
            depends_on_time=is_server_driven,
            num_updates=lambda size: size / (rule_for(size).num_gradients or size),
            mean_weight=mean_discount if sync == "staleness_aware" else None,
        ),
        recovery=_loss_recovery(sync, servers, on_peer_loss),
        models=Models(
            is_sharded=servers > 1,
            averages_state=sync in ("bsp", *RESTARTING_MODES) and servers == 1 and downlink is None,
        ),
        updates=Updates(
            is_in_pieces=servers > 1,
            is_weighted=sync in ("bsp", *RESTARTING_MODES),
            weighting="gradients" if aggregation is None else "equal",
            is_attackable=sync in MODES_BY_SETTING["aggregation"],
        ),
        engines=Engines(vectorized=aggregation is None),
    )


def _check_counts(world_size: int, k: int | None, backup: int | None, aggregation: Aggregation | None) -> None:
    """Raise `ValueError` if an update needs more workers than there are."""
    check_within_world("k", k, world_size)
    if backup is not None and backup >= world_size:
        raise ValueError(f"backup: expected fewer than world_size ({world_size}); got {backup}")
    if aggregation is not None:
        aggregation.check(k or world_size - (backup or 0))


def _check_sharded_codecs(servers: int, uplink: Codec, downlink: Codec | None) -> None:
    """Raise `ValueError` if a codec cannot encode the slice of one of several servers."""
    if servers > 1 and (uplink.is_structured or (downlink is not None and downlink.is_structured)):
        raise ValueError(
            "servers: expected 1 with a codec that looks at single arrays of the model, such as layers or "
            f"power_sgd, because each server gets an unnamed slice; got {servers}"
        )


def _loss_recovery(sync: SyncMode, servers: int, on_peer_loss: OnPeerLoss) -> Recovery:
    """Return what happens when a rank is lost."""
    if servers > 1:
        reason = "the shards of the model on the servers must all apply the same gradients"
    else:
        reason = f"on_peer_loss is {on_peer_loss!r}; with 'drop', sync {sync!r} continues with the remaining workers"
    return Recovery(survives_loss=on_peer_loss == "drop", awaits_lost=on_peer_loss == "wait", needs_all=reason)


def _update_rule(
    sync: SyncMode, k: int | None, backup: int | None, compensation: DelayCompensation | None, world_size: int
) -> UpdateRule:
    """Return the rule of a mode that updates with all but `backup` gradients, with `k`, or else with one."""
    if sync == "bsp":
        return UpdateRule()
    return UpdateRule(
        num_gradients=(k or 1) if backup is None else world_size - backup,
        is_waiting=False,
        is_distinct=sync not in ("k_batch_sync", "k_batch_async", "staleness_aware"),
        is_discounted=sync == "staleness_aware",
        compensation=compensation,
    )


def _check_loss_and_servers(sync: SyncMode, on_peer_loss: OnPeerLoss, servers: int) -> None:
    """Raise `ValueError` if a mode cannot wait for a worker, or the shards would become inconsistent."""
    if on_peer_loss == "wait" and sync not in WAITING_MODES:
        waiting = f"{', '.join(map(repr, WAITING_MODES[:-1]))} or {WAITING_MODES[-1]!r}"
        raise ValueError(
            f"on_peer_loss: 'wait' only with sync {waiting}, because {sync!r} waits for no particular worker; "
            "expected 'fail' or 'drop'"
        )
    if servers > 1 and sync != "bsp":
        raise ValueError(
            f"servers: expected 1 with sync {sync!r}, because shards that update at different times have no model in "
            f"common; got {servers}: use sync 'bsp'"
        )
    if servers > 1 and on_peer_loss != "fail":
        raise ValueError(
            f"servers: expected 1 with on_peer_loss {on_peer_loss!r}, because each shard would continue with its own "
            f"workers; got {servers}: use on_peer_loss 'fail'"
        )


def _check_settings(sync: SyncMode, settings: dict[str, object]) -> None:
    """Raise `ValueError` if a setting is missing or would be ignored."""
    for name, value in settings.items():
        modes = MODES_BY_SETTING[name]
        if value is not None and sync not in modes:
            named = " or ".join([", ".join(map(repr, modes[:-1])), repr(modes[-1])]) if modes[1:] else repr(modes[0])
            unset = f"strategy.{name}={'false' if value is True else 'null'}"
            raise ValueError(f"{name}: only with sync {named}; got sync {sync!r}: remove it, or also set {unset}")
        if value is None and sync in modes and name in REQUIRED_SETTINGS and sync != "staleness_aware":
            raise ValueError(f"sync: needs {name}, {REQUIRED_SETTINGS[name]}; got {sync!r} without it")
