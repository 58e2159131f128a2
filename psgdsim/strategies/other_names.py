"""The names that several strategies share, and the methods that psgdsim lacks."""

from __future__ import annotations

from typing import Any, Final

from psgdsim.base.errors import normalize_name
from psgdsim.base.parts.aliases import (
    AliasError,
    AliasInput,
    AliasTarget,
    FamilyAliases,
    PartPreset,
    RejectedAlias,
    Translation,
    UnitAlias,
    accept_only,
)
from psgdsim.strategies.catalogue.methods import PRESETS

_OWN_STRATEGY_HINT: Final = "a strategy of your own can do it (docs/own_strategy.md)"

_KIND_ALIASES: Final[dict[str, PartPreset | RejectedAlias]] = {
    **PRESETS,
    "hogwild": RejectedAlias("Hogwild! shares memory; over a network, a server applies the gradients", "{kind: asgd}"),
    "downpour downpour_sgd": RejectedAlias("Downpour SGD is asynchronous SGD with a server", "{kind: asgd}"),
    "zero deepspeed deepspeed_zero": RejectedAlias("ZeRO has three stages", "{kind: all_reduce, shard: {stage: 2}}"),
    "hsdp hybrid_shard": RejectedAlias("HSDP needs the size of its groups", "{kind: fsdp, shard: {group: 8}}"),
    "post_local_sgd post_local": RejectedAlias(
        "post-local SGD needs the number of its synchronous steps", "{kind: local_sgd, period: 4, post_local: 100}"
    ),
    "coded coded_sgd coded_computing cdc": RejectedAlias(
        "coding saves either waiting (gradient_coding) or bytes (coded_shuffle)",
        "{kind: gradient_coding, stragglers: 1}",
    ),
    "fedopt fedadagrad": RejectedAlias(
        "this is fedavg with an optimizer on the server",
        "{kind: fedavg, server_optimizer: {kind: adagrad, learning_rate: 0.1}}",
    ),
    "fedper fedbn fedrep": RejectedAlias(
        "name the layers that stay on the clients", '{kind: fedavg, local_parameters: ["layers/1/*"]}'
    ),
    "dp_fedavg dp_sgd": RejectedAlias(
        "psgdsim's privacy protects whole clients, not single samples",
        "{kind: fedavg, privacy: {clip: 1.0, noise: 1.0}}",
    ),
    "dpsgd": RejectedAlias("choose d_psgd, which is decentralised, or privacy in fedavg", "{kind: d_psgd}"),
    "fedmedian fedtrimmedavg": RejectedAlias(
        "this is fedavg with the aggregation median or trimmed_mean",
        "{kind: fedavg, client_fraction: 1.0, aggregation: {kind: median}}",
    ),
    "fednova feddyn fedma fedmd moon ditto pfedme qfedavg fedpaq": RejectedAlias(
        "psgdsim lacks this method; a client's round and the server's step can be your own PyTorch functions "
        "(docs/training_step.md)"
    ),
    "pipeline pipeline_parallel gpipe pipedream tensor_parallel model_parallel megatron split_learning": RejectedAlias(
        "psgdsim simulates data parallelism only; to divide a model's memory among workers,", "{kind: fsdp}"
    ),
    "adasum bulyan gradient_tracking": RejectedAlias(f"psgdsim lacks this method; {_OWN_STRATEGY_HINT}"),
}

_KEY_ALIASES: Final[dict[str, AliasTarget]] = {
    "H tau local_steps inner_steps num_local_steps local_iterations local_iters local_updates": "period",
    "sync_every sync_period sync_interval sync_steps averaging_period average_every communication_period": "period",
    "comm_period comm_interval": "period",
    "outer_lr": "outer_learning_rate",
    "outer_nesterov": "nesterov",
    "algo collective": "algorithm",
    "bucket_cap_mb bucket_size_mb bucket_mb": UnitAlias("bucket_size", "MiB"),
    "aggregator aggregate aggregation_rule robust_aggregation defense defence": "aggregation",
    "topology mixing_graph communication_graph": "graph",
    "num_servers n_servers num_ps": "servers",
    "num_fragments": "fragments",
    "min_nodes min_replicas min_replica_size": "min_workers",
    "on_failure on_fault on_worker_failure": "on_peer_loss",
    "micro_batches num_micro_batches": "accumulation",
    "gradient_accumulation_steps accumulation_steps accumulate_grad_batches backward_passes_per_step": RejectedAlias(
        "in psgdsim, batch_size counts all micro-batches, so multiply it by $value", "accumulation: $value"
    ),
    "compression compressor codec comm_hook": RejectedAlias(
        "the codec is not a part of the strategy", top_level="codec: $value"
    ),
    "inner_lr client_lr local_lr eta_l inner_learning_rate client_learning_rate": RejectedAlias(
        "workers use the scenario's optimizer", top_level="optimizer.learning_rate: $value"
    ),
    "inner_optimizer client_optimizer local_optimizer": RejectedAlias(
        "workers use the scenario's optimizer", top_level="optimizer: $value"
    ),
    "backend": RejectedAlias(
        "a simulation needs none; real mode has real.collectives. For NCCL's connections,",
        top_level="network.tcp: nccl",
    ),
}

STRATEGY_ALIASES: Final = FamilyAliases(
    _KIND_ALIASES,
    _KEY_ALIASES,
    values={
        "sync synchronous": "bsp",
        "asynchronous asp": "async",
        "fully_connected full full_mesh all_to_all": "complete",
        "recursive_halving_doubling rabenseifner": "halving_doubling",
        "butterfly": "recursive_doubling",
        "all_gather": "broadcast",
        "binary_tree": "tree",
        "fractional frc": "fractional_repetition",
        "cyclic": "cyclic_repetition",
        "iid": "subsets",
        "dpa": "duplicate",
    },
    usage_line="strategy: $value",
)


def translate_ssp_bound(entry: AliasInput) -> dict[str, Any]:
    """Read it as `staleness_bound` with `sync: ssp`, and refuse it otherwise."""
    if entry.siblings.get("sync") == "ssp":
        return {"staleness_bound": entry.value}
    reason = "`sync: ringmaster` drops stale gradients; to let fast workers wait instead,"
    raise AliasError(RejectedAlias(reason, top_level="strategy: {kind: ssp, staleness_bound: $value}"))


def translate_backup(entry: AliasInput) -> dict[str, Any]:
    """Read it as `backup`, with `sync: backup`."""
    return {"sync": "backup", "backup": entry.value}


def _translate_num_clients(entry: AliasInput) -> dict[str, float]:
    """Divide it by `world_size`, for `client_fraction`."""
    num = entry.scenario.get("world_size")
    if type(num) is not int or type(entry.value) is not int or not 1 <= entry.value <= num:
        raise AliasError(RejectedAlias(f"expected a number of clients from 1 to world_size ({num}); got $value"))
    return {"client_fraction": entry.value / num}


def _translate_cohort(entry: AliasInput) -> dict[str, Any]:
    """Divide it by `world_size`, for `client_fraction`."""
    return {**_translate_num_clients(entry), "rounding": "nearest"}  # 29 / 100 * 100 is less than 29


def _translate_weighted(entry: AliasInput) -> dict[str, Any]:
    """Read `false` as `client_weights: equal`."""
    if not isinstance(entry.value, bool):
        raise AliasError(RejectedAlias("expected true or false; got $value"))
    return {"client_weights": "samples" if entry.value else "equal"}


def _translate_server_optimizer(entry: AliasInput) -> dict[str, Any]:
    """Without a kind, take `sgd` at learning rate 1, which is how a server steps without an optimizer."""
    if not isinstance(entry.value, dict) or "kind" in entry.value:
        return {"server_optimizer": entry.value}
    return {"server_optimizer": {"kind": "sgd", "learning_rate": 1.0, **entry.value}}


def _server_optimizer_alias(key: str, otherwise: RejectedAlias) -> Translation:
    """Return the translation for a letter that FedOpt uses for the server, and other papers for the clients."""

    def translate(entry: AliasInput) -> dict[str, Any]:
        """Give it to the `server_optimizer`, and refuse it without one."""
        if not entry.siblings.get("server_optimizer"):
            raise AliasError(otherwise)
        return {f"server_optimizer.{key}": entry.value}

    return translate


def _translate_weights(entry: AliasInput) -> dict[str, Any]:
    """Read `metropolis` as the default weights."""
    return {} if normalize_name(entry.value) in ("metropolis", "metropolishastings") else {"weights": entry.value}


GOSSIP_ALIASES: Final[dict[str, AliasTarget]] = {
    "weights mixing": _translate_weights,
    "gossip_steps gossip_rounds local_steps period": accept_only(
        1, RejectedAlias("every step has one exchange; remove it")
    ),
}

_NUM_CLIENTS: Final = "clients_per_round num_clients_per_round cohort_size concurrency"
_MIN_CLIENTS: Final = "min_fit_clients min_train_nodes"

CLIENT_ALIASES: Final[dict[str, AliasTarget]] = {
    "C fraction fraction_fit fraction_train participation participation_rate sample_fraction": "client_fraction",
    _NUM_CLIENTS: _translate_num_clients,
    "E epochs epochs_per_round client_epochs num_local_epochs": "local_epochs",
    "period H inner_steps num_local_steps steps_per_round": "local_steps",
    "mu proximal_mu prox_mu": "proximal",
    "B local_batch_size": RejectedAlias("the clients' batch is the scenario's", top_level="batch_size: $value"),
    _MIN_CLIENTS: RejectedAlias(
        "this strategy takes either a share or a number; for a number in place of the share,",
        "clients_per_round: $value",
    ),
    "min_available_clients min_available_nodes": RejectedAlias("all world_size clients are available; remove it"),
    "fraction_evaluate fraction_eval min_evaluate_clients": RejectedAlias(
        "the server evaluates; to score each client as well,", top_level="evaluate.per_worker: true"
    ),
}
"""The names of Flower and of the papers, for all federated strategies."""

FEDAVG_ALIASES: Final[dict[str, AliasTarget]] = {
    **CLIENT_ALIASES,
    _NUM_CLIENTS: _translate_cohort,
    _MIN_CLIENTS: "min_clients",
    "weighted": _translate_weighted,
}

SERVER_OPTIMIZER_ALIASES: Final[dict[str, AliasTarget]] = {
    "server_optimizer": _translate_server_optimizer,
    "server_opt": "server_optimizer",
    "server_lr server_learning_rate global_lr": "server_optimizer.learning_rate",
    "server_momentum": "server_optimizer.momentum",
    "beta1": "server_optimizer.b1",
    "beta2": "server_optimizer.b2",
    "eta": _server_optimizer_alias(
        "learning_rate",
        RejectedAlias("in FedAvg, this is the clients' rate", top_level="optimizer.learning_rate: $value"),
    ),
    "tau": _server_optimizer_alias(
        "tau", RejectedAlias("in FedAvg, this is the number of local steps", "local_steps: $value")
    ),
}
"""The names of Flower's FedOpt."""
