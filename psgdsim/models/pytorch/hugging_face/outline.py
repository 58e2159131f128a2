"""The arrays of a model of `transformers`, from its configuration alone."""

from __future__ import annotations

import importlib.util
import json
import re
from pathlib import Path
from typing import Any, Final, NamedTuple

from psgdsim.base.errors import shown
from psgdsim.base.extras import check_versions
from psgdsim.base.io.files import read_text
from psgdsim.base.layout import matrix_shape
from psgdsim.models import hub
from psgdsim.models.pytorch.hugging_face.loading import collecting, transformers
from psgdsim.models.pytorch.layout import layout_of
from psgdsim.models.pytorch.tensors import Tensor, torch

MAX_NBYTES: Final = 2**25

_BLOCK: Final = re.compile(r".*?\.\d+(?=\.)")
_EXPERT: Final = re.compile(r"\.experts\.|\.block_sparse_moe\.(in|out)put_linear\.")
_NUM_EXPERTS: Final = ("num_local_experts", "num_experts", "n_routed_experts", "moe_num_experts")
_NUM_CHOSEN: Final = ("num_experts_per_tok", "num_selected_experts", "top_k_experts", "moe_top_k", "moe_topk", "moe_k")


class Outline(NamedTuple):
    """A model without weights.

    Attributes:
        architecture: the name of its class.
        blocks: the shapes of its arrays, as vectors or matrices `(inputs, outputs)`; a tied one appears once.
        idle: the parameters of the experts that a token does not use; None if it has experts and that is unknown.
        attention: the number and the width of its attention layers, if known.
        context: the longest sequence, if known.
    """

    architecture: str
    blocks: list[list[tuple[int, ...]]]
    idle: int | None
    attention: tuple[int, int] | None
    context: int | None


def outline_of(file: Path) -> Outline:
    """Build the model of a `config.json` on PyTorch's `meta` device, or raise `ValueError`."""
    written = _read(file)
    if not (importlib.util.find_spec("transformers") and importlib.util.find_spec("torch")):
        raise ValueError(f"{file}: a configuration {hub.missing_extra(needs_peft=False)}")
    check_versions("hugging-face", "transformers")  # with 5.0, tied weights would count twice
    if written["model_type"] not in transformers.CONFIG_MAPPING:
        got = f"got {shown(written['model_type'])}, and psgdsim never runs a model's own code"
        raise ValueError(f"{file}: model_type: expected one of transformers {transformers.__version__}; {got}")
    try:
        with collecting([]), torch.device("meta"):
            module = _module(transformers.CONFIG_MAPPING[written["model_type"]].from_dict(written))
    except Exception as error:  # each architecture fails in its own way
        raise ValueError(f"{file}: transformers cannot build it: {' '.join(str(error).split())[:200]}") from None
    if module.main_input_name != "input_ids":
        why = "because operations are counted per token"
        raise ValueError(f"{file}: expected a language model, {why}; got {type(module).__name__}")
    config = module.config.get_text_config()
    context = _first(config, "max_position_embeddings", "max_seq_len", "n_positions")
    return Outline(type(module).__name__, _blocks(module), _idle(module, config), _attention(config), context)


def _read(file: Path) -> dict[str, Any]:
    try:
        written = json.loads(read_text(file, MAX_NBYTES))
    except json.JSONDecodeError as error:
        raise ValueError(f"{file}:{error.lineno}: expected JSON: {error.msg}") from None
    if not (isinstance(written, dict) and isinstance(written.get("model_type"), str)):
        raise ValueError(f"{file}: expected a configuration of transformers, with a model_type")
    return written


def _module(config: Any) -> Any:
    """Return the architecture that a configuration names; otherwise its language model, or its bare network."""
    for name in config.architectures or ():
        found = getattr(transformers, name, None)
        if isinstance(found, type) and issubclass(found, transformers.PreTrainedModel):
            return found(config)
    is_causal = type(config) in transformers.MODEL_FOR_CAUSAL_LM_MAPPING and not config.is_encoder_decoder
    auto = transformers.AutoModelForCausalLM if is_causal else transformers.AutoModel
    return auto.from_config(config, trust_remote_code=False)


def _blocks(module: Any) -> list[list[tuple[int, ...]]]:
    """Return a block for each numbered layer, and one for each run of other arrays."""
    parameters = {name: each for name, each in module.named_parameters() if each.numel()}
    layout = layout_of(module, parameters)
    blocks: list[list[tuple[int, ...]]] = []
    last = None
    for name, parameter in parameters.items():
        owner = match[0] if (match := _BLOCK.match(name)) else ""
        if owner != last:
            blocks.append([])
        last = owner
        blocks[-1].append(_shape(name, parameter, layout.axis(name)))
    return blocks


def _shape(name: str, parameter: Tensor, axis: int) -> tuple[int, ...]:
    if parameter.ndim < 2:
        return (parameter.numel(),)
    if parameter.ndim > 2 and _EXPERT.search(name):  # its first axis counts experts, not outputs
        return matrix_shape(parameter.shape)
    return matrix_shape(parameter.shape, axis)


def _idle(module: Any, config: Any) -> int | None:
    routed = sum(each.numel() for name, each in module.named_parameters() if _EXPERT.search(name))
    config = getattr(config, "ffn_config", config)
    num = _first(config, *_NUM_EXPERTS) or 1
    chosen = _first(config, *_NUM_CHOSEN)
    if not routed and num == 1:
        return 0
    if not routed or chosen is None or chosen > num:
        return None
    return int(routed * (num - chosen) // num)


def _attention(config: Any) -> tuple[int, int] | None:
    layers = _first(config, "num_hidden_layers")
    heads = _first(config, "num_attention_heads")
    size = _first(config, "qk_head_dim", "head_dim")
    if size and (of_values := _first(config, "v_head_dim")):
        size = (size + of_values) // 2
    width = heads * size if heads and size else _first(config, "hidden_size")
    return (layers, width) if layers and width else None


def _first(config: Any, *keys: str) -> int | None:
    """Return the first of the settings `keys` that is a positive whole number."""
    values = (getattr(config, key, None) for key in keys)
    return next((value for value in values if isinstance(value, int) and value > 0), None)
