"""A model of `transformers` as a `Network`, with the adapters of `peft`."""

from __future__ import annotations

import contextlib
import functools
import math
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from psgdsim.base import meaning
from psgdsim.base.diagnostics import Diagnostic
from psgdsim.base.wording import for_caller
from psgdsim.models import weights
from psgdsim.models.base import STATE, Problem
from psgdsim.models.pytorch.hugging_face import export, heads
from psgdsim.models.pytorch.hugging_face.adapters import SavedAdapter, adapted, own_name, targets_of
from psgdsim.models.pytorch.hugging_face.images import Images
from psgdsim.models.pytorch.hugging_face.loading import (
    Checkpoint,
    collecting,
    keep_in_float32,
    sees_later_tokens,
    untie,
)
from psgdsim.models.pytorch.hugging_face.tasks import own_terms, padded_on_the_left
from psgdsim.models.pytorch.hugging_face.tokenizer import padding_side_of
from psgdsim.models.pytorch.network import Network
from psgdsim.models.pytorch.tensors import Tensor, Tensors, like, to_tensor, torch
from psgdsim.models.tuning import Lora, Tuning, listed


class Pretrained(Network):
    """A checkpoint for one task; see `hugging_face` for the arguments.

    Attributes:
        new: the parameters that the checkpoint lacks.
        adapted: peft's model around the module; None without adapters.
        targets: the adapted layers.
        padding_side: where a text classifier's inputs are padded; None for other tasks.
    """

    def __init__(
        self, checkpoint: Checkpoint, tuning: Tuning, problem: Problem, *, preprocess: bool, device: str | None
    ) -> None:
        self.checkpoint, self._tuning = checkpoint, tuning
        self.adapted: Any = None
        self.targets: list[str] = []
        self.padding_side: str | None = None
        self._order: list[int] | None = None
        self._own_terms: Any = None
        source, warnings = tuning.origin or tuning.weights, list[str]()
        file = None if tuning.legacy_loading else weights.adapter_of(source)
        self._adapter = None if file is None else SavedAdapter(str(source), file)
        with collecting(warnings):
            module, new = self._module(problem, warnings)
            self.images = Images(checkpoint.folder, module.config, is_on=preprocess and problem.has_images)
            super().__init__(module, problem, device)
            if checkpoint.task.name == "SequenceClassification":
                self._choose_padding_side()
        self.warnings += warnings
        self.new = [each for each in self.parameters if each in new]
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

    def _module(self, problem: Problem, warnings: list[str]) -> tuple[Any, set[str]]:
        """Load the checkpoint in the form that it is trained in."""
        checkpoint = self.checkpoint
        module, new = checkpoint.load(problem)
        if self._tuning.legacy_loading:
            return module, new
        if checkpoint.task.name == "CausalLM" and sees_later_tokens(module):
            if "is_decoder" in checkpoint.changes or getattr(module.config, "is_decoder", True):
                raise ValueError(f"expected a causal model for this data; {checkpoint.name} sees later tokens")
            self.checkpoint = checkpoint._replace(changes={**checkpoint.changes, "is_decoder": True})
            warnings.append(f"{checkpoint.name} is an encoder; is_decoder is set, so that it does not see later tokens")
            return self._module(problem, warnings)
        everything = dict(module.named_parameters(remove_duplicate=False))
        if self._adapter is not None:
            warnings += self._adapter.warnings(checkpoint)
            saved = {id(everything[name]) for name in self._adapter.also_trained(everything)}
            if sum(id(each) in saved for each in everything.values()) > len(saved):
                untie(module)  # peft trains a copy of each layer in modules_to_save
        keep_in_float32(module, new & dict(module.named_parameters()).keys())
        return module, new

    def _choose_padding_side(self) -> None:
        """Pad on the tokenizer's side, unless the padding changes a text's outputs only there."""
        row = to_tensor(self.problem.inputs).max(dim=0).values
        tokens = row[row >= 0].repeat(2, 1)
        tokens[0, -1:] = -1

        def change(side: str) -> float:
            self.padding_side = side
            with contextlib.suppress(Exception), torch.no_grad():  # a model may need longer texts
                alone, padded = (self.outputs(each, is_training=False)[0] for each in (tokens[:1], tokens))
                return float((padded - alone).abs().max() / alone.abs().max())
            return math.nan

        own = padding_side_of(self.problem)
        other = "left" if own == "right" else "right"
        rounding = 1e-4 if self.checkpoint.dtype == "float32" else 0.05
        is_better = tokens.shape[1] > 1 and change(own) > rounding > change(other)
        self.padding_side = other if is_better else own
        if is_better:
            self.notes.append(f"texts are padded on the {other}; on the tokenizer's side, that changes their outputs")

    def _fit_head(self) -> None:
        """Match classes with outputs; for a regression, record which formats can undo the target's scale."""
        checkpoint, problem = self.checkpoint, self.problem
        if checkpoint.task.predict == "number":
            can_scale = problem.target_scale is not None and heads.last_layer(self.module) is not None
            self.formats_with_units = ("hugging_face", "peft") if can_scale else ()
            return
        order, names = checkpoint.order(problem), self.module.config.id2label
        self.classes = tuple(names.values()) if problem.class_names else ()
        if order != sorted(order):
            self._order = order
            self.notes.append(f"the outputs are matched with the classes by name: {listed([*names.values()])}")
        is_kept = not (problem.inherited.classes or {*heads.parameters_of(self.module)} & {*self.new})
        if is_kept and (changes := meaning.renamed(checkpoint.outputs(problem), [*names.values()])):
            self.notes.append(
                f"the head is kept, although its outputs had other names: {listed(changes, 4)}; if these do not "
                "belong together, give the data's classes the checkpoint's names"
            )

    def forward(self, inputs: Tensor) -> Any:
        """Call the model on tokens, in which -1 is padding, or on images."""
        found = self.module(**self.arguments(self.module.config, inputs))
        self._own_terms = own_terms(self.module, found) if torch.is_grad_enabled() else None
        return found if self._order is None else found.logits[:, self._order]

    def with_own_terms(self, loss: Tensor) -> Tensor:
        """Add the auxiliary loss of a mixture of experts, if the configuration asks for it."""
        terms, self._own_terms = self._own_terms, None
        return loss if terms is None else loss + terms

    def arguments(self, config: Any, inputs: Tensor) -> dict[str, Any]:
        """Return the arguments for a model with this configuration."""
        arguments = self.checkpoint.task.arguments(config, inputs)
        if self.problem.has_images:
            arguments["pixel_values"] = self.images.prepared(arguments["pixel_values"])
        return padded_on_the_left(arguments) if self.padding_side == "left" else arguments

    def tune(self, tuning: Tuning) -> None:
        """Apply a scenario's keys and a saved adapter's settings; a classifier's head is trained beside adapters."""
        others = []
        if self._adapter is not None:
            tuning = replace(tuning, lora=self._adapter.lora(tuning.lora))
            others = self._adapter.also_trained(self.parameters)
            shown = [f"{key}: {value}" for key, value in self._adapter.settings.items() if value != "none"]
            shown += [f"it also trains {listed(others, 3)}"] if others else []
            self.notes += [f"from the adapter's settings: {'; '.join(shown)}"] if shown else []
        if tuning.lora is not None:
            is_trained = self.checkpoint.head == "auto" and not self.checkpoint.task.is_generative
            head = heads.parameters_of(self.module) if is_trained else []
            keep_in_float32(self.module, head)
            tuning = replace(tuning, trainable=(*(tuning.trainable or ()), *self.new, *head, *others))
        self._to_data_scale(self.checkpoint.folder)
        # Arrays of the same checkpoint must not lose or gain digits if the earlier run had another dtype.
        inherited = {name: array for name, array in tuning.inherited.items() if not self._has(name, array)}
        self._tuning = replace(self._tuning, inherited={})
        super().tune(replace(tuning, inherited=inherited))
        if drawn := [name for name in self.new if name not in self.loaded]:
            self.notes.append(f"not in the checkpoint, and so at random: {listed(drawn)}")
        if tuning.weights not in (None, weights.ZEROS):
            self._to_data_scale(weights.weight_files(str(tuning.weights))[0].parent)

    def _to_data_scale(self, folder: Path) -> None:
        """Rescale an exported head from the target's units to the data's scaled target, if it is scaled."""
        scale, layer = self.problem.target_scale, heads.last_layer(self.module)
        if scale is not None and layer is not None and (kept := meaning.in_folder(folder)) and kept.has_units:
            heads.from_units(layer, scale)

    def _has(self, name: str, array: Any) -> bool:
        """Return whether an array equals the module's array of that name, in the lower precision."""
        if name not in self._owners or name in self.new:
            return False
        own = self.tensor(name).detach()
        given = to_tensor(array).to(own.device)
        kind = torch.bfloat16 if array.dtype.name == "bfloat16" else own.dtype
        return bool(torch.equal(own.to(kind), given.to(kind)))

    def assign(self, arrays: Mapping[str, Any]) -> None:
        """Replace the arrays that differ, so that `loaded` has the changes to the checkpoint."""
        own = {name: self.tensor(name) for name in arrays}
        super().assign(
            {name: new for name, new in arrays.items() if not torch.equal(like(to_tensor(new), own[name]), own[name])}
        )

    def add_adapters(self, lora: Lora) -> Tensors:
        """Add `peft`'s adapters, which never form the product A B; they are named as in its files."""
        self.targets = targets_of(self.module, lora, self._adapter, self.new)
        with collecting(self.warnings):
            self.adapted = adapted(self.module, lora, self.targets, self._adapter)
        self.notes.append(f"adapters of rank {lora.rank} on {len(self.targets)} layers: {listed(self.targets, 3)}")
        return {name.replace(".default", ""): each for name, each in self.module.named_parameters() if ".lora_" in name}

    def merge_adapters(self) -> None:
        """Add the adapters to their matrices, and remove them; an adapter changes only one use of a tied matrix."""
        if self.adapted is None:
            return
        if any(self.is_tied(layer) for layer in self.targets):
            untie(self.module)
            self.parameters |= {name: getattr(*self._owners[name]) for name in self._tied}
            self._tied = {name: name for name in self._tied}
        try:
            with collecting([]):
                self.adapted.merge_and_unload()
        except RuntimeError as error:  # such as lora_bias on a layer without a bias
            instead = for_caller("--to peft", 'to="peft"')
            raise ValueError(f"peft cannot merge the adapters ({str(error).rstrip('.')}); use {instead}") from None
        self.adapted = None

    def is_tied(self, layer: str) -> bool:
        """Return whether a layer shares a parameter with another."""
        shared = {each for pair in self._tied.items() if pair[0] != pair[1] for each in pair}
        return any(name.startswith(f"{layer}.") for name in shared)

    def changed(self) -> list[str]:
        """Return the arrays that differ from the checkpoint, apart from the adapters."""
        return [name.removeprefix(f"{STATE}/") for name in (*self.loaded, *self.new) if ".lora_" not in name]

    def arrays_of(self, layer: str) -> list[str]:
        """Return the names of a layer's own parameters and saved buffers."""
        return [name for name in self._saved if name.startswith(f"{layer}.")]

    def optional(self) -> list[str]:
        """Return all parameters: the checkpoint has those that a `weights` file lacks."""
        return list(self.parameters)

    def translate(self, arrays: dict[str, Any], shapes: weights.Shapes, folder: Path) -> dict[str, Any]:
        """Also accept an adapter that `peft` saved."""
        return super().translate({own_name(name): each for name, each in arrays.items()}, shapes, folder)

    def writers(self) -> dict[str, Callable[[Path], None]]:
        """Return the writers of a whole model and, if there is one, of the adapter."""
        adapter = {} if self.adapted is None else {"peft": functools.partial(export.save_adapter, self)}
        return {**super().writers(), "hugging_face": functools.partial(export.save_merged, self), **adapter}
