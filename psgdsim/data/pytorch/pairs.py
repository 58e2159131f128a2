"""PyTorch's samples as arrays of inputs and targets, for a model whose loss is psgdsim's."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Sequence
from typing import Any, Final

from psgdsim.base.errors import DatasetError, shown
from psgdsim.base.global_rng import seeded
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.types import Array, Key, Reader
from psgdsim.data.base import Dataset
from psgdsim.data.preprocessing import scale_pixels
from psgdsim.data.pytorch.samples import Misfit, Samples, blamed
from psgdsim.data.splits import fixed_permutation
from psgdsim.data.streams import Drawn

NUM_PROBED: Final = 16
"""The number of samples on which a list of targets is compared with the samples' own."""

_OTHER_SAMPLES: Final = "; other samples need a PyTorch model with loss="


def as_arrays(samples: Samples, num_outputs: int | None) -> Dataset:
    """Return samples that are pairs as a data set whose arrays are read on demand."""
    pairs, train, test = _Pairs(samples, num_outputs), samples.train.places, samples.test.places
    samples.source.target = "the second item of a sample"
    if pairs.is_scaled:
        samples.source.guesses.append("uint8 images are scaled to [0, 1]; a model with loss= gets them as they are")
    inputs: Any = [Drawn(pairs.inputs, places) for places in (train, test)]
    targets: Any = [Drawn(pairs.targets, places) for places in (train, test)]
    has_images = len(pairs.shape) == 3
    reader = Reader(pairs.draw, _redrawn(weakref.proxy(pairs)), keeps_axes=has_images and not pairs.is_tensor)
    return Dataset(
        inputs[0], targets[0], inputs[1], targets[1], pairs.num_outputs, has_images=has_images, reader=reader
    )


class _Pairs:
    """Samples as float32 or int32, with images in psgdsim's layout.

    Attributes:
        shape: the shape of one input.
    """

    def __init__(self, samples: Samples, num_outputs: int | None) -> None:
        self._samples = samples
        [(first, target)] = samples.fixed([0], _pair)
        with blamed(samples.name(0)):
            given, self._target = _array(first), _array(target)
        self._shape, self.is_tensor = given.shape, hasattr(first, "detach")
        self.is_scaled = given.dtype == np.uint8 and given.ndim in (2, 3)
        self._dtype = np.float32 if given.dtype.kind == "f" else np.int32
        self.shape = self._inputs([0], [given]).shape[1:]
        is_class = self._target.dtype.kind != "f"
        width = () if is_class and self._target.shape == (1,) else self._target.shape
        self._known: np.ndarray = np.zeros((len(samples), *width), np.int32 if is_class else np.float32)
        self._is_known, self._num_classes = np.zeros(len(samples), bool), num_outputs if is_class else None
        if is_class:
            self._num_classes = num_outputs or self._count_classes()
            self._check(np.flatnonzero(self._is_known), self._known[self._is_known])
            self.targets(fixed_permutation(len(samples))[:NUM_PROBED])
        self.num_outputs = self._num_classes or self._target.size

    def _count_classes(self) -> int:
        """Return the number of classes, without reading every sample if the data sets list their targets."""
        listed = [_listed_targets(each) for each in self._samples.datasets.values()]
        probed = fixed_permutation(len(self._samples))[:NUM_PROBED]
        if all(each is not None and each[0].size == self._target.size for each in listed):
            joined = np.concatenate([np.reshape(each, (-1, *self._known.shape[1:])) for each in listed])
            if np.array_equal(joined[probed], self.targets(probed)):
                self._samples.source.guesses.append(f"{joined.max() + 1} classes, by the Dataset's largest target")
                return int(joined.max()) + 1
        return max(1, int(self.targets(np.arange(len(self._samples))).max()) + 1)

    def inputs(self, places: np.ndarray) -> np.ndarray:
        """Return the inputs that evaluations see."""
        pairs = self._samples.fixed(places.tolist(), _pair)
        self._remember(places.tolist(), [target for _, target in pairs])
        return self._inputs(places.tolist(), [given for given, _ in pairs])

    def targets(self, places: np.ndarray) -> Any:
        """Return the targets of these inputs."""
        new = places[~self._is_known[places]].tolist()
        self._remember(new, self._samples.fixed(new, lambda sample: _pair(sample)[1]))
        return self._known[places]

    def _remember(self, places: list[int], targets: list[Any]) -> None:
        self._known[places], self._is_known[places] = self._targets(places, targets), True

    def draw(self, ids: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the inputs and targets of training samples, from one draw of the global generators."""
        places = self._samples.train.places[ids].tolist()
        pairs = self._each(places, self._samples.read(places), _pair)
        return self._inputs(places, [x for x, _ in pairs]), self._targets(places, [y for _, y in pairs])

    def likes(self, rows: tuple[int, ...]) -> Any:
        """Return the shapes and dtypes of the results of `draw`."""
        like: Any = jax.ShapeDtypeStruct
        return tuple(like((*rows, *each.shape[1:]), each.dtype) for each in (self._inputs([], []), self._known))

    def _inputs(self, places: Sequence[int], inputs: Sequence[Any]) -> np.ndarray:
        found = self._stacked(places, inputs, self._shape, "an input")
        found = scale_pixels(found, 255, "unit") if self.is_scaled else found.astype(self._dtype, copy=False)
        return np.moveaxis(found, 1, -1) if self.is_tensor and found.ndim == 4 else found

    def _targets(self, places: Sequence[int], targets: Sequence[Any]) -> np.ndarray:
        found = self._stacked(places, targets, self._target.shape, "a target")
        found = found.reshape(len(places), *self._known.shape[1:]).astype(self._known.dtype)
        self._check(places, found)
        return found

    def _check(self, places: Any, classes: np.ndarray) -> None:
        if self._num_classes is not None and len(odd := np.argwhere((classes < 0) | (classes >= self._num_classes))):
            got = classes[tuple(odd[0])]
            advice = "; a PyTorch model with loss= takes any targets" if got < 0 else "; give num_outputs"
            where = self._samples.name(int(places[odd[0][0]]))
            raise DatasetError(f"data: {where}: expected classes from 0 to {self._num_classes - 1}; got {got}{advice}")

    def _stacked(self, places: Sequence[int], values: Sequence[Any], shape: tuple[int, ...], what: str) -> np.ndarray:
        def checked(value: Any) -> np.ndarray:
            if (array := _array(value)).shape != shape:
                raise Misfit(f"expected {what} of shape {shape}; got {array.shape}; give collate_fn to pad them")
            return array

        return np.stack(self._each(places, values, checked)) if values else np.zeros((0, *shape), np.int32)

    def _each(self, places: Sequence[int], values: Sequence[Any], function: Callable[[Any], Any]) -> list[Any]:
        found: list[Any] = []
        try:
            found += map(function, values)
        except Exception:
            with blamed(self._samples.name(places[len(found)])):
                raise
        return found


def _pair(sample: Any) -> Any:
    if not isinstance(sample, tuple | list) or len(sample) != 2:
        raise Misfit(f"expected a pair (input, target); got {shown(sample)}{_OTHER_SAMPLES}")
    return sample


def _array(value: Any) -> np.ndarray:
    """Return a tensor, an array or a number as an array."""
    if hasattr(value, "detach"):
        value = (value.float() if value.is_floating_point() else value).numpy(force=True)
    array = np.asarray(value)
    if array.dtype.kind not in "biuf":
        raise Misfit(f"expected numbers; got {shown(value)}{_OTHER_SAMPLES}")
    return array


def _listed_targets(dataset: Any) -> Any:
    """Return the targets as torchvision's data sets, `TensorDataset` and `Subset` keep them, or None."""
    if hasattr(dataset, "indices") and hasattr(dataset, "dataset"):
        inner = _listed_targets(dataset.dataset)
        return None if inner is None else inner[np.asarray(dataset.indices, int)]
    if getattr(dataset, "target_transform", None) is not None:
        return None
    try:
        found = _array(dataset.tensors[1] if hasattr(dataset, "tensors") else dataset.targets)
    except (AttributeError, IndexError, TypeError, ValueError):
        return None
    return found.astype(np.int32) if found.shape[:1] == (len(dataset),) else None


def _redrawn(pairs: _Pairs) -> Callable[[Array, Key], Any]:
    """Return `draw` as a jittable function of ids and a key."""

    def read(ids: Any, seed: Any) -> Any:
        with seeded(int(seed)):
            return pairs.draw(np.asarray(ids))

    def redraw(ids: Array, key: Key) -> Any:
        seed = jax.random.bits(key, (), jnp.uint32)
        return jax.pure_callback(read, pairs.likes(ids.shape), ids, seed, vmap_method="sequential")

    return redraw
