"""PyTorch's map-style data sets, read sample by sample."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import Any, Final

from psgdsim.base import rng
from psgdsim.base.errors import DatasetError, place, shown
from psgdsim.base.global_rng import seeded
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.types import Array, Key
from psgdsim.data.base import Dataset, DatasetPart
from psgdsim.data.preprocessing import scale_pixels
from psgdsim.data.source import Source
from psgdsim.data.splits import fixed_permutation
from psgdsim.data.streams import Streamed

NUM_PROBED: Final = 16
"""The number of samples on which a list of targets is compared with the samples' own."""


def from_torch(train: Any, test: Any = None, *, test_share: float = 0.2, num_outputs: int | None = None) -> DatasetPart:
    """Return a map-style PyTorch `Dataset` of `(input, target)` pairs as a data set.

    A sample is read when a step needs it. Its random transforms are seeded from the scenario's seed, the step and the
    batch, so they differ between epochs and agree between modes; an evaluation always sees the same draw. Tensors of
    shape `(channels, height, width)` become `(height, width, channels)`, and `uint8` images are scaled to [0, 1].

    Args:
        train: the `Dataset`, or a function that returns it and is called only when the data is loaded.
        test: likewise; None to hold out `test_share` of `train`.
        test_share: share of the samples, a fixed random subset, that is for testing if there is no `test`.
        num_outputs: the number of classes; None for one more than the largest target. Floats are regression targets.
    """

    def load(seed: int) -> Dataset:
        source = Source(target="the second item of a sample")
        first = _Samples(train, "train", seed, source)
        second = first if test is None else _Samples(test, "test", seed, source)
        ids, test_ids = np.arange(len(first.targets)), np.arange(len(second.targets))
        if test is None:
            ids, test_ids = np.split(fixed_permutation(len(ids)), [len(ids) - round(test_share * len(ids))])
        if first.like.shape != second.like.shape:
            raise DatasetError(f"data: test: expected inputs of shape {first.like.shape}; got {second.like.shape}")
        return Dataset(
            first.rows(ids),
            first.targets[ids],
            second.rows(test_ids),
            second.targets[test_ids],
            _num_outputs(np.concatenate([first.targets, second.targets]), num_outputs),
            source=source,
            augment=_redrawn(weakref.proxy(first), ids),
            has_images=first.like.ndim == 3,
        )

    return DatasetPart(load)


class _Samples:
    """One PyTorch `Dataset`, as arrays."""

    def __init__(self, dataset: Any, split: str, seed: int, source: Source) -> None:
        self._seed, self._name = int(rng.stream(seed, "transforms").integers(2**30)), split
        try:
            with seeded(self._seed):  # such as `random_split`
                self._dataset = dataset if hasattr(dataset, "__len__") or not callable(dataset) else dataset()
        except Exception as error:  # user code can raise anything
            raise DatasetError(f"data: {split}: {type(error).__name__}: {error}{place(error)}") from error
        if not hasattr(self._dataset, "__len__") or not hasattr(self._dataset, "__getitem__") or not len(self._dataset):
            raise DatasetError(f"data: {split}: expected a map-style Dataset with samples; got {shown(self._dataset)}")
        source.use(split, [f"a {type(self._dataset).__name__}"])
        self.like = self._pair(0, 0)[0]
        self.targets = self._targets(source)

    def rows(self, ids: np.ndarray) -> Any:
        return Streamed(lambda places: self.inputs(places, np.zeros_like(places)), ids)

    def inputs(self, places: np.ndarray, draws: np.ndarray) -> np.ndarray:
        found = np.empty((len(places), *self.like.shape), self.like.dtype)
        for i, (index, draw) in enumerate(zip(places.tolist(), draws.tolist(), strict=True)):
            sample = self._pair(index, draw)[0]
            if sample.shape != self.like.shape:
                raise DatasetError(
                    f"data: {self._name}: sample {index}: expected the shape {self.like.shape}; got {sample.shape}"
                )
            found[i] = sample
        return found

    def _pair(self, index: int, draw: int) -> tuple[np.ndarray, np.ndarray]:
        try:
            with seeded(self._seed + index + draw):
                sample = self._dataset[index]
            if not isinstance(sample, tuple | list) or len(sample) != 2:
                raise ValueError(f"expected a pair (input, target); got {shown(sample)}")
            return _input(sample[0]), _numbers(sample[1])
        except Exception as error:  # as above
            where = f"data: {self._name}: sample {index}"
            raise DatasetError(f"{where}: {type(error).__name__}: {error}{place(error)}") from error

    def _targets(self, source: Source) -> np.ndarray:
        """Return all targets, which partitions need, without reading every input if the data set lists them."""
        num, listed = len(self._dataset), _listed_targets(self._dataset)
        probed = fixed_permutation(num)[:NUM_PROBED].tolist()
        if listed is not None and all(np.array_equal(listed[i], self._pair(i, 0)[1]) for i in probed):
            source.guesses.append(f"the targets of {self._name} are those that the Dataset lists")
        else:
            each = [self._pair(i, 0)[1] for i in range(num)]
            if len(shapes := {target.shape for target in each}) > 1:
                raise DatasetError(f"data: {self._name}: expected targets of one shape; got {sorted(shapes)[:3]}")
            listed = np.stack(each)
        return listed[:, 0] if listed.shape[1:] == (1,) and listed.dtype == np.int32 else listed


def _listed_targets(dataset: Any) -> np.ndarray | None:
    """Return the targets as torchvision's data sets, `TensorDataset` and `Subset` keep them."""
    if hasattr(dataset, "indices") and hasattr(dataset, "dataset"):
        inner = _listed_targets(dataset.dataset)
        return None if inner is None else inner[np.asarray(dataset.indices, int)]
    if getattr(dataset, "target_transform", None) is not None:
        return None
    try:
        found = _numbers(dataset.tensors[1] if hasattr(dataset, "tensors") else dataset.targets)
    except (AttributeError, TypeError, ValueError):
        return None
    return found if found.shape[:1] == (len(dataset),) else None


def _numbers(value: Any) -> np.ndarray:
    """Return a tensor, an array or a number as float32 or int32."""
    if hasattr(value, "detach"):
        value = (value.float() if value.is_floating_point() else value).detach().cpu().numpy()
    array = np.asarray(value)
    if array.dtype.kind not in "biuf":
        raise TypeError(f"expected numbers; got {shown(value)}")
    return array.astype(np.float32 if array.dtype.kind == "f" else np.int32)


def _input(value: Any) -> np.ndarray:
    is_tensor = hasattr(value, "detach")
    array = _numbers(value)
    if str(value.dtype if is_tensor else np.asarray(value).dtype).endswith("uint8") and array.ndim in (2, 3):
        array = scale_pixels(array, 255, "unit")
    return np.moveaxis(array, 0, -1) if is_tensor and array.ndim == 3 else array


def _num_outputs(targets: np.ndarray, given: int | None) -> int:
    if targets.dtype != np.int32:
        return int(targets[0].size)
    num = given or int(targets.max()) + 1
    if len(odd := targets[(targets < 0) | (targets >= num)]):
        raise DatasetError(f"data: expected classes from 0 to {num - 1}; got {odd[0]}")
    return num


def _redrawn(samples: _Samples, places: np.ndarray) -> Callable[[Array, Array, Key], Array]:
    """Return an augmentation that reads the samples anew; jax then drops the first reading, which is not used."""

    def read(ids: np.ndarray, draws: np.ndarray) -> np.ndarray:
        found = samples.inputs(places[np.asarray(ids)].ravel(), np.asarray(draws).ravel())
        return found.reshape(*ids.shape, *found.shape[1:])

    def augment(inputs: Array, ids: Array, key: Key) -> Any:
        like: Any = jax.ShapeDtypeStruct
        draws = jax.random.bits(key, ids.shape, jnp.uint32)
        return jax.pure_callback(read, like(inputs.shape, inputs.dtype), ids, draws, vmap_method="broadcast_all")

    return augment
