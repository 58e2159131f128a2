"""Codec presets, key aliases that several codecs share, and hints for methods that psgdsim lacks."""

from __future__ import annotations

from decimal import Decimal
from typing import Any, Final

from psgdsim.base.parts.aliases import (
    DTYPE_ALIASES,
    WHOLE_MAPPING,
    AliasError,
    AliasInput,
    AliasTarget,
    FamilyAliases,
    PartPreset,
    RejectedAlias,
)


def _cast_preset(dtype: str) -> PartPreset:
    return PartPreset("cast", {"dtype": dtype})


def _expand_shorthand(value: Any) -> dict[str, Any] | None:
    if value is None or value is False:
        return {"kind": "identity"}
    return {"kind": "chain", "codecs": value} if isinstance(value, list) else None


def _wrap_in_feedback(entry: AliasInput) -> dict[str, Any]:
    """Put the codec inside `error_feedback`."""
    if not isinstance(entry.value, bool):
        raise AliasError(RejectedAlias("expected true or false; got $value"))
    return {WHOLE_MAPPING: {"kind": "error_feedback", "codec": dict(entry.siblings)}} if entry.value else {}


def _reject_sparsity(entry: AliasInput) -> dict[str, Any]:
    """Refuse it, because papers use it for the share that is sent and for the rest; give the `ratio`."""
    ratio = min(share := Decimal(str(entry.number)), abs(1 - share)) or 1
    reason = "papers use it for the share that is dropped, and for the share that is sent"
    raise AliasError(RejectedAlias(reason, f"ratio: {ratio}", is_exact=True))


def levels_from_bits(entry: AliasInput) -> dict[str, int]:
    """Give `levels` these bits per value, of which one is the sign."""
    if type(entry.value) is not int or not 2 <= entry.value <= 16:
        raise AliasError(RejectedAlias("expected 2 to 16 bits per value, with its sign; got $value"))
    return {"levels": 2 ** (entry.value - 1) - 1}


RATIO_ALIASES: Final[dict[str, AliasTarget]] = {
    "fraction density compress_ratio compression_ratio keep_ratio k_ratio rate": "ratio",
    "sparsity": _reject_sparsity,
}
"""The names for the share of values that a codec sends; `compress_ratio` is GRACE's."""

REJECTED_FEEDBACK_KEYS: Final[dict[str, AliasTarget]] = {
    "error_feedback use_error_feedback ef": RejectedAlias("this codec always carries its error over; remove the key")
}

CODEC_ALIASES: Final = FamilyAliases(
    {
        "fp16 float16 half fp16_compress fp16_compress_hook": _cast_preset("float16"),
        "bf16 bfloat16 bf16_compress bf16_compress_hook": _cast_preset("bfloat16"),
        "fp8 float8": PartPreset("cast", defaults={"dtype": "float8_e4m3fn"}),
        "int8 8bit": PartPreset("block_quantize", {"bits": 8}),
        "int4 4bit": PartPreset("block_quantize", {"bits": 4}),
        "ef_sign_sgd ef_sign": PartPreset("error_feedback", {"codec.kind": "scaled_sign"}),
        "power_sgd_hook": PartPreset("power_sgd", defaults={"rank": 1}),
        "ef_top_k": RejectedAlias("error feedback is an option of any codec", "{kind: top_k, error_feedback: true}"),
        "sparse sparsify sparsification": RejectedAlias(
            "choose top_k, random_k or threshold", "{kind: top_k, ratio: 0.01}"
        ),
        "low_rank svd atomo": RejectedAlias("the codec of low rank is PowerSGD", "{kind: power_sgd, rank: 2}"),
        "gzip zlib lz4 huffman lossless": RejectedAlias(
            "the lossless codec is Zstandard", "{kind: compressed, codec: {kind: identity}}"
        ),
    },
    {
        "error_feedback use_error_feedback ef": _wrap_in_feedback,
        "inner base compressor": "codec",
        "num_bits n_bits bit_width": "bits",
        "stochastic_rounding": "stochastic",
        "cols num_cols num_columns": "columns",
        "num_rows": "rows",
    },
    values=DTYPE_ALIASES,
    parse_shorthand=_expand_shorthand,
    usage_line="codec: $value",
)
