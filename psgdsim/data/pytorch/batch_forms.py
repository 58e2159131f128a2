"""The form of a batch without its values, from which a process that has no data makes up a batch."""

from __future__ import annotations

from collections import namedtuple
from collections.abc import Mapping, Sequence
from typing import Any, Final, Literal

import msgspec

from psgdsim.base.errors import SiteError
from psgdsim.base.lazy import np

IGNORED_TARGET: Final = -100

_TELLING_VALUES: Final = (0, 1, 2, IGNORED_TARGET)
"""The only values of which a form tells whether they occur: enough for masks, labels and lengths to be valid."""

_CONSTANTS: Final[dict[str, Any]] = {"str": "a", "bytes": b"a", "int": 1, "float": 1.0, "bool": True, "NoneType": None}

FormKind = Literal["tensor", "array", "constant", "list", "tuple", "dict", "BatchEncoding"]


class BatchForm(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A batch, or a part of one.

    Attributes:
        kind: what the part is.
        dtype: the type of the values of a tensor or an array, or the type of a constant.
        shape: the shape of a tensor or an array.
        values: those of `_TELLING_VALUES` that occur in it; empty if it has fractions.
        keys: the keys of a mapping, or the fields of a named tuple.
        items: the parts of a container.
    """

    kind: FormKind
    dtype: str = ""
    shape: tuple[int, ...] = ()
    values: tuple[int, ...] = ()
    keys: tuple[str | int, ...] = ()
    items: tuple[BatchForm, ...] = ()

    @property
    def has_ignored_targets(self) -> bool:
        """Whether some tensor has the target that PyTorch's losses leave out."""
        return IGNORED_TARGET in self.values or any(item.has_ignored_targets for item in self.items)

    def __str__(self) -> str:
        if self.kind == "constant":
            return self.dtype
        if self.kind in ("tensor", "array"):
            return f"{self.dtype}{list(self.shape)} with {'/'.join(map(str, self.values)) or 'fractions'}"
        if self.keys:
            return "{" + ", ".join(f"{key}: {item}" for key, item in zip(self.keys, self.items, strict=True)) + "}"
        texts = [*map(str, self.items)]
        return f"({len(texts)} x {texts[0]})" if len(texts) > 2 and len({*texts}) == 1 else f"({', '.join(texts)})"

    def made_up(self) -> Any:
        """Return a batch of this form, the same each time."""
        items = [item.made_up() for item in self.items]
        if self.kind in ("tensor", "array"):
            return self._made_up_values()
        if self.kind == "constant":
            return _CONSTANTS[self.dtype]
        if self.kind == "list":
            return items
        if self.kind == "tuple":
            return namedtuple("Batch", map(str, self.keys))(*items) if self.keys else tuple(items)
        if self.kind == "dict":
            return dict(zip(self.keys, items, strict=True))
        from transformers import BatchEncoding

        return BatchEncoding(dict(zip(self.keys, items, strict=True)))

    def _made_up_values(self) -> Any:
        import torch

        generator = np.random.default_rng(0)
        values = np.resize(self.values, self.shape) if self.values else generator.random(self.shape)
        if self.kind == "array":
            return np.asarray(values, self.dtype)
        dtype = getattr(torch, self.dtype, None)
        return torch.tensor(values).to(dtype if isinstance(dtype, torch.dtype) else torch.float32)


def form_of(batches: Sequence[Any]) -> BatchForm:
    """Return the form of the first batch, with the values of all that have the same parts.

    Raises:
        SiteError: a batch has a part that cannot be made up.
    """
    import torch

    first = batches[0]
    alike = [batch for batch in batches if type(batch) is type(first)]
    if isinstance(first, torch.Tensor) and first.layout == torch.strided and not first.is_complex():
        values = [tensor.detach().cpu().double().numpy() for tensor in alike]
        return BatchForm("tensor", str(first.dtype).removeprefix("torch."), tuple(first.shape), _telling(values))
    if isinstance(first, np.ndarray | np.generic) and first.dtype.kind in "biuf":
        return BatchForm("array", str(first.dtype), first.shape, _telling(alike))
    if type(first).__name__ in _CONSTANTS:
        return BatchForm("constant", type(first).__name__)
    if isinstance(first, Mapping) and all(type(key) in (str, int) for key in first):
        items = (form_of([batch[key] for batch in alike if key in batch]) for key in first)
        kind: FormKind = "BatchEncoding" if type(first).__name__ == "BatchEncoding" else "dict"
        return BatchForm(kind, keys=tuple(first), items=tuple(items))
    if isinstance(first, list | tuple):
        items = (form_of([batch[i] for batch in alike if i < len(batch)]) for i in range(len(first)))
        fields = getattr(first, "_fields", ())
        return BatchForm("list" if isinstance(first, list) else "tuple", keys=fields, items=tuple(items))
    raise SiteError(
        f"data: a batch has a {type(first).__name__}, which a server cannot make up to build the model on: give "
        "from_torch a batch without real samples, as example="
    )


def _telling(arrays: Sequence[Any]) -> tuple[int, ...]:
    values = np.concatenate([np.ravel(array) for array in arrays]).astype(float)
    if (values != np.rint(values)).any():
        return ()
    occurring = tuple(value for value in _TELLING_VALUES if value in values)
    return occurring if {*occurring} - {IGNORED_TARGET} else (1, *occurring)
