"""Aliases from PyTorch and transformers that belong to no single optimizer or schedule."""

from __future__ import annotations

from typing import Any, Final

from psgdsim.base.parts.aliases import (
    WHOLE_MAPPING,
    AliasError,
    AliasInput,
    AliasTarget,
    FamilyAliases,
    PartPreset,
    RejectedAlias,
    accept_only,
)

_COSINE_EXAMPLE: Final = "{kind: cosine, total_steps: 1000, warmup_steps: 100}"
_STEPS_ADVICE: Final = "PyTorch counts the scheduler's calls, often one per epoch, but psgdsim counts steps"
_LOGARITHMIC: Final = "DeepSpeed's warm-up is logarithmic by default, but psgdsim's is linear"
_TORCH_ADVICE: Final = "a PyTorch model may bring its own (docs/training_step.md)"


def _translate_betas(entry: AliasInput) -> dict[str, Any]:
    """Read it as `b1` and `b2`."""
    if not isinstance(entry.value, list | tuple) or len(entry.value) != 2:
        raise AliasError(RejectedAlias("expected two numbers, such as [0.9, 0.999]; got $value"))
    return dict(zip(("b1", "b2"), entry.value, strict=True))


def _translate_warmup(entry: AliasInput) -> dict[str, Any]:
    """Give the `schedule` this warm-up, or add the schedule `warmup`."""
    if entry.value == 0:
        return {}
    if entry.siblings.get("schedule") is None:
        return {"schedule": {"kind": "warmup", "steps": entry.value}}
    return {"schedule.warmup_steps": entry.value}


def _translate_momentum(entry: AliasInput) -> dict[str, Any]:
    """Take the optimizer `momentum`, unless it is 0."""
    if entry.value in (0, None):
        return {}
    return {WHOLE_MAPPING: {**entry.siblings, "kind": "momentum", "momentum": entry.value}}


def _translate_nesterov(entry: AliasInput) -> dict[str, Any]:
    """Refuse it without a momentum."""
    if entry.value is False:
        return {}
    raise AliasError(RejectedAlias("Nesterov's method needs a momentum", "momentum: 0.9, nesterov: true"))


SGD_ALIASES: Final[dict[str, AliasTarget]] = {"momentum": _translate_momentum, "nesterov": _translate_nesterov}
"""The arguments of `torch.optim.SGD` that select another optimizer here."""

OPTIMIZER_ALIASES: Final = FamilyAliases(
    {
        "nesterov nag nesterov_sgd": PartPreset("momentum", {"nesterov": True}),
        "adamw_torch adamw_torch_fused adamw_hf": PartPreset(
            "adamw", defaults={"weight_decay": 0.0, "no_decay": "vectors", "clip_norm": 1.0}
        ),
        "lars": RejectedAlias("psgdsim lacks LARS; LAMB is its successor for large batches", "{kind: lamb}"),
        "nadam radam adamax amsgrad adan lbfgs shampoo soap sophia yogi": RejectedAlias(
            f"psgdsim lacks this optimizer; {_TORCH_ADVICE}"
        ),
        "sign_sgd": RejectedAlias("signSGD sends signs, so it is a codec", top_level="codec: {kind: sign}"),
    },
    {
        "lr eta step_size base_lr": "learning_rate",
        "wd l2": "weight_decay",
        "beta1 adam_beta1": "b1",
        "beta2 adam_beta2": "b2",
        "betas": _translate_betas,
        "epsilon adam_epsilon": "eps",
        "max_grad_norm max_norm clip_grad_norm grad_clip gradient_clipping gradient_clip_val clip": "clip_norm",
        "scheduler lr_scheduler lr_schedule learning_rate_schedule": "schedule",
        "warmup_steps num_warmup_steps": _translate_warmup,
        "warmup_ratio warmup_epochs warmup": RejectedAlias("a warm-up is given in steps", "warmup_steps: 100"),
        "lr_decay decay": RejectedAlias("a schedule lowers the rate", "schedule: {kind: step_decay, every_steps: 100}"),
        "clip_value clip_grad_value": RejectedAlias("gradients are clipped by their norm", "clip_norm: 1.0"),
        "amsgrad": accept_only(False, RejectedAlias(f"psgdsim lacks AMSGrad; {_TORCH_ADVICE}")),
        "dampening": accept_only(0, RejectedAlias(f"psgdsim's momentum has no dampening; {_TORCH_ADVICE}")),
    },
    usage_line="optimizer: $value",
)

SCHEDULE_ALIASES: Final = FamilyAliases(
    {
        "cosine_with_warmup": PartPreset("cosine", {"warmup_from_zero": True}),
        "linear_with_warmup": PartPreset("linear_decay", {"warmup_from_zero": True}),
        "StepLR": RejectedAlias(_STEPS_ADVICE, "{kind: step_decay, every_steps: 100, factor: 0.1}"),
        "CosineAnnealingLR": RejectedAlias(_STEPS_ADVICE, "{kind: cosine, total_steps: 1000}"),
        "MultiStepLR multi_step piecewise": RejectedAlias(
            "the rate can drop only at equal distances, in steps", "{kind: step_decay, every_steps: 100, factor: 0.1}"
        ),
        "ExponentialLR exponential exponential_decay": RejectedAlias(
            "give the steps between two decays", "{kind: step_decay, every_steps: 1, factor: 0.99}"
        ),
        "inverse_sqrt inv_sqrt": RejectedAlias(
            "this is inverse_time with the power 0.5", "{kind: inverse_time, half_life: 100, power: 0.5}"
        ),
        "constant_with_warmup": RejectedAlias("transformers' warm-up is one step later", "{kind: warmup, steps: 100}"),
        "WarmupLR": RejectedAlias(_LOGARITHMIC, "{kind: warmup, steps: 100}"),
        "WarmupDecayLR": RejectedAlias(_LOGARITHMIC, "{kind: linear_decay, total_steps: 1000, warmup_steps: 100}"),
        "WarmupCosineLR": RejectedAlias(_LOGARITHMIC, _COSINE_EXAMPLE),
        "OneCycleLR one_cycle": RejectedAlias(
            "psgdsim lacks it; the closest is a cosine after a warm-up", _COSINE_EXAMPLE
        ),
        "ReduceLROnPlateau plateau CyclicLR cyclic cosine_with_restarts CosineAnnealingWarmRestarts": RejectedAlias(
            "psgdsim lacks this schedule; you can write your own (docs/parts.md)"
        ),
    },
    {
        "num_training_steps decay_steps max_steps steps num_steps": "total_steps",
        "num_warmup_steps": "warmup_steps",
        "gamma": "factor",
        "min_lr_ratio min_lr_rate end_factor": "final_factor",
        "T_max": RejectedAlias(_STEPS_ADVICE, "total_steps: 1000"),
        "step_size every": RejectedAlias(_STEPS_ADVICE, "every_steps: 100"),
        "min_lr eta_min end_lr final_lr": accept_only(
            0, RejectedAlias("the last rate is given as a share of the first", "final_factor: 0.1")
        ),
        "warmup_ratio warmup_epochs warmup": RejectedAlias("a warm-up is given in steps", "warmup_steps: 100"),
    },
    usage_line="optimizer.schedule: $value",
)
