"""The names that several strategies share, and the methods that psgdsim lacks."""

from __future__ import annotations

from typing import Any, Final

from psgdsim.base.names import Differs, FamilyNames, Given, In, Meaning, Preset, Refusal, Translation, only, plain
from psgdsim.strategies.catalogue.methods import PRESETS

_OWN: Final = "a strategy of your own can do it (docs/own_strategy.md)"

_KINDS: Final[dict[str, Preset | Differs]] = {
    **PRESETS,
    "hogwild": Differs("Hogwild! shares memory; over a network, a server applies the gradients", "{kind: asgd}"),
    "downpour downpour_sgd": Differs("Downpour SGD is asynchronous SGD with a server", "{kind: asgd}"),
    "zero deepspeed deepspeed_zero": Differs("ZeRO has three stages", "{kind: all_reduce, shard: {stage: 2}}"),
    "hsdp hybrid_shard": Differs("HSDP needs the size of its groups", "{kind: fsdp, shard: {group: 8}}"),
    "post_local_sgd post_local": Differs(
        "post-local SGD needs the number of its synchronous steps", "{kind: local_sgd, period: 4, post_local: 100}"
    ),
    "coded coded_sgd coded_computing cdc": Differs(
        "coding saves either waiting (gradient_coding) or bytes (coded_shuffle)",
        "{kind: gradient_coding, stragglers: 1}",
    ),
    "fedopt fedadagrad": Differs(
        "this is fedavg with an optimizer on the server",
        "{kind: fedavg, server_optimizer: {kind: adagrad, learning_rate: 0.1}}",
    ),
    "fedper fedbn fedrep": Differs(
        "name the layers that stay on the clients", '{kind: fedavg, local_parameters: ["layers/1/*"]}'
    ),
    "dp_fedavg dp_sgd": Differs(
        "psgdsim's privacy protects whole clients, not single samples",
        "{kind: fedavg, privacy: {clip: 1.0, noise: 1.0}}",
    ),
    "dpsgd": Differs("choose d_psgd, which is decentralised, or privacy in fedavg", "{kind: d_psgd}"),
    "fedmedian fedtrimmedavg": Differs(
        "this is fedavg with the aggregation median or trimmed_mean",
        "{kind: fedavg, client_fraction: 1.0, aggregation: {kind: median}}",
    ),
    "fednova feddyn fedma fedmd moon ditto pfedme qfedavg fedpaq": Differs(
        "psgdsim lacks this method; a client's round can be your own PyTorch function (docs/training_step.md)"
    ),
    "pipeline pipeline_parallel gpipe pipedream tensor_parallel model_parallel megatron split_learning": Differs(
        "psgdsim simulates data parallelism only; to divide a model's memory among workers,", "{kind: fsdp}"
    ),
    "adasum bulyan gradient_tracking": Differs(f"psgdsim lacks this method; {_OWN}"),
}

_KEYS: Final[dict[str, Meaning]] = {
    "H tau local_steps inner_steps num_local_steps local_iterations local_iters local_updates": "period",
    "sync_every sync_period sync_interval sync_steps averaging_period average_every communication_period": "period",
    "comm_period comm_interval": "period",
    "outer_lr": "outer_learning_rate",
    "outer_nesterov": "nesterov",
    "algo collective": "algorithm",
    "bucket_cap_mb bucket_size_mb bucket_mb": In("bucket_size", "MiB"),
    "aggregator aggregate aggregation_rule robust_aggregation defense defence": "aggregation",
    "topology mixing_graph communication_graph": "graph",
    "num_servers n_servers num_ps": "servers",
    "num_fragments": "fragments",
    "min_nodes min_replicas min_replica_size": "min_workers",
    "on_failure on_fault on_worker_failure": "on_peer_loss",
    "micro_batches num_micro_batches": "accumulation",
    "gradient_accumulation_steps accumulation_steps accumulate_grad_batches backward_passes_per_step": Differs(
        "in psgdsim, batch_size counts all micro-batches, so multiply it by $value", "accumulation: $value"
    ),
    "compression compressor codec comm_hook": Differs(
        "the codec is not a part of the strategy", at_top="codec: $value"
    ),
    "inner_lr client_lr local_lr eta_l inner_learning_rate client_learning_rate": Differs(
        "workers use the scenario's optimizer", at_top="optimizer.learning_rate: $value"
    ),
    "inner_optimizer client_optimizer local_optimizer": Differs(
        "workers use the scenario's optimizer", at_top="optimizer: $value"
    ),
    "backend": Differs(
        "a simulation needs none; real mode has real.collectives. For NCCL's connections,", at_top="network.tcp: nccl"
    ),
}

NAMES: Final = FamilyNames(
    _KINDS,
    _KEYS,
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
    line="strategy: $value",
)


def bound_of_ssp(given: Given) -> dict[str, Any]:
    """Read it as `staleness_bound` with `sync: ssp`, and refuse it otherwise."""
    if given.beside.get("sync") == "ssp":
        return {"staleness_bound": given.value}
    why = "`sync: ringmaster` drops stale gradients; to let fast workers wait instead,"
    raise Refusal(Differs(why, at_top="strategy: {kind: ssp, staleness_bound: $value}"))


def with_backup(given: Given) -> dict[str, Any]:
    """Read it as `backup`, with `sync: backup`."""
    return {"sync": "backup", "backup": given.value}


def _share_of_clients(given: Given) -> dict[str, float]:
    """Divide it by `world_size`, for `client_fraction`."""
    num = given.scenario.get("world_size")
    if type(num) is not int or type(given.value) is not int or not 1 <= given.value <= num:
        raise Refusal(Differs(f"expected a number of clients from 1 to world_size ({num}); got $value"))
    return {"client_fraction": given.value / num}


def _server_optimizer(given: Given) -> dict[str, Any]:
    """Without a kind, take `sgd` at learning rate 1, which is how a server steps without an optimizer."""
    if not isinstance(given.value, dict) or "kind" in given.value:
        return {"server_optimizer": given.value}
    return {"server_optimizer": {"kind": "sgd", "learning_rate": 1.0, **given.value}}


def _of_server(key: str, otherwise: Differs) -> Translation:
    """Return the translation for a letter that FedOpt uses for the server, and other papers for the clients."""

    def translate(given: Given) -> dict[str, Any]:
        """Give it to the `server_optimizer`, and refuse it without one."""
        if not given.beside.get("server_optimizer"):
            raise Refusal(otherwise)
        return {f"server_optimizer.{key}": given.value}

    return translate


def _weights(given: Given) -> dict[str, Any]:
    """Read `metropolis` as the default weights."""
    return {} if plain(given.value) in ("metropolis", "metropolishastings") else {"weights": given.value}


OF_GOSSIP: Final[dict[str, Meaning]] = {
    "weights mixing": _weights,
    "gossip_steps gossip_rounds local_steps period": only(1, Differs("every step has one exchange; remove it")),
}

OF_CLIENTS: Final[dict[str, Meaning]] = {
    "C fraction fraction_fit fraction_train participation participation_rate sample_fraction": "client_fraction",
    "clients_per_round num_clients_per_round cohort_size concurrency": _share_of_clients,
    "E epochs epochs_per_round client_epochs num_local_epochs": "local_epochs",
    "period H inner_steps num_local_steps steps_per_round": "local_steps",
    "mu proximal_mu prox_mu": "proximal",
    "B local_batch_size": Differs("the clients' batch is the scenario's", at_top="batch_size: $value"),
    "min_fit_clients min_train_nodes": Differs(
        "Flower takes the larger of a share and a number, but psgdsim only one; for a number in place of the share,",
        "clients_per_round: $value",
    ),
    "min_available_clients min_available_nodes": Differs("all world_size clients are available; remove it"),
    "fraction_evaluate fraction_eval min_evaluate_clients": Differs(
        "the server evaluates; to score each client as well,", at_top="evaluate.per_worker: true"
    ),
    "weighted": only(True, Differs("clients are weighted by their samples, unless there is an aggregation")),
}
"""The names of Flower and of the papers, for all federated strategies."""

OF_SERVER_OPTIMIZER: Final[dict[str, Meaning]] = {
    "server_optimizer": _server_optimizer,
    "server_opt": "server_optimizer",
    "server_lr server_learning_rate global_lr": "server_optimizer.learning_rate",
    "server_momentum": "server_optimizer.momentum",
    "beta1": "server_optimizer.b1",
    "beta2": "server_optimizer.b2",
    "eta": _of_server(
        "learning_rate", Differs("in FedAvg, this is the clients' rate", at_top="optimizer.learning_rate: $value")
    ),
    "tau": _of_server("tau", Differs("in FedAvg, this is the number of local steps", "local_steps: $value")),
}
"""The names of Flower's FedOpt."""
