"""Convert a GPT-2 checkpoint of `transformers` to the parameters of the model `transformer`."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from psgdsim.base.lazy import np
from psgdsim.models.hub import CONFIG
from psgdsim.models.weights import Shapes, array_names, weight_files

_PARAMETER_NAMES: Final = {
    "wte.weight": "tokens",
    "wpe.weight": "positions",
    "ln_f.weight": "norm.scale",
    "ln_f.bias": "norm.shift",
    "ln_1.weight": "attention.norm.scale",
    "ln_1.bias": "attention.norm.shift",
    "attn.c_attn.weight": "attention.inputs",
    "attn.c_attn.bias": "attention.input_bias",
    "attn.c_proj.weight": "attention.outputs",
    "attn.c_proj.bias": "attention.output_bias",
    "ln_2.weight": "perceptron.norm.scale",
    "ln_2.bias": "perceptron.norm.shift",
    "mlp.c_fc.weight": "perceptron.inputs",
    "mlp.c_fc.bias": "perceptron.bias",
    "mlp.c_proj.weight": "perceptron.outputs",
    "mlp.c_proj.bias": "perceptron.output_bias",
}

_MASKS: Final = (".attn.bias", ".attn.masked_bias")
_HEAD: Final = "lm_head.weight"

_FIXED_SETTINGS: Final = {
    "activation_function": "gelu_new",
    "layer_norm_epsilon": 1e-5,
    "scale_attn_weights": True,
    "scale_attn_by_inverse_layer_idx": False,
}
"""The settings of GPT-2 that `transformer` cannot change."""

_HEAD_WIDTH: Final = 64
"""The width of an attention head in all published sizes of GPT-2."""


def from_gpt2(settings: dict[str, int], arrays: dict[str, Any], shapes: Shapes, folder: Path) -> dict[str, Any]:
    """Rename the arrays of a GPT-2 checkpoint, and keep the positions that the data's context has.

    Args:
        settings: the model's `width`, `depth` and `heads`.
        arrays: the arrays of a file; returned unchanged if the file is not a GPT-2 checkpoint.
        shapes: the model's shapes.
        folder: where the checkpoint's configuration may be.

    Raises:
        ValueError: the checkpoint computes something else than the model.
    """
    saved = {name.removeprefix("transformer."): array for name, array in arrays.items()}
    if "wte.weight" not in saved:
        return arrays
    if "blocks.0.attention.input_bias" not in shapes:
        raise ValueError("a GPT-2 checkpoint needs biases: true")
    _check_config(folder / CONFIG, settings)
    if not np.array_equal(saved.pop(_HEAD, saved["wte.weight"]), saved["wte.weight"]):
        raise ValueError(f"{_HEAD}: expected an output layer that is tied to the embedding; use model 'hugging_face'")
    if len(saved["wte.weight"]) != shapes["tokens"][0]:
        raise ValueError(
            f"wte.weight: expected the model's shape {list(shapes['tokens'])}; got {list(saved['wte.weight'].shape)}; "
            "does the data have the checkpoint's tokenizer?"
        )
    converted = {_convert_name(name): array for name, array in saved.items() if not name.endswith(_MASKS)}
    if "positions" in converted:
        converted["positions"] = converted["positions"][: shapes["positions"][0]].copy()
    return converted


def unchecked_heads(source: str, width: int, heads: int) -> Iterator[str]:
    """Yield a problem if GPT-2's weights have no settings beside them, and `heads` is not GPT-2's usual number."""
    if width == _HEAD_WIDTH * heads or weight_files(source)[0].with_name(CONFIG).exists():
        return
    if any(name.removeprefix("transformer.") == "wte.weight" for name in array_names(source)):
        usual = "" if width % _HEAD_WIDTH else f"write `model.heads: {width // _HEAD_WIDTH}`, or "
        yield (
            f"model.heads: expected one for every {_HEAD_WIDTH} of the width, as in GPT-2; got {heads}, which no shape "
            f"can confirm; {usual}put the checkpoint's {CONFIG} beside the weights"
        )


def _convert_name(name: str) -> str:
    block = re.fullmatch(r"h\.(\d+)\.(.+)", name)
    if block is None:
        return _PARAMETER_NAMES.get(name, name)
    return f"blocks.{block[1]}.{_PARAMETER_NAMES.get(block[2], block[2])}"


def _check_config(file: Path, settings: dict[str, int]) -> None:
    """Compare the settings; the number of heads does not show in any shape."""
    if not file.exists():
        return
    try:
        config = dict(json.loads(file.read_bytes()))
    except (OSError, ValueError, TypeError) as error:
        raise ValueError(f"{file}: expected the checkpoint's settings as a JSON object: {error}") from None
    saved = {"width": config.get("n_embd"), "depth": config.get("n_layer"), "heads": config.get("n_head")}
    for key, value in saved.items():
        if value not in (None, settings[key]):
            raise ValueError(f"expected {key}: {value!r}, as its {CONFIG} says; got {settings[key]}")
    for key, value in _FIXED_SETTINGS.items():
        if config.get(key, value) != value:
            raise ValueError(f"expected {key} {value!r} in its {CONFIG}; got {config[key]!r}: use model 'hugging_face'")
