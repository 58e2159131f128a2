"""Federated averaging: sampled clients train on local data, and a server averages the resulting models."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Annotated, Final, Literal

from pydantic import Field

from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import Count, NonNegative, Share
from psgdsim.base.units import Duration
from psgdsim.base.user_code.sources import is_built_in
from psgdsim.codecs.base import Codec
from psgdsim.core.node import Node
from psgdsim.core.optimizers import Optimizer
from psgdsim.core.task import Task
from psgdsim.strategies.base import Program, Strategy, register_strategy
from psgdsim.strategies.capabilities import Models, Needs, Recovery, Steps, Updates
from psgdsim.strategies.common.aggregation import Aggregation
from psgdsim.strategies.common.attacks import AttackerGroup
from psgdsim.strategies.common.peer_loss import FailOrDrop
from psgdsim.strategies.federated.client import ClientSettings
from psgdsim.strategies.federated.client_program import run_client
from psgdsim.strategies.federated.privacy import Privacy, PrivateServer, check_no_shared_state
from psgdsim.strategies.federated.selection import ClientSelection
from psgdsim.strategies.federated.server import FedAvgServer, RoundSettings
from psgdsim.strategies.federated.sharing import ParameterSharing
from psgdsim.strategies.other_names import FEDAVG_ALIASES, SERVER_OPTIMIZER_ALIASES

LocalEpochs = Annotated[int, Field(ge=1, le=10_000)]

DEFAULT_LOCAL_EPOCHS: Final = 5
"""The default number of local epochs."""


@register_strategy("fedavg")
@also_called(
    "federated federated_averaging",
    {
        **FEDAVG_ALIASES,
        **SERVER_OPTIMIZER_ALIASES,
        "round_timeout": "timeout",
        "dp": "privacy",
        "stragglers_fraction": "stragglers",
        "drop_client": "drop_stragglers",
    },
)
def fedavg(
    client_fraction: Share = 1.0,
    local_epochs: LocalEpochs = DEFAULT_LOCAL_EPOCHS,
    on_peer_loss: FailOrDrop = "fail",
    *,
    full_batch: bool = False,
    timeout: Annotated[Duration, Field(gt=0)] | None = None,
    quorum: Share | None = None,
    proximal: NonNegative = 0.0,
    control_variates: bool = False,
    server_optimizer: Optimizer | None = None,
    aggregation: Aggregation | None = None,
    local_steps: Annotated[int, Field(ge=1, le=1_000_000)] | None = None,
    stragglers: Annotated[float, Field(ge=0, le=1)] = 0.0,
    drop_stragglers: bool = False,
    selection: ClientSelection | None = None,
    local_parameters: tuple[str, ...] = (),
    drop_last: bool = False,
    privacy: Privacy | None = None,
    client_weights: Literal["samples", "equal"] = "samples",
    rounding: Literal["nearest", "down"] = "nearest",
    min_clients: Count = 1,
) -> Strategy:
    """Train a random subset of the clients on their local data, and average their models: FedAvg.

    The workers are the clients. In each round the server samples max(1, round(C K)) of the K clients and sends them w.
    Client k trains for E epochs on its n_k samples, reshuffled each epoch and in batches of `batch_size`, and sends
    `w_k - w`, encoded. Then `w <- w + sum_k (n_k / n) (w_k - w)`, where n is the sample count of all clients whose
    updates are used. The data's `partition` decides how many samples each client has. With C = 1, E = 1 and
    `full_batch` this is full-batch gradient descent.

    Where the clients' data differ, each drifts towards its own optimum. Three remedies, which can be combined:

    - `proximal` adds mu (w_k - w) to each local gradient: FedProx. Source: Li et al., MLSys 2020, arXiv 1812.06127.
    - `control_variates` adds c - c_k: SCAFFOLD. c_k is the mean of the gradients in the client's last round, at first
      0, which with `sgd` is the paper's option II; c is the mean of all c_k, weighted by sample count. Source:
      Karimireddy et al., ICML 2020, arXiv 1910.06378.
    - `server_optimizer` uses the negative mean update as a pseudo-gradient: FedOpt. `momentum` is FedAvgM; see also
      `fed_adam` and `fed_yogi`. Source: Hsu et al., arXiv 1909.06335; Reddi et al., ICLR 2021, arXiv 2003.00295.

    `stragglers` follow FedProx's experiments: such a client stops after 1 to E - 1 epochs, drawn uniformly, and
    sends the update so far. FedProx uses this partial work; the paper's FedAvg baseline has `drop_stragglers`.

    `local_parameters` are trained by each client for itself and never sent, such as the last layer (FedPer:
    Arivazhagan et al., arXiv 1912.00818) or the normalisation layers (FedBN: Li et al., ICLR 2021, arXiv 2102.07623).
    The server's model keeps the initial values of the local parameters. A client's personal model is the server's model
    with the client's local parameters; `evaluate.per_worker` scores these models, and the run folder keeps them.

    With `privacy`, each client is drawn with probability C, all have the same weight, and the server clips their
    updates and adds noise. `evals.csv` has the `epsilon` spent. In a simulation, the server's rows in `steps.csv`
    have the bound `clip` and the number of updates `clipped`.

    A step of the server is a round. In `steps.csv` the server's rows have the number of `clients` whose updates were
    used and the number of updates `dropped` so far; a client has one row for each update that it sent. With
    `evaluate.per_worker`, that row's `own_test_accuracy` is the client's score before the server averages.

    Bytes per step: 2 C K m per round, and the same again for control variates, which are not encoded.

    Source: McMahan, Moore, Ramage, Hampson and Aguera y Arcas, "Communication-Efficient Learning of Deep Networks from
    Decentralized Data", AISTATS 2017, arXiv 1602.05629, algorithm 1; quorum and timeout after Bonawitz et al., "Towards
    Federated Learning at Scale", MLSys 2019, arXiv 1902.01046.

    Note:
        Between rounds a client keeps only c_k, its local parameters and its codec state, and a restart loses them. The
        optimizer is reset, and learning-rate schedules count rounds. With `on_peer_loss: drop` the server stores
        every c_k in order to subtract the c_k of lost clients from c.

    Args:
        client_fraction: share of the clients that takes part in a round, C; the paper has 0.1 of 100 clients.
        local_epochs: epochs over a client's samples per round, E.
        on_peer_loss: `fail`, losing a client ends the run; `drop`, the run continues with the clients that are left,
            and a client that comes back may be drawn again. With `drop`, each client sends one short goodbye message at
            the end.
        full_batch: whether a client uses all its samples as one batch, regardless of `batch_size`.
        timeout: a round ends after this time, as soon as there is a quorum. Later updates are dropped, and a client
            that is drawn again abandons its old work. Null to wait for all.
        quorum: share of the drawn clients that a round needs; with fewer, it changes nothing. Required with `timeout`
            or `on_peer_loss: drop`, otherwise not allowed. Rounds with `privacy` have none.
        proximal: strength of the proximal term that pulls a client towards w, mu; 0 disables it.
        control_variates: whether local gradients are corrected as in SCAFFOLD.
        server_optimizer: the optimizer for the pseudo-gradient; null adds the mean update, like `sgd` at learning rate
            1.
        aggregation: a robust rule that replaces the mean, to tolerate faulty clients; null for the mean.
        local_steps: batches per round, the same for all clients, instead of `local_epochs`; a client begins another
            epoch when its samples run out.
        stragglers: probability that a client does only a part of its epochs or steps in a round.
        drop_stragglers: whether the server discards the updates of stragglers, which take their time and bytes anyway.
        selection: the rule that chooses the clients of a round; null to sample them uniformly.
        local_parameters: patterns of the names of parameters that stay on the clients, such as `layers/2/*`.
        drop_last: whether each epoch leaves out a last batch that is not full, as in PyTorch's `DataLoader`. A client
            with fewer samples than one batch is then never drawn.
        privacy: client-level differential privacy, such as `{clip: 1.0, noise: 1.0, delta: 1e-6}`; null for none.
            `epsilon` may replace `noise`, and `clip` may adapt: `{quantile: 0.5, start: 0.1, rate: 0.2}`.
        client_weights: whether a client counts in the mean by its number of samples, or all count the same.
        rounding: how C K becomes a number of clients; Flower rounds `down`.
        min_clients: the least number of clients in a round; 2 in Flower.
    """
    check_local_work(local_epochs, local_steps, DEFAULT_LOCAL_EPOCHS, stragglers)
    if privacy is None:
        _check_quorum(on_peer_loss, timeout, quorum)
    else:
        _check_privacy(selection=selection, aggregation=aggregation, control_variates=control_variates)
    if control_variates and aggregation is not None:
        raise ValueError(
            "aggregation: expected null with control_variates, whose mean a faulty client can set arbitrarily"
        )
    if control_variates and local_parameters:
        raise ValueError("local_parameters: expected none with control_variates, which correct the whole gradient")
    sharing = ParameterSharing(local_parameters)
    sends_loss = selection is not None and selection.needs_losses
    clients = ClientSettings(
        client_fraction, local_epochs, full_batch, proximal, on_peer_loss == "drop", timeout is not None
    )
    clients = replace(clients, local_steps=local_steps, stragglers=stragglers, sharing=sharing, sends_loss=sends_loss)
    clients = replace(clients, drop_last=drop_last, rounds_down=rounding == "down", min_active=min_clients)
    rounds = RoundSettings(
        quorum or 1.0, timeout, aggregation, server_optimizer, control_variates, selection, drop_stragglers
    )
    rounds = replace(rounds, has_equal_weights=client_weights == "equal")

    def check(world_size: int, _codec: Codec) -> None:
        if aggregation is not None:
            aggregation.check(rounds.num_needed(clients.num_active(world_size)))

    def check_task(task: Task, world_size: int) -> None:
        sharing.check(task, world_size)
        if privacy is not None:
            check_no_shared_state(task, sharing)
        if aggregation is not None and (num := sum(map(bool, clients.batch_sizes(task, world_size)))):
            aggregation.check(rounds.num_needed(min(num, clients.num_active(world_size))))

    async def server(node: Node, task: Task, attackers: Sequence[AttackerGroup] = ()) -> None:
        parts = node, task, clients, rounds, attackers
        await (FedAvgServer(*parts) if privacy is None else PrivateServer(*parts, privacy)).run()

    budget = None if privacy is None else privacy.budget(client_fraction)
    depends_on_time = timeout is not None or on_peer_loss == "drop"
    return replace(
        federated_strategy(clients, server),
        check=check,
        describe=lambda task, _world_size: "" if aggregation is None else _equal_weights_note(task),
        check_task=check_task if local_parameters or aggregation is not None or privacy else None,
        models=Models(
            averages_state=not (proximal or control_variates),
            is_personal=bool(local_parameters),
            keeps_state=sharing.keeps_state,
            shares_worker_state=True,
            sends_state_uncoded=not (control_variates or privacy),
        ),
        needs=Needs(values=sends_loss, idle_keys=clients.idle_keys | _ineffective_keys(clients, rounds, privacy)),
        updates=Updates(
            is_attackable=True,
            sends_state=control_variates,
            privacy=budget,
            weighting="equal" if privacy or aggregation or client_weights == "equal" else "mean",
            no_rule_reason=_rule_obstacle(privacy, aggregation),
            keys_of_mean=() if control_variates else ("client_weights",),
        ),
        steps=_declare_steps(
            clients, depends_on_time=depends_on_time, has_controls=control_variates, drops_stragglers=drop_stragglers
        ),
    )


def federated_strategy(clients: ClientSettings, server: Program) -> Strategy:
    """Return a federated strategy with the given client settings and server program."""
    return Strategy(
        partial(run_client, clients),
        server=server,
        num_servers=1,
        is_lock_step=False,
        models=Models(shares_worker_state=True),
        recovery=Recovery(survives_loss=clients.may_be_lost),
        needs=Needs(idle_keys=clients.idle_keys),
        steps=_declare_steps(clients),
    )


def _declare_steps(
    clients: ClientSettings, *, depends_on_time: bool = True, has_controls: bool = False, drops_stragglers: bool = False
) -> Steps:
    def num_updates(world_size: int) -> float:
        # If K clients are dropped with probability p each, a round makes 1 - p^K updates from K (1 - p) of them.
        num_active = clients.num_active(world_size)
        drop_rate = clients.stragglers if drops_stragglers else 0.0
        return world_size / num_active * sum(drop_rate**power for power in range(num_active))

    correction: str | None = None
    if has_controls:
        correction = "control_variates"
    elif clients.proximal:
        correction = "proximal"
    return Steps(
        depends_on_time=depends_on_time,
        has_epochs=True,
        epochs=lambda task, world_size: clients.epochs(task, world_size, clients.num_active(world_size)),
        num_gradients=clients.num_active,
        batch_sizes=clients.batch_sizes,
        between_steps=correction and f"corrects each gradient ({correction})",
        num_updates=None if clients.may_be_late else num_updates,
    )


def _equal_weights_note(task: Task) -> str:
    """Return the note that a robust rule drops the weights of the mean; empty if the clients have equal shares."""
    if not task.scored_blocks:
        return ""
    return (
        "strategy: the aggregation weights all clients equally, but the mean weights them by samples; to compare the "
        "two, give the mean client_weights: equal"
    )


def _rule_obstacle(privacy: Privacy | None, aggregation: Aggregation | None) -> str | None:
    if privacy is not None:
        return "has privacy, whose epsilon holds only for the server's own noisy sum; remove one of the two"
    return None if aggregation is None else "has an aggregation, which replaces the mean too; remove one of the two"


def _ineffective_keys(clients: ClientSettings, rounds: RoundSettings, privacy: Privacy | None) -> dict[str, str]:
    is_drawn_alone = privacy and "with privacy: each client is drawn by itself"
    # A user's rule may take fewer clients than it is asked for.
    takes_all = clients.fraction == 1 and rounds.selection and is_built_in(rounds.selection.choose)
    reasons = {
        "selection": takes_all and "without a client_fraction below 1",
        "client_weights": (privacy or rounds.aggregation)
        and "with privacy or an aggregation, which weight clients equally",
        "rounding": is_drawn_alone,
        "min_clients": is_drawn_alone,
        "drop_stragglers": None if clients.stragglers else "without stragglers",
        "quorum": privacy and "with privacy: a round adds its noise to whatever has arrived in time",
    }
    return {key: reason for key, reason in reasons.items() if isinstance(reason, str)}


def check_local_work(local_epochs: int, local_steps: int | None, default_epochs: int, stragglers: float = 0.0) -> None:
    """Raise `ValueError` if the local work is given twice, or is too short to do a part of it."""
    if local_steps is not None and local_epochs != default_epochs:
        raise ValueError(
            f"local_steps: expected either local_steps or local_epochs; got {local_steps} and {local_epochs}"
        )
    if stragglers and (local_steps or local_epochs) == 1:
        raise ValueError(
            "stragglers: they do a part of a round: expected local_epochs or local_steps of 2 or more; got 1"
        )


_PRIVACY_CONFLICTS: Final = {
    "selection": "the accountant assumes that each client is drawn independently, with probability client_fraction",
    "aggregation": "the noise hides one client in a sum, but not in a robust rule",
    "control_variates": "they reach the server without clipping and noise",
}


def _check_privacy(**settings: object) -> None:
    """Raise `ValueError` for a setting that the accountant does not cover."""
    for key, value in settings.items():
        if value:
            raise ValueError(f"{key}: expected none with privacy: {_PRIVACY_CONFLICTS[key]}")


def _check_quorum(on_peer_loss: FailOrDrop, timeout: float | None, quorum: float | None) -> None:
    """Raise `ValueError` if a setting is missing or would be ignored."""
    needs_quorum = {"timeout": timeout is not None, "on_peer_loss": on_peer_loss == "drop"}
    key = next((name for name, is_used in needs_quorum.items() if is_used), None)
    if key is not None and quorum is None:
        raise ValueError(f"{key}: needs quorum, the share of the sampled clients that a round needs")
    if quorum is not None and key is None:
        raise ValueError(f"quorum: only with timeout or on_peer_loss 'drop'; got {quorum}")
    if timeout is not None and quorum == 1:
        raise ValueError("quorum: expected less than 1 with timeout, which would change nothing otherwise; got 1.0")
