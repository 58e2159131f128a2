"""Other names mean exactly what their standard spelling means, or are refused with the line to write."""

from __future__ import annotations

import re
from typing import Literal

import pytest
from builders.scenarios import small_scenario

import psgdsim
from psgdsim.base.errors import ScenarioError
from psgdsim.codecs import Codec, identity, register_codec
from psgdsim.runs.results.identity import compute_identity
from psgdsim.scenario import dump, load, loads, read_as_written
from psgdsim.scenario.reading.objects import SourceWithObjects
from psgdsim.scenario.sweep import combinations
from psgdsim.scenario.sweep_section import Sweep
from psgdsim.strategies import Strategy, register_strategy
from psgdsim.strategies.base import strategies

BASE = small_scenario(
    "words", world_size="4", batch_size="16", max_steps="8",
    model="{kind: mlp}", data="{kind: digits}", optimizer="{kind: sgd, learning_rate: 0.1}",
    strategy="{kind: all_reduce}", topology="{kind: star, bandwidth: 1 Gbit/s, latency: 50 us}",
    without=["compute", "network", "codec_rate", "server_rate"],
)  # fmt: skip


def text(lines: str = "") -> str:
    """Return the base scenario with some lines, separated by ` | `; `-key` only removes one."""
    given = [line for line in lines.split(" | ") if line]
    gone = {line.lstrip("-").partition(":")[0] for line in given}
    kept = [f"{key}: {value}" for key, value in BASE.items() if key not in gone]
    return "\n".join([*kept, *(line for line in given if not line.startswith("-"))]) + "\n"


def error_of(lines: str, *overrides: str) -> str:
    with pytest.raises(ScenarioError) as caught:
        loads(text(lines), "s.yaml", overrides)
    return str(caught.value)


SAME = [
    ("optimizer: adam", "optimizer: {kind: adam}"),
    (
        "optimizer: {type: AdamW, LR: 0.1, betas: [0.8, 0.9]}",
        "optimizer: {kind: adamw, learning_rate: 0.1, b1: 0.8, b2: 0.9}",
    ),
    ("optimizer: {adam: {lr: 0.5}}", "optimizer: {kind: adam, learning_rate: 0.5}"),
    ("optimizer: sgd | lr: 0.3 | momentum: 0.5", "optimizer: {kind: momentum, learning_rate: 0.3, momentum: 0.5}"),
    ("optimizer: {kind: sgd, lr: 0.1, momentum: 0, nesterov: false}", ""),
    (
        "optimizer: {kind: SGD, nesterov: true, lr: 0.1, momentum: 0.9}",
        "optimizer: {kind: momentum, learning_rate: 0.1, nesterov: true}",
    ),
    ("warmup_steps: 5", "optimizer: {kind: sgd, learning_rate: 0.1, schedule: {kind: warmup, steps: 5}}"),
    (
        "warmup_steps: 5 | lr_scheduler: {kind: linear, num_training_steps: 9}",
        "optimizer: {kind: sgd, learning_rate: 0.1, schedule: {kind: linear_decay, total_steps: 9, warmup_steps: 5}}",
    ),
    ("-world_size | num_clients: 6", "world_size: 6"),
    ("num_workers: 4", ""),
    ("gradient_accumulation_steps: 1 | fp16: false | zero_optimization: {stage: 0} | save_strategy: 'no'", ""),
    ("max_steps: -1 | num_train_epochs: 2 | eval_strategy: 'no'", "-max_steps | epochs: 2 | evaluate: {every: null}"),
    ("save_strategy: steps | save_steps: 5", "checkpoint: {every: 5 steps}"),
    (
        "-batch_size | global_batch_size: 32 | gradient_accumulation_steps: 2",
        "-batch_size | global_batch_size: 32 | strategy: {kind: all_reduce, accumulation: 2}",
    ),
    (
        "strategy: {kind: local_sgd, H: 4} | eval_every: 2 rounds | checkpoint: 1 round",
        "strategy: {kind: local_sgd, period: 4} | evaluate: {every: 8 steps} | checkpoint: {every: 4 steps}",
    ),
    ("optimizer: adamw_torch", "optimizer: {kind: adamw, weight_decay: 0, no_decay: vectors, clip_norm: 1}"),
    ("-max_steps | rounds: 5 | strategy: fedavg", "max_steps: 5 | strategy: {kind: fedavg}"),
    (
        "-max_steps | rounds: 5 | strategy: {kind: DiLoCo, inner_steps: 7}",
        "max_steps: 35 | strategy: {kind: diloco, period: 7}",
    ),
    ("-max_steps | rounds: 2 | strategy: local-sgd", "max_steps: 16 | strategy: {kind: local_sgd}"),
    ("strategy: {kind: FedProx, mu: 0.5}", "strategy: {kind: fedavg, proximal: 0.5}"),
    ("strategy: fedprox", "strategy: {kind: fedavg, proximal: 0.01}"),
    (
        "strategy: {kind: scaffold, clients_per_round: 3}",
        "strategy: {kind: fedavg, control_variates: true, client_fraction: 0.75}",
    ),
    (
        "strategy: {kind: fedadam, eta: 0.02, beta_2: 0.9}",
        "strategy: {kind: fedavg, server_optimizer: {kind: fed_adam, learning_rate: 0.02, b2: 0.9}}",
    ),
    (
        "strategy: {kind: fedavg, server_momentum: 0.5}",
        "strategy: {kind: fedavg, server_optimizer: {kind: momentum, learning_rate: 1.0, momentum: 0.5}}",
    ),
    ("strategy: {kind: ccdc, r: 3}", "strategy: {kind: coded_shuffle, code: ccdc, redundancy: 3}"),
    ("strategy: D-PSGD", "strategy: {kind: d_psgd}"),
    ("strategy: {kind: ps, backup_workers: 1}", "strategy: {kind: parameter_server, sync: backup, backup: 1}"),
    ("strategy: ddp", "strategy: {kind: all_reduce, bucket_size: 25 MiB}"),
    ("strategy: {kind: ddp, bucket_cap_mb: 5}", "strategy: {kind: all_reduce, bucket_size: 5 MiB}"),
    (
        "model: sized | strategy: {kind: fsdp, shard: {group: 2}}",
        "model: sized | strategy: {kind: all_reduce, shard: {stage: 3, group: 2}}",
    ),
    ("strategy: {kind: ssp, max_staleness: 2}", "strategy: {kind: parameter_server, sync: ssp, staleness_bound: 2}"),
    ("strategy: {kind: ps, mode: Asynchronous}", "strategy: {kind: parameter_server, sync: async}"),
    (
        "codec: {kind: TopK, fraction: 5%, error_feedback: true}",
        "codec: {kind: error_feedback, codec: {kind: top_k, ratio: 0.05}}",
    ),
    ("codec: {kind: qsgd, bits: 8}", "codec: {kind: qsgd, levels: 127}"),
    ("compression: [topk, fp16]", "codec: {kind: chain, codecs: [{kind: top_k}, {kind: cast, dtype: float16}]}"),
    ("codec: null", ""),
    (
        "data: digits | partition: {kind: dirichlet, alpha: 0.5}",
        "data: {kind: digits, partition: {kind: dirichlet, alpha: 0.5}}",
    ),
    ("model: {kind: MLP, hidden: 32, activation: ReLU}", "model: {kind: mlp, hidden: [32], activation: relu}"),
    ("compute: 25 ms", "compute: {kind: constant, time: 25 ms}"),
    ("-topology | network: {kind: star, bandwidth: 1 Gbit/s, latency: 50 us}", ""),
    ("faults: {kind: crash, worker: 1, step: 3}", "faults: [{kind: crash, rank: 1, at_step: 3}]"),
    ("eval_steps: 2 | metrics: [accuracy, f1]", "evaluate: {every: 2 steps, metrics: [{kind: f1}]}"),
    ("checkpoint: 2 steps", "checkpoint: {every: 2 steps}"),
    ("strategy.accumulation: 2", "strategy: {kind: all_reduce, accumulation: 2}"),
]


@pytest.mark.parametrize(("typed", "standard"), SAME, ids=[typed for typed, _ in SAME])
def test_other_names_give_the_same_file_and_fingerprint(typed: str, standard: str) -> None:
    got, expected = loads(text(typed)), loads(text(standard))
    assert dump(got) == dump(expected)
    assert compute_identity(got, "sim").fingerprint == compute_identity(expected, "sim").fingerprint


OVERRIDDEN = [
    ("optimizer: sgd | lr: 0.3", ["optimizer=adam"], "optimizer: {kind: adam, learning_rate: 0.3}"),
    ("optimizer: sgd | lr: 0.3", ["optimizer.learning_rate=0.5"], "optimizer: {kind: sgd, learning_rate: 0.5}"),
    ("", ["optimizer.lr=0.2", "lr=0.5"], "optimizer: {kind: sgd, learning_rate: 0.5}"),
    ("", ["lr=0.5", "optimizer.lr=0.2"], "optimizer: {kind: sgd, learning_rate: 0.2}"),
    ("optimizer: {kind: momentum, learning_rate: 0.1, momentum: 0.5}", ["optimizer.kind=sgd"], ""),
    ("strategy: {kind: fedprox, mu: 0.5, E: 2}", ["strategy.kind=fedavg"], "strategy: {kind: fedavg, local_epochs: 2}"),
    ("strategy: {kind: fedavg, proximal: 0.0}", ["strategy.kind=fedprox"], "strategy: {kind: fedavg, proximal: 0.01}"),
    ("strategy: {kind: fedavg, proximal: 0.3}", ["strategy.kind=fedprox"], "strategy: {kind: fedavg, proximal: 0.3}"),
    ("strategy: {kind: ps, sync: async}", ["strategy.kind=ssp"], "strategy: {kind: ps, sync: ssp, staleness_bound: 3}"),
    ("strategy: scaffold", ["strategy.kind=fedprox", "strategy.mu=1"], "strategy: {kind: fedavg, proximal: 1}"),
    ("strategy: fedadam", ["strategy.server_optimizer.lr=0.5"], "strategy: {kind: fedadam, eta: 0.5}"),
    (
        "-max_steps | rounds: 3 | strategy: local_sgd",
        ["strategy.H=5"],
        "max_steps: 15 | strategy: {kind: local_sgd, period: 5}",
    ),
    ("-max_steps | epochs: 1", ["rounds=30"], "max_steps: 30"),
    ("strategy: local_sgd | local_steps: 4", ["strategy=all_reduce"], ""),
    ("partition: {kind: dirichlet, alpha: 1}", ["data.partition.alpha=2"], "partition: {kind: dirichlet, alpha: 2}"),
    ("evaluation: {per_worker: true}", ["eval.interval=2 steps"], "evaluate: {per_worker: true, every: 2 steps}"),
    ("", ["total_batch_size=32"], "-batch_size | global_batch_size: 32"),
]


@pytest.mark.parametrize(("typed", "overrides", "standard"), OVERRIDDEN)
def test_the_last_override_wins_by_any_name(typed: str, overrides: list[str], standard: str) -> None:
    assert loads(text(typed), overrides=overrides) == loads(text(standard))


@pytest.mark.parametrize(
    ("typed", "advice"),
    [
        ("gradient_accumulation_steps: 4", "so make it 64; write `strategy.accumulation: 4` instead"),
        ("warmup_ratio: 0.3", "write `warmup_steps: 3` instead"),
        ("warmup_ratio: 0.3 | -max_steps | epochs: 1", "write something like `warmup_steps: 300` instead"),
        ("lr_scheduler_type: cosine | warmup_steps: 2", "{kind: cosine, total_steps: 8, warmup_steps: 2,"),
        ("fsdp: full_shard auto_wrap", "write `strategy: {kind: all_reduce, shard: {stage: 3}}`"),
        ("zero_optimization: {stage: 1}", "write `strategy: {kind: all_reduce, shard: {stage: 1}}`"),
        ("strategy: fedavg | stragglers: 0.9", "write `strategy.stragglers: 0.9` instead"),
        ("codec: {kind: top_k, sparsity: 0.99}", "write `ratio: 0.01` instead"),
        ("strategy: krum", "write `strategy: {kind: parameter_server, aggregation: {kind: krum}}`"),
        ("strategy: PowerSGD", "that is a kind of codec: write `codec: {kind: power_sgd}`"),
        ("optimizer: nadam", "psgdsim lacks this optimizer"),
        ("strategy: DP-SGD", "protects whole clients"),
        ("strategy: {kind: fedavg, eta: 0.5}", "the clients' rate; write `optimizer.learning_rate: 0.5`"),
        ("strategy: k_sync", "write `{kind: parameter_server, sync: k_sync}` instead"),
        ("strategy: fedprx", "did you mean 'fedprox'?"),
        ("strategy: {kind: all_reduce, period: 4}", "all_reduce has none, unlike async_diloco, bmuf"),
        ("strategy: {kind: fedavg, batch_size: 4}", "write `batch_size: 4` at the top level"),
        ("codec: {kind: ef21, codec: top_k, ratio: 0.1}", "write `codec.codec.ratio: 0.1` at the top level"),
        ("lr: 0.3", "s.yaml:10:1: lr: stands for optimizer.learning_rate, which is already 0.1"),
        ("optimizer: {kind: sgd, lr: 1, learning_rate: 2}", "stands for optimizer.learning_rate, which is already 2"),
        ("-max_steps | rounds: 5 | epochs: 2", "write `local_epochs: 2` instead"),
        ("strategy: {kind: scaffold, control_variates: false}", "scaffold stands for control_variates: true"),
        ("topology: ring", "write, for example, `bandwidth: 10 Gbit/s`"),
        ("world_size: [2, 4]", "`sweep: {grid: {world_size: [...]}}`"),
    ],
)
def test_a_refusal_gives_the_line_to_write(typed: str, advice: str) -> None:
    assert advice in error_of(typed)


@pytest.mark.parametrize(
    "typed",
    [
        "strategy: scp",
        "model: ridge_regression",
        "strategy: {kind: all_reduce, num: 2}",
        "groups_of: 2",
        "codec: {kind: sign, num_workers: 2}",
        "codec: qs",
    ],
)
def test_a_weak_match_gives_no_advice(typed: str) -> None:
    message = error_of(typed)
    assert "valid: " in message
    assert not re.search("did you mean|write", message)


def test_an_error_points_to_what_the_user_wrote(tmp_path) -> None:
    (tmp_path / "other.yaml").write_text("# shared\nlr: -1\n")
    (tmp_path / "main.yaml").write_text(text("optimizer: sgd | include: other.yaml"))
    with pytest.raises(ScenarioError, match=r"other.yaml:2:5: optimizer.learning_rate: expected more.*\n    lr: -1"):
        load(tmp_path / "main.yaml")
    assert error_of("", "lr=-1").startswith("override lr: optimizer.learning_rate: expected more than 0")


def test_aliases_are_reported_and_written_in_canonical_form(tmp_path) -> None:
    file = tmp_path / "s.yaml"
    file.write_text(text("-max_steps | rounds: 2 | strategy: {kind: local_sgd, H: 4, post_local: 0, algorithm: ring}"))
    source = SourceWithObjects(file, {})
    _, written = read_as_written(source, ["strategy.kind=fedprox"])
    assert list(source.interpretations) == [
        "override strategy.kind: fedprox drops the scenario's algorithm, period",
        "fedprox means fedavg with proximal: 0.01",
        "2 rounds means max_steps: 2",
    ]
    assert "strategy:\n  kind: fedavg\n  proximal: 0.01\n" in written


def test_a_users_part_keeps_its_name_and_its_keys() -> None:
    async def worker(node, task): ...

    @register_strategy("fedprox")
    def own(mu: float = 1.0, period: int = 1, tau: int = 0) -> Strategy:
        return Strategy(worker)

    try:
        found = loads(text("strategy: {kind: fedprox, mu: 2, tau: 3, local_steps: 4}")).strategy
    finally:
        strategies.unregister("fedprox")
    assert found.document() == {"kind": "fedprox", "mu": 2.0, "period": 4, "tau": 3, "accumulation": 1}


def test_a_parameter_that_is_a_spec_or_something_else_stays_as_written() -> None:
    @register_codec("spec_or_word")
    def spec_or_word(first: Codec | Literal["none"], second: Codec | list[Codec]) -> Codec:
        return second

    found = loads(text("codec: {kind: spec_or_word, first: none, second: {kind: cast}}")).codec.parameters
    assert (found["first"], found["second"].kind) == ("none", "cast")


@pytest.mark.parametrize("kind", ["by_hand", "ManualName"])
def test_a_users_part_may_declare_other_names(kind: str) -> None:
    @register_codec("named_by_its_author")
    @psgdsim.also_called("by_hand manual_name", {"n": "times"})
    def named(times: int = 1) -> Codec:
        return identity()

    assert loads(text(f"codec: {{kind: {kind}, n: 2}}")).codec.document() == {"kind": "named_by_its_author", "times": 2}


def test_a_sweep_has_standard_keys_but_keeps_its_labels() -> None:
    section = Sweep(settings={"dataset": [{"name": "a", "lr": 0.1}, {"name": "b", "lr": 0.2}]}, grid={"rounds": [3]})
    assert list(combinations(section, {"dataset": ["b"], "num_clients": ["2"]})) == [
        {"dataset": "b", "optimizer.learning_rate": "0.2", "max_steps": "3 rounds", "world_size": "2"}
    ]
