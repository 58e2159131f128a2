"""Federated averaging: a few clients at a time train on rows of their own, and a server averages their models."""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Annotated, Literal

from pydantic import Field

from psgdsim.codecs.base import Codec
from psgdsim.optimizers import Optimizer
from psgdsim.strategies.aggregation import Aggregation
from psgdsim.strategies.base import Program, Strategy, register_strategy
from psgdsim.strategies.fedavg_client import Clients
from psgdsim.strategies.fedavg_server import Rounds, RoundServer
from psgdsim.units import Duration

Epochs = Annotated[int, Field(ge=1, le=10_000)]
Strength = Annotated[float, Field(ge=0, allow_inf_nan=False)]
Fraction = Annotated[float, Field(gt=0, le=1)]
OnPeerLoss = Literal["fail", "drop"]


@register_strategy("fedavg")
def fedavg(
    client_fraction: Fraction = 0.1,
    local_epochs: Epochs = 5,
    on_peer_loss: OnPeerLoss = "fail",
    *,
    full_batch: bool = False,
    timeout: Annotated[Duration, Field(gt=0)] | None = None,
    quorum: Fraction | None = None,
    proximal: Strength = 0.0,
    control_variates: bool = False,
    server_optimizer: Optimizer | None = None,
    aggregation: Aggregation | None = None,
) -> Strategy:
    """Let a random part of the clients train on their own rows, and average their models: FedAvg.

    The workers are the clients. In each round the server draws max(1, round(C K)) of the K clients and sends them w.
    Client k goes E times through its n_k rows, in batches of `batch_size` and in a new order each time, and sends w_k -
    w, encoded. Then `w <- w + sum_k (n_k / n) (w_k - w)`, with n the rows of all clients whose updates are used. The
    data's `partition` decides how many rows each client has. With C = 1, E = 1 and `full_batch` this is gradient
    descent on all rows.

    Where the clients' data differ, each drifts towards its own optimum. Three remedies, which can be combined:

    - `proximal` adds mu (w_k - w) to each local gradient: FedProx. Source: Li et al., MLSys 2020, arXiv 1812.06127.
    - `control_variates` adds c - c_k: SCAFFOLD. c_k is the mean of the gradients in the client's last round, at first
      0, which with `sgd` is the paper's option II; c is the mean of all c_k, weighted by rows. Source: Karimireddy et
      al., ICML 2020, arXiv 1910.06378.
    - `server_optimizer` takes the negative of the mean change as its gradient: FedOpt. `momentum` is FedAvgM, and there
      are `fed_adam` and `fed_yogi`. Source: Hsu et al., arXiv 1909.06335; Reddi et al., ICLR 2021, arXiv 2003.00295.

    A step of the server is a round. In `steps.csv` the server's rows have the number of `clients` whose updates were
    used and the number of updates `dropped` so far; a client has one row for each update that it sent.

    Bytes per step: 2 C K m per round, and as much again for control variates, which are not encoded.

    Source: McMahan, Moore, Ramage, Hampson and Aguera y Arcas, "Communication-Efficient Learning of Deep Networks from
    Decentralized Data", AISTATS 2017, arXiv 1602.05629, algorithm 1; quorum and timeout after Bonawitz et al., "Towards
    Federated Learning at Scale", MLSys 2019, arXiv 1902.01046.

    Note:
        Between rounds a client keeps only c_k and the state of its codec; the optimizer starts anew, and learning-rate
        schedules count rounds. The scenario's `epochs` count a round as `batch_size` rows per worker: use `max_steps`
        instead. With `on_peer_loss: drop` the server stores all c_k, to take those of lost clients out of c.

    Args:
        client_fraction: share of the clients that takes part in a round, C.
        local_epochs: how many times a client goes through its rows, E.
        on_peer_loss: `fail`, losing a client ends the run; `drop`, the run continues with the clients that are left,
            and a client that comes back may be drawn again. With `drop`, each client sends one short goodbye message at
            the end.
        full_batch: whether a client uses all its rows as one batch, regardless of `batch_size`.
        timeout: a round ends after this time, as soon as there is a quorum. Later updates are dropped, and a client
            that is drawn again abandons its old work. Null to wait for all.
        quorum: share of the drawn clients that a round needs; with fewer, it changes nothing. Required with `timeout`
            or `on_peer_loss: drop`, otherwise not allowed.
        proximal: how strongly a client is drawn back to w, mu; 0 for not at all.
        control_variates: whether local gradients are corrected as in SCAFFOLD.
        server_optimizer: how the server applies the mean change; null adds it, as `sgd` at learning rate 1 does.
        aggregation: what the server takes instead of the mean, against faulty clients; null for the mean.
    """
    _check_settings(on_peer_loss, timeout, quorum)
    if control_variates and aggregation is not None:
        raise ValueError(
            "aggregation: expected null with control_variates, whose mean a faulty client can make anything"
        )
    clients = Clients(client_fraction, local_epochs, full_batch, proximal, on_peer_loss == "drop", timeout is not None)
    rounds = Rounds(quorum or 1.0, timeout, aggregation, server_optimizer, control_variates)

    def check(world_size: int, _codec: Codec) -> None:
        if aggregation is not None:
            aggregation.check(math.ceil(rounds.quorum * clients.num_active(world_size)))

    strategy = federated(clients, lambda node, task: RoundServer(node, task, clients, rounds).run())
    return replace(strategy, check=check, averages_state=not (proximal or control_variates))


def federated(clients: Clients, server: Program) -> Strategy:
    """Return the strategy of a server that calls clients."""
    return Strategy(
        clients.work,
        server=server,
        num_servers=1,
        is_lock_step=False,
        survives_loss=clients.may_be_lost,
        has_epochs=True,
    )


def _check_settings(on_peer_loss: OnPeerLoss, timeout: float | None, quorum: float | None) -> None:
    """Raise `ValueError` if a setting is missing or would be ignored."""
    users = {"timeout": timeout is not None, "on_peer_loss": on_peer_loss == "drop"}
    user = next((name for name, is_used in users.items() if is_used), None)
    if user is not None and quorum is None:
        raise ValueError(f"{user}: needs quorum, which share of the clients that are drawn is enough")
    if quorum is not None and user is None:
        raise ValueError(f"quorum: only with timeout or on_peer_loss 'drop'; got {quorum}")
    if timeout is not None and quorum == 1:
        raise ValueError("quorum: expected less than 1 with timeout, which would change nothing otherwise; got 1.0")
