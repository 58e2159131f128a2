"""PyTorch's map-style data sets as one numbered collection, divided into training and test samples."""

from __future__ import annotations

import bisect
import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final, NamedTuple

from psgdsim.base import rng
from psgdsim.base.errors import DatasetError, place, shown
from psgdsim.base.global_rng import seed_all, seeded
from psgdsim.base.lazy import np
from psgdsim.data.base import Demand
from psgdsim.data.pytorch.nested_lists import Collation, holds_datasets, is_dataset, may_hold_datasets
from psgdsim.data.source import Source
from psgdsim.data.splits import fixed_permutation

LABEL_KEYS: Final = ("label", "labels", "target", "y")
"""The keys under which a sample that is a dict is expected to have its class."""


class Misfit(ValueError):
    """A sample is not of the form that psgdsim needs."""


@contextmanager
def blamed(where: str) -> Iterator[None]:
    """Re-raise any error in the block as a `DatasetError` that names `where`."""
    try:
        yield
    except DatasetError:
        raise
    except Misfit as error:
        raise DatasetError(f"data: {where}: {error}") from None
    except Exception as error:  # user code can raise anything
        raise DatasetError(f"data: {where}: {type(error).__name__}: {error}{place(error)}") from error


class Split(NamedTuple):
    """The indices of a split's samples, and each sample's worker if there is a `Dataset` per worker."""

    places: np.ndarray
    owners: np.ndarray | None

    def of(self, ids: np.ndarray) -> Split:
        """Return the samples at the positions `ids`."""
        return Split(self.places[ids], None if self.owners is None else self.owners[ids])


class Samples:
    """The samples of all `Dataset`s, indexed as one concatenation with the training data first.

    Attributes:
        datasets: the `Dataset`s, by their names in messages.
        num_given: the number of samples that were given for training, including those that are held out.
    """

    def __init__(
        self, train: Any, test: Any, test_share: float, seed: int, collation: Collation, demand: Demand | None
    ) -> None:
        self.seed, self.source = transform_seed(seed), Source()
        self.datasets: dict[str, Any] = {}
        self._starts = [0]
        self._collation = collation
        given = self._add("train", train, None if demand is None else demand.world_size)
        self.num_given = len(given.places)
        if test is None:
            self.train, self.test = _held_out(given, test_share)
        else:
            num_lists = None if given.owners is None else len(self.datasets)
            self.train, self.test = given, self._add("test", test, num_lists)
        counts = [0 if each.owners is None else int(each.owners.max(initial=-1)) + 1 for each in (given, self.test)]
        if test is not None and counts[1] not in (0, counts[0]):
            expected = f"one Dataset, or {counts[0]} as in train" if counts[0] else "one Dataset, as in train"
            raise DatasetError(f"data: test: expected {expected}; got a list of {counts[1]}")
        self._listed = list(self.datasets.items())

    def _add(self, split: str, given: Any, num_workers: int | None) -> Split:
        with blamed(split), seeded(self.seed):  # such as `random_split`
            given = given() if callable(given) and not hasattr(given, "__len__") else given
        is_list = is_per_worker(split, given, num_workers, self._collation, self.source)
        named = {f"{split} {i}": each for i, each in enumerate(given)} if is_list else {split: given}
        first, sizes = self._starts[-1], [size_of(name, each) for name, each in named.items()]
        self.datasets |= named
        self._starts += [first + end for end in itertools.accumulate(sizes)]
        kind = type(next(iter(named.values()))).__name__
        self.source.use(split, [f"{len(sizes)} x {kind}, one per worker" if is_list else f"a {kind}"])
        owners = np.repeat(np.arange(len(sizes)), sizes) if is_list else None
        return Split(np.arange(first, self._starts[-1], dtype=np.int32), owners)

    def __len__(self) -> int:
        return self._starts[-1]

    def _owner(self, place: int) -> int:
        return bisect.bisect_right(self._starts, place) - 1

    def name(self, place: int) -> str:
        """Return a sample's name in messages."""
        owner = self._owner(place)
        return f"{self._listed[owner][0]}: sample {place - self._starts[owner]}"

    def read(self, places: Sequence[int]) -> list[Any]:
        """Return samples as a `DataLoader` fetches them; their transforms draw from the global generators."""
        found: list[Any] = []
        for owner, some in itertools.groupby(places, self._owner):
            (name, dataset), start = self._listed[owner], self._starts[owner]
            indices = [each - start for each in some]
            if getattr(dataset, "__getitems__", None):
                with blamed(f"{name}: samples {indices}"):
                    found += dataset.__getitems__(indices)
                continue
            try:
                for index in indices:
                    found.append(dataset[index])
            except Exception:
                with blamed(f"{name}: sample {index}"):  # one block per sample would double the time of reading
                    raise
        return found

    def stacked(self, places: Sequence[int]) -> list[Any] | None:
        """Return the batch of `default_collate` in one step, if the samples are rows of one `TensorDataset`."""
        from torch import tensor
        from torch.utils.data import Subset, TensorDataset

        owner = self._owner(min(places, default=0))
        if owner != self._owner(max(places, default=-1)):
            return None
        dataset, indices = self._listed[owner][1], [each - self._starts[owner] for each in places]
        with blamed(self._listed[owner][0]):
            while type(dataset) is Subset:
                dataset, indices = dataset.dataset, [dataset.indices[each] for each in indices]
            if type(dataset) is not TensorDataset or not all(map(_is_plain, dataset.tensors)):
                return None
            rows = tensor(indices)
            return [each[rows] for each in dataset.tensors]

    def fixed(self, places: Sequence[int], keep: Callable[[Any], Any]) -> list[Any]:
        """Apply `function` to each sample, read with a fixed seed so that its transforms repeat."""
        found = []
        with seeded(0):
            for each in places:
                seed_all(self.seed + each)
                [sample] = self.read([each])
                with blamed(self.name(each)):
                    found.append(keep(sample))
        return found

    def labels(self, targets: Any) -> tuple[np.ndarray, np.ndarray]:
        """Return the labels of the training and the test samples, -1 where unknown; `targets` is as in `from_torch`."""
        if targets is not None and not callable(targets):
            with blamed("targets"):
                found = _codes(targets)
            if found.shape != (self.num_given,):
                raise DatasetError(f"data: targets: expected {self.num_given} labels; got shape {found.shape}")
            found = np.concatenate([found, np.full(len(self) - self.num_given, -1, found.dtype)])
        else:
            found = _codes(self.fixed(range(len(self)), lambda sample: _one((targets or self._label)(sample))))
        return found[self.train.places], found[self.test.places]

    def _label(self, sample: Any) -> Any:
        keys = [key for key in LABEL_KEYS if key in sample] if isinstance(sample, Mapping) else []
        if not keys and not (isinstance(sample, tuple | list) and len(sample) == 2):
            raise Misfit(_NO_LABEL + f"; got {shown(sample)}")
        guess = f"the partition's classes are item {keys[0] if keys else 1!r} of a sample; targets= gives others"
        self.source.guess(guess)
        return sample[keys[0] if keys else 1]


_NO_LABEL: Final = (
    "the partition needs one label per sample: give from_torch targets=, a list or a function of a sample"
)


def _one(label: Any) -> Any:
    array = np.asarray(label)
    if array.size != 1:
        raise Misfit(_NO_LABEL + f"; got shape {array.shape}")
    return array.item()


def _codes(labels: Any) -> np.ndarray:
    """Return labels as int32 or float32; names of classes become numbers."""
    array = np.asarray(labels)
    array = array[:, 0] if array.shape[1:] == (1,) else array
    if array.dtype.kind == "f" and (array != np.rint(array)).any():
        return array.astype(np.float32)
    if array.dtype.kind in "biuf" and ((array >= 0) & (array < 2**31)).all():
        return array.astype(np.int32)
    return np.unique(array, return_inverse=True)[1].astype(np.int32)


def transform_seed(seed: int) -> int:
    """Return the seed of the global generators while data sets are created."""
    return int(rng.stream(seed, "transforms").integers(2**30))


def is_per_worker(split: str, given: Any, num_workers: int | None, collation: Collation, source: Source) -> bool:
    """Whether a split is a list with one data set per worker; a guess is added to `source`."""
    if not may_hold_datasets(given):
        return False
    is_list = holds_datasets(given, num_workers, collation)
    if any(map(is_dataset, given)):
        return is_list
    if is_list:
        guess = f"its {len(given)} lists are one data set per worker, not samples"
    else:
        guess = f"its {len(given):,} lists are samples; Subset(each, range(len(each))) makes each a worker's data set"
    source.guesses.append(f"{split}: {guess}")
    return is_list


def is_iterable_dataset(given: Any) -> bool:
    """Whether an object is an `IterableDataset`, of PyTorch or of Hugging Face."""
    return any(each.__name__ == "IterableDataset" for each in type(given).__mro__)


def size_of(name: str, dataset: Any) -> int:
    """Return the length of a map-style `Dataset`; raise `DatasetError` for anything else."""
    if hasattr(dataset, "batch_sampler"):
        raise DatasetError(
            f"data: {name}: expected a Dataset; got a DataLoader. Give its `dataset` and its `collate_fn`; the "
            "scenario sets the batch size and the order. Or give train as a list with one DataLoader per worker"
        )
    is_iterable = is_iterable_dataset(dataset)
    if is_iterable or not hasattr(dataset, "__len__") or not hasattr(dataset, "__getitem__") or not len(dataset):
        advice = "; list(dataset) makes one, or give train as an IterableDataset itself" if is_iterable else ""
        if isinstance(dataset, Iterator) and not is_iterable:
            advice = "; an iterator cannot begin again: give train as a function of the rank that creates it"
        raise DatasetError(f"data: {name}: expected a map-style Dataset with samples; got {shown(dataset)}{advice}")
    return len(dataset)


def _held_out(given: Split, share: float) -> tuple[Split, Split]:
    """Divide samples into training and test ones; each worker holds out that share of its own."""
    owners = np.zeros(len(given.places), int) if given.owners is None else given.owners
    train, test = [], []
    for ids in np.split(np.arange(len(owners)), np.cumsum(np.bincount(owners))[:-1]):
        shuffled, num = ids[fixed_permutation(len(ids))], max(1, len(ids) - round(share * len(ids)))
        train.append(shuffled[:num])
        test.append(shuffled[num:])
    return given.of(np.concatenate(train)), given.of(np.concatenate(test))


def _is_plain(tensor: Any) -> bool:
    from torch import Tensor, strided

    return type(tensor) is Tensor and tensor.layout == strided and tensor.is_contiguous()
