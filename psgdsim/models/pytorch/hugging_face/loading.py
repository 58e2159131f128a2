"""Load a checkpoint of `transformers` for a task, and collect the warnings of the libraries."""

from __future__ import annotations

import contextlib
import functools
import json
import logging
import re
import warnings
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple

from psgdsim.base.errors import closest_name
from psgdsim.base.io.model_metadata import match_classes
from psgdsim.base.lazy import LazyModule
from psgdsim.models import hub
from psgdsim.models.base import ModelContext
from psgdsim.models.pytorch.hugging_face.tasks import TransformersTask, check_encoder, check_vocabulary
from psgdsim.models.pytorch.tensors import Tensor, torch

transformers: Any = LazyModule("transformers")
peft: Any = LazyModule("peft")

_HANDLED_WARNINGS: Final = re.compile(
    r"LOAD REPORT|fan_in_fan_out|is_decoder=True|tie_word_embeddings=True|`attention_mask`"
)
"""Library warnings about matters that psgdsim handles or reports separately."""


HeadMode = Literal["auto", "as_is"]


class PretrainedCheckpoint(NamedTuple):
    """A pretrained model and its task; see `hugging_face` for the rest."""

    name: str
    revision: str | None
    task: TransformersTask
    dtype: str
    overrides: Mapping[str, Any]
    head: HeadMode = "auto"

    @property
    def folder(self) -> Path:
        """The folder with the checkpoint's files."""
        return hub.model_folder(self.name, self.revision)

    @property
    def auto_class(self) -> Any:
        """The `transformers` class that loads the checkpoint."""
        return getattr(transformers, f"AutoModelFor{self.task.name}")

    def load(self, problem: ModelContext) -> tuple[Any, set[str]]:
        """Return the module, and the names of the arrays that the checkpoint lacks."""
        module, info = self.auto_class.from_pretrained(
            self.folder,
            config=self._build_config(problem),
            dtype=getattr(torch, self.dtype),
            use_safetensors=True,
            trust_remote_code=False,
            ignore_mismatched_sizes=not self.task.is_generative,
            output_loading_info=True,
        )
        return module, {*info["missing_keys"], *(entry[0] for entry in info["mismatched_keys"])}

    def output_names(self, problem: ModelContext) -> Sequence[str]:
        """Return the names of a classifier's outputs before the training."""
        return problem.inherited.classes or [name for _, name in sorted(self.original_config().id2label.items())]

    def class_order(self, problem: ModelContext) -> list[int]:
        """Return the output of each of the data's classes."""
        is_by_name = self.head == "auto" and self.task.predict == "class"
        return match_classes(_class_names(problem), self.output_names(problem) if is_by_name else ())

    def original_config(self) -> Any:
        """Return the checkpoint's configuration, unchanged."""
        if "auto_map" in (raw := json.loads((self.folder / hub.CONFIG).read_bytes())) and (
            raw.get("model_type") not in transformers.CONFIG_MAPPING
        ):
            raise ValueError(f"{self.name} needs code of its own, which psgdsim never runs; wrap it with from_torch")
        return transformers.AutoConfig.from_pretrained(self.folder, trust_remote_code=False)

    def _build_config(self, problem: ModelContext) -> Any:
        config = self.original_config()
        check_encoder(config, problem)
        known = [key for key in config.to_dict() if not key.startswith("_")]
        for key, value in self.overrides.items():
            if key not in known:
                close = closest_name(key, known)
                raise ValueError(
                    f"config: {self.name} has no {key!r}" + (f"; did you mean {close!r}?" if close else "")
                )
            setattr(config, key, float(value) if isinstance(getattr(config, key), float) else value)
        if not self.task.is_generative:
            _name_outputs(
                config, _class_names(problem), self.class_order(problem), is_regression=self.task.predict == "number"
            )
        if self.task.name == "SequenceClassification" and getattr(config, "pad_token_id", None) is None:
            end = getattr(config, "eos_token_id", None) or 0  # a decoder finds the last token by the padding after it
            config.pad_token_id = end[0] if isinstance(end, list) else end
        length, longest = problem.inputs.shape[1], getattr(config, "max_position_embeddings", None) or -1
        if not problem.has_images and 0 < longest < length:
            raise ValueError(f"expected at most {longest} tokens per sample; got {length}")
        if self.task.is_generative:
            check_vocabulary(config, problem.num_outputs)
        return config


def _class_names(problem: ModelContext) -> Sequence[str]:
    is_named = len(problem.class_names) == problem.num_outputs
    return problem.class_names if is_named else [*map(str, range(problem.num_outputs))]


def _name_outputs(config: Any, names: Sequence[str], order: list[int], *, is_regression: bool) -> None:
    """Store the data's classes in a configuration; `problem_type` selects the softmax in `pipeline`."""
    config.id2label = dict(sorted(zip(order, map(str, names), strict=True)))
    config.label2id = {name: number for number, name in config.id2label.items()}
    classification = "single_label_classification" if len(names) > 1 else None
    config.problem_type = "regression" if is_regression else classification


def sees_later_tokens(module: Any) -> bool:
    """Return whether the first output depends on the second token; if not, that gradient is exactly 0."""
    shifts = []

    def add_shift(_layer: Any, _inputs: Any, embedded: Tensor) -> Tensor:
        shifts.append(torch.zeros_like(embedded, requires_grad=True))
        return embedded + shifts[-1]

    with torch.enable_grad(), module.get_input_embeddings().register_forward_hook(add_shift):
        first = module(input_ids=torch.tensor([[0, 1]]), use_cache=False).logits[0, 0].float()
        grads = torch.autograd.grad(first.square().sum(), shifts, allow_unused=True) if shifts else ()
    return any(grad is not None and bool((grad.flatten(0, -2)[1:].abs() > 0).any()) for grad in grads)


def keep_in_float32(module: Any, new: Collection[str]) -> None:
    """Convert the layers with the `new` parameters to float32; bfloat16 would round most updates away."""
    for layer in {module.get_submodule(name.rpartition(".")[0]) for name in new}:
        is_plain = isinstance(layer, torch.nn.Linear | torch.nn.LayerNorm | torch.nn.Conv2d)
        if is_plain and all(param.dtype != torch.float32 for param in layer.parameters()):
            is_new = {id(param) for param in layer.parameters()} <= {id(module.get_parameter(name)) for name in new}
            if is_new:  # an output layer may share its matrix with the embedding
                layer.float().forward = functools.partial(_forward_in_weight_dtype, layer)


def _forward_in_weight_dtype(layer: Any, inputs: Tensor) -> Tensor:
    return type(layer).forward(layer, inputs.to(layer.weight.dtype)).to(inputs.dtype)


def untie_weights(module: Any) -> None:
    """Give each layer a separate copy of a shared matrix; the first layer keeps the original."""
    seen = set()
    for name, parameter in list(module.named_parameters(remove_duplicate=False)):
        path, _, attribute = name.rpartition(".")
        if id(parameter) in seen:
            setattr(module.get_submodule(path), attribute, torch.nn.Parameter(parameter.detach().clone()))
        seen.add(id(parameter))
    module.config.tie_word_embeddings = False


@contextlib.contextmanager
def collect_warnings(messages: list[str]) -> Iterator[None]:
    """Hide the libraries' progress bars, and redirect warnings to a list."""

    def add(text: object) -> None:
        line = " ".join(str(text).split())
        if not _HANDLED_WARNINGS.search(line) and line not in messages:
            messages.append(line)

    class Collector(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            add(f"transformers: {record.getMessage()}")

    bars, logger = transformers.utils.logging, logging.getLogger("transformers")
    has_bars, before = bars.is_progress_bar_enabled(), (logger.handlers, logger.propagate, logger.level)
    logger.handlers, logger.propagate = [Collector()], False
    logger.setLevel(logging.WARNING)
    bars.disable_progress_bar()
    try:
        with warnings.catch_warnings(record=True, action="ignore") as caught:
            warnings.simplefilter("always", UserWarning)  # the other kinds are for programmers
            yield
        for warning in caught or ():
            add(warning.message)
    finally:
        logger.handlers, logger.propagate = before[:2]
        logger.setLevel(before[2])
        if has_bars:
            bars.enable_progress_bar()
