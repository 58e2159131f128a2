"""The names that PyTorch and transformers have for optimizers and schedules, where they belong to no single one."""

from __future__ import annotations

from typing import Any, Final

from psgdsim.base.names import WHOLE, Differs, FamilyNames, Given, Meaning, Preset, Refusal, only

_COSINE: Final = "{kind: cosine, total_steps: 1000, warmup_steps: 100}"
_IN_STEPS: Final = "PyTorch counts the scheduler's calls, often one per epoch, but psgdsim counts steps"
_LOGARITHMIC: Final = "DeepSpeed's warm-up is logarithmic by default, but psgdsim's is linear"
_OWN: Final = "a PyTorch model may bring its own (docs/training_step.md)"


def _betas(given: Given) -> dict[str, Any]:
    """Read it as `b1` and `b2`."""
    if not isinstance(given.value, list | tuple) or len(given.value) != 2:
        raise Refusal(Differs("expected two numbers, such as [0.9, 0.999]; got $value"))
    return dict(zip(("b1", "b2"), given.value, strict=True))


def _warmup_steps(given: Given) -> dict[str, Any]:
    """Give the `schedule` this warm-up, or add the schedule `warmup`."""
    if given.value == 0:
        return {}
    if given.beside.get("schedule") is None:
        return {"schedule": {"kind": "warmup", "steps": given.value}}
    return {"schedule.warmup_steps": given.value}


def _momentum(given: Given) -> dict[str, Any]:
    """Take the optimizer `momentum`, unless it is 0."""
    if given.value in (0, None):
        return {}
    return {WHOLE: {**given.beside, "kind": "momentum", "momentum": given.value}}


def _nesterov(given: Given) -> dict[str, Any]:
    """Refuse it without a momentum."""
    if given.value is False:
        return {}
    raise Refusal(Differs("Nesterov's method needs a momentum", "momentum: 0.9, nesterov: true"))


OF_SGD: Final[dict[str, Meaning]] = {"momentum": _momentum, "nesterov": _nesterov}
"""The arguments of `torch.optim.SGD` that make it another optimizer here."""

OPTIMIZER_NAMES: Final = FamilyNames(
    {
        "nesterov nag nesterov_sgd": Preset("momentum", {"nesterov": True}),
        "adamw_torch adamw_torch_fused adamw_hf": Preset(
            "adamw", defaults={"weight_decay": 0.0, "no_decay": "vectors"}
        ),
        "lars": Differs("psgdsim lacks LARS; LAMB is its successor for large batches", "{kind: lamb}"),
        "nadam radam adamax amsgrad adan lbfgs shampoo soap sophia yogi": Differs(
            f"psgdsim lacks this optimizer; {_OWN}"
        ),
        "sign_sgd": Differs("signSGD sends signs, so it is a codec", at_top="codec: {kind: sign}"),
    },
    {
        "lr eta step_size base_lr": "learning_rate",
        "wd l2": "weight_decay",
        "beta1 adam_beta1": "b1",
        "beta2 adam_beta2": "b2",
        "betas": _betas,
        "epsilon adam_epsilon": "eps",
        "max_grad_norm max_norm clip_grad_norm grad_clip gradient_clipping gradient_clip_val clip": "clip_norm",
        "scheduler lr_scheduler lr_schedule learning_rate_schedule": "schedule",
        "warmup_steps num_warmup_steps": _warmup_steps,
        "warmup_ratio warmup_epochs warmup": Differs("a warm-up is given in steps", "warmup_steps: 100"),
        "lr_decay decay": Differs("a schedule lowers the rate", "schedule: {kind: step_decay, every_steps: 100}"),
        "clip_value clip_grad_value": Differs("gradients are clipped by their norm", "clip_norm: 1.0"),
        "amsgrad": only(False, Differs(f"psgdsim lacks AMSGrad; {_OWN}")),
        "dampening": only(0, Differs(f"psgdsim's momentum has no dampening; {_OWN}")),
    },
    line="optimizer: $value",
)

SCHEDULE_NAMES: Final = FamilyNames(
    {
        "cosine_with_warmup": Preset("cosine", {"warmup_from_zero": True}),
        "linear_with_warmup": Preset("linear_decay", {"warmup_from_zero": True}),
        "StepLR": Differs(_IN_STEPS, "{kind: step_decay, every_steps: 100, factor: 0.1}"),
        "CosineAnnealingLR": Differs(_IN_STEPS, "{kind: cosine, total_steps: 1000}"),
        "MultiStepLR multi_step piecewise": Differs(
            "the rate can drop only at equal distances, in steps", "{kind: step_decay, every_steps: 100, factor: 0.1}"
        ),
        "ExponentialLR exponential exponential_decay": Differs(
            "give the steps between two decays", "{kind: step_decay, every_steps: 1, factor: 0.99}"
        ),
        "inverse_sqrt inv_sqrt": Differs(
            "this is inverse_time with the power 0.5", "{kind: inverse_time, half_life: 100, power: 0.5}"
        ),
        "constant_with_warmup": Differs("transformers' warm-up is one step later", "{kind: warmup, steps: 100}"),
        "WarmupLR": Differs(_LOGARITHMIC, "{kind: warmup, steps: 100}"),
        "WarmupDecayLR": Differs(_LOGARITHMIC, "{kind: linear_decay, total_steps: 1000, warmup_steps: 100}"),
        "WarmupCosineLR": Differs(_LOGARITHMIC, _COSINE),
        "OneCycleLR one_cycle": Differs("psgdsim lacks it; the closest is a cosine after a warm-up", _COSINE),
        "ReduceLROnPlateau plateau CyclicLR cyclic cosine_with_restarts CosineAnnealingWarmRestarts": Differs(
            "psgdsim lacks this schedule; you can write your own (docs/parts.md)"
        ),
    },
    {
        "num_training_steps decay_steps max_steps steps num_steps": "total_steps",
        "num_warmup_steps": "warmup_steps",
        "gamma": "factor",
        "min_lr_ratio min_lr_rate end_factor": "final_factor",
        "T_max": Differs(_IN_STEPS, "total_steps: 1000"),
        "step_size every": Differs(_IN_STEPS, "every_steps: 100"),
        "min_lr eta_min end_lr final_lr": only(
            0, Differs("the last rate is given as a share of the first", "final_factor: 0.1")
        ),
        "warmup_ratio warmup_epochs warmup": Differs("a warm-up is given in steps", "warmup_steps: 100"),
    },
    line="optimizer.schedule: $value",
)
