"""A decoder-only language model in the style of GPT-2."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Annotated, Any, Final

from pydantic import Field

from psgdsim.base.errors import ScenarioError
from psgdsim.base.lazy import jax, jnp
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.types import Key, Params
from psgdsim.models.base import Facts, Model, Setup, register_model
from psgdsim.models.fast_layers import causal_attention, flat_matmul
from psgdsim.models.gpt2 import from_gpt2
from psgdsim.models.layers import Dropout, apply_dropout, cross_entropy, is_argmax, share_right, token_loss
from psgdsim.models.precision import Precision, in_precision

INIT_STD: Final = 0.02
"""The standard deviation of the initial weights."""

EPSILON: Final = 1e-5
"""Added to the variance for numerical stability."""


@register_model("transformer")
@also_called(
    "gpt nanogpt",
    {
        "d_model n_embd hidden_size dim embed_dim": "width",
        "layers num_layers n_layer n_layers num_hidden_layers": "depth",
        "nhead n_heads num_heads num_attention_heads": "heads",
    },
)
def transformer(
    width: Annotated[int, Field(ge=1, le=65536)] = 64,
    depth: Annotated[int, Field(ge=1, le=1000)] = 2,
    heads: Annotated[int, Field(ge=1, le=1024)] = 4,
    dtype: Precision = "float32",
    dropout: Dropout = 0.0,
    *,
    biases: bool = False,
) -> Model:
    """Predict each token of a text from those before it, with data `text` or `chat`, or the class of a table's `text`.

    A decoder like GPT-2: learned position embeddings, `depth` blocks of causal attention and an MLP four times as wide
    (GELU) with layer normalisation before each, and an output layer tied to the embedding. The loss of a sample is the
    mean over its tokens [nat]; `test_accuracy` is the fraction of correctly predicted tokens. There are about 12 depth
    width^2 parameters besides the embeddings. A class is predicted from the last token before the padding, by a
    separate layer `head`.

    Source: Radford et al., "Language Models are Unsupervised Multitask Learners", OpenAI 2019.

    Args:
        width: embedding dimension; a multiple of `heads`.
        depth: number of blocks.
        heads: attention heads per block.
        dtype: type of the parameters and of the arithmetic; `mixed` keeps float32 parameters and computes in bfloat16.
        dropout: dropout rate on the embedding and on the output of each attention and MLP layer.
        biases: whether the attention and the MLP's output have biases, as in GPT-2; `weights` then loads its
            checkpoints.
    """
    if width % heads:
        raise ValueError(f"width: expected a multiple of heads, {heads}; got {width}")

    def init(key: jax.Array, input_shape: tuple[int, ...], num_outputs: int) -> Params:
        if len(input_shape) != 1:
            raise ScenarioError(f"model 'transformer' needs rows of tokens, as data 'text' has; got {input_shape}")
        return _TransformerInitializer(key, width, depth, biases).params(input_shape[0], num_outputs)

    def hidden(params: Params, inputs: jax.Array, key: Key) -> jax.Array:
        if not jnp.issubdtype(inputs.dtype, jnp.integer):
            raise ScenarioError(f"model 'transformer' needs rows of tokens, as data 'text' has; got {inputs.dtype}")

        drop = partial(_dropout, dropout, key)
        values = drop(params["tokens"][inputs] + params["positions"], 0)
        for i, block in enumerate(params["blocks"]):
            values = values + drop(_self_attention(block["attention"], values, heads), 2 * i + 1)
            values = values + drop(_mlp(block["perceptron"], values), 2 * i + 2)
        return _layer_norm(params["norm"], values)

    def apply(params: Params, inputs: jax.Array, key: Key = None) -> jax.Array:
        return flat_matmul(hidden(params, inputs, key), params["tokens"].T)

    def as_classifier(num_tokens: int) -> Model:
        def with_head(key: jax.Array, input_shape: tuple[int, ...], num_outputs: int) -> Params:
            return init(key, input_shape, num_tokens) | {
                "head": _TransformerInitializer(key, width, depth, biases).head(num_outputs)
            }

        classify = partial(_classify, hidden)
        noisy_apply = classify if dropout else None
        return in_precision(Model(with_head, classify, cross_entropy, is_argmax, noisy_apply=noisy_apply), dtype)

    model = Model(
        init,
        apply,
        token_loss,
        share_right,
        noisy_apply=apply if dropout else None,
        facts=Facts(
            least_values=12 * depth * width**2,
            is_language=True,
            blocks=(depth, width),
            translate=partial(from_gpt2, {"width": width, "depth": depth, "heads": heads}),
        ),
        setup=Setup(as_classifier=as_classifier),
    )
    return in_precision(model, dtype)


@dataclass(frozen=True)
class _TransformerInitializer:
    """The parameter initializer; each array uses a separate random key."""

    key: Key
    width: int
    depth: int
    has_biases: bool

    def params(self, context: int, num_tokens: int) -> dict[str, Any]:
        """Return the initial parameters."""
        return {
            "tokens": self._init_weight(0, num_tokens, self.width),
            "positions": self._init_weight(1, context, self.width),
            "blocks": [self._init_block(2 + 4 * i) for i in range(self.depth)],
            "norm": self._init_norm(),
        }

    def head(self, num_classes: int) -> dict[str, Any]:
        """Return the output layer of a classifier."""
        return {
            "weight": self._init_weight(2 + 4 * self.depth, self.width, num_classes),
            "bias": jnp.zeros(num_classes),
        }

    def _init_block(self, index: int) -> dict[str, Any]:
        width, share = self.width, 1 / math.sqrt(2 * self.depth)  # keeps the blocks' total variance constant
        return {
            "attention": {
                "norm": self._init_norm(),
                "inputs": self._init_weight(index, width, 3 * width),
                "outputs": self._init_weight(index + 1, width, width, scale=share),
                **self._init_biases(input_bias=3 * width, output_bias=width),
            },
            "perceptron": {
                "norm": self._init_norm(),
                "inputs": self._init_weight(index + 2, width, 4 * width),
                "bias": jnp.zeros(4 * width),
                "outputs": self._init_weight(index + 3, 4 * width, width, scale=share),
                **self._init_biases(output_bias=width),
            },
        }

    def _init_biases(self, **widths: int) -> dict[str, Any]:
        return {name: jnp.zeros(width) for name, width in widths.items() if self.has_biases}

    def _init_norm(self) -> dict[str, Any]:
        return {"scale": jnp.ones(self.width), "shift": jnp.zeros(self.width)}

    def _init_weight(self, index: int, *shape: int, scale: float = 1.0) -> Any:
        return INIT_STD * scale * jax.random.normal(jax.random.fold_in(self.key, index), shape)


def _dropout(dropout: float, key: Key, values: jax.Array, index: int) -> jax.Array:
    return values if key is None else apply_dropout(values, dropout, jax.random.fold_in(key, index))


def _classify(hidden: Callable[..., jax.Array], params: Params, inputs: jax.Array, key: Key = None) -> jax.Array:
    """Return each text's class logits from the last token; attention is causal, so padding has no effect."""
    last = hidden(params, inputs, key)[jnp.arange(len(inputs)), jnp.maximum((inputs >= 0).sum(axis=1) - 1, 0)]
    logits: jax.Array = last @ params["head"]["weight"] + params["head"]["bias"]
    return logits


def _layer_norm(norm: dict[str, Any], values: jax.Array) -> jax.Array:
    """Apply layer normalisation to each token, computed in float32."""
    exact = values.astype(jnp.float32)
    centred = exact - exact.mean(axis=-1, keepdims=True)
    unit = centred * jax.lax.rsqrt(jnp.square(centred).mean(axis=-1, keepdims=True) + EPSILON)
    outputs: jax.Array = unit.astype(values.dtype) * norm["scale"] + norm["shift"]
    return outputs


def _self_attention(layer: dict[str, Any], values: jax.Array, heads: int) -> jax.Array:
    """Apply causal multi-head self-attention."""
    qkv = _add_bias(flat_matmul(_layer_norm(layer["norm"], values), layer["inputs"]), layer.get("input_bias"))
    return _add_bias(flat_matmul(causal_attention(qkv, heads), layer["outputs"]), layer.get("output_bias"))


def _mlp(layer: dict[str, Any], values: jax.Array) -> jax.Array:
    """Apply the block's MLP to each token."""
    hidden = jax.nn.gelu(flat_matmul(_layer_norm(layer["norm"], values), layer["inputs"]) + layer["bias"])
    return _add_bias(flat_matmul(hidden, layer["outputs"]), layer.get("output_bias"))


def _add_bias(values: jax.Array, bias: jax.Array | None) -> jax.Array:
    return values if bias is None else values + bias
