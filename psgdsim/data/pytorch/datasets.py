"""PyTorch's data sets: as batches for a PyTorch model's own loss, or as arrays for any model."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from psgdsim.base.lazy import np
from psgdsim.base.types import TorchSampleReader
from psgdsim.base.user_code.origins import remembers_call
from psgdsim.data.base import DataDemand, Dataset, DatasetPart
from psgdsim.data.pytorch.pairs import as_lazy_dataset
from psgdsim.data.pytorch.samples import TorchSamples, as_dataset_error
from psgdsim.data.pytorch.streamed import StreamLoader, is_stream


@remembers_call
def from_torch(
    train: Any,
    test: Any = None,
    *,
    test_share: float = 0.2,
    num_outputs: int | None = None,
    collate_fn: Callable[[list[Any]], Any] | None = None,
    drop_last: bool = False,
    targets: Any = None,
    example: Any = None,
) -> DatasetPart:
    """Return PyTorch's `Dataset`s, or streams of batches, as a data set.

    Samples are read on demand. Random transforms are seeded from the scenario's seed, the step and the
    batch, and so differ between epochs and agree between modes; an evaluation always sees the same draw.

    A PyTorch model with `loss=` gets each batch as from a `DataLoader`. Any other model needs `(input, target)` pairs,
    and gets `uint8` images scaled to [0, 1]; a jax model gets tensors `(channels, height, width)` with channels last.
    If your module divides such images by 255 itself, let the `Dataset` return `x.float()`.

    Streams need a PyTorch model. A stream may be endless, and a finite stream restarts. Each worker gets the batches
    that a plain loop over the worker's stream gets, with separate global generators per worker. A stream is opened
    again for evaluations, in other processes and on resuming, and so must give the same batches each time.

    While a function of the rank is called, the seed is the same for all ranks, so a `random_split` in it splits alike
    everywhere. A federated client continues its stream in each round. Evaluations read the first pass of each split,
    up to 16,384 samples or `evaluate.max_rows`.

    Args:
        train: a `Dataset`, or a list with one per worker, or a function that returns either when the data is loaded.
            Or streams: a function of the rank that returns an iterable of batches, a list with a `DataLoader` or an
            `IterableDataset` per worker, or one `IterableDataset`, whose samples are dealt to the workers in turn. At
            the end of its pass, the samples that do not suffice for all workers are left out.
        test: likewise; None to hold out `test_share` of a map-style `train`. Beside streams, also one `DataLoader`, or
            a function that returns an iterator of batches.
        test_share: share of the samples, a fixed random subset, that is for testing if there is no `test`.
        num_outputs: the number of classes; None for one more than the largest target. Floats are regression targets,
            and so are integers if the model predicts numbers.
        collate_fn: as for a `DataLoader`; only for PyTorch models.
        drop_last: as for a `DataLoader`, in strategies that train for epochs, and for an `IterableDataset`.
        targets: the labels for a partition by class: one for each sample of `train`, or a function of a sample. None to
            read all samples once, if the partition needs labels.
        example: with `data.sites`: a batch without real samples, on which each process builds the model. None to make
            one up from the shapes and types of a site's batch.
    """
    _check_arguments(train, test_share, collate_fn, targets)
    if example is not None and not is_stream(train):
        raise ValueError("from_torch: example: expected none, or train as a function of the rank")
    if is_stream(train):
        streams = StreamLoader(train, test, collate_fn, drop_last, num_outputs, example)
        return DatasetPart(streams, load_batches=streams)

    def finished(dataset: Dataset, samples: TorchSamples) -> Dataset:
        if samples.train.owners is not None:
            groups = {"train_groups": samples.train.owners, "test_groups": samples.test.owners}
            dataset = replace(dataset, has_worker_groups=True, **groups)  # type: ignore[arg-type]
        return replace(dataset, source=samples.source, drop_last=drop_last)

    def load_batches(seed: int, *, needs_labels: bool = False, demand: DataDemand | None = None) -> Dataset:
        samples = TorchSamples(train, test, test_share, seed, "custom" if collate_fn else "stacked", demand)
        indices = samples.train.indices, samples.test.indices
        has_labels = needs_labels and samples.train.owners is None
        labels = samples.labels(targets) if has_labels else [np.zeros_like(ids) for ids in indices]
        checksum = None if collate_fn else samples.checksum
        reader = TorchSampleReader(_make_batch_reader(samples, collate_fn), checksum=checksum)
        return finished(Dataset(indices[0], labels[0], indices[1], labels[1], num_outputs or 0, reader=reader), samples)

    def load(seed: int, *, demand: DataDemand | None = None) -> Dataset:
        samples = TorchSamples(train, test, test_share, seed, "pairs", demand)
        dataset = as_lazy_dataset(samples, num_outputs, demand)
        if targets is not None:
            groups, test_groups = samples.labels(targets)
            is_known = groups.dtype.kind == "i" and (test_groups >= 0).all()
            dataset = replace(dataset, train_groups=groups, test_groups=test_groups if is_known else None)
        return finished(dataset, samples)

    if collate_fn is None:
        return DatasetPart(load, load_batches=load_batches)
    return DatasetPart(load_batches, load_batches=load_batches)


def _check_arguments(train: Any, test_share: float, collate_fn: Any, targets: Any) -> None:
    if not 0 <= test_share < 1:
        raise ValueError(f"from_torch: test_share: expected at least 0 and less than 1; got {test_share!r}")
    if collate_fn is not None and not callable(collate_fn):
        raise ValueError(f"from_torch: collate_fn: expected a function of a list of samples; got {collate_fn!r}")
    if targets is not None and is_stream(train):
        raise ValueError("from_torch: targets: expected none with a stream, which cannot be partitioned by class")


def _make_batch_reader(
    samples: TorchSamples, collate_fn: Callable[[list[Any]], Any] | None
) -> Callable[[np.ndarray], Any]:
    from torch.utils.data import default_collate

    def read(indices: np.ndarray) -> Any:
        if collate_fn is None and (batch := samples.read_tensor_batch(indices)) is not None:
            return batch
        items = samples.read(indices.tolist())
        with as_dataset_error("collate_fn" if collate_fn else "samples that cannot be stacked need collate_fn="):
            return (collate_fn or default_collate)(items)

    return read
