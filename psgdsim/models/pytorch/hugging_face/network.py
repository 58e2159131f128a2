"""A model of `transformers` as a `TorchNetwork`, with the adapters of `peft`."""

from __future__ import annotations

import contextlib
import functools
import math
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from psgdsim.base.io import model_metadata
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.base.output.wording import cli_or_python
from psgdsim.models import weights
from psgdsim.models.base import STATE_KEY, ModelContext
from psgdsim.models.pytorch.hugging_face import export, heads
from psgdsim.models.pytorch.hugging_face.adapters import (
    SavedAdapter,
    attach_adapters,
    choose_target_layers,
    name_in_model,
)
from psgdsim.models.pytorch.hugging_face.images import ImagePreprocessor
from psgdsim.models.pytorch.hugging_face.loading import (
    PretrainedCheckpoint,
    collect_warnings,
    keep_in_float32,
    sees_later_tokens,
    untie_weights,
)
from psgdsim.models.pytorch.hugging_face.tasks import auxiliary_loss, move_padding_left
from psgdsim.models.pytorch.hugging_face.tokenizer import padding_side_of
from psgdsim.models.pytorch.network import TorchNetwork
from psgdsim.models.pytorch.tensors import Tensor, Tensors, to_tensor, torch
from psgdsim.models.tuning import Lora, Tuning, format_names


class PretrainedNetwork(TorchNetwork):
    """A checkpoint for one task; see `hugging_face` for the arguments.

    Attributes:
        new_parameters: the parameters that the checkpoint lacks.
        peft_model: peft's model around the module; None without adapters.
        targets: the adapted layers.
        padding_side: where a text classifier's inputs are padded; None for other tasks.
    """

    def __init__(
        self,
        checkpoint: PretrainedCheckpoint,
        tuning: Tuning,
        problem: ModelContext,
        *,
        preprocess: bool,
        device: str | None,
    ) -> None:
        self.checkpoint, self._tuning = checkpoint, tuning
        self.peft_model: Any = None
        self.targets: list[str] = []
        self.padding_side: str | None = None
        self._class_order: list[int] | None = None
        self._auxiliary_loss: Any = None
        source, warnings = tuning.origin or tuning.weights, list[str]()
        file = weights.adapter_config_path(source)
        self._adapter = None if file is None else SavedAdapter(str(source), file)
        with collect_warnings(warnings):
            module, new = self._load_module(problem, warnings)
            self.images = ImagePreprocessor(checkpoint.folder, module.config, is_on=preprocess and problem.has_images)
            super().__init__(module, problem, device)
            if checkpoint.task.name == "SequenceClassification":
                self._choose_padding_side()
        self.warnings += warnings
        self.refusals += self.images.scale_problems(problem)
        self.new_parameters = [name for name in self.parameters if name in new]
        self.notes += [f"{checkpoint.name} as {type(module).__name__}", *self.images.notes]
        if not checkpoint.task.is_generative:
            self._fit_head()
        if checkpoint.task.is_generative and 2 * problem.num_outputs < self.output_shape[-1]:
            self.notes.append(
                Diagnostic(
                    "weights-mismatch",
                    f"warning: it has {self.output_shape[-1]:,} tokens, the data {problem.num_outputs:,}; set "
                    "data.tokenizer to the model's",
                )
            )

    def _load_module(self, problem: ModelContext, warnings: list[str]) -> tuple[Any, set[str]]:
        """Load the checkpoint in the form used for training."""
        checkpoint = self.checkpoint
        module, new = checkpoint.load(problem)
        if checkpoint.task.name == "CausalLM" and sees_later_tokens(module):
            if "is_decoder" in checkpoint.overrides or getattr(module.config, "is_decoder", True):
                raise ValueError(f"expected a causal model for this data; {checkpoint.name} sees later tokens")
            self.checkpoint = checkpoint._replace(overrides={**checkpoint.overrides, "is_decoder": True})
            warnings.append(f"{checkpoint.name} is an encoder; is_decoder is set, so that it does not see later tokens")
            return self._load_module(problem, warnings)
        all_params = dict(module.named_parameters(remove_duplicate=False))
        if self._adapter is not None:
            warnings += self._adapter.warnings(checkpoint)
            saved = {id(all_params[name]) for name in self._adapter.extra_trainable(all_params)}
            if sum(id(param) in saved for param in all_params.values()) > len(saved):
                untie_weights(module)  # peft trains a copy of each layer in modules_to_save
        keep_in_float32(module, new & dict(module.named_parameters()).keys())
        return module, new

    def _choose_padding_side(self) -> None:
        """Pad on the tokenizer's side, unless the padding changes a text's outputs only there."""
        row = to_tensor(self.problem.inputs).max(dim=0).values
        tokens = row[row >= 0].repeat(2, 1)
        tokens[0, -1:] = -1

        def padding_error(side: str) -> float:
            self.padding_side = side
            with contextlib.suppress(Exception), torch.no_grad():  # a model may need longer texts
                alone, padded = (self.outputs(batch, is_training=False)[0] for batch in (tokens[:1], tokens))
                return float((padded - alone).abs().max() / alone.abs().max())
            return math.nan

        default = padding_side_of(self.problem)
        other = "left" if default == "right" else "right"
        rounding = 1e-4 if self.checkpoint.dtype == "float32" else 0.05
        is_better = tokens.shape[1] > 1 and padding_error(default) > rounding > padding_error(other)
        self.padding_side = other if is_better else default
        if is_better:
            self.notes.append(f"texts are padded on the {other}; on the tokenizer's side, that changes their outputs")

    def _fit_head(self) -> None:
        """Match classes with outputs; for a regression, record which formats can undo the target's scale."""
        checkpoint, problem = self.checkpoint, self.problem
        if checkpoint.task.predict == "number":
            can_scale = problem.target_scale is not None and heads.regression_layer(self.module) is not None
            self.formats_with_units = ("hugging_face", "peft") if can_scale else ()
            return
        order, names = checkpoint.class_order(problem), self.module.config.id2label
        self.classes = tuple(names.values()) if problem.class_names else ()
        if order != sorted(order):
            self._class_order = order
            self.notes.append(f"the outputs are matched with the classes by name: {format_names([*names.values()])}")
        is_kept = not (problem.inherited.classes or {*heads.parameter_names(self.module)} & {*self.new_parameters})
        if is_kept and (changes := model_metadata.renamed_classes(checkpoint.output_names(problem), [*names.values()])):
            self.notes.append(
                f"the head is kept, although its outputs had other names: {format_names(changes, 4)}; if these do not "
                "belong together, give the data's classes the checkpoint's names"
            )

    def forward(self, inputs: Tensor) -> Any:
        """Call the model on tokens, in which -1 is padding, or on images."""
        result = self.module(**self.forward_arguments(self.module.config, inputs))
        self._auxiliary_loss = auxiliary_loss(self.module, result) if torch.is_grad_enabled() else None
        return result if self._class_order is None else result.logits[:, self._class_order]

    def add_auxiliary_loss(self, loss: Tensor) -> Tensor:
        """Add the auxiliary loss of a mixture of experts, if enabled in the configuration."""
        terms, self._auxiliary_loss = self._auxiliary_loss, None
        return loss if terms is None else loss + terms

    def forward_arguments(self, config: Any, inputs: Tensor) -> dict[str, Any]:
        """Return the arguments for a model with this configuration."""
        arguments = self.checkpoint.task.arguments(config, inputs)
        if self.problem.has_images:
            arguments["pixel_values"] = self.images.preprocess(arguments["pixel_values"])
        return move_padding_left(arguments) if self.padding_side == "left" else arguments

    def tune(self, tuning: Tuning) -> None:
        """Apply a scenario's keys and a saved adapter's settings; a classifier's head is trained beside adapters."""
        extra = []
        if self._adapter is not None:
            tuning = replace(tuning, lora=self._adapter.resolve_lora(tuning.lora))
            extra = self._adapter.extra_trainable(self.parameters)
            details = [f"{key}: {value}" for key, value in self._adapter.settings.items() if value != "none"]
            details += [f"it also trains {format_names(extra, 3)}"] if extra else []
            self.notes += [f"from the adapter's settings: {'; '.join(details)}"] if details else []
        if tuning.lora is not None:
            is_trained = self.checkpoint.head == "auto" and not self.checkpoint.task.is_generative
            head = heads.parameter_names(self.module) if is_trained else []
            keep_in_float32(self.module, head)
            tuning = replace(tuning, trainable=(*(tuning.trainable or ()), *self.new_parameters, *head, *extra))
        self._to_data_scale(self.checkpoint.folder)
        # Arrays of the same checkpoint must not lose or gain digits if the earlier run had another dtype.
        inherited = {name: array for name, array in tuning.inherited.items() if not self._has_equal_array(name, array)}
        self._tuning = replace(self._tuning, inherited={})
        super().tune(replace(tuning, inherited=inherited))
        if random_names := [name for name in self.new_parameters if name not in self.loaded]:
            self.notes.append(f"not in the checkpoint, and so at random: {format_names(random_names)}")
        if tuning.weights not in (None, weights.ZEROS):
            self._to_data_scale(weights.weight_files(str(tuning.weights))[0].parent)

    def _to_data_scale(self, folder: Path) -> None:
        """If the data scales the target, convert an exported head from the target's units to that scale."""
        scale, layer = self.problem.target_scale, heads.regression_layer(self.module)
        if (
            scale is not None
            and layer is not None
            and (kept := model_metadata.read_metadata(folder))
            and kept.has_units
        ):
            heads.from_target_units(layer, scale)

    def _has_equal_array(self, name: str, array: Any) -> bool:
        """Return whether an array equals the module's array of that name, in the lower precision."""
        if name not in self._owners or name in self.new_parameters:
            return False
        current = self.tensor(name).detach()
        candidate = to_tensor(array).to(current.device)
        dtype = torch.bfloat16 if array.dtype.name == "bfloat16" else current.dtype
        return bool(torch.equal(current.to(dtype), candidate.to(dtype)))

    def assign(self, arrays: Mapping[str, Any]) -> None:
        """Replace the arrays that differ, so that `loaded` has the changes to the checkpoint."""
        current = {name: self.tensor(name) for name in arrays}
        super().assign(
            {
                name: new
                for name, new in arrays.items()
                if not torch.equal(self.to_module(name, to_tensor(new)), current[name])
            }
        )

    def add_adapters(self, lora: Lora) -> Tensors:
        """Add `peft`'s adapters, which never form the product A B; parameter names follow `peft`'s files."""
        self.targets = choose_target_layers(self.module, lora, self._adapter, self.new_parameters)
        with collect_warnings(self.warnings):
            self.peft_model = attach_adapters(self.module, lora, self.targets, self._adapter)
        self.notes.append(
            f"adapters of rank {lora.rank} on {len(self.targets)} layers: {format_names(self.targets, 3)}"
        )
        return {
            name.replace(".default", ""): param for name, param in self.module.named_parameters() if ".lora_" in name
        }

    def merge_adapters(self) -> None:
        """Merge and remove the adapters; an adapter changes only one use of a tied matrix."""
        if self.peft_model is None:
            return
        if any(self.is_tied(layer) for layer in self.targets):
            untie_weights(self.module)
            self.parameters |= {name: getattr(*self._owners[name]) for name in self._tied}
            self._tied = {name: name for name in self._tied}
        try:
            with collect_warnings([]):
                self.peft_model.merge_and_unload()
        except RuntimeError as error:  # such as lora_bias on a layer without a bias
            instead = cli_or_python("--to peft", 'to="peft"')
            raise ValueError(f"peft cannot merge the adapters ({str(error).rstrip('.')}); use {instead}") from None
        self.peft_model = None

    def is_tied(self, layer: str) -> bool:
        """Return whether a layer shares a parameter with another."""
        shared = {name for pair in self._tied.items() if pair[0] != pair[1] for name in pair}
        return any(name.startswith(f"{layer}.") for name in shared)

    def changed_arrays(self) -> list[str]:
        """Return the arrays that differ from the checkpoint, apart from the adapters."""
        return [
            name.removeprefix(f"{STATE_KEY}/") for name in (*self.loaded, *self.new_parameters) if ".lora_" not in name
        ]

    def layer_array_names(self, layer: str) -> list[str]:
        """Return the names of a layer's own parameters and saved buffers."""
        return [name for name in self._state_dict_names if name.startswith(f"{layer}.")]

    def optional_weights(self) -> list[str]:
        """Return all parameters: the checkpoint supplies any parameter that a `weights` file lacks."""
        return list(self.parameters)

    def translate(self, arrays: dict[str, Any], shapes: weights.Shapes, folder: Path) -> dict[str, Any]:
        """Also accept an adapter that `peft` saved."""
        return super().translate({name_in_model(name): array for name, array in arrays.items()}, shapes, folder)

    def writers(self) -> dict[str, Callable[[Path], None]]:
        """Return the writers of a whole model and, if there is one, of the adapter."""
        adapter = {} if self.peft_model is None else {"peft": functools.partial(export.save_adapter, self)}
        return {**super().writers(), "hugging_face": functools.partial(export.save_merged, self), **adapter}
