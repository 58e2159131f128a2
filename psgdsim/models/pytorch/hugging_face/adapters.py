"""The LoRA adapters of `peft`: settings, target layers, and parameter names in adapter files."""

from __future__ import annotations

import json
from collections.abc import Collection
from pathlib import Path
from typing import Any, Final

from psgdsim.base.io.files import read_text
from psgdsim.models import weights
from psgdsim.models.pytorch.hugging_face.loading import PretrainedCheckpoint, peft, transformers
from psgdsim.models.pytorch.tensors import torch
from psgdsim.models.tuning import Lora, format_names

_PREFIX: Final = "base_model.model."
"""The start of every name in an adapter's file."""

_MAGNITUDE: Final = ".lora_magnitude_vector"
"""The end of DoRA's names in a file."""

_FORWARDED_SETTINGS: Final = (
    "use_rslora",
    "use_dora",
    "alpha_pattern",
    "rank_pattern",
    "lora_dropout",
    "lora_bias",
    "bias",
)
"""The settings that are passed on to peft."""

_ACCEPTED_SETTINGS: Final = (
    "r", "lora_alpha", "modules_to_save", "base_model_name_or_path", "revision",
    # The names of the arrays show these.
    "target_modules", "exclude_modules", "layers_to_transform", "layers_pattern", "fan_in_fan_out",
    # These do not change what a trained adapter computes.
    "task_type", "auto_mapping", "peft_version", "inference_mode", "runtime_config", "eva_config",
)  # fmt: skip

_BASE_PRESERVING_INITS: Final = (True, False, "gaussian", "eva", "orthogonal")
"""The values of `init_lora_weights` that leave the base model unchanged."""


class SavedAdapter:
    """An adapter that `peft` saved.

    Attributes:
        settings: the arguments of `LoraConfig` that a scenario has no keys for.
        layers: the adapted layers.

    Raises:
        ValueError: the adapter cannot be read, or has a setting that is not supported.
    """

    def __init__(self, source: str, file: Path) -> None:
        self._file = file
        try:
            self._config = stored = {**json.loads(read_text(file, 2**24))}
            self._lora = Lora(rank=stored.get("r", 8), alpha=stored.get("lora_alpha", 8), targets=None)
        except json.JSONDecodeError as error:
            raise ValueError(f"weights: {file}: expected JSON: {error}") from None
        except (TypeError, ValueError):
            raise ValueError(f"weights: {file}: expected an object with a whole r and a lora_alpha above 0") from None
        defaults = json.loads(json.dumps(peft.LoraConfig().to_dict(), default=str))
        for key, value in sorted(stored.items(), key=lambda item: item[0] != "peft_type"):
            allowed: Any = (
                _BASE_PRESERVING_INITS if key == "init_lora_weights" else [defaults.get(key, False), None, {}, []]
            )
            if key not in (*_FORWARDED_SETTINGS, *_ACCEPTED_SETTINGS) and value not in allowed:
                raise ValueError(
                    f"weights: {file}: {key}: {json.dumps(value)} is not supported; merge the adapter with peft, and "
                    "give that model as name"
                )
        self.settings = {key: stored[key] for key in _FORWARDED_SETTINGS if stored.get(key)}
        arrays = [name_in_model(name) for name in weights.array_names(source)]
        self.layers = list(dict.fromkeys(name.partition(".lora_")[0] for name in arrays if ".lora_" in name))

    def resolve_lora(self, requested: Lora | None) -> Lora:
        """Return the scenario's `lora`, which must agree with the adapter; without one, the adapter's."""
        for key in ("rank", "alpha") if requested else ():
            if (saved := getattr(self._lora, key)) != (got := getattr(requested, key)):
                raise ValueError(f"weights: expected lora.{key}: {saved:g}, as {self._file} says; got {got:g}")
        return requested or self._lora

    def extra_trainable(self, parameters: Collection[str]) -> list[str]:
        """Return the parameters that peft trains beside the adapters."""
        layers = [f".{layer}." for layer in self._config.get("modules_to_save") or ()]
        bias = self.settings.get("bias")
        return [
            name
            for name in parameters
            if any(layer in f".{name}" for layer in layers)
            or (name.endswith("bias") and (bias == "all" or (bias == "lora_only" and name[:-5] in self.layers)))
        ]

    def warnings(self, checkpoint: PretrainedCheckpoint) -> list[str]:
        """Return a warning if the adapter names another base model."""
        name, revision = self._config.get("base_model_name_or_path") or "", self._config.get("revision")
        is_other = bool(name) and Path(name).name != Path(checkpoint.name).resolve().name
        if not is_other and revision in (None, checkpoint.revision, checkpoint.folder.name):
            return []
        suffix = f" at the revision {revision}" if revision else ""
        return [f"weights: the adapter was trained on {name}{suffix}"]


def name_in_model(name: str) -> str:
    """Return the model's name for an array of an adapter's file."""
    suffix = ".weight" if name.endswith(_MAGNITUDE) else ""
    return name.removeprefix(_PREFIX).replace(".base_layer.", ".") + suffix


def name_in_file(name: str, targets: Collection[str]) -> str:
    """Return the reverse of `name_in_model`, given the adapted layers."""
    layer, _, attribute = name.rpartition(".")
    if layer in targets and not attribute.startswith("lora_"):
        return f"{_PREFIX}{layer}.base_layer.{attribute}"
    return _PREFIX + (layer if layer.endswith(_MAGNITUDE) else name)


def choose_target_layers(module: Any, lora: Lora, saved: SavedAdapter | None, new: Collection[str]) -> list[str]:
    """Return the layers to adapt: the scenario's targets, else a saved adapter's, else peft's defaults."""
    kinds = torch.nn.Linear, torch.nn.Embedding, torch.nn.Conv2d, transformers.pytorch_utils.Conv1D
    layers = [name for name, layer in module.named_modules() if isinstance(layer, kinds)]
    if saved is not None and (
        unknown := [name for name in saved.layers if name not in layers or f"{name}.weight" in new]
    ):
        raise ValueError(f"weights: the adapter is for layers that the checkpoint lacks: {format_names(unknown, 3)}")
    matrices = [f"{name}.weight" for name in layers if f"{name}.weight" not in new]
    linear = [name for name in matrices if _is_inner_and_linear(module, name)]
    if lora.targets:
        return [name.removesuffix(".weight") for name in lora.select_targets(matrices, linear)]
    if saved is not None and saved.layers:
        return [name for name in layers if name in saved.layers]
    usual = peft.utils.TRANSFORMERS_MODELS_TO_LORA_TARGET_MODULES_MAPPING.get(module.config.model_type) or ()
    known = [name for name in matrices if name.split(".")[-2] in usual]
    if not (known or linear):
        raise ValueError(f"lora.targets: required for this kind of model, such as some of {format_names(matrices)}")
    return [name.removesuffix(".weight") for name in known or linear]


def _is_inner_and_linear(module: Any, weight: str) -> bool:
    """Return whether `all-linear` takes a matrix: not one that gives the outputs, nor one that peft fails on."""
    owner, _, name = weight.removesuffix(".weight").rpartition(".")
    layer = getattr(module.get_submodule(owner), name)
    is_linear = isinstance(layer, torch.nn.Linear | transformers.pytorch_utils.Conv1D)
    is_inner = any(layer is inner for inner in module.base_model.modules())
    is_of_mamba = name == "out_proj" and hasattr(module.get_submodule(owner), "conv1d")
    is_unfit = is_of_mamba or "Router" in type(layer).__name__
    return is_linear and is_inner and not is_unfit and layer is not module.get_output_embeddings()


def attach_adapters(module: Any, lora: Lora, targets: list[str], saved: SavedAdapter | None) -> Any:
    """Add adapters to a module, and return peft's wrapper model."""
    is_transposed = all(isinstance(module.get_submodule(name), transformers.pytorch_utils.Conv1D) for name in targets)
    settings: dict[str, Any] = {} if saved is None else dict(saved.settings)
    if lora.dropout:
        settings["lora_dropout"] = lora.dropout
    config = peft.LoraConfig(
        r=lora.rank, lora_alpha=lora.alpha, target_modules=targets, fan_in_fan_out=is_transposed, **settings
    )
    return peft.get_peft_model(module, config)
