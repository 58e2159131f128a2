"""Aliases of top-level keys, from transformers, Flower, DeepSpeed, Parallel-SGD and papers."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from psgdsim.base.errors import PsgdsimError
from psgdsim.base.parts.aliases import (
    AliasError,
    AliasInput,
    AliasTarget,
    RejectedAlias,
    Translation,
    UnitAlias,
    accept_only,
)
from psgdsim.scenario.parallel_sgd import PARALLEL_SGD_ALIASES
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.spec import read_spec
from psgdsim.scenario.trainer_names import TRAINER_ALIASES

_ROUNDS: Final = re.compile(r"\s*(\d{1,12})\s+rounds?\s*")
_USUAL_METRICS: Final = ("accuracy", "loss", "train_loss", "test_loss", "test_accuracy")
_SLOW_EXAMPLE: Final = "faults: [{kind: slow, rank: 0, at: 0 s, factor: 4}]"
_PRIVACY_EXAMPLE: Final = "strategy: {kind: fedavg, privacy: {clip: 1.0, noise: 1.0}}"


def _steps_of_rounds(entry: AliasInput) -> dict[str, Any]:
    """Read `10 rounds`, and -1 for no limit. A round is the strategy's `period` of local steps, or else one step."""
    if (rounds := _parse_rounds(entry)) is None:
        return {"max_steps": None if entry.value == -1 and entry.siblings.get("epochs") else entry.value}
    if entry.siblings.get("epochs") is not None and not entry.is_override:
        why = "rounds and epochs both end the run, so remove one. If you mean the epochs of a round in fedavg,"
        raise AliasError(RejectedAlias(why, f"local_epochs: {entry.siblings['epochs']}", is_exact=True))
    steps = {"max_steps": _strategy_settings(entry).get("post_local", 0) + rounds * _steps_per_round(entry)}
    return steps if entry.siblings.get("epochs") is None else {**steps, "epochs": None}


def every_in_rounds(entry: AliasInput) -> dict[str, Any]:
    """Read `5 rounds` as their steps."""
    rounds = _parse_rounds(entry)
    return {"every": entry.value if rounds is None else f"{rounds * _steps_per_round(entry)} steps"}


def _parse_rounds(entry: AliasInput) -> int | None:
    match = _ROUNDS.fullmatch(entry.value) if isinstance(entry.value, str) else None
    return None if match is None else int(match[1])


def _strategy_settings(entry: AliasInput) -> Mapping[str, Any]:
    """Return the kind and the parameters of the scenario's strategy; empty for an invalid strategy."""
    try:
        spec = read_spec(FAMILIES["strategies"], entry.scenario.get("strategy"))
    except (ValueError, PsgdsimError):
        return {}
    return {**spec.parameters, "kind": spec.kind}


def _steps_per_round(entry: AliasInput) -> int:
    if entry.scenario.get("script") is not None:
        raise AliasError(RejectedAlias("the rounds of a script are unknown; count its steps"))
    period = _strategy_settings(entry).get("period")
    return period if isinstance(period, int) else 1


def _refuse_stragglers(entry: AliasInput) -> dict[str, Any]:
    """Refuse it, and give the ways to slow workers down."""
    if _strategy_settings(entry).get("kind") == "fedavg" and isinstance(entry.value, float):
        why = "slow machines are `faults`; for clients that do only a part of their work, as in FedProx,"
        raise AliasError(RejectedAlias(why, "strategy.stragglers: $value"))
    delays = "compute: {kind: bernoulli_slowdown, time: 10 ms, delay: 100 ms, probability: 0.1}"
    raise AliasError(
        RejectedAlias(f"random delays are `{delays}`; for each worker that is always slow,", _SLOW_EXAMPLE)
    )


def _refuse_full_batch(entry: AliasInput) -> dict[str, Any]:
    if entry.value in ("full", "all", -1):
        why = "expected a number of samples, such as all of a worker's; in fedavg,"
        raise AliasError(RejectedAlias(why, "strategy.full_batch: true"))
    return {"batch_size": entry.value}


def _translate_network(entry: AliasInput) -> dict[str, Any]:
    """Read `network` as `topology` if it describes the links, and not how messages share them."""
    value = entry.value
    is_topology = isinstance(value, str) or (
        isinstance(value, dict) and value.keys() & {"kind", "bandwidth", "latency"}
    )
    return {"topology" if is_topology else "network": value}


def without_usual_metrics(entry: AliasInput) -> dict[str, Any]:
    """Leave out the metrics that every evaluation has."""
    if not isinstance(entry.value, list | tuple):
        return {"metrics": entry.value}
    usual = [{"kind": kind} for kind in _USUAL_METRICS if kind not in FAMILIES["metrics"]]
    return {"metrics": type(entry.value)(metric for metric in entry.value if metric not in usual)}


def _section_shorthand(section: str, key: str) -> Translation:
    """Return the translation for a section that may be written as the value of the main key."""
    return lambda entry: {f"{section}.{key}" if isinstance(entry.value, str) else section: entry.value}


def _section_aliases(section: str, names: str) -> dict[str, AliasTarget]:
    """Return aliases that move top-level keys into a section, whose aliases then apply."""
    return {name: f"{section}.{name}" for name in names.split()}


_RENAMED: Final[dict[str, AliasTarget]] = {
    "run_name experiment experiment_name": "name",
    "random_seed random_state seed_everything manual_seed": "seed",
    "workers num_workers n_workers clients num_clients n_clients num_supernodes num_processes num_gpus": "world_size",
    "batch_size": _refuse_full_batch,
    "dataset": "data",
    "per_device_train_batch_size per_device_batch_size local_batch_size batch_size_per_worker batch": "batch_size",
    "total_batch_size effective_batch_size": "global_batch_size",
    "optimiser optim inner_optimizer client_optimizer": "optimizer",
    "algorithm method": "strategy",
    "compression compressor comm_hook gradient_compression": "codec",
    "network": _translate_network,
    "script": _section_shorthand("script", "path"),
    "evaluate": _section_shorthand("evaluate", "every"),
    "checkpoint": _section_shorthand("checkpoint", "every"),
    "fault failures": "faults",
    "compute_time step_time": "compute",
    "epoch num_epochs n_epochs max_epochs num_train_epochs": "epochs",
    "steps num_steps total_steps iterations num_iterations max_iters max_iterations train_steps": "max_steps",
    "rounds num_rounds n_rounds max_rounds num_server_rounds communication_rounds": UnitAlias("max_steps", "rounds"),
    "max_steps": _steps_of_rounds,
    "time_limit time_budget": "max_time",
    "target_acc stop_at_accuracy": "target_accuracy",
    "evaluation eval": "evaluate",
    "checkpoints checkpointing": "checkpoint",
    "plugin": "plugins",
}

_MOVED: Final[dict[str, AliasTarget]] = {
    "lr learning_rate inner_lr client_lr local_lr": "optimizer.learning_rate",
    "max_grad_norm gradient_clipping grad_clip clip_grad_norm gradient_clip_val clip_norm": "optimizer.clip_norm",
    "schedule scheduler lr_schedule lr_scheduler": "optimizer.schedule",
    **_section_aliases("optimizer", "weight_decay momentum adam_beta1 adam_beta2 adam_epsilon warmup_steps"),
    **_section_aliases("strategy", "local_steps inner_steps local_epochs client_fraction fraction_fit fraction_train"),
    **_section_aliases("strategy", "clients_per_round proximal_mu server_optimizer server_lr outer_optimizer outer_lr"),
    **_section_aliases(
        "strategy", "aggregation aggregator accumulation bucket_cap_mb mu stragglers_fraction drop_client"
    ),
    "partition partitioner": "data.partition",
    "lora peft": "model.lora",
    **_section_aliases("data", "shuffle test_size max_seq_length block_size"),
    "error_feedback": "codec.error_feedback",
    "bandwidth": "topology.bandwidth",
    "latency": "topology.latency",
    "nproc_per_node gpus_per_node workers_per_node": "hosts.ranks_per_host",
    "metrics": "evaluate.metrics",
    "eval_every eval_interval eval_freq eval_frequency evaluate_every val_check_interval": "evaluate.every",
    "checkpoint_every checkpoint_interval save_every save_interval": "checkpoint.every",
    "loss loss_fn criterion": "model.loss",
    "eval_steps": UnitAlias("evaluate.every", "steps"),
    "check_val_every_n_epoch validation_freq": UnitAlias("evaluate.every", "epochs"),
    "eval_on_start": "evaluate.at_start",
    "save_steps": UnitAlias("checkpoint.every", "steps"),
    "save_total_limit": "checkpoint.keep",
    "max_restarts": "real.restarts",
}

_REFUSED: Final[dict[str, AliasTarget]] = {
    "nodes num_nodes nnodes devices gpus": RejectedAlias(
        "world_size counts workers, and a machine may have several (hosts.ranks_per_host)", "world_size: $value"
    ),
    "train_batch_size": RejectedAlias(
        "DeepSpeed counts all workers' samples, and transformers one worker's (batch_size); for all,",
        "global_batch_size: $value",
    ),
    "micro_batch_size train_micro_batch_size_per_gpu": RejectedAlias(
        "batch_size counts all micro-batches of a worker's step (strategy.accumulation); for one,", "batch_size: $value"
    ),
    "warmup_epochs warmup": RejectedAlias("a warm-up is given in steps", "warmup_steps: 100"),
    "load_best_model_at_end metric_for_best_model": RejectedAlias(
        "the best model is saved beside the final one", "evaluate.keep_best: test_accuracy"
    ),
    "early_stopping early_stopping_patience patience": RejectedAlias(
        "early stopping is a target", "target: {metric: test_loss, patience: 3}"
    ),
    "target_loss": RejectedAlias("say which loss", "target: {metric: test_loss, value: $value}"),
    "stop stop_at until": RejectedAlias(
        "a run ends by epochs, max_steps, max_time or a target", "target: {metric: test_loss, value: 0.1}"
    ),
    "timeout round_timeout deadline": RejectedAlias(
        "max_time ends the run; to end a round,", "strategy: {kind: fedavg, timeout: 10 s, quorum: 0.5}"
    ),
    "model_name model_name_or_path pretrained": RejectedAlias(
        "a pretrained model is a kind of model", "model: {kind: hugging_face, name: $value}"
    ),
    "device gpu accelerator": RejectedAlias(
        "psgdsim computes on the devices that it finds; to simulate a GPU's speed,",
        "compute: {kind: flops, device: a100}",
    ),
    "backend": RejectedAlias("a simulation needs none; for real mode,", "real.collectives: gloo"),
    "staleness max_staleness": RejectedAlias("a server bounds it", "strategy: {kind: ssp, staleness_bound: $value}"),
    "iid non_iid heterogeneity dirichlet_alpha": RejectedAlias(
        "the partition decides that", "data.partition: {kind: dirichlet_per_class, alpha: 0.5}"
    ),
    "straggler stragglers slow_workers slowdown": _refuse_stragglers,
    "client_dropout dropout_rate failure_rate churn": RejectedAlias(
        "workers crash at random times, which needs strategy.on_peer_loss: drop",
        "faults: [{kind: crash, mtbf: 10 min, mttr: 1 min}]",
    ),
    "byzantine attack attackers malicious_clients num_byzantine": RejectedAlias(
        "wrong updates are a fault", "faults: [{kind: byzantine, ranks: [0, 1]}]"
    ),
    "overlap overlap_comm": RejectedAlias(
        "buckets overlap the sums with the backward pass", "strategy.bucket_size: 25 MiB"
    ),
    "elastic fault_tolerance": RejectedAlias("the strategy decides that", "strategy.on_peer_loss: drop"),
    "jitter": RejectedAlias("jitter is a change of the network", "changes: [{kind: jitter, mean: $value}]"),
    "packet_loss": RejectedAlias(
        "packet loss is a change of the network", "changes: [{kind: loss, probability: $value}]"
    ),
    "privacy dp differential_privacy dp_sgd noise_multiplier": RejectedAlias(
        "psgdsim's privacy is a part of fedavg; it protects whole clients, not single samples", _PRIVACY_EXAMPLE
    ),
    "secure_aggregation encryption": accept_only(False, RejectedAlias("psgdsim does not simulate it")),
    "seeds num_seeds repeats": RejectedAlias("`psgdsim sweep` repeats a run for a number of seeds", "sweep.seeds: 3"),
    "label_smoothing label_smoothing_factor": RejectedAlias(
        "the model has its loss; a PyTorch model may bring any (docs/pytorch.md)"
    ),
    "logging_steps log_every log_every_n_steps log_interval logging": RejectedAlias(
        "every step has a row in steps.csv; remove it"
    ),
    "verbose": RejectedAlias("messages are an option of the command: --quiet"),
    "report_to wandb tensorboard mlflow logger": RejectedAlias("trackers are an option of the command: --track wandb"),
    "output_dir output out out_dir save_dir log_dir": RejectedAlias(
        "the folder is an option of the command: --out DIR"
    ),
    "resume resume_from resume_from_checkpoint": RejectedAlias(
        "`psgdsim resume RUN` continues a run; to start from its weights,", "model.weights: runs/first"
    ),
    "validation_split val_split": RejectedAlias("data sets have test samples only; data.test_share divides a file"),
    "callbacks": RejectedAlias("evaluate, checkpoint and target do what the usual callbacks do"),
    "mode": RejectedAlias("the mode is an option of the command: --mode sim or --mode real"),
    "description notes comment tags": RejectedAlias("write it as a comment, after #"),
}

TOP_LEVEL_ALIASES: Final = _RENAMED | _MOVED | _REFUSED | TRAINER_ALIASES | PARALLEL_SGD_ALIASES
