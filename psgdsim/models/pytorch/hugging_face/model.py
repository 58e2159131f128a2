"""Pretrained models of Hugging Face's `transformers`, with the adapters of `peft`."""

from __future__ import annotations

import functools
import importlib.util
from dataclasses import replace
from typing import Annotated, Literal

from pydantic import Field

from psgdsim.base.libraries.extras import check_versions
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import DataPath
from psgdsim.models import hub
from psgdsim.models.base import Model, ModelContext, Setup, StateMode, register_model
from psgdsim.models.modules import loss_and_accuracy
from psgdsim.models.pytorch.building import prepare_model, unprepared
from psgdsim.models.pytorch.hugging_face.loading import HeadMode, PretrainedCheckpoint
from psgdsim.models.pytorch.hugging_face.network import PretrainedNetwork
from psgdsim.models.pytorch.hugging_face.tasks import infer_task


@register_model("hugging_face")
@also_called("hf transformers", {"model_name model_name_or_path model_id pretrained_model_name_or_path": "name"})
def hugging_face(
    name: DataPath,
    dtype: Literal["float32", "bfloat16"] = "float32",
    config: dict[str, bool | int | float] | None = None,
    state: StateMode = "auto",
    *,
    preprocess: bool = True,
    device: str | None = None,
    revision: Annotated[str, Field(min_length=1)] | None = None,
    head: HeadMode = "auto",
) -> Model:
    """Fine-tune a model of Hugging Face's `transformers` in PyTorch; needs the extra `hugging-face`.

    The data decides the task: data `text` trains a causal language model, a table's `text` column a text classifier,
    and images an image classifier. A classifier gets a new head unless the checkpoint has a head of the right size.
    Only safetensors are read, and no code of the checkpoint is run. Hugging Face's cache and variables apply, such as
    `HF_TOKEN` and `HF_HUB_OFFLINE`.

    Data `chat` trains on the answers, also with T5 or BART, and a numeric target gives a regression. An adapter as
    `weights` brings peft's settings, such as `use_dora`, `use_rslora` and `modules_to_save`; they are exported again.

    Args:
        name: a folder that `save_pretrained` wrote, or a name on the hub, such as `distilbert/distilgpt2`.
        dtype: type of the pretrained parameters and of the arithmetic; adapters and a new head are float32.
        config: numbers and flags to change in the model's `config.json`, such as `{resid_pdrop: 0}`.
        state: how the running means of batch normalisation are handled, as for `resnet`.
        preprocess: whether to resize images, and normalise them from [0, 1] as `preprocessor_config.json` says.
        device: PyTorch's device, such as `cpu` or `cuda:1`; null for the best that it has, except `mps`.
        revision: a commit, tag or branch on the hub; also for `data.tokenizer`, if that has the same name.
        head: `auto` gives each class the output with its name, and trains the head beside `lora`, as peft does. `as_is`
            takes the outputs in the order of the data's classes, and leaves a checkpoint's own head to `trainable`.
    """

    def prepare(model: Model, problem: ModelContext) -> Model:
        if problem.has_batches:
            raise ValueError(
                "expected data without collate_fn; for such data, wrap the model with from_torch and loss="
            )
        if not all(map(importlib.util.find_spec, ("torch", "transformers", "peft"))):
            raise ValueError(hub.missing_extra_message())
        check_versions("hugging-face", "transformers", "peft")  # older ones give wrong adapters and exports
        task = infer_task(problem)
        loss, is_correct = loss_and_accuracy(task.predict)
        model = replace(
            model, loss=loss, is_correct=is_correct, facts=replace(model.facts, is_language=task.is_generative)
        )
        checkpoint = PretrainedCheckpoint(name, revision, task, dtype, config or {}, head)
        create = functools.partial(
            PretrainedNetwork, checkpoint, model.setup.tuning, preprocess=preprocess, device=device
        )
        return prepare_model(model, problem, create)

    setup = Setup(prepare=prepare, sources={name: lambda: hub.model_files(name, revision)})
    return replace(unprepared(prepare, "class", state), setup=setup)
