"""The arguments of transformers' Trainer and of DeepSpeed whose meaning depends on the value, or on other keys."""

from __future__ import annotations

import math
from typing import Any, Final

from psgdsim.base.errors import normalize_name
from psgdsim.base.parts.aliases import AliasError, AliasInput, AliasTarget, RejectedAlias, Translation, accept_only

_EXAMPLE_STEPS: Final = 1000
"""The length of a run in advice, where only the epochs are known."""

_ZERO_STAGES: Final = {"fullshard": 3, "shardgradop": 2}
"""The ZeRO stages of FSDP's strategies."""


def _positive_int(value: object) -> int | None:
    return value if type(value) is int and value > 0 else None


def _nested_value(value: object, *keys: str) -> Any:
    for key in keys:
        value = value.get(key) if isinstance(value, dict) else None
    return value


def _translate_accumulation(entry: AliasInput) -> dict[str, Any]:
    """Read it as `strategy.accumulation` beside a batch of all workers; refuse it beside a worker's micro-batch."""
    steps, batch = entry.number, _positive_int(entry.siblings.get("batch_size"))
    if steps == 1:
        return {}
    if batch is None and {"global_batch_size", "train_batch_size"} & entry.siblings.keys():
        return {"strategy.accumulation": steps}
    change = "multiply it by $value" if batch is None else f"make it {batch * steps}"
    why = f"in psgdsim, batch_size counts all micro-batches, so {change}"
    raise AliasError(RejectedAlias(why, "strategy.accumulation: $value"))


def _steps_of_share(share: object, total: int | None) -> int:
    """Return a share of the run's steps, rounded up as in transformers."""
    return math.ceil((total or _EXAMPLE_STEPS) * share) if isinstance(share, float) and 0 < share < 1 else 0


def _refuse_warmup_ratio(entry: AliasInput) -> dict[str, Any]:
    """Refuse it, and give the `warmup_steps`."""
    total = _positive_int(entry.siblings.get("max_steps"))
    line = f"warmup_steps: {_steps_of_share(entry.value, total)}"
    raise AliasError(RejectedAlias("a warm-up is given in steps", line, is_exact=total is not None))


def _translate_scheduler(entry: AliasInput) -> dict[str, Any]:
    """Accept `constant`. Refuse the others, and give the `schedule` with its lengths."""
    if normalize_name(entry.value) == "constant":
        return {"optimizer.schedule": {"kind": "constant"}}
    if entry.value not in ("cosine", "linear"):
        raise AliasError(RejectedAlias("a schedule has keys of its own", "optimizer.schedule: {kind: $value}"))
    total = _positive_int(entry.siblings.get("max_steps"))
    warmup = _positive_int(_nested_value(entry.siblings, "optimizer", "schedule", "steps"))
    warmup = warmup or _steps_of_share(entry.siblings.get("warmup_ratio"), total)
    keys = f"kind: $value, total_steps: {total or _EXAMPLE_STEPS}, warmup_steps: {warmup}, warmup_from_zero: true"
    why = "transformers takes the length from the run, and starts a warm-up at 0"
    raise AliasError(RejectedAlias(why, f"optimizer.schedule: {{{keys}}}", is_exact=total is not None))


def _interval_translation(section: str, never: dict[str, Any]) -> Translation:
    """Return the translation for `eval_strategy` or `save_strategy`."""

    def translate(entry: AliasInput) -> dict[str, Any]:
        """Read `epoch`, `no`, and `steps` beside their number."""
        has_interval = _nested_value(entry.siblings, section, "every") is not None
        if entry.value == "epoch":
            return {f"{section}.every": "1 epoch"}
        if entry.value == "steps" and has_interval:
            return {}
        if entry.value not in ("no", False):
            raise AliasError(RejectedAlias("give steps, epochs or a time", f"{section}.every: 500 steps"))
        if has_interval:
            raise AliasError(RejectedAlias(f"it contradicts {section}.every; remove one of the two"))
        return never

    return translate


def _refuse_sharding(entry: AliasInput) -> dict[str, Any]:
    """Refuse it, and give the `strategy` with the same stage."""
    stages = [stage for name, stage in _ZERO_STAGES.items() if name in normalize_name(entry.value)]
    stage = stages[0] if stages else entry.value
    if isinstance(stage, dict):
        stage = stage.get("stage")
    if stage in (0, "no_shard", "NO_SHARD"):
        return {}
    is_known = type(stage) is int and 1 <= stage <= 3
    line = f"strategy: {{kind: all_reduce, shard: {{stage: {stage if is_known else 3}}}}}"
    raise AliasError(RejectedAlias("sharding is a part of the strategy", line, is_exact=is_known))


_PRECISION: Final = RejectedAlias(
    "`codec: bf16` only sends 16 bits, and hugging_face computes in `dtype: bfloat16`; with resnet or transformer,",
    "model.dtype: mixed",
)

TRAINER_ALIASES: Final[dict[str, AliasTarget]] = {
    "gradient_accumulation_steps accumulation_steps gradient_accumulation grad_accum accumulate_grad_batches": (
        _translate_accumulation
    ),
    "warmup_ratio": _refuse_warmup_ratio,
    "lr_scheduler_type": _translate_scheduler,
    "eval_strategy evaluation_strategy": _interval_translation("evaluate", {"evaluate.every": None}),
    "save_strategy": _interval_translation("checkpoint", {}),
    "zero_optimization zero_stage zero deepspeed fsdp sharding sharding_strategy": _refuse_sharding,
    "fp16 bf16 amp mixed_precision": accept_only(False, _PRECISION),
    "precision dtype": _PRECISION,
    "gradient_checkpointing activation_checkpointing": accept_only(
        False, RejectedAlias("it changes no result, and its time is a part of `compute`; remove it")
    ),
}
