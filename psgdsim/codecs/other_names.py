"""Codec presets, key aliases that several codecs share, and hints for methods that psgdsim lacks."""

from __future__ import annotations

from decimal import Decimal
from typing import Any, Final

from psgdsim.base.names import FLOAT_TYPES, WHOLE, Differs, FamilyNames, Given, Meaning, Preset, Refusal


def _cast(dtype: str) -> Preset:
    return Preset("cast", {"dtype": dtype})


def _bare(value: Any) -> dict[str, Any] | None:
    if value is None or value is False:
        return {"kind": "identity"}
    return {"kind": "chain", "codecs": value} if isinstance(value, list) else None


def _error_feedback(given: Given) -> dict[str, Any]:
    """Put the codec inside `error_feedback`."""
    if not isinstance(given.value, bool):
        raise Refusal(Differs("expected true or false; got $value"))
    return {WHOLE: {"kind": "error_feedback", "codec": dict(given.beside)}} if given.value else {}


def _sparsity(given: Given) -> dict[str, Any]:
    """Refuse it, because papers use it for the share that is sent and for the rest; give the `ratio`."""
    kept = min(share := Decimal(str(given.number)), abs(1 - share)) or 1
    why = "papers use it for the share that is dropped, and for the share that is sent"
    raise Refusal(Differs(why, f"ratio: {kept}", is_exact=True))


def levels_of_bits(given: Given) -> dict[str, int]:
    """Give `levels` these bits per value, of which one is the sign."""
    if type(given.value) is not int or not 2 <= given.value <= 16:
        raise Refusal(Differs("expected 2 to 16 bits per value, with its sign; got $value"))
    return {"levels": 2 ** (given.value - 1) - 1}


OF_SPARSE: Final[dict[str, Meaning]] = {
    "fraction density compress_ratio compression_ratio keep_ratio k_ratio rate": "ratio",
    "sparsity": _sparsity,
}
"""The names for the share of values that a codec sends; `compress_ratio` is GRACE's."""

WITH_OWN_FEEDBACK: Final[dict[str, Meaning]] = {
    "error_feedback use_error_feedback ef": Differs("this codec always carries its error over; remove the key")
}

NAMES: Final = FamilyNames(
    {
        "fp16 float16 half fp16_compress fp16_compress_hook": _cast("float16"),
        "bf16 bfloat16 bf16_compress bf16_compress_hook": _cast("bfloat16"),
        "fp8 float8": Preset("cast", defaults={"dtype": "float8_e4m3fn"}),
        "int8 8bit": Preset("block_quantize", {"bits": 8}),
        "int4 4bit": Preset("block_quantize", {"bits": 4}),
        "ef_sign_sgd ef_sign": Preset("error_feedback", {"codec.kind": "scaled_sign"}),
        "power_sgd_hook": Differs("PyTorch's hook has error feedback", "{kind: power_sgd, error_feedback: true}"),
        "ef_top_k": Differs("error feedback is an option of any codec", "{kind: top_k, error_feedback: true}"),
        "sparse sparsify sparsification": Differs("choose top_k, random_k or threshold", "{kind: top_k, ratio: 0.01}"),
        "low_rank svd atomo": Differs("the codec of low rank is PowerSGD", "{kind: power_sgd, rank: 2}"),
        "gzip zlib lz4 huffman lossless": Differs(
            "the lossless codec is Zstandard", "{kind: compressed, codec: {kind: identity}}"
        ),
    },
    {
        "error_feedback use_error_feedback ef": _error_feedback,
        "inner base compressor": "codec",
        "num_bits n_bits bit_width": "bits",
        "stochastic_rounding": "stochastic",
        "cols num_cols num_columns": "columns",
        "num_rows": "rows",
    },
    values=FLOAT_TYPES,
    bare=_bare,
    line="codec: $value",
)
