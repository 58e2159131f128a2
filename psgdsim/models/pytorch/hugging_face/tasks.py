"""The fine-tuning tasks of `transformers`: the task for each kind of data, and the model's arguments."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from psgdsim.models.base import ModelContext
from psgdsim.models.modules import Predict
from psgdsim.models.pytorch.tensors import Tensor, channels_first, torch


class TransformersTask(NamedTuple):
    """A task of `transformers`.

    Attributes:
        name: as in `AutoModelFor...`.
        peft_type: `task_type` in an adapter's configuration; None if peft has none.
        predict: the meaning of the outputs.
        arguments: `(config, inputs) -> keywords`, the model's arguments for a batch in psgdsim's layout.
    """

    name: str
    peft_type: str | None
    predict: Predict
    arguments: Callable[[Any, Tensor], dict[str, Any]]

    @property
    def is_generative(self) -> bool:
        """Whether the outputs are tokens, so that the checkpoint's own head is needed."""
        return self.predict == "token"


def infer_task(problem: ModelContext) -> TransformersTask:
    """Return the task that the data is for."""
    predict: Predict = "number" if problem.targets.dtype.kind == "f" else "class"
    if problem.has_images:
        return TransformersTask("ImageClassification", None, predict, _image_arguments)
    if problem.has_masks and problem.inputs.ndim == 3:
        return TransformersTask("Seq2SeqLM", "SEQ_2_SEQ_LM", "token", _seq2seq_arguments)
    if problem.inputs.ndim != 2 or problem.inputs.dtype.kind not in "iu":
        raise ValueError("expected tokens or images: data 'text', 'chat', 'images', or a table with text and tokenizer")
    if predict == "class" and problem.targets.ndim == 2:
        return TransformersTask("CausalLM", "CAUSAL_LM", "token", _causal_lm_arguments)
    return TransformersTask("SequenceClassification", "SEQ_CLS", predict, _classifier_arguments)


def check_encoder(config: Any, problem: ModelContext) -> None:
    """Raise `ValueError` unless the data is for an encoder-decoder exactly if the model is one."""
    from transformers import MODEL_FOR_CAUSAL_LM_MAPPING as DECODERS

    has_encoder = bool(getattr(config, "is_encoder_decoder", False))
    if problem.has_masks and has_encoder != (problem.inputs.ndim == 3):
        raise ValueError(
            f"it is {'an' if has_encoder else 'no'} encoder-decoder model: expected its own tokenizer as "
            f"data.tokenizer, or data.text_to_text: {str(has_encoder).lower()}"
        )
    if has_encoder and infer_task(problem).name == "CausalLM" and type(config) not in DECODERS:
        raise ValueError("it is an encoder-decoder model: expected data 'chat', with prompts and completions")


def check_vocabulary(config: Any, num: int) -> None:
    """Raise `ValueError` if the model knows fewer tokens than this."""
    if 0 < (known := getattr(config, "vocab_size", 0)) < num:
        raise ValueError(f"it has {known:,} tokens, the data at least {num:,}; set data.tokenizer to the model's")


def auxiliary_loss(module: Any, outputs: Any) -> Tensor | None:
    """Return the auxiliary router loss of a mixture of experts, if `output_router_logits` is set."""
    holders = module, module.config.get_text_config()
    keys = "router_aux_loss_coef", "aux_loss_coef"
    factor = next((getattr(holder, key) for holder in holders for key in keys if hasattr(holder, key)), 0)
    term = getattr(outputs, "aux_loss", None)
    return factor * term.float() if factor and isinstance(term, torch.Tensor) else None


def _image_arguments(_config: Any, inputs: Tensor) -> dict[str, Any]:
    return {"pixel_values": channels_first(inputs)}


def _causal_lm_arguments(config: Any, inputs: Tensor) -> dict[str, Any]:
    check_vocabulary(config, 1 + int(inputs.max()))
    return (_ids_and_mask(inputs, 0) if inputs.min() < 0 else {"input_ids": inputs}) | {"use_cache": False}


def _seq2seq_arguments(config: Any, inputs: Tensor) -> dict[str, Any]:
    """Return the prompts for the encoder, and the answers for the decoder, shifted as `transformers` shifts labels."""
    check_vocabulary(config, 1 + int(inputs.max()))
    padding = getattr(config, "pad_token_id", None) or 0
    answers = _ids_and_mask(inputs[..., 1], padding)
    shifted = answers["input_ids"].roll(1, 1)
    if config.model_type in ("mbart", "plbart"):  # they begin with the last token, which names the language
        shifted[:, :1] = answers["input_ids"].gather(1, answers["attention_mask"].sum(1, keepdim=True) - 1)
    else:
        starts = (getattr(config, name, None) for name in ("decoder_start_token_id", "bos_token_id"))
        shifted[:, 0] = next((token for token in starts if token is not None), padding)
    return _ids_and_mask(inputs[..., 0], padding) | {"decoder_input_ids": shifted, "use_cache": False}


def move_padding_left(arguments: dict[str, Any]) -> dict[str, Any]:
    """Return a text classifier's arguments with the padding before the tokens."""
    order = arguments["attention_mask"].argsort(dim=1, stable=True)
    return {name: tensor.gather(1, order) for name, tensor in arguments.items()}


def _classifier_arguments(config: Any, inputs: Tensor) -> dict[str, Any]:
    check_vocabulary(config, 1 + int(inputs.max()))
    return _ids_and_mask(inputs, config.pad_token_id)


def _ids_and_mask(inputs: Tensor, padding: int) -> dict[str, Any]:
    """Return `input_ids` and `attention_mask` for rows padded with -1, cut to the longest row."""
    inputs = inputs[:, : max(1, int((inputs >= 0).sum(1).max()))]
    return {"input_ids": inputs.masked_fill(inputs < 0, padding), "attention_mask": (inputs >= 0).long()}
