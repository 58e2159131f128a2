"""Declarations of each scenario key's effect and permitted changes. No other module lists keys for that."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal

from pydantic import BaseModel, Field
from pydantic_core import PydanticUndefined

KeyEffect = Literal["values", "clock", "nothing"]


@dataclass(frozen=True)
class KeyDeclaration:
    """A key at the top of a scenario; the keys inside a section share the section's declaration.

    Args:
        affects: `values`, the safe choice: the computed, sent or recorded values. `clock`: only when things happen, so
            a sweep trains once for all values of the key. `nothing`: the key is not part of a run's fingerprint.
        on_resume: `fixed`: `resume` refuses a change. `free`: the key may change. `stop rule`: a change extends the
            run.
        is_condition: whether the key describes the machines rather than the training, as all keys of the clock do.
            Reports rank settings within each value of the key, because a faster network that wins is no finding.
        sets_batch_time: whether a measured compute time depends on the key.
        is_planned: whether `plan` chooses the key's value, which excludes the key from `--over`.
        in_real_mode: if real mode sets the key to null, the warning text that describes the behaviour there.
            Simulations that are compared with real runs then set the key to null too.
        with_script: if a scenario with a `script` must leave the key at its default, the reason.
    """

    affects: KeyEffect
    on_resume: Literal["fixed", "free", "stop rule"] = "fixed"
    is_condition: bool = False
    sets_batch_time: bool = False
    is_planned: bool = False
    in_real_mode: str | None = None
    with_script: str | None = None


def key(affects: KeyEffect, description: str, default: Any = PydanticUndefined, **traits: Any) -> Any:
    """Return the pydantic field of a key; `traits` are the other arguments of `KeyDeclaration`."""
    field = Field(default, description=description)
    field.metadata.append(KeyDeclaration(affects, **traits))
    return field


def keys_where(model: type[BaseModel], predicate: Callable[[KeyDeclaration], bool]) -> frozenset[str]:
    """Return the keys whose declaration meets a condition."""
    return frozenset(name for name, declaration in key_declarations(model).items() if predicate(declaration))


def key_declarations(model: type[BaseModel]) -> dict[str, KeyDeclaration]:
    """Return the declaration of each key.

    Raises:
        TypeError: a key has no declaration.
    """
    declarations = {}
    for name, field in model.model_fields.items():
        declaration = next((marker for marker in field.metadata if isinstance(marker, KeyDeclaration)), None)
        if declaration is None:
            raise TypeError(f"the scenario key {name!r} has no declaration; define it with key(), not Field()")
        declarations[name] = declaration
    return declarations
