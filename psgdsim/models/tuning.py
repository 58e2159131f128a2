"""The keys common to all models: initial weights, frozen parameters and LoRA adapters."""

from __future__ import annotations

import fnmatch
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Annotated, Any, Final, Literal

from pydantic import Field, Strict

from psgdsim.base import errors
from psgdsim.base.errors import closest_name
from psgdsim.base.parts.aliases import RejectedAlias, accept_only, also_called
from psgdsim.base.parts.settings import Settings

MAX_LISTED: Final = 12
ALL_LINEAR: Final = "all-linear"

Patterns = Annotated[tuple[Annotated[str, Field(min_length=1)], ...], Field(min_length=1)]
"""Patterns over the names of parameters (see `match_patterns`)."""


@also_called(
    keys={
        "r": "rank",
        "lora_alpha": "alpha",
        "target_modules": "targets",
        "lora_dropout": "dropout",
        "kind peft_type": accept_only("lora", RejectedAlias("the only adapter is LoRA")),
    }
)
class Lora(Settings):
    """Low-rank adapters: a frozen matrix W is used as W + (alpha / rank) A B, where A starts at random and B at 0.

    Source: Hu et al., "LoRA: Low-Rank Adaptation of Large Language Models", ICLR 2022, arXiv 2106.09685, section 4.1.
    `freeze_a` is FFA-LoRA: Sun et al., "Improving LoRA in Privacy-preserving Federated Learning", arXiv 2403.12313.
    """

    rank: int = Field(8, ge=1, le=4096, description="the inner dimension of A B.")
    alpha: float = Field(16.0, gt=0, le=1e6, description="the scale of A B, times the rank.")
    targets: Annotated[Patterns, Strict(strict=False)] | Literal["all-linear"] | None = Field(
        None,
        description="patterns of the matrices to adapt, or `all-linear` for those of all linear layers; null for all "
        "matrices, or for peft's choice in `hugging_face`.",
    )
    freeze_a: bool = Field(
        default=False,
        description="whether A keeps its random start, so that only B is sent (FFA-LoRA). Averaging B then averages "
        "A B exactly.",
    )
    dropout: float = Field(
        default=0.0, ge=0, lt=1, description="the share of A's inputs that training drops, in `hugging_face`."
    )

    @property
    def scale(self) -> float:
        """The factor of A B."""
        return self.alpha / self.rank

    def select_targets(self, matrices: Sequence[str], linear: Collection[str]) -> list[str]:
        """Return the matrices that `targets` names (default: all); `linear` lists the linear layers' matrices."""
        patterns = [self.targets] if isinstance(self.targets, str) else self.targets or ["*"]
        named = match_patterns("lora.targets", [pattern for pattern in patterns if pattern != ALL_LINEAR], matrices)
        if ALL_LINEAR in patterns and not linear:
            raise ValueError(f"lora.targets: the model has no linear layer; expected some of {format_names(matrices)}")
        return [name for name in matrices if name in named or (ALL_LINEAR in patterns and name in linear)]

    def refuse_dropout(self) -> None:
        """Raise `ValueError` on dropout, for models that add A B to the weights and so never see A's inputs."""
        if self.dropout:
            raise ValueError(f"lora.dropout: expected 0, or the model hugging_face; got {self.dropout:g}")


@dataclass(frozen=True)
class Tuning:
    """The values of a model's keys `weights`, `trainable` and `lora`.

    If `weights` names a run, `inherited` has the arrays that this run did not save, and `origin` is the `weights` that
    the first run of the chain began with.
    """

    weights: str | None = None
    trainable: tuple[str, ...] | None = None
    lora: Lora | None = None
    inherited: Mapping[str, Any] = field(default_factory=dict, compare=False, repr=False)
    origin: str | None = None

    @property
    def freezes(self) -> bool:
        """Whether only the parameters that `trainable` names, and the adapters, are trained."""
        return self.trainable is not None or self.lora is not None


def dotted_name(name: str) -> str:
    """Return an array's name as spelled in patterns and messages: `layers.0.weight`."""
    return name.replace("/", ".")


def is_match(pattern: str, name: str) -> bool:
    """Return whether a pattern matches an array's name (see `match_patterns`)."""
    pattern, name = dotted_name(pattern), dotted_name(name)
    return fnmatch.fnmatchcase(name, pattern) or f".{pattern}." in f".{name}."


def match_patterns(key: str, patterns: Sequence[str], names: Collection[str]) -> list[str]:
    """Return the names that match any of the patterns under a scenario's `key`.

    A pattern with wildcards matches a whole name. A pattern without wildcards may also match a part of a name, between
    dots.

    Raises:
        ValueError: a pattern matches no name.

    Example:
        >>> match_patterns("trainable", ["bias", "*.1.w*"], ["layers/0/bias", "layers/0/weight", "layers/1/weight"])
        ['layers/0/bias', 'layers/1/weight']
    """
    matched = set()
    for pattern in map(dotted_name, patterns):
        matches = [name for name in names if is_match(pattern, name)]
        if not matches:
            raise ValueError(f"{key}: nothing matches {pattern!r}; {suggest_name(pattern, names)}")
        matched.update(matches)
    return [name for name in names if name in matched]


def suggest_name(name: str, names: Collection[str]) -> str:
    """Return the closest name or part of a name, and the first few names; a model may have hundreds."""
    full_names = [dotted_name(known) for known in names]
    close = closest_name(name, {*full_names, *(part for known in full_names for part in known.split("."))})
    return f"{'' if close is None else f'did you mean {close!r}? '}(valid: {format_names(full_names)})"


def format_names(names: Collection[str], limit: int = MAX_LISTED) -> str:
    """Return the first few names of parameters, with dots, and the number of the others."""
    return errors.format_list([dotted_name(name) for name in names], limit)
