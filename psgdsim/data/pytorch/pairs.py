"""PyTorch's samples as arrays of inputs and targets, for a model whose loss is psgdsim's."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, Final, TypeAlias

from psgdsim.base.arrays.trees import shape_struct
from psgdsim.base.errors import DatasetError, format_value
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.randomness.global_rng import seeded
from psgdsim.base.types import Array, Key, TorchSampleReader
from psgdsim.data.base import DataDemand, Dataset
from psgdsim.data.preprocessing import scale_pixels
from psgdsim.data.pytorch.samples import SampleFormatError, TorchSamples, as_dataset_error
from psgdsim.data.source import DataProvenance
from psgdsim.data.splits import fixed_permutation
from psgdsim.data.streams import RedrawnRows
from psgdsim.data.targets import unlikely_classes

NUM_PROBED: Final = 16
"""The number of samples on which a list of targets is compared with the samples' own."""

_Values: TypeAlias = "Sequence[Any] | np.ndarray"
"""The inputs or the targets of samples: one item each, or already stacked."""

_NEGATIVE_ADVICE: Final = "; renumber them, or give a regression predict='number', or a PyTorch model a loss="
_CUSTOM_LOSS_ADVICE: Final = "; other samples need a PyTorch model with loss="


def as_lazy_dataset(samples: TorchSamples, num_outputs: int | None, demand: DataDemand | None) -> Dataset:
    """Return samples that are pairs as a data set whose arrays are read on demand.

    Targets that are integers are classes, unless the model predicts numbers.
    """
    predicted = None if demand is None or num_outputs is not None else demand.targets
    pairs = _PairReader(samples, num_outputs, has_numbers=predicted == "numbers")
    if predicted == "classes" and demand is not None and not demand.has_fixed_outputs:
        _refuse_quantities(pairs.counted_labels, samples.source)
    train, test = samples.train.indices, samples.test.indices
    samples.source.target = "the second item of a sample"
    if pairs.is_scaled:
        samples.source.guesses.append("uint8 images are scaled to [0, 1]; a model with loss= gets them as they are")
    inputs: Any = [RedrawnRows(pairs.inputs, indices) for indices in (train, test)]
    targets: Any = [RedrawnRows(pairs.targets, indices) for indices in (train, test)]
    has_images = len(pairs.shape) == 3
    reader = TorchSampleReader(
        pairs.draw,
        _make_jittable_draw(weakref.proxy(pairs)),
        keeps_axes=has_images and not pairs.is_tensor,
        tensor_dtype=pairs.tensor_dtype,
        checksum=samples.checksum,
    )
    data = Dataset(
        inputs[0], targets[0], inputs[1], targets[1], pairs.num_outputs, has_images=has_images, reader=reader
    )
    return replace(data, pixel_unit=255 if pairs.is_scaled else 1 if reader.keeps_axes else None)


def _refuse_quantities(labels: np.ndarray | None, source: DataProvenance) -> None:
    if labels is not None:
        values, sizes = np.unique(labels, return_counts=True)
        for reason in unlikely_classes(
            values.tolist(), sizes.tolist(), "give data.from_torch the number of classes as num_outputs"
        ):
            source.refuse(reason)


class _PairReader:
    """Samples as float32 or int32, with images in psgdsim's layout.

    Attributes:
        shape: the shape of one input.
        counted_labels: each sample's one label, if the number of classes follows from these.
    """

    def __init__(self, samples: TorchSamples, num_outputs: int | None, *, has_numbers: bool) -> None:
        self._samples = samples
        [(first, target)] = samples.map_seeded([0], _require_pair)
        with as_dataset_error(samples.name(0)):
            example, self._first_target = _to_array(first), _to_array(target)
        self._shape, self.is_tensor = example.shape, hasattr(first, "detach")
        self.tensor_dtype = first.dtype if self.is_tensor else None
        self.is_scaled = example.dtype == np.uint8 and example.ndim in (2, 3)
        self._dtype = np.float32 if example.dtype.kind == "f" else np.int32
        self.shape = self._convert_inputs([0], [example]).shape[1:]
        is_class = self._first_target.dtype.kind != "f" and not has_numbers
        width = () if is_class and self._first_target.shape == (1,) else self._first_target.shape
        self._target_cache: np.ndarray = np.zeros((len(samples), *width), np.int32 if is_class else np.float32)
        self._is_cached, self._num_classes = np.zeros(len(samples), bool), num_outputs if is_class else None
        self.counted_labels: np.ndarray | None = None
        if is_class and not num_outputs:
            labels = self._all_labels()
            self._num_classes = max(1, int(labels.max()) + 1)
            self.counted_labels = labels if labels.ndim == 1 else None
        if is_class:
            self._check_classes(np.flatnonzero(self._is_cached), self._target_cache[self._is_cached])
            self.targets(fixed_permutation(len(samples))[:NUM_PROBED])
        self.num_outputs = self._num_classes or self._first_target.size

    def _all_labels(self) -> np.ndarray:
        """Return the labels, without reading every sample if the data sets list their targets."""
        listed = [_listed_targets(dataset) for dataset in self._samples.datasets.values()]
        probed = fixed_permutation(len(self._samples))[:NUM_PROBED]
        if all(labels is not None and labels[0].size == self._first_target.size for labels in listed):
            joined = np.concatenate([np.reshape(labels, (-1, *self._target_cache.shape[1:])) for labels in listed])
            if np.array_equal(joined[probed], self.targets(probed)):
                self._samples.source.guesses.append(f"{joined.max() + 1} classes, by the Dataset's largest target")
                return joined
        return np.asarray(self.targets(np.arange(len(self._samples))))

    def inputs(self, indices: np.ndarray) -> np.ndarray:
        """Return the inputs that evaluations see."""
        if (batch := self._samples.read_tensor_batch(indices)) is not None:
            self._cache_targets(indices.tolist(), _to_array(batch[1]))
            return self._convert_inputs(indices.tolist(), _to_array(batch[0]))
        pairs = self._samples.map_seeded(indices.tolist(), _require_pair)
        self._cache_targets(indices.tolist(), [target for _, target in pairs])
        return self._convert_inputs(indices.tolist(), [x for x, _ in pairs])

    def targets(self, indices: np.ndarray) -> Any:
        """Return the targets of the samples at `indices`."""
        new = indices[~self._is_cached[indices]]
        if (batch := self._samples.read_tensor_batch(new)) is not None:
            targets: _Values = _to_array(batch[1])
        else:
            targets = self._samples.map_seeded(new.tolist(), lambda sample: _require_pair(sample)[1])
        self._cache_targets(new.tolist(), targets)
        return self._target_cache[indices]

    def _cache_targets(self, indices: list[int], targets: _Values) -> None:
        self._target_cache[indices], self._is_cached[indices] = self._convert_targets(indices, targets), True

    def draw(self, ids: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the inputs and targets of training samples, from one draw of the global generators."""
        places = self._samples.train.indices[ids]
        indices = places.tolist()
        if (batch := self._samples.read_tensor_batch(places)) is not None:
            inputs, targets = _to_array(batch[0]), _to_array(batch[1])
            return self._convert_inputs(indices, inputs), self._convert_targets(indices, targets)
        pairs = self._map_samples(indices, self._samples.read(indices), _require_pair)
        return self._convert_inputs(indices, [x for x, _ in pairs]), self._convert_targets(
            indices, [y for _, y in pairs]
        )

    def result_shapes(self, rows: tuple[int, ...]) -> Any:
        """Return the shapes and dtypes of the results of `draw`."""
        return tuple(
            shape_struct((*rows, *array.shape[1:]), array.dtype)
            for array in (self._convert_inputs([], []), self._target_cache)
        )

    def _convert_inputs(self, indices: Sequence[int], inputs: _Values) -> np.ndarray:
        batch = self._stack(indices, inputs, self._shape, "an input")
        batch = scale_pixels(batch, 255, "unit") if self.is_scaled else batch.astype(self._dtype, copy=False)
        return np.moveaxis(batch, 1, -1) if self.is_tensor and batch.ndim == 4 else batch

    def _convert_targets(self, indices: Sequence[int], targets: _Values) -> np.ndarray:
        batch = self._stack(indices, targets, self._first_target.shape, "a target")
        batch = batch.reshape(len(indices), *self._target_cache.shape[1:]).astype(self._target_cache.dtype)
        self._check_classes(indices, batch)
        return batch

    def _check_classes(self, indices: Any, classes: np.ndarray) -> None:
        if self._num_classes is not None and (is_invalid := (classes < 0) | (classes >= self._num_classes)).any():
            invalid = np.argwhere(is_invalid)
            got = classes[tuple(invalid[0])]
            advice = _NEGATIVE_ADVICE if got < 0 else "; give num_outputs"
            where = self._samples.name(int(indices[invalid[0][0]]))
            raise DatasetError(f"data: {where}: expected classes from 0 to {self._num_classes - 1}; got {got}{advice}")

    def _stack(self, indices: Sequence[int], values: _Values, shape: tuple[int, ...], noun: str) -> np.ndarray:
        if isinstance(values, np.ndarray):
            return values

        def check_shape(value: Any) -> np.ndarray:
            if (array := _to_array(value)).shape != shape:
                raise SampleFormatError(
                    f"expected {noun} of shape {shape}; got {array.shape}; give collate_fn to pad them"
                )
            return array

        return np.stack(self._map_samples(indices, values, check_shape)) if values else np.zeros((0, *shape), np.int32)

    def _map_samples(self, indices: Sequence[int], values: Sequence[Any], function: Callable[[Any], Any]) -> list[Any]:
        results: list[Any] = []
        try:
            results += map(function, values)
        except Exception:
            with as_dataset_error(self._samples.name(indices[len(results)])):
                raise
        return results


def _require_pair(sample: Any) -> Any:
    if not isinstance(sample, tuple | list) or len(sample) != 2:
        raise SampleFormatError(f"expected a pair (input, target); got {format_value(sample)}{_CUSTOM_LOSS_ADVICE}")
    return sample


def _to_array(value: Any) -> np.ndarray:
    """Return a tensor, an array or a number as an array."""
    if hasattr(value, "detach"):
        value = (value.float() if value.is_floating_point() else value).numpy(force=True)
    array = np.asarray(value)
    if array.dtype.kind not in "biuf":
        raise SampleFormatError(f"expected numbers; got {format_value(value)}{_CUSTOM_LOSS_ADVICE}")
    return array


def _listed_targets(dataset: Any) -> Any:
    """Return the targets stored by torchvision's data sets, `TensorDataset` or `Subset`, or None."""
    if hasattr(dataset, "indices") and hasattr(dataset, "dataset"):
        inner = _listed_targets(dataset.dataset)
        return None if inner is None else inner[np.asarray(dataset.indices, int)]
    if getattr(dataset, "target_transform", None) is not None:
        return None
    try:
        targets = _to_array(dataset.tensors[1] if hasattr(dataset, "tensors") else dataset.targets)
    except (AttributeError, IndexError, TypeError, ValueError):
        return None
    return targets.astype(np.int32) if targets.shape[:1] == (len(dataset),) else None


def _make_jittable_draw(pairs: _PairReader) -> Callable[[Array, Key], Any]:
    """Return `draw` as a jittable function of ids and a key."""

    def read(ids: Any, seed: Any) -> Any:
        with seeded(int(seed)):
            return pairs.draw(np.asarray(ids))

    def redraw(ids: Array, key: Key) -> Any:
        seed = jax.random.bits(key, (), jnp.uint32)
        return jax.pure_callback(read, pairs.result_shapes(ids.shape), ids, seed, vmap_method="sequential")

    return redraw
