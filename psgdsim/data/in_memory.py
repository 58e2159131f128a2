"""Arrays and data frames that are passed as `data=`.

They are saved with their types as a file, which the scenario then names with `as_passed`. So worker processes, `resume`
and the reports can read them, and all keys of `table` and `images` apply.
"""

from __future__ import annotations

import hashlib
import io
from numbers import Real
from pathlib import Path
from typing import Any, Final

from psgdsim.base.errors import ScenarioError, explain_os_error, format_value, name_hint, value_errors_as
from psgdsim.base.io.atomic import write_atomically
from psgdsim.base.lazy import np
from psgdsim.data.tabular.frames import as_arrow_file, is_frame

FOLDER: Final = Path("runs", "data")

FORMS: Final = "(X, y), ((X, y), (X_test, y_test)) or (frame, 'target column')"

_TARGET: Final = "y"
_SEVERAL_TARGETS: Final = "for several targets, pass arrays to a module of your own"
_DIGEST_LENGTH: Final = 16


def is_in_memory(data: object) -> bool:
    """Whether an argument `data=` is meant as arrays or a data frame."""
    if isinstance(data, tuple):
        bases = (base for item in data for base in type(item).__mro__)
        return not any(base.__module__.startswith("torch.utils.data") for base in bases)
    return is_frame(data) or hasattr(data, "__array__") or _is_bunch(data)


def save_samples(data: Any) -> dict[str, Any]:
    """Save samples in one of the `FORMS`, and return the scenario's `data` section that reads them.

    A file is named after its content, so equal samples give an equal scenario.

    Raises:
        ScenarioError: the argument has none of the forms, or the file cannot be written.
    """
    train, *test = _split_pairs(data)
    if test and is_frame(train[0]) != is_frame(test[0][0]):
        raise ScenarioError("data: expected data frames for both training and testing, or for neither")
    if is_frame(train[0]):
        return _save_frames([_frame_with_target(*pair) for pair in (train, *test)])
    arrays = _named_arrays(train, "_train") | _named_arrays(test[0], "_test") if test else _named_arrays(train, "")
    if test:
        _require_same_forms(arrays)
    stream = io.BytesIO()
    np.savez(stream, **arrays)  # type: ignore[arg-type]
    path = _save_file(stream.getvalue(), ".npz")
    inputs = next(iter(arrays.values()))
    return {"kind": "images" if inputs.ndim > 2 else "table", "path": path, "as_passed": True}


def _is_bunch(value: object) -> bool:
    """Whether a value is a data set of scikit-learn, which is a dict too."""
    return isinstance(value, dict) and hasattr(value, "target")


def _is_pair(value: object) -> bool:
    return isinstance(value, tuple) and len(value) == 2


def _split_pairs(data: Any) -> list[Any]:
    """Return the inputs and targets for training, and those for testing if there are any."""
    if _is_bunch(data):
        return [(data.data, data.target)]
    if not _is_pair(data):
        got = f"{len(data)} items" if isinstance(data, tuple) else f"a {type(data).__name__} without a target"
        raise ScenarioError(f"data: expected {FORMS}; got {got}")
    return list(data) if all(map(_is_pair, data)) else [data]


# --- arrays ---------------------------------------------------------------------------------------------------


def _named_arrays(pair: tuple[Any, Any], suffix: str) -> dict[str, np.ndarray]:
    inputs, targets = _as_array(pair[0], "X"), _as_array(pair[1], "y")
    _require_same_length(inputs, targets)
    if inputs.dtype.kind not in "biuf" and not inputs.dtype.names:
        got = "texts" if inputs.dtype.kind in "US" else inputs.dtype
        raise ScenarioError(f"data: X: expected numbers; got {got}: pass a data frame, whose columns have their types")
    return {f"x{suffix}": inputs, f"{_TARGET}{suffix}": targets}


def _require_same_forms(arrays: dict[str, np.ndarray]) -> None:
    for name, key in (("X", "x"), ("y", _TARGET)):
        train, test = arrays[f"{key}_train"], arrays[f"{key}_test"]
        if train.shape[1:] != test.shape[1:]:
            expected = f"expected test samples of the shape {train.shape[1:]}, as in training"
            raise ScenarioError(f"data: {name}: {expected}; got {test.shape[1:]}")


def _as_array(values: Any, name: str) -> np.ndarray:
    """Return an array, a tensor, a series or a list as a numpy array of numbers or texts."""
    if hasattr(values, "toarray"):
        raise ScenarioError(f"data: {name}: expected a dense array; got a sparse matrix: pass {name}.toarray()")
    if hasattr(values, "detach"):  # a tensor may have a gradient, or be on a GPU
        values = values.detach().cpu()
        values = values.float() if values.is_floating_point() and values.element_size() < 4 else values  # bfloat16
    if np.ma.is_masked(values):  # `asarray` would give the values behind the mask
        is_numeric = values.dtype.kind in "biuf"
        values = values.astype(float).filled(np.nan) if is_numeric else values.astype(str).filled("")
    try:
        array = np.asarray(values)
    except (TypeError, ValueError) as error:
        raise ScenarioError(f"data: {name}: expected an array with one row per sample; {error}") from None
    if not array.size or not array.ndim:
        raise ScenarioError(f"data: {name}: expected an array with one row per sample; got {format_value(values)}")
    array = array.astype(str) if array.dtype.kind == "S" else array
    return _without_objects(array) if array.dtype.hasobject else array


def _without_objects(array: np.ndarray) -> np.ndarray:
    """Return Python objects as numbers, or else as texts, in which a missing value is empty."""
    values = [None if _is_missing(value) else value for value in array.flat]
    if all(isinstance(value, Real | None) for value in values):
        return np.array(values, float).reshape(array.shape)
    return np.array(["" if value is None else str(value) for value in values]).reshape(array.shape)


def _is_missing(value: object) -> bool:
    return not isinstance(value, str) and str(value) in ("None", "nan", "<NA>")


def _require_same_length(inputs: Any, targets: Any) -> None:
    if len(inputs) != len(targets):
        raise ScenarioError(f"data: expected one target per sample; got {len(inputs):,} in X and {len(targets):,} in y")


# --- data frames ----------------------------------------------------------------------------------------------


def _frame_with_target(frame: Any, target: Any) -> tuple[Any, str]:
    """Return a pandas data frame that includes the target, and the name of the target's column."""
    if not hasattr(frame, "to_csv"):
        raise ScenarioError(f"data: expected a data frame of pandas; got a {type(frame).__name__}: use its to_pandas()")
    frame = frame.set_axis([str(name) for name in frame.columns], axis="columns")
    if isinstance(target, str | int):
        if str(target) not in frame.columns:
            raise ScenarioError(f"data: the data frame has no column {target!r}; {name_hint(target, frame.columns)}")
        return frame, str(target)
    if isinstance(target, list) and len(target) != len(frame) and all(name in frame.columns for name in target):
        raise ScenarioError(f"data: expected one target column; got {len(target)}: {_SEVERAL_TARGETS}")
    series = target.squeeze(axis="columns") if is_frame(target) else target
    name = str(getattr(series, "name", None) or _TARGET)
    if name in frame.columns:
        raise ScenarioError(f"data: expected X without the target; it has a column {name!r}: pass (frame, {name!r})")
    values = series.array if hasattr(series, "array") else _as_array(series, "y")
    _require_same_length(frame, values)
    if values.ndim != 1:
        raise ScenarioError(f"data: y: expected one value per sample; got the shape {values.shape}: {_SEVERAL_TARGETS}")
    if hasattr(series, "array") and _is_reordered(series.index, frame.index):
        raise ScenarioError(
            "data: X and y have the same index in different orders: pass y.loc[X.index] to pair them by the index, or "
            "y.to_numpy() by position"
        )
    return frame.assign(**{name: values}), name


def _is_reordered(index: Any, other: Any) -> bool:
    """Whether pandas, which aligns by the index, and scikit-learn, which does not, would pair rows differently."""
    return bool(not index.equals(other) and index.is_unique and other.is_unique and index.isin(other).all())


def _save_frames(frames: list[tuple[Any, str]]) -> dict[str, Any]:
    target = frames[0][1]
    with value_errors_as(ScenarioError, "data: "):
        contents = [as_arrow_file(frame.rename(columns={name: target})) for frame, name in frames]
    paths = [_save_file(content, ".arrow") for content in contents]
    return {
        "kind": "table",
        **dict(zip(("path", "test_path"), paths, strict=False)),
        "target": target,
        "as_passed": True,
    }


def _save_file(content: bytes, suffix: str) -> str:
    path = FOLDER / f"{hashlib.sha256(content).hexdigest()[:_DIGEST_LENGTH]}{suffix}"
    with explain_os_error(f"data: cannot save the samples as {path}"):
        if not path.exists() or path.read_bytes() != content:
            FOLDER.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_atomically(path, lambda file: file.write(content), is_private=True)
    return path.as_posix()
