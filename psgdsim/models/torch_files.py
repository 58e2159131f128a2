"""Read the tensors in a file of `torch.save`, with PyTorch's loader that runs no code from the file."""

from __future__ import annotations

import argparse
import contextlib
import importlib.util
import re
import warnings
import zipfile
from collections.abc import Mapping
from pathlib import Path, PosixPath
from typing import Any, Final

from psgdsim.base.arrays.tensors import to_numpy
from psgdsim.base.errors import format_list
from psgdsim.base.lazy import np
from psgdsim.base.libraries.extras import install_command
from psgdsim.models.pytorch.tensors import torch

SUFFIXES: Final = (".pt", ".pth", ".bin", ".ckpt", ".tar")
"""`.tar` is for `checkpoint.pth.tar`, the name in PyTorch's ImageNet example."""

STATE_DICT_KEYS: Final = ("state_dict", "model_state_dict", "model", "net")
"""The usual keys of the weights in a checkpoint."""

MIN_SAFE_VERSION: Final = "2.6"
"""Before this version of PyTorch, a file could run code despite `weights_only` (CVE-2025-32434)."""

_ADVICE: Final = "save only the weights, with torch.save(module.state_dict(), path)"


def read_state_dict(file: Path) -> tuple[dict[str, Any], list[str]]:
    """Return the numpy arrays of a `state_dict`, and a note if the file holds a larger checkpoint.

    Raises:
        ValueError: PyTorch is missing, or the file is damaged or holds something else.
    """
    if importlib.util.find_spec("torch") is None or torch.__version__ < MIN_SAFE_VERSION:
        raise ValueError(f"needs PyTorch {MIN_SAFE_VERSION} or later: {install_command('torch')}")
    saved = _load(file)
    key = _state_dict_key(saved)
    tensors = saved if key is None else saved[key]
    arrays = {name: _to_array(name, tensor) for name, tensor in tensors.items() if isinstance(tensor, torch.Tensor)}
    others = [str(name) for name in saved if (name != key if key else name not in arrays)]
    ignored = f"; ignored: {format_list(others)}" if others else ""
    origin = "its tensors" if key is None else f"its entry {key!r}"
    return arrays, [f"they are {origin}{ignored}"] if key or others else []


def _load(file: Path) -> Any:
    with contextlib.suppress(OSError, zipfile.BadZipFile), zipfile.ZipFile(file) as archive:
        if any(name.endswith("/constants.pkl") for name in archive.namelist()):
            raise ValueError(f"expected tensors; got a TorchScript program, which is code; {_ADVICE}")
    try:
        with file.open("rb") as stream, torch.serialization.safe_globals(_safe_globals()), warnings.catch_warnings():
            warnings.simplefilter("ignore")  # of old formats; a file that cannot be read raises
            return torch.load(stream, map_location="cpu", weights_only=True)
    except OSError as error:
        raise ValueError(f"cannot be read: {error.strerror or error}") from None
    except Exception as error:  # a damaged file raises nearly anything
        if match := re.search(r"GLOBAL ([\w.]+)", str(error)):
            got = f"an object of {match[1]}, such as a whole module, and loading that could run code"
            raise ValueError(f"expected tensors and plain data; got {got}; {_ADVICE}") from None
        raise ValueError("cannot be read: expected a whole file of torch.save, in its default protocol") from None


def _safe_globals() -> list[Any]:
    """Return the globals that are safe to unpickle beside the weights: script arguments and numpy data."""
    builders: list[Any] = [np.float64(0).__reduce__()[0], np.zeros(0).__reduce__()[0]]
    numpy_1_names = [(builder, f"numpy.core.multiarray.{builder.__name__}") for builder in builders]
    dtypes = {type(np.dtype(code)) for code in "?bBhHiIlLqQefd"}
    return [argparse.Namespace, PosixPath, np.ndarray, np.dtype, *builders, *numpy_1_names, *dtypes]


def _state_dict_key(saved: Any) -> str | None:
    """Return the key of the `state_dict` in a checkpoint; None for a bare `state_dict`."""
    if not isinstance(saved, Mapping):
        raise ValueError(f"expected a state_dict; got a {type(saved).__name__}; {_ADVICE}")
    keys = [key for key in STATE_DICT_KEYS if _has_tensors(saved.get(key))]
    if len(keys) > 1:
        raise ValueError(f"expected one state_dict; got one under each of {format_list(keys)}; {_ADVICE}")
    if keys or (_has_tensors(saved) and not any(map(_has_tensors, saved.values()))):
        return next(iter(keys), None)
    got = f"the keys {format_list([str(key) for key in saved])}" if saved else "an empty dict"
    raise ValueError(
        f"expected a state_dict, alone or under one of {format_list(STATE_DICT_KEYS)}; got {got}; {_ADVICE}"
    )


def _has_tensors(value: Any) -> bool:
    is_named = isinstance(value, Mapping) and all(isinstance(name, str) for name in value)
    return is_named and any(isinstance(item, torch.Tensor) for item in value.values())


def _to_array(name: str, tensor: Any) -> Any:
    try:
        return to_numpy(tensor)
    except (TypeError, RuntimeError):
        got = f"{tensor.dtype}, {tensor.layout}, on {tensor.device}"
        raise ValueError(f"{name}: expected a dense tensor of numbers; got {got}") from None
