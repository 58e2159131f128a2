"""Pretrained models of Hugging Face's `transformers`, with the adapters of `peft`."""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import json
import shutil
import warnings
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, Literal

from psgdsim.base.errors import closest
from psgdsim.base.lazy import LazyModule
from psgdsim.base.settings import DataPath
from psgdsim.models import hub, weights
from psgdsim.models.base import STATE, Model, Problem, Setup, StateKept, register_model
from psgdsim.models.modules import losses_of
from psgdsim.models.pytorch.building import prepared, unprepared
from psgdsim.models.pytorch.hugging_face_tasks import Task, check_vocabulary, task_of
from psgdsim.models.pytorch.network import Network
from psgdsim.models.pytorch.tensors import Tensor, Tensors, to_numpy, torch
from psgdsim.models.tuning import Lora, Tuning, listed, matching

transformers: Any = LazyModule("transformers")
peft: Any = LazyModule("peft")

_PREFIX: Final = "base_model.model."
"""The start of every name in an adapter's file."""


@register_model("hugging_face")
def hugging_face(
    name: DataPath,
    dtype: Literal["float32", "bfloat16"] = "float32",
    config: dict[str, bool | int | float] | None = None,
    state: StateKept = "auto",
    *,
    preprocess: bool = True,
    device: str | None = None,
) -> Model:
    """Fine-tune a model of Hugging Face's `transformers` in PyTorch; needs `pip install -e ".[hugging-face]"`.

    The data decides the task: data `text` trains a causal language model, a table's `text` column a text classifier,
    and images an image classifier. A classifier gets a new head unless the checkpoint has one of the right size; with
    `lora`, that head is trained, too. Only safetensors are read, and no code of the checkpoint is run.

    Args:
        name: a folder that `save_pretrained` wrote, or a name on the hub, such as `distilbert/distilgpt2`.
        dtype: type of the pretrained parameters and of the arithmetic; adapters stay in float32.
        config: numbers and flags to change in the model's `config.json`, such as `{resid_pdrop: 0}`.
        state: how the running means of batch normalisation are handled, as for `resnet`.
        preprocess: whether to resize images, and normalise them from [0, 1] as `preprocessor_config.json` says.
        device: PyTorch's device, such as `cpu` or `cuda:1`; null for the best that it has.
    """

    def prepare(model: Model, problem: Problem) -> Model:
        if problem.has_batches:
            raise ValueError(
                "expected data without collate_fn; for such data, wrap the model with from_torch and loss="
            )
        if not all(map(importlib.util.find_spec, ("torch", "transformers", "peft"))):
            raise ValueError(hub.MISSING_EXTRA)
        task = task_of(problem)
        loss, is_correct = losses_of(task.predict)
        model = replace(
            model, loss=loss, is_correct=is_correct, facts=replace(model.facts, is_language=task.is_generative)
        )
        create = functools.partial(_Pretrained, name, task, dtype, config or {}, preprocess=preprocess, device=device)
        return prepared(model, problem, create)

    return replace(
        unprepared(prepare, "class", state), setup=Setup(prepare=prepare, sources={name: lambda: hub.files_of(name)})
    )


class _Pretrained(Network):
    """A model of `transformers` for one task; see `hugging_face` for the arguments."""

    def __init__(
        self,
        name: str,
        task: Task,
        dtype: str,
        changes: Mapping[str, Any],
        problem: Problem,
        *,
        preprocess: bool,
        device: str | None,
    ) -> None:
        self._name, self._task, self._folder = name, task, hub.folder_of(name)
        self._adapted: Any = None
        self._lora: Lora | None = None
        with _quiet():
            config = self._config(changes, problem)
            module, found = getattr(transformers, f"AutoModelFor{task.name}").from_pretrained(
                self._folder,
                config=config,
                dtype=getattr(torch, dtype),
                use_safetensors=True,
                trust_remote_code=False,
                ignore_mismatched_sizes=not task.is_generative,
                output_loading_info=True,
            )
        self._images = _Images(self._folder, config, is_on=preprocess and problem.has_images)
        super().__init__(module, problem, device)
        new = {*found["missing_keys"], *(each[0] for each in found["mismatched_keys"])}
        self._new = [each for each in self.parameters if each in new]
        self.notes += [f"{name} as {type(module).__name__}", *self._images.notes]
        if self._new:
            self.notes.append(f"not in the checkpoint, and so at random: {listed(self._new)}")
        if task.is_generative and 2 * problem.num_outputs < self.output_shape[-1]:
            self.notes.append(
                f"warning: it has {self.output_shape[-1]:,} tokens, the data {problem.num_outputs:,}; set "
                "data.tokenizer to the model's"
            )

    def _config(self, changes: Mapping[str, Any], problem: Problem) -> Any:
        if "auto_map" in (written := json.loads((self._folder / hub.CONFIG).read_bytes())) and (
            written.get("model_type") not in transformers.CONFIG_MAPPING
        ):
            raise ValueError(f"{self._name} needs code of its own, which psgdsim never runs; wrap it with from_torch")
        config = transformers.AutoConfig.from_pretrained(self._folder, trust_remote_code=False)
        known = [key for key in config.to_dict() if not key.startswith("_")]
        for key, value in changes.items():
            if key not in known:
                close = closest(key, known)
                raise ValueError(
                    f"config: {self._name} has no {key!r}" + (f"; did you mean {close!r}?" if close else "")
                )
            setattr(config, key, float(value) if isinstance(getattr(config, key), float) else value)
        if not self._task.is_generative and config.num_labels != problem.num_outputs:
            config.num_labels = problem.num_outputs
        if self._task.name == "SequenceClassification" and getattr(config, "pad_token_id", None) is None:
            end = getattr(config, "eos_token_id", None) or 0  # a decoder finds the last token by the padding after it
            config.pad_token_id = end[0] if isinstance(end, list) else end
        length, longest = problem.inputs.shape[1], getattr(config, "max_position_embeddings", None) or -1
        if not problem.has_images and 0 < longest < length:
            raise ValueError(f"expected at most {longest} tokens per sample; got {length}")
        if self._task.is_generative:
            check_vocabulary(config, problem.num_outputs)
        return config

    def forward(self, inputs: Tensor) -> Any:
        """Call the model on tokens, in which -1 is padding, or on images."""
        arguments = self._task.arguments(self.module.config, inputs)
        if self.problem.has_images:
            arguments["pixel_values"] = self._images.prepared(arguments["pixel_values"])
        return self.module(**arguments)

    def tune(self, tuning: Tuning) -> None:
        """Apply a scenario's keys; adapters alone could not train a random head."""
        if tuning.lora is not None:
            tuning = replace(tuning, trainable=(*(tuning.trainable or ()), *self._new))
        super().tune(tuning)

    def add_adapters(self, lora: Lora) -> Tensors:
        """Add `peft`'s adapters, which never form the product A B; they are named as in its files."""
        kinds = torch.nn.Linear, torch.nn.Embedding, torch.nn.Conv2d, transformers.pytorch_utils.Conv1D
        layers = [f"{name}.weight" for name, each in self.module.named_modules() if isinstance(each, kinds)]
        layers = [name for name in layers if name not in self._new]
        usual = peft.utils.TRANSFORMERS_MODELS_TO_LORA_TARGET_MODULES_MAPPING.get(self.module.config.model_type)
        if lora.targets is None and usual is None:
            raise ValueError(f"lora.targets: required for this kind of model, such as some of {listed(layers)}")
        usual = [name for name in layers if name.split(".")[-2] in (usual or ())]
        chosen = matching("lora.targets", lora.targets, layers) if lora.targets else usual
        targets = [name.removesuffix(".weight") for name in chosen]
        is_transposed = all(isinstance(self.module.get_submodule(name), kinds[-1]) for name in targets)
        config = peft.LoraConfig(
            r=lora.rank, lora_alpha=lora.alpha, target_modules=targets, fan_in_fan_out=is_transposed
        )
        with _quiet():
            self._adapted, self._lora, self._targets = peft.get_peft_model(self.module, config), lora, targets
        self.notes.append(f"adapters of rank {lora.rank} on {len(targets)} layers: {listed(targets, 3)}")
        return {name.replace(".default", ""): each for name, each in self.module.named_parameters() if ".lora_" in name}

    def merge_adapters(self) -> None:
        """Add the adapters to their matrices, and remove them."""
        if self._adapted is not None:
            self._adapted.merge_and_unload()

    def optional(self) -> list[str]:
        """Return all parameters: the checkpoint has those that a `weights` file lacks."""
        return list(self.parameters)

    def translate(self, arrays: dict[str, Any], shapes: weights.Shapes, folder: Path) -> dict[str, Any]:
        """Also accept an adapter that `peft` saved."""
        if self._lora is not None and (file := folder / "adapter_config.json").is_file():
            alpha = json.loads(file.read_bytes()).get("lora_alpha", self._lora.alpha)
            if alpha != self._lora.alpha:
                raise ValueError(f"expected lora.alpha: {alpha:g}, as its {file.name} says; got {self._lora.alpha:g}")
        return super().translate({name.removeprefix(_PREFIX): each for name, each in arrays.items()}, shapes, folder)

    def writers(self) -> dict[str, Callable[[Path], None]]:
        """Return the writers of a whole model and, if there is one, of the adapter."""
        adapter = {} if self._adapted is None else {"peft": self._save_adapter}
        return {**super().writers(), "hugging_face": self._save_model, **adapter}

    def _save_model(self, folder: Path) -> None:
        with _quiet():
            self.merge_adapters()
            self.module.save_pretrained(folder)
        if (self._folder / hub.PREPROCESSOR).is_file():
            shutil.copyfile(self._folder / hub.PREPROCESSOR, folder / hub.PREPROCESSOR)

    def _save_adapter(self, folder: Path) -> None:
        """Save the adapters, and each layer that differs from the checkpoint in any other way."""
        adapters = [name for name in self.parameters if ".lora_" in name]
        others = [name.removeprefix(f"{STATE}/") for name in (*self.loaded, *self._new) if name not in adapters]
        layers = sorted({name.rpartition(".")[0] for name in others})
        for layer in layers:
            is_tied = any(first != name and first.startswith(f"{layer}.") for name, first in self._tied.items())
            if is_tied or any(f"{target}.".startswith(f"{layer}.") for target in self._targets) or not layer:
                raise ValueError(f"an adapter cannot hold the changes of {layer or 'the model'}; use hugging_face")
        whole = [name for name in self._saved if any(name.startswith(f"{layer}.") for layer in layers)]
        config, kind = self._adapted.peft_config["default"], type(self.module)
        config.modules_to_save, config.inference_mode = layers or None, True
        config.base_model_name_or_path = str(Path(self._name).resolve()) if Path(self._name).is_dir() else self._name
        config.task_type = "CAUSAL_LM" if self._task.is_generative else None
        config.save_pretrained(
            str(folder), auto_mapping_dict={"base_model_class": kind.__name__, "parent_library": kind.__module__}
        )
        arrays = {_PREFIX + name: to_numpy(self.tensor(name)) for name in (*adapters, *whole)}
        weights.save(folder / "adapter_model.safetensors", arrays)


class _Images:
    """Brings images into the form that a checkpoint was trained on; the whole image is resized, never cropped."""

    def __init__(self, folder: Path, config: Any, *, is_on: bool) -> None:
        file = folder / hub.PREPROCESSOR
        told = json.loads(file.read_bytes()) if is_on and file.is_file() else {}
        size = (told.get("do_center_crop") and told.get("crop_size")) or told.get("size")
        size = size or (getattr(config, "image_size", None) if is_on else None)
        if isinstance(size, dict):
            size = (size["height"], size["width"]) if "height" in size else size.get("shortest_edge")
        self._size = (size, size) if isinstance(size, int) else size
        self._channels = getattr(config, "num_channels", 3)
        self._moments = [
            told[key] for key in ("image_mean", "image_std") if key in told and told.get("do_normalize", True)
        ]
        steps = [f"resized to {self._size[0]} x {self._size[1]}"] if self._size else []
        steps += ["normalised from [0, 1]"] * (len(self._moments) == 2)
        self.notes = [f"images are {' and '.join(steps)}; preprocess: false leaves them as they are"] if steps else []

    def prepared(self, images: Tensor) -> Tensor:
        """Convert `(samples, channels, height, width)`; grey images are repeated in each channel."""
        if self._size and tuple(images.shape[2:]) != tuple(self._size):
            resized = torch.nn.functional.interpolate(
                images.float(), tuple(self._size), mode="bilinear", antialias=True
            )
            images = resized.to(images.dtype)
        if images.shape[1] == 1:
            images = images.expand(-1, self._channels, -1, -1)
        if len(self._moments) == 2:
            mean, spread = (images.new_tensor(each).reshape(-1, 1, 1) for each in self._moments)
            images = (images - mean) / spread
        return images


@contextlib.contextmanager
def _quiet() -> Iterator[None]:
    """Silence the libraries' progress bars and reports; the run says itself what was loaded."""
    logging = transformers.utils.logging
    verbosity, has_bars = logging.get_verbosity(), logging.is_progress_bar_enabled()
    logging.set_verbosity_error()
    logging.disable_progress_bar()
    try:
        with warnings.catch_warnings(action="ignore"):
            yield
    finally:
        logging.set_verbosity(verbosity)
        if has_bars:
            logging.enable_progress_bar()
