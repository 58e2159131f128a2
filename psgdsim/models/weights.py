"""Read initial weights and match them to a model's parameters by name."""

from __future__ import annotations

import json
import re
import shutil
import zipfile
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import msgspec

from psgdsim.base.arrays import trees
from psgdsim.base.io import model_metadata
from psgdsim.base.io.model_metadata import ModelMetadata
from psgdsim.base.lazy import np
from psgdsim.base.output.wording import cli_or_python
from psgdsim.models import hub, torch_files
from psgdsim.models.scaling_layers import Moments, ScalingLayer
from psgdsim.models.tuning import dotted_name, format_names, suggest_name

ZEROS: Final = "zeros"
HUB_PREFIX: Final = "hf://"
RUN_PARAMS_FILE: Final = "params.npz"
SCENARIO_FILE: Final = "scenario.yaml"
ADAPTER_CONFIG_FILE: Final = "adapter_config.json"

Shapes = Mapping[str, tuple[int, ...]]

Translate = Callable[[dict[str, Any], Shapes, Path], dict[str, Any]]
"""`(arrays of a file, the model's shapes, the file's folder) -> arrays`; all names are `dotted_name`."""

_METADATA_KEY: Final = "meaning"
_SCALING_LAYERS_KEY: Final = "folds"
_PIXELS_KEY: Final = "pixels"

_FORMATS: Final = "a run folder, an .npz, safetensors or PyTorch file"

_WRAPPER_PREFIXES: Final = re.compile(r"(?:(?:module|_orig_mod)\.)*")
"""The prefixes that PyTorch's `DistributedDataParallel` and `compile` add to all names of a `state_dict`."""

_LORA_FACTOR: Final = re.compile(r"(\.lora_(?:embedding_)?)([abAB])\b")

_ATTRIBUTE_PREFIXES: Final = ("model.", "net.")
"""The usual names of the network inside a training module, such as Lightning's."""


def weight_files(weights: str) -> list[Path]:
    """Return the files that the key `weights` names.

    Raises:
        ValueError: there are none.
    """
    if weights.startswith(HUB_PREFIX):
        return sorted(hub.model_folder(weights.removeprefix(HUB_PREFIX)).glob(hub.WEIGHTS))
    path = Path(weights)
    if not path.exists():
        raise ValueError(f"{weights}: no such file; expected {_FORMATS}, {HUB_PREFIX}OWNER/MODEL, or {ZEROS}")
    if not path.is_dir():
        return [path]
    for pattern in (RUN_PARAMS_FILE, hub.WEIGHTS, "*.safetensors"):
        if files := sorted(path.glob(pattern)):
            return files
    raise ValueError(
        f"{weights}: expected a folder with safetensors files, or the {RUN_PARAMS_FILE} of a run that has ended"
    )


def defining_files(weights: str) -> list[Path]:
    """Return the `weight_files`, the settings of an adapter, and the model metadata of a run or an export."""
    files = weight_files(weights)
    metadata_files = [file for file in [files[0].with_name(model_metadata.METADATA_FILE)] if file.is_file()]
    return [*files, *filter(None, [adapter_config_path(weights)]), *metadata_files]


def adapter_config_path(weights: str | None) -> Path | None:
    """Return the adapter's settings file if the key `weights` names a `peft` adapter."""
    if weights is None or weights == ZEROS:
        return None
    first = weight_files(weights)[0]
    is_whole_model = first.match(hub.WEIGHTS) or first.name == RUN_PARAMS_FILE
    is_adapter = first.with_name(ADAPTER_CONFIG_FILE).is_file() and not is_whole_model
    return first.with_name(ADAPTER_CONFIG_FILE) if is_adapter else None


def array_names(weights: str) -> list[str]:
    """Return the names of the arrays in the `weight_files`."""
    try:
        return [name for file in weight_files(weights) for name in _read_file(file)[0]]
    except ValueError as error:
        raise ValueError(f"weights: {error}") from None


def run_folder_of(weights: object) -> Path | None:
    """Return the run folder if the key `weights` names a run folder, or a run's final or best model."""
    if not isinstance(weights, str) or weights == ZEROS:
        return None
    path = Path(weights)
    folder = {RUN_PARAMS_FILE: path.parent, "best.safetensors": path.absolute().parent.parent}.get(path.name, path)
    is_run = (folder / SCENARIO_FILE).is_file() and (folder != path or (folder / RUN_PARAMS_FILE).is_file())
    return folder if is_run else None


def enclosing_run_folder(path: Path) -> Path | None:
    """Return the run folder for a path to that folder, to the run's last or best model, or to a checkpoint."""
    if (folder := run_folder_of(str(path))) is not None:
        return folder
    runs = (parent.parent for parent in path.parents if parent.name == "checkpoints")
    return next((run for run in runs if (run / SCENARIO_FILE).is_file()), None)


def read_metadata(file: Path) -> ModelMetadata | None:
    """Return the model metadata that `write_metadata` has put into a file; None for any other path.

    Raises:
        ValueError: the metadata is damaged.
    """
    if (text := _read_header(file).get(_METADATA_KEY)) is None:
        return None
    return _with_scales(model_metadata.from_json(text, file), _read_scaling_layers(file), are_folded=False)


def _read_header(file: Path) -> dict[str, str]:
    from safetensors import SafetensorError, safe_open

    try:
        with safe_open(file, "numpy") as opened:
            return opened.metadata() or {}
    except (OSError, SafetensorError):
        return {}


def _read_scaling_layers(file: Path) -> list[ScalingLayer]:
    try:
        return msgspec.json.decode(_read_header(file).get(_SCALING_LAYERS_KEY, "[]"), type=list[ScalingLayer])
    except msgspec.MsgspecError as error:
        raise ValueError(f"{file}: its metadata is damaged: {_SCALING_LAYERS_KEY}: {error}") from None


def _with_scales(metadata: ModelMetadata, layers: Sequence[ScalingLayer], *, are_folded: bool) -> ModelMetadata:
    """Return the metadata with the scales that the arrays need, if the layers do the scaling, or if they do not."""
    for layer in layers:
        num = len(layer.means)
        means, spreads = ((0.0,) * num, (1.0,) * num) if are_folded else (layer.means, layer.spreads)
        if layer.axes is None and metadata.target is not None:
            metadata = replace(metadata, target=metadata.target._replace(means=means, spreads=spreads))
        elif layer.axes is not None and metadata.inputs is not None:
            metadata = replace(metadata, inputs=metadata.inputs._replace(means=means, spreads=spreads))
    return metadata


def write_metadata(
    file: Path, metadata: ModelMetadata, layers: Sequence[ScalingLayer] = (), pixels: Moments | None = None
) -> None:
    """Add model metadata to the header of a safetensors file, without loading the arrays.

    The metadata says what a user must still do: the scales in `layers` are 0 and 1, and `pixels` are the means and the
    spreads of an image's channels, if no layer has them.
    """
    temporary = file.with_name(f"{file.name}.new")
    with file.open("rb") as old, temporary.open("wb") as new:
        header = json.loads(old.read(int.from_bytes(old.read(8), "little")))
        header["__metadata__"] |= {_METADATA_KEY: _with_scales(metadata, layers, are_folded=True).as_json()}
        if layers:
            header["__metadata__"][_SCALING_LAYERS_KEY] = msgspec.json.encode(layers).decode()
        if pixels is not None:
            header["__metadata__"][_PIXELS_KEY] = json.dumps({"means": pixels[0], "spreads": pixels[1]})
        text = json.dumps(header).encode()
        text += b" " * (-len(text) % 8)  # aligns the arrays
        new.write(len(text).to_bytes(8, "little") + text)
        shutil.copyfileobj(old, new)
    temporary.replace(file)


def load(
    weights: str,
    shapes: Shapes,
    optional: Collection[str],
    translate: Translate | None = None,
    inherited: Mapping[str, Any] | None = None,
) -> tuple[dict[str, Any], list[str]]:
    """Load the files that `weights` names; return numpy arrays by the model's names, and notes for the user.

    Args:
        weights: the value of the key `weights`.
        shapes: the shape of each array of the model.
        optional: the arrays that the files need not have.
        translate: converts from another naming.
        inherited: the arrays that a run in `weights` did not save.

    Raises:
        ValueError: the files cannot be read, or do not fit the model.
    """
    names = {dotted_name(name): name for name in shapes}
    wanted = {key: shapes[name] for key, name in names.items()}
    try:
        files = weight_files(weights)
        contents = [_read_file(file) for file in files]
    except ValueError as error:
        raise ValueError(f"weights: {error}") from None
    arrays = {dotted_name(name): array for file_arrays, _ in contents for name, array in file_arrays.items()}
    prefix = _added_prefix(arrays, wanted)
    arrays = {name.removeprefix(prefix): array for name, array in arrays.items()}
    inherited = {
        dotted_name(name): array for name, array in (inherited or {}).items() if dotted_name(name) not in arrays
    }
    arrays = inherited | arrays
    try:
        arrays = arrays if translate is None else translate(arrays, wanted, files[0].parent)
        _check_arrays(arrays, wanted, set(map(dotted_name, optional)))
    except ValueError as error:
        raise ValueError(f"weights: {weights}: {error}") from None
    missing = [name for name in names if name not in arrays]
    notes = [f"{len(arrays)} arrays from {weights}" + (f"; not in it: {format_names(missing)}" if missing else "")]
    notes += [f"that run began with {len(inherited)} of them, and did not train them"] if inherited else []
    notes += [line for _, lines in contents for line in lines]
    notes += [f"their names are read without the prefix {prefix!r}"] if prefix else []
    return {names[name]: array for name, array in arrays.items()}, notes


def _added_prefix(saved: Collection[str], expected: Collection[str]) -> str:
    """Return the prefix that a wrapper has given to all saved names and the model lacks; usually empty."""
    prefix = min((match[0] for name in saved if (match := _WRAPPER_PREFIXES.match(name))), key=len, default="")
    prefix = "" if any(name.startswith(prefix) for name in expected) else prefix
    for longer in (prefix + attribute for attribute in _ATTRIBUTE_PREFIXES):
        is_common = all(name.startswith(longer) and name.removeprefix(prefix) not in expected for name in saved)
        if is_common and any(name.removeprefix(longer) in expected for name in saved):
            return longer
    return prefix


def _check_arrays(arrays: Mapping[str, Any], shapes: Shapes, optional: Collection[str]) -> None:
    for name, array in arrays.items():
        if name not in shapes:
            raise ValueError(f"{name}: the model has no such array; {suggest_name(name, shapes)}")
        if array.shape != shapes[name]:
            raise ValueError(f"{name}: expected the model's shape {list(shapes[name])}; got {list(array.shape)}")
        if not np.can_cast(array.dtype, np.float64):
            raise ValueError(f"{name}: expected real numbers; got {array.dtype}")
        if (other := _other_factor(name)) in shapes and other not in arrays:
            raise ValueError(f"expected {other} beside {name}; a frozen factor comes with its run's folder")
    if missing := [name for name in shapes if name not in arrays and name not in optional]:
        raise ValueError(
            f"expected {format_names(missing)}, too; only adapters and arrays that `trainable` names may be missing. A "
            "run's files have no frozen parameters; give its folder, or "
            f"{cli_or_python('`psgdsim export RUN --to safetensors`', 'the file of psgdsim.save_model')}"
        )


def _other_factor(name: str) -> str:
    """Return the name of B for an adapter's A, and the reverse; other names are unchanged."""
    return _LORA_FACTOR.sub(lambda match: match[1] + match[2].translate(str.maketrans("abAB", "baBA")), name)


def _read_file(file: Path) -> tuple[dict[str, Any], list[str]]:
    """Return the arrays of a file, and notes for the user."""
    if file.suffix.lower() not in torch_files.SUFFIXES:
        return _as_trained(_read_arrays(file), file), []
    try:
        return torch_files.read_state_dict(file)
    except ValueError as error:
        raise ValueError(f"{file}: {error}") from None


def _as_trained(arrays: dict[str, Any], file: Path) -> dict[str, Any]:
    """Take the scales out of an export's layers, because training continues on scaled samples."""
    for layer in reversed(_read_scaling_layers(file)):
        for name in filter(None, (layer.weight, layer.bias)):
            if name not in arrays:
                raise ValueError(f"{file}: expected the array {name}, which its metadata names")
        arrays = layer.undo(arrays)
    return arrays


def _read_arrays(file: Path) -> dict[str, Any]:
    import ml_dtypes  # noqa: F401 - gives numpy bfloat16
    from safetensors import SafetensorError
    from safetensors.numpy import load_file

    try:
        if file.suffix.lower() == ".pkl":
            raise ValueError("a pickle can hold code; save it with safetensors.torch.save_model")
        if file.suffix.lower() != ".npz":
            return dict(load_file(file))
        with file.open("rb") as stream, np.lib.npyio.NpzFile(stream, allow_pickle=False) as archive:
            return {name: trees.from_storable(np.asarray(array)) for name, array in archive.items()}
    except (OSError, EOFError, ValueError, TypeError, AttributeError, zipfile.BadZipFile, SafetensorError) as error:
        raise ValueError(f"{file}: cannot be read: {error}; expected {_FORMATS}") from None


def save(path: Path, arrays: Mapping[str, Any]) -> None:
    """Write named arrays to a safetensors file."""
    from safetensors.numpy import save_file

    path.touch()
    mode = path.stat().st_mode  # as the umask says; the library would make the file private
    save_file({name: np.asarray(array, order="C") for name, array in arrays.items()}, path, {"format": "pt"})
    path.chmod(mode)
