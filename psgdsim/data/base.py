"""The interfaces of data sets and partitions."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass, replace
from typing import Any, Final, Literal, NamedTuple

from psgdsim.base.io.model_metadata import ColumnScale
from psgdsim.base.lazy import np
from psgdsim.base.parts.registry import PartRegistry
from psgdsim.base.types import Array, Key, TorchSampleReader
from psgdsim.data.other_names import DATASET_NAMES, PARTITION_NAMES
from psgdsim.data.site_rows import SiteSamples
from psgdsim.data.source import DataProvenance

BYTES_ADVICE: Final = (
    "let the Dataset return `x.float()` if the module divides by 255, `x / 255` if it expects values from 0 to 1, or "
    "`x.long()` for an embedding"
)


@dataclass(frozen=True)
class Dataset:
    """Training and test samples; row i of either array is sample i on every rank.

    Args:
        train_inputs: shape `(rows, *input_shape)`; see `some_rows` for more rows than fit into memory.
        train_targets: class numbers (int32, shape `(rows,)`) or regression targets (float32).
        test_inputs: as the training inputs; may have no rows.
        test_targets: as the training targets.
        num_outputs: number of classes, or width of a regression target.
        train_groups: the group of each training sample, such as a file or a customer (integers, shape `(rows,)`);
            partitions then use the groups instead of the targets.
        source: the record of the user's files that were read; None for built-in data.
        augment: `(inputs, ids, key) -> inputs`, a jittable function that changes a training batch at random.
        has_images: whether a sample is an image, `(height, width)` or `(height, width, channels)`.
        test_groups: the group of each test sample, if known; `evaluate.per_worker` tests a worker on that worker's
            groups.
        drop_last: whether a pass over a worker's samples leaves out a last batch that is not full.
        has_worker_groups: whether group i is the data of worker i.
        reader: how PyTorch's samples are read in training.
        tokenizer: the tokenizer that made the inputs, as named in the scenario; None for bytes and for other data.
        pixel_moments: what was subtracted from each channel of the images, and by what it was then divided.
        has_masks: whether the targets are tokens, with -1 for targets that the loss ignores; -1 in the inputs is
            padding. Inputs of shape `(rows, length, 2)` are for text to text: the tokens of the prompt and of the
            answer.
        ignores_template: whether conversations were written without the tokenizer's chat template.
        answer_length: with masks, the mean number of targets that count in a training sample; None to compute the mean.
        stop_tokens: with masks, the tokens with which answers end.
        input_scale: how the columns of a table were scaled to give the inputs.
        target_scale: likewise for the target.
        input_columns: the columns of a table that give the inputs; set by psgdsim.
        pixel_unit: for images that the user has as arrays, 255 if they were scaled as bytes, and otherwise 1;
            likewise.
        is_as_passed: whether the samples are the unchanged arrays of the argument `data=`; likewise.
        sites: the sites that each keep their own samples, by rank; set by psgdsim.
        agreement: the sites' `SiteAgreement`; likewise.
    """

    train_inputs: np.ndarray
    train_targets: np.ndarray
    test_inputs: np.ndarray
    test_targets: np.ndarray
    num_outputs: int
    train_groups: np.ndarray | None = None
    source: DataProvenance | None = None
    augment: Callable[[Array, Array, Key], Array] | None = None
    has_images: bool = False
    test_groups: np.ndarray | None = None
    drop_last: bool = False
    has_worker_groups: bool = False
    reader: TorchSampleReader | None = None
    tokenizer: str | None = None
    pixel_moments: tuple[np.ndarray | float, np.ndarray | float] = (0.0, 1.0)
    has_masks: bool = False
    ignores_template: bool = False
    answer_length: float | None = None
    stop_tokens: tuple[int, ...] = ()
    input_scale: ColumnScale | None = None
    target_scale: ColumnScale | None = None
    sites: tuple[SiteSamples, ...] = ()
    agreement: Any = None
    input_columns: tuple[Any, ...] = ()
    pixel_unit: int | None = None
    is_as_passed: bool = False

    def trial_ids(self, ids: np.ndarray) -> np.ndarray:
        """Return the ids on which to try a model before a run: `ids`, or with sites as many made-up samples."""
        return ids + len(self.train_inputs) if self.sites else ids

    @property
    def class_names(self) -> tuple[str, ...]:
        """The names that the user's files give the classes, by class number; empty if there are none."""
        return () if self.source is None else tuple(self.source.classes)

    @property
    def group_names(self) -> list[str]:
        """The group names by number, if the groups are users or clients named in the files."""
        return [] if self.source is None else self.source.groups

    @property
    def has_batches(self) -> bool:
        """Whether only PyTorch can read the samples; the inputs are then sample ids, and the targets any labels."""
        return self.reader is not None and self.reader.redraw is None

    @property
    def epoch_samples(self) -> int:
        """The number of samples that the steps of an epoch take."""
        return len(self.train_inputs)

    @property
    def input_shape(self) -> tuple[int, ...]:
        """The shape of one input sample."""
        return self.train_inputs.shape[1:]


def has_scaled_bytes(dataset: Dataset) -> bool:
    """Whether the inputs are the `uint8` images of a PyTorch `Dataset`, divided by 255."""
    return dataset.reader is not None and dataset.pixel_unit == 255


class Known(NamedTuple):
    """A data set's kind of targets, as in `Facts.targets`, and number of training samples."""

    targets: Literal["classes", "numbers", "none"]
    num_samples: int


class DataDemand(NamedTuple):
    """How a scenario will read its data.

    Attributes:
        world_size: the number of workers.
        global_rows: the samples per step, over all workers.
        accumulation: the micro-batches per step.
        evaluated_rows: the scenario's `evaluate.max_rows`.
        site: the rank of the site whose samples are loaded; None if the data has no sites. psgdsim's own loaders then
            return a `SampleReader`.
        count_terms: as in the model's `Facts`.
        targets: what the model predicts; `own` if only the user's loss knows, and None if the model follows the data.
        takes_arrays: whether the model gets the arrays of the argument `data=` unchanged.
        takes_integers: whether these may be integers, as for an embedding.
        moves_channels: whether they are images, whose channels a PyTorch module gets first.
        keeps_order: whether the partition takes the training samples in the order of the file.
        needs_groups: whether each worker needs whole groups of samples.
        scores_clients: whether each client is tested on the samples of its own groups.
        has_fixed_outputs: as in the model's `Setup`.
    """

    world_size: int
    global_rows: int
    accumulation: int = 1
    evaluated_rows: int | None = None
    site: int | None = None
    count_terms: Callable[[Any], Any] | None = None
    targets: Literal["classes", "numbers", "own"] | None = None
    takes_arrays: bool = False
    takes_integers: bool = False
    moves_channels: bool = False
    keeps_order: bool = False
    needs_groups: bool = False
    scores_clients: bool = False
    has_fixed_outputs: bool = False

    @property
    def is_site(self) -> bool:
        """Whether the samples of one site are loaded."""
        return self.site is not None


@dataclass(frozen=True)
class DatasetPart:
    """The result of a data set's factory: a way to load the samples.

    Args:
        load: seed -> the data; reads files or generates, and downloads only if the scenario requests a download. If the
            function has a parameter `demand`, it also gets the scenario's `DataDemand`, and so does `load_batches`.
        known: the facts that are known without loading the data, if any; `psgdsim check` can then skip loading.
        load_batches: `(seed, needs_labels=)`, replaces `load` for a PyTorch model with a user-defined loss.
    """

    load: Callable[[int], Dataset]
    known: Known | None = None
    load_batches: Callable[..., Dataset] | None = None


@dataclass(frozen=True)
class Partition:
    """A way to split the training samples into blocks.

    Args:
        split: `(targets, num_blocks, generator)` -> the sample ids of each block; every id in exactly one block,
            and no block empty.
        needs_labels: whether `split` reads the targets, not only the sample count.
        is_even: whether only rounding makes the sizes of blocks differ, so that blocks need no weights.
        keeps_groups: whether each group of samples stays in one block, so that the partition suits one `Dataset` per
            worker.
        has_equal_weights: set by psgdsim, from the key that every partition has.
    """

    split: Callable[[np.ndarray, int, np.random.Generator], list[np.ndarray]]
    _: KW_ONLY
    needs_labels: bool = True
    is_even: bool = False
    keeps_groups: bool = False
    has_equal_weights: bool = False


def with_weights(partition: Partition, weights: Literal["samples", "equal"] = "samples") -> Partition:
    """Apply the key that every partition has.

    Args:
        partition: the product of a factory.
        weights: whether a block counts by its number of samples, or all blocks count the same, both in training and in
            `train_loss`.
    """
    return replace(partition, has_equal_weights=True) if weights == "equal" else partition


datasets = PartRegistry("dataset", product=DatasetPart, names=DATASET_NAMES, reads_files_later=True)
register_dataset = datasets.register

partitions = PartRegistry("partition", product=Partition, finish=with_weights, names=PARTITION_NAMES)
register_partition = partitions.register
