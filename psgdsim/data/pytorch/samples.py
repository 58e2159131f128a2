"""PyTorch's map-style data sets as one numbered collection, divided into training and test samples."""

from __future__ import annotations

import bisect
import itertools
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cached_property
from typing import Any, Final, NamedTuple

from psgdsim.base import rng
from psgdsim.base.arrays.tensors import to_numpy
from psgdsim.base.errors import DatasetError, error_location, format_value
from psgdsim.base.lazy import LazyModule, np
from psgdsim.base.randomness.global_rng import seed_all, seeded
from psgdsim.data.base import DataDemand
from psgdsim.data.pytorch.nested_lists import Collation, holds_datasets, is_dataset, may_hold_datasets
from psgdsim.data.source import DataProvenance
from psgdsim.data.splits import fixed_permutation

_torch: Any = LazyModule("torch")

LABEL_KEYS: Final = ("label", "labels", "target", "y")
"""The keys that may hold the class label in a dict sample."""


class SampleFormatError(ValueError):
    """A sample is not of the form that psgdsim needs."""


@contextmanager
def as_dataset_error(where: str) -> Iterator[None]:
    """Re-raise any error in the block as a `DatasetError` that names `where`."""
    try:
        yield
    except DatasetError:
        raise
    except SampleFormatError as error:
        raise DatasetError(f"data: {where}: {error}") from None
    except Exception as error:  # user code can raise anything
        raise DatasetError(f"data: {where}: {type(error).__name__}: {error}{error_location(error)}") from error


class SampleSplit(NamedTuple):
    """The indices of a split's samples, and each sample's worker if there is a `Dataset` per worker."""

    indices: np.ndarray
    owners: np.ndarray | None

    def select(self, ids: np.ndarray) -> SampleSplit:
        """Return the samples at the positions `ids`."""
        return SampleSplit(self.indices[ids], None if self.owners is None else self.owners[ids])


class _TensorRows(NamedTuple):
    """The `TensorDataset` behind each `Dataset`, and for each sample the number of its own, and its row there."""

    datasets: list[Any]
    owners: np.ndarray
    rows: np.ndarray

    def checksum(self) -> int:
        """Return a checksum of the rows' order, and of the contents of each tensor."""
        tensors = {id(tensor): tensor for dataset in self.datasets for tensor in dataset.tensors}
        crc = zlib.crc32(self.rows.data)
        for tensor in tensors.values():
            crc = zlib.crc32(to_numpy(tensor).reshape(-1).view(np.uint8), crc)
        return crc


class TorchSamples:
    """The samples of all `Dataset`s, indexed as one concatenation with the training data first.

    Attributes:
        datasets: the `Dataset`s, by the names used in messages.
        num_before_holdout: the number of samples that were given for training, including held-out samples.
    """

    def __init__(
        self, train: Any, test: Any, test_share: float, seed: int, collation: Collation, demand: DataDemand | None
    ) -> None:
        self.seed, self.source = transform_seed(seed), DataProvenance()
        self.datasets: dict[str, Any] = {}
        self._starts = [0]
        self._collation = collation
        full_train = self._add_split("train", train, None if demand is None else demand.world_size)
        self.num_before_holdout = len(full_train.indices)
        if test is None:
            self.train, self.test = _hold_out(full_train, test_share)
        else:
            num_lists = None if full_train.owners is None else len(self.datasets)
            self.train, self.test = full_train, self._add_split("test", test, num_lists)
        counts = [
            0 if split.owners is None else int(split.owners.max(initial=-1)) + 1 for split in (full_train, self.test)
        ]
        if test is not None and counts[1] not in (0, counts[0]):
            expected = f"one Dataset, or {counts[0]} as in train" if counts[0] else "one Dataset, as in train"
            raise DatasetError(f"data: test: expected {expected}; got a list of {counts[1]}")
        self._named_datasets = list(self.datasets.items())

    def _add_split(self, split: str, data: Any, num_workers: int | None) -> SampleSplit:
        with as_dataset_error(split), seeded(self.seed):  # such as `random_split`
            data = data() if callable(data) and not hasattr(data, "__len__") else data
        is_list = is_per_worker(split, data, num_workers, self._collation, self.source)
        named = {f"{split} {i}": dataset for i, dataset in enumerate(data)} if is_list else {split: data}
        first, sizes = self._starts[-1], [dataset_length(name, dataset) for name, dataset in named.items()]
        self.datasets |= named
        self._starts += [first + end for end in itertools.accumulate(sizes)]
        kind = type(next(iter(named.values()))).__name__
        self.source.use(split, [f"{len(sizes)} x {kind}, one per worker" if is_list else f"a {kind}"])
        owners = np.repeat(np.arange(len(sizes)), sizes) if is_list else None
        return SampleSplit(np.arange(first, self._starts[-1], dtype=np.int32), owners)

    def __len__(self) -> int:
        return self._starts[-1]

    def _dataset_index(self, index: int) -> int:
        return bisect.bisect_right(self._starts, index) - 1

    def name(self, index: int) -> str:
        """Return a sample's name in messages."""
        owner = self._dataset_index(index)
        return f"{self._named_datasets[owner][0]}: sample {index - self._starts[owner]}"

    def read(self, ids: Sequence[int]) -> list[Any]:
        """Fetch samples as a `DataLoader` does; transforms draw from the global generators."""
        samples: list[Any] = []
        for owner, group in itertools.groupby(ids, self._dataset_index):
            (name, dataset), start = self._named_datasets[owner], self._starts[owner]
            indices = [i - start for i in group]
            if getattr(dataset, "__getitems__", None):
                with as_dataset_error(f"{name}: samples {indices}"):
                    samples += dataset.__getitems__(indices)
                continue
            try:
                for index in indices:
                    samples.append(dataset[index])
            except Exception:
                # One block per sample would double the time of reading.
                with as_dataset_error(f"{name}: sample {index}"):
                    raise
        return samples

    @property
    def checksum(self) -> Callable[[], int] | None:
        """As in `TorchSampleReader`; None unless the samples are rows of `TensorDataset`s with the same columns."""
        return None if self._tensor_rows is None else self._tensor_rows.checksum

    @cached_property
    def _tensor_rows(self) -> _TensorRows | None:
        datasets, rows = [], []
        for name, dataset in self._named_datasets:
            with as_dataset_error(name):
                if (found := _underlying_rows(dataset)) is None:
                    return None
            datasets.append(found[0])
            rows.append(found[1])
        forms = {tuple((column.shape[1:], column.dtype, column.device) for column in each.tensors) for each in datasets}
        owners = np.repeat(np.arange(len(rows), dtype=np.int32), np.diff(self._starts))
        return _TensorRows(datasets, owners, np.concatenate(rows)) if len(forms) == 1 else None

    def read_tensor_batch(self, ids: np.ndarray) -> list[Any] | None:
        """Return the batch of `default_collate` in one step; None without a `checksum`, or without samples."""
        if self._tensor_rows is None or not len(ids):
            return None
        owners = self._tensor_rows.owners[ids]
        if (owners == owners[0]).all():
            return self._read_rows(owners[0], ids)
        order = np.argsort(owners, kind="stable")
        groups = np.split(order, np.flatnonzero(np.diff(owners[order])) + 1)
        parts = [self._read_rows(owners[group[0]], ids[group]) for group in groups]
        places = _torch.from_numpy(np.argsort(order))
        return [_torch.cat(columns)[places] for columns in zip(*parts, strict=True)]

    def _read_rows(self, owner: int, ids: np.ndarray) -> list[Any]:
        assert self._tensor_rows is not None
        rows = _torch.from_numpy(self._tensor_rows.rows[ids])
        return [column[rows] for column in self._tensor_rows.datasets[owner].tensors]

    def map_seeded(self, ids: Sequence[int], function: Callable[[Any], Any]) -> list[Any]:
        """Apply `function` to each sample, read with a fixed seed so that transforms are reproducible."""
        results = []
        with seeded(0):
            for index in ids:
                seed_all(self.seed + index)
                [sample] = self.read([index])
                with as_dataset_error(self.name(index)):
                    results.append(function(sample))
        return results

    def labels(self, targets: Any) -> tuple[np.ndarray, np.ndarray]:
        """Return the labels of the training and the test samples, -1 where unknown; `targets` is as in `from_torch`."""
        if targets is not None and not callable(targets):
            with as_dataset_error("targets"):
                codes = _encode_labels(targets)
            if codes.shape != (self.num_before_holdout,):
                raise DatasetError(f"data: targets: expected {self.num_before_holdout} labels; got shape {codes.shape}")
            codes = np.concatenate([codes, np.full(len(self) - self.num_before_holdout, -1, codes.dtype)])
        else:
            codes = _encode_labels(
                self.map_seeded(range(len(self)), lambda sample: _scalar_label((targets or self._guess_label)(sample)))
            )
        return codes[self.train.indices], codes[self.test.indices]

    def _guess_label(self, sample: Any) -> Any:
        keys = [key for key in LABEL_KEYS if key in sample] if isinstance(sample, Mapping) else []
        if not keys and not (isinstance(sample, tuple | list) and len(sample) == 2):
            raise SampleFormatError(_NO_LABEL_MESSAGE + f"; got {format_value(sample)}")
        guess = f"the partition's classes are item {keys[0] if keys else 1!r} of a sample; targets= gives others"
        self.source.guess(guess)
        return sample[keys[0] if keys else 1]


_NO_LABEL_MESSAGE: Final = (
    "the partition needs one label per sample: give from_torch targets=, a list or a function of a sample"
)


def _scalar_label(label: Any) -> Any:
    array = np.asarray(label)
    if array.size != 1:
        raise SampleFormatError(_NO_LABEL_MESSAGE + f"; got shape {array.shape}")
    return array.item()


def _encode_labels(labels: Any) -> np.ndarray:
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


def is_per_worker(split: str, data: Any, num_workers: int | None, collation: Collation, source: DataProvenance) -> bool:
    """Whether a split is a list with one data set per worker; a guess is added to `source`."""
    if not may_hold_datasets(data):
        return False
    is_list = holds_datasets(data, num_workers, collation)
    if any(map(is_dataset, data)):
        return is_list
    if is_list:
        guess = f"its {len(data)} lists are one data set per worker, not samples"
    else:
        guess = f"its {len(data):,} lists are samples; Subset(each, range(len(each))) makes each a worker's data set"
    source.guesses.append(f"{split}: {guess}")
    return is_list


def is_iterable_dataset(obj: Any) -> bool:
    """Whether an object is an `IterableDataset`, of PyTorch or of Hugging Face."""
    return any(base.__name__ == "IterableDataset" for base in type(obj).__mro__)


def dataset_length(name: str, dataset: Any) -> int:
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
        raise DatasetError(
            f"data: {name}: expected a map-style Dataset with samples; got {format_value(dataset)}{advice}"
        )
    return len(dataset)


def _hold_out(split: SampleSplit, share: float) -> tuple[SampleSplit, SampleSplit]:
    """Split samples into a training and a test set, holding out `share` of each worker's samples."""
    owners = np.zeros(len(split.indices), int) if split.owners is None else split.owners
    train, test = [], []
    for ids in np.split(np.arange(len(owners)), np.cumsum(np.bincount(owners))[:-1]):
        shuffled, num = ids[fixed_permutation(len(ids))], max(1, len(ids) - round(share * len(ids)))
        train.append(shuffled[:num])
        test.append(shuffled[num:])
    return split.select(np.concatenate(train)), split.select(np.concatenate(test))


def _underlying_rows(dataset: Any) -> tuple[Any, np.ndarray] | None:
    """Return the `TensorDataset` of plain tensors behind any `Subset`s, and the rows of the samples; None if none."""
    from torch.utils.data import Subset, TensorDataset

    if type(dataset) is TensorDataset:
        return (dataset, np.arange(len(dataset))) if all(map(_is_plain_tensor, dataset.tensors)) else None
    if type(dataset) is not Subset or (inner := _underlying_rows(dataset.dataset)) is None:
        return None
    indices, (tensors, rows) = np.asarray(dataset.indices), inner
    are_valid = indices.ndim == 1 and indices.dtype.kind in "iu" and ((indices >= 0) & (indices < len(rows))).all()
    return (tensors, rows[indices]) if are_valid else None  # reading single samples names a wrong one


def _is_plain_tensor(tensor: Any) -> bool:
    return type(tensor) is _torch.Tensor and tensor.layout == _torch.strided and tensor.is_contiguous()
