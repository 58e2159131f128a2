"""The arguments of transformers' Trainer and of DeepSpeed whose meaning depends on their value, or on other keys."""

from __future__ import annotations

import math
from typing import Any, Final

from psgdsim.base.names import Differs, Given, Meaning, Refusal, Translation, only, plain

_EXAMPLE_STEPS: Final = 1000
"""The length of a run in advice, where only its epochs are known."""

_STAGES: Final = {"fullshard": 3, "shardgradop": 2}
"""The ZeRO stages of FSDP's strategies."""


def _count(value: object) -> int | None:
    return value if type(value) is int and value > 0 else None


def _inner(value: object, *keys: str) -> Any:
    for key in keys:
        value = value.get(key) if isinstance(value, dict) else None
    return value


def _accumulation(given: Given) -> dict[str, Any]:
    """Read it as `strategy.accumulation` beside a batch of all workers; refuse it beside a worker's micro-batch."""
    steps, batch = given.number, _count(given.beside.get("batch_size"))
    if steps == 1:
        return {}
    if batch is None and {"global_batch_size", "train_batch_size"} & given.beside.keys():
        return {"strategy.accumulation": steps}
    change = "multiply it by $value" if batch is None else f"make it {batch * steps}"
    why = f"in psgdsim, batch_size counts all micro-batches, so {change}"
    raise Refusal(Differs(why, "strategy.accumulation: $value"))


def _steps_of_share(share: object, total: int | None) -> int:
    """Return a share of the run's steps, rounded up as in transformers."""
    return math.ceil((total or _EXAMPLE_STEPS) * share) if isinstance(share, float) and 0 < share < 1 else 0


def _warmup_ratio(given: Given) -> dict[str, Any]:
    """Refuse it, and give the `warmup_steps`."""
    total = _count(given.beside.get("max_steps"))
    line = f"warmup_steps: {_steps_of_share(given.value, total)}"
    raise Refusal(Differs("a warm-up is given in steps", line, is_exact=total is not None))


def _scheduler_type(given: Given) -> dict[str, Any]:
    """Accept `constant`. Refuse the others, and give the `schedule` with its lengths."""
    if plain(given.value) == "constant":
        return {"optimizer.schedule": {"kind": "constant"}}
    if given.value not in ("cosine", "linear"):
        raise Refusal(Differs("a schedule has keys of its own", "optimizer.schedule: {kind: $value}"))
    total = _count(given.beside.get("max_steps"))
    warmup = _count(_inner(given.beside, "optimizer", "schedule", "steps"))
    warmup = warmup or _steps_of_share(given.beside.get("warmup_ratio"), total)
    keys = f"kind: $value, total_steps: {total or _EXAMPLE_STEPS}, warmup_steps: {warmup}, warmup_from_zero: true"
    why = "transformers takes the length from the run, and starts a warm-up at 0"
    raise Refusal(Differs(why, f"optimizer.schedule: {{{keys}}}", is_exact=total is not None))


def _interval(section: str, never: dict[str, Any]) -> Translation:
    """Return the translation for `eval_strategy` or `save_strategy`."""

    def translate(given: Given) -> dict[str, Any]:
        """Read `epoch`, `no`, and `steps` beside their number."""
        has_interval = _inner(given.beside, section, "every") is not None
        if given.value == "epoch":
            return {f"{section}.every": "1 epoch"}
        if given.value == "steps" and has_interval:
            return {}
        if given.value not in ("no", False):
            raise Refusal(Differs("give steps, epochs or a time", f"{section}.every: 500 steps"))
        if has_interval:
            raise Refusal(Differs(f"it contradicts {section}.every; remove one of the two"))
        return never

    return translate


def _sharding(given: Given) -> dict[str, Any]:
    """Refuse it, and give the `strategy` with the same stage."""
    stages = [stage for name, stage in _STAGES.items() if name in plain(given.value)]
    stage = stages[0] if stages else given.value
    if isinstance(stage, dict):
        stage = stage.get("stage")
    if stage in (0, "no_shard", "NO_SHARD"):
        return {}
    is_known = type(stage) is int and 1 <= stage <= 3
    line = f"strategy: {{kind: all_reduce, shard: {{stage: {stage if is_known else 3}}}}}"
    raise Refusal(Differs("sharding is a part of the strategy", line, is_exact=is_known))


_PRECISION: Final = Differs(
    "`codec: bf16` only sends 16 bits, and hugging_face computes in `dtype: bfloat16`; with resnet or transformer,",
    "model.dtype: mixed",
)

OF_TRAINERS: Final[dict[str, Meaning]] = {
    "gradient_accumulation_steps accumulation_steps gradient_accumulation grad_accum accumulate_grad_batches": (
        _accumulation
    ),
    "warmup_ratio": _warmup_ratio,
    "lr_scheduler_type": _scheduler_type,
    "eval_strategy evaluation_strategy": _interval("evaluate", {"evaluate.every": None}),
    "save_strategy": _interval("checkpoint", {}),
    "zero_optimization zero_stage zero deepspeed fsdp sharding sharding_strategy": _sharding,
    "fp16 bf16 amp mixed_precision": only(False, _PRECISION),
    "precision dtype": _PRECISION,
    "gradient_checkpointing activation_checkpointing": only(
        False, Differs("it changes no result, and its time is a part of `compute`; remove it")
    ),
}
