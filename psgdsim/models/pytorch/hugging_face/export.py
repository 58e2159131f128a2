"""Save and reload a tuned model with `transformers` or `peft`, and compare the outputs."""

from __future__ import annotations

import contextlib
import copy
import json
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from psgdsim.base.arrays.tensors import to_numpy
from psgdsim.base.lazy import np
from psgdsim.base.output.log import logger
from psgdsim.models import hub, weights
from psgdsim.models.pytorch.hugging_face import heads
from psgdsim.models.pytorch.hugging_face.adapters import name_in_file
from psgdsim.models.pytorch.hugging_face.loading import collect_warnings, peft, transformers
from psgdsim.models.pytorch.hugging_face.tokenizer import check_tokenizer, save_tokenizer
from psgdsim.models.pytorch.tensors import Tensor, to_tensor, torch

if TYPE_CHECKING:
    from psgdsim.models.pytorch.hugging_face.network import PretrainedNetwork

_README_TEMPLATE: Final = """\
An adapter cannot hold the settings of its base model, such as the names of the classes. Pass them when you load it:

```python
import peft

settings = {keywords!r}
model = peft.{auto}.from_pretrained({folder!r}, **settings)
```

Then call `transformers.pipeline(task, model, {reader}={folder!r})`.
"""
"""An adapter's `README.md`; with a `config.json`, the libraries would take the folder for a whole model."""

TOLERANCE: Final = 2e-4
"""The largest difference between outputs, relative to the largest output; float32 sums in another order stay below."""

_HEADS: Final = ("classifier", "score", "pre_classifier")
"""The layers that peft expects in every adapter of a text classifier."""


def save_merged(network: PretrainedNetwork, folder: Path) -> None:
    """Save the whole model, with the adapters merged.

    Raises:
        ValueError: `transformers` loads another model from the folder.
    """
    module, auto = network.module, network.checkpoint.auto_class
    with collect_warnings([]):
        expected = _merge_for_export(network, network.merge_adapters)
        if network.checkpoint.task.is_generative and (network.checkpoint.folder / hub.GENERATION).is_file():
            module.generation_config = transformers.GenerationConfig()  # saving refuses some settings that load well
        module.save_pretrained(folder)
        _save_preprocessing(network, folder)
        _verify_export(network, folder, expected, auto.__name__, lambda: auto.from_pretrained(folder))


def save_adapter(network: PretrainedNetwork, folder: Path) -> None:
    """Save the adapters, and all that differs from the checkpoint in any other way.

    Raises:
        ValueError: an adapter cannot hold that, or `peft` loads another model from the folder.
    """
    checkpoint, (layers, biases) = network.checkpoint, _modules_to_save(network)
    # peft ignores adapters within a layer that is saved whole.
    merged = [name for name in network.targets if any(_is_within(name, layer) for layer in layers)]
    targets = [name for name in network.targets if name not in merged]

    def merge() -> None:
        for name in merged:
            network.module.get_submodule(name).merge()

    with collect_warnings([]):
        expected = _merge_for_export(network, merge)
        names = [name for name in network.parameters if ".lora_" in name and name.partition(".lora_")[0] in targets]
        names += [*biases, *(name for layer in layers for name in network.layer_array_names(layer))]
        _save_adapter_config(network, folder, targets, layers, has_biases=bool(biases))
        arrays = {name_in_file(name, targets): to_numpy(network.tensor(name)) for name in names}
        weights.save(folder / "adapter_model.safetensors", arrays)
        _save_preprocessing(network, folder)
        keywords, task = _base_keywords(network), checkpoint.task
        auto = getattr(peft, f"AutoPeftModelFor{task.name}" if task.peft_type else "AutoPeftModel")
        _verify_export(network, folder, expected, auto.__name__, lambda: auto.from_pretrained(str(folder), **keywords))
    reader = "image_processor" if network.problem.has_images else "tokenizer"  # or `pipeline` takes the base model's
    card = _README_TEMPLATE.format(keywords=keywords, auto=auto.__name__, folder=folder.name, reader=reader)
    (folder / "README.md").write_text(card, encoding="utf-8")
    logger.info(f"load it as its README.md shows; the libraries take the settings and the {reader} of the base model")


def _is_within(name: str, layer: str) -> bool:
    return f"{name}.".startswith(f"{layer}.")


def _modules_to_save(network: PretrainedNetwork) -> tuple[list[str], list[str]]:
    """Return the layers that an adapter must store in full, and the additional biases to store."""
    changed, is_classifier = network.changed_arrays(), network.checkpoint.task.peft_type == "SEQ_CLS"
    heads = [name for name, _ in network.module.named_modules() if is_classifier and name.split(".")[-1] in _HEADS]
    biases = [name for name in changed if name.endswith(".bias") and name.removesuffix(".bias") in network.targets]
    layers = {*heads, *(name.rpartition(".")[0] for name in changed if name not in biases)}
    layers -= {inner for inner in layers for outer in layers if inner != outer and _is_within(inner, outer)}
    for layer in sorted(layers - {*heads}):
        if not layer or network.is_tied(layer) or any(_is_within(target, layer) for target in network.targets):
            raise ValueError(f"an adapter cannot hold the changes of {layer or 'the model'}; use hugging_face")
    return sorted(layers), [name for name in biases if not any(_is_within(name, layer) for layer in layers)]


def _save_adapter_config(
    network: PretrainedNetwork, folder: Path, targets: list[str], layers: list[str], *, has_biases: bool
) -> None:
    checkpoint, kind = network.checkpoint, type(network.module)
    config = copy.copy(network.peft_model.peft_config["default"])
    config.target_modules = targets
    config.modules_to_save = layers or None
    config.inference_mode = True
    config.bias = "lora_only" if has_biases and config.bias == "none" else config.bias
    is_local = Path(checkpoint.name).is_dir()
    config.base_model_name_or_path = str(Path(checkpoint.name).resolve()) if is_local else checkpoint.name
    config.task_type, config.revision = checkpoint.task.peft_type, checkpoint.revision
    config.save_pretrained(
        str(folder), auto_mapping_dict={"base_model_class": kind.__name__, "parent_library": kind.__module__}
    )


def _base_keywords(network: PretrainedNetwork) -> dict[str, Any]:
    """Return the arguments of `from_pretrained` that turn the checkpoint into the adapter's base model."""
    checkpoint, config = network.checkpoint, network.module.config
    original = checkpoint.original_config()
    keys = [*checkpoint.overrides, "pad_token_id", "id2label"]
    if checkpoint.task.predict == "number":
        keys.append("problem_type")
    keywords = {key: getattr(config, key) for key in keys if getattr(config, key, None) != getattr(original, key, None)}
    if not checkpoint.task.is_generative and original.num_labels != config.num_labels:
        keywords["ignore_mismatched_sizes"] = True
    return keywords if original.dtype == getattr(torch, checkpoint.dtype) else keywords | {"dtype": checkpoint.dtype}


def _save_preprocessing(network: PretrainedNetwork, folder: Path) -> None:
    """Save the tokenizer or the image processor, and the settings for generating text."""
    is_generative = network.checkpoint.task.is_generative
    if network.problem.has_images:
        network.images.save(folder, network.problem)
    else:
        save_tokenizer(
            folder, network.problem, network.module.config, network.padding_side, is_classifier=not is_generative
        )
    if is_generative and (file := network.checkpoint.folder / hub.GENERATION).is_file():
        shutil.copyfile(file, folder / hub.GENERATION)
    if is_generative:
        _add_stop_tokens(folder / hub.GENERATION, network)


def _add_stop_tokens(file: Path, network: PretrainedNetwork) -> None:
    """Stop generation where the training answers end; a base model does not know the chat template's tokens."""
    defaults = {"eos_token_id": getattr(network.module.config, "eos_token_id", None)}
    stored = defaults | (json.loads(file.read_bytes()) if file.is_file() else {})
    known = [] if stored["eos_token_id"] is None else np.ravel(stored["eos_token_id"]).tolist()
    if added := [token for token in network.problem.stop_tokens if token not in known]:
        file.write_text(json.dumps(stored | {"eos_token_id": known + added}, indent=2) + "\n", encoding="utf-8")
        logger.info(f"generation also stops at what ends the answers in the data: token {', '.join(map(str, added))}")


def _merge_for_export(network: PretrainedNetwork, merge: Callable[[], None]) -> Tensor:
    """Merge adapters, convert to the checkpoint's dtype, and return the export's expected float32 outputs.

    The expected outputs are the unmerged model's outputs in the target's unit, plus the effect of rounding the merged
    matrices and a new head. A comparison in bfloat16 would need a tolerance that hides a missing adapter.
    """
    module, dtype = network.module, getattr(torch, network.checkpoint.dtype)
    with _in_float32(module):
        trained = _sample_logits(network, module)
        merge()
        if network.formats_with_units and (scale := network.problem.target_scale) is not None:
            heads.to_target_units(heads.regression_layer(module), scale)
            trained = trained * scale.spreads[0] + scale.means[0]
        exact = _sample_logits(network, module)
    for name, parameter in module.named_parameters():
        parameter.data = parameter.data if ".lora_" in name else parameter.data.to(dtype)
    if dtype == torch.float32:
        return trained
    with _in_float32(module):
        rounding = _sample_logits(network, module) - exact
    if max_error := float(rounding.abs().max()):
        logger.info(f"rounding the weights to {network.checkpoint.dtype} changes the outputs by up to {max_error:.2g}")
    return trained + rounding


@contextlib.contextmanager
def _in_float32(module: Any) -> Iterator[None]:
    """Compute in float32 within a block, then restore each array's dtype."""
    dtypes = [
        (layer, name, tensor.dtype)
        for layer in module.modules()
        for name, tensor in (*layer.named_parameters(recurse=False), *layer.named_buffers(recurse=False))
    ]
    module.float()
    yield
    for layer, name, dtype in dtypes:
        getattr(layer, name).data = getattr(layer, name).data.to(dtype)


def _sample_logits(network: PretrainedNetwork, module: Any) -> Tensor:
    inputs = to_tensor(network.problem.inputs).to(network.device)
    arguments = network.forward_arguments(
        module.config, inputs.float() if inputs.is_floating_point() else inputs.long()
    )
    with torch.no_grad():
        return module.eval()(**arguments).logits


def _verify_export(
    network: PretrainedNetwork, folder: Path, expected: Tensor, name: str, load: Callable[[], Any]
) -> None:
    """Raise `ValueError` unless the model from `load` and the exported preprocessing match training."""
    problem = network.problem
    try:
        loaded = load()
        got = _sample_logits(network, loaded.float().to(network.device))
        checked = _verify_preprocessing(network, folder)
    except ValueError:
        raise
    except Exception as error:  # the libraries have no common class for that
        raise ValueError(f"{name} fails on it: {type(error).__name__}: {error}".splitlines()[0]) from error
    if got.shape != expected.shape or loaded.config.id2label != network.module.config.id2label:
        raise ValueError(f"{name} loads a model with other classes or tokens from it")
    difference, largest = float((got - expected).nan_to_num().abs().max()), expected.nan_to_num(0, 0, 0).abs().max()
    if difference > TOLERANCE * largest + 1e-6 or not torch.equal(got.isnan(), expected.isnan()):
        raise ValueError(f"{name} loads another model from it: the outputs differ by up to {difference:.3g}")
    logger.info(
        f"checked: {name} gives the trained model's outputs on {len(problem.inputs)} samples, within "
        f"{difference:.1g}{checked}"
    )


def _verify_preprocessing(network: PretrainedNetwork, folder: Path) -> str:
    """Check the tokenizer or the image processor, and return a closing clause that reports the check."""
    if not network.problem.has_images:
        check_tokenizer(folder, network.problem)
        return "; AutoTokenizer gives the same tokens"
    is_checked = network.images.check(lambda: transformers.AutoImageProcessor.from_pretrained(folder), network.problem)
    return "; AutoImageProcessor gives the same pixels" if is_checked else ""
