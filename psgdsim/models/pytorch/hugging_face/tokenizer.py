"""The tokenizer of a run's data, in the form that `transformers` saves."""

from __future__ import annotations

import itertools
from pathlib import Path
from typing import Any, Final

from psgdsim.base.lazy import LazyModule
from psgdsim.base.output.log import logger, warn
from psgdsim.models.base import ModelContext
from psgdsim.models.pytorch.hugging_face.loading import transformers

tokenizers: Any = LazyModule("tokenizers")

_PROBE_TEXT: Final = "Hello, World! It's 12.5 °C in Zürich.\n  and so on"


def save_tokenizer(folder: Path, problem: ModelContext, config: Any, side: str | None, *, is_classifier: bool) -> None:
    """Write the tokenizer that encoded the data, including special tokens and the chat template.

    The generic class is used: a model-specific class would rebuild the tokenizer from the vocabulary, by that model's
    rules. `side` is the padding side; None keeps the original tokenizer's.
    """
    if problem.tokenizer is None:
        logger.info("the run had no data.tokenizer, so the exported tokenizer turns a text into its UTF-8 bytes")
    backend, original = _backend_tokenizer(problem), _load_auto_tokenizer(problem.tokenizer)
    special = {added.content for added in backend.get_added_tokens_decoder().values()}
    roles = {key: token for key, token in getattr(original, "special_tokens_map", {}).items() if str(token) in special}
    for role in ("bos", "eos", "pad"):
        number = getattr(config, f"{role}_token_id", None)
        token = backend.id_to_token(number) if isinstance(number, int) and number >= 0 else None
        if is_classifier and role == "pad" and token is not None:  # the model knows its padding by this number
            roles["pad_token"] = token if token in special else tokenizers.AddedToken(token, single_word=True)
        elif token in special:
            roles.setdefault(f"{role}_token", token)
    if "eos_token" in roles or problem.tokenizer is None:
        roles.setdefault("pad_token", roles.get("eos_token", backend.id_to_token(0)))
    if problem.ignores_template and getattr(original, "chat_template", None):
        logger.info("the run had data.template: false, so the exported tokenizer has no chat template")
    longest = getattr(config, "max_position_embeddings", None) if original is None else original.model_max_length
    transformers.PreTrainedTokenizerFast(
        tokenizer_object=backend,
        model_max_length=problem.inputs.shape[1] if is_classifier else longest,
        padding_side=side or getattr(original, "padding_side", "right"),
        model_input_names=["input_ids", "attention_mask"],
        chat_template=None if problem.ignores_template else getattr(original, "chat_template", None),
        **roles,
    ).save_pretrained(folder)


def check_tokenizer(folder: Path, problem: ModelContext) -> None:
    """Raise `ValueError` unless `AutoTokenizer` encodes a few texts to the same tokens as in training."""
    backend = _backend_tokenizer(problem)
    loaded = transformers.AutoTokenizer.from_pretrained(folder, trust_remote_code=False)
    texts = [backend.decode([token for token in row.T.ravel().tolist() if token >= 0]) for row in problem.inputs]
    for text in (*texts, _PROBE_TEXT):
        try:
            expected = backend.encode(text).ids
        except Exception:  # noqa: S112 - a vocabulary without an unknown token; the library has no class for that
            continue
        if (got := loaded(text)["input_ids"]) != expected:
            at = next(i for i, pair in enumerate(itertools.zip_longest(got, expected)) if pair[0] != pair[1])
            raise ValueError(
                f"AutoTokenizer reads {text[:40]!r} differently from token {at} on: {got[at : at + 4]} instead of "
                f"{expected[at : at + 4]}; it applies this kind of model's own rules: train with that model's tokenizer"
            )


def padding_side_of(problem: ModelContext) -> str:
    """Return where the data's tokenizer pads, `left` or `right`."""
    return str(getattr(_load_auto_tokenizer(problem.tokenizer), "padding_side", "right"))


def _backend_tokenizer(problem: ModelContext) -> Any:
    """Return the data's `tokenizers.Tokenizer`, or one whose tokens are the bytes."""
    if problem.has_masks and (original := _load_auto_tokenizer(problem.tokenizer)) is not None:
        return original.backend_tokenizer  # as data `chat` loads it
    if (tokenizer := problem.read_tokenizer()) is None:
        vocabulary = {f"<0x{number:02X}>": number for number in range(256)}
        tokenizer = tokenizers.Tokenizer(tokenizers.models.BPE(vocabulary, [], byte_fallback=True))
        tokenizer.decoder = tokenizers.decoders.Sequence(
            [tokenizers.decoders.ByteFallback(), tokenizers.decoders.Fuse()]
        )
    return tokenizer


def _load_auto_tokenizer(name: str | None) -> Any:
    """Load the tokenizer with `transformers`; None for bytes, and for a `tokenizer.json` without settings."""
    if name is None:
        return None
    if Path(name).is_file():
        if Path(name).name != "tokenizer.json":
            return None
        name = str(Path(name).parent)
    if Path(name).is_dir() and not any(Path(name, file).exists() for file in ("tokenizer_config.json", "config.json")):
        return None
    try:
        return transformers.AutoTokenizer.from_pretrained(name, trust_remote_code=False)
    except Exception as error:
        reason = str(error).strip().partition("\n")[0]
        warn(
            "export-differs",
            f"the tokenizer's settings and chat template are not used; transformers cannot load {name}: {reason}",
        )
        return None
