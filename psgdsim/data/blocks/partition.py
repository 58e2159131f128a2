"""Partitions: ways to split the training samples into blocks."""

from __future__ import annotations

from dataclasses import replace
from typing import Annotated, Final

from pydantic import Field

from psgdsim.base.errors import ScenarioError
from psgdsim.base.lazy import np
from psgdsim.base.parts.aliases import RejectedAlias, also_called
from psgdsim.base.parts.settings import Count
from psgdsim.data.base import Partition, register_partition
from psgdsim.data.blocks.order import split_rows

NUM_PSEUDO_CLASSES: Final = 10
"""The number of pseudo-classes for data without classes: ranges of target values, or segments of a text."""


@register_partition("iid")
@also_called("IidPartitioner uniform random")
def iid() -> Partition:
    """Shuffle the samples and divide them evenly; block sizes differ by at most one."""

    def split(targets: np.ndarray, num_blocks: int, generator: np.random.Generator) -> list[np.ndarray]:
        check_enough_rows(targets, num_blocks)
        return _split_evenly(generator.permutation(len(targets)), num_blocks)

    return Partition(split, needs_labels=False, is_even=True)


@register_partition("contiguous")
def contiguous() -> Partition:
    """Divide the samples evenly in order: each block is a segment of a text, or a period of a time series."""

    def split(targets: np.ndarray, num_blocks: int, _generator: np.random.Generator) -> list[np.ndarray]:
        check_enough_rows(targets, num_blocks)
        return _split_evenly(np.arange(len(targets)), num_blocks)

    return Partition(split, needs_labels=False, is_even=True)


@register_partition("by_group")
@also_called("natural NaturalIdPartitioner")
def by_group() -> Partition:
    """Keep each group of samples in one block: a file of a text, a value of a table's `group`, or else a class.

    Groups are assigned largest first, each to the block with the fewest samples.
    """

    def split(targets: np.ndarray, num_blocks: int, _generator: np.random.Generator) -> list[np.ndarray]:
        _, groups, sizes = np.unique(_class_labels(targets, "by_group"), return_inverse=True, return_counts=True)
        if len(sizes) < num_blocks:
            raise ScenarioError(
                f"data partition 'by_group': expected at least {num_blocks} groups (one per block); the training rows "
                f"have {len(sizes)}"
            )
        owners, loads = np.zeros_like(sizes), np.zeros(num_blocks, int)
        for group in np.argsort(-sizes, kind="stable"):
            owners[group] = loads.argmin()
            loads[owners[group]] += sizes[group]
        return _ids_by_block(owners[groups], num_blocks)

    return Partition(split, keeps_groups=True)


def per_worker() -> Partition:
    """Give block i the samples of group i."""

    def split(groups: np.ndarray, num_blocks: int, _generator: np.random.Generator) -> list[np.ndarray]:
        if (num := int(groups.max()) + 1) != num_blocks:
            raise ScenarioError(
                f"data: expected {num_blocks} Datasets, one per worker; got {num}. Change world_size, give several "
                "to a worker with partition by_group, or pool them with ConcatDataset"
            )
        return _ids_by_block(groups, num_blocks)

    return Partition(split)


@register_partition("label_shards")
@also_called(
    "shards ShardPartitioner",
    {
        "classes_per_client classes_per_worker num_classes_per_partition": RejectedAlias(
            "a shard may span two classes; for about as many classes,", "shards_per_block: $value"
        )
    },
)
def label_shards(shards_per_block: Annotated[int, Field(ge=1, le=1_000_000)] = 2) -> Partition:
    """Sort the samples by class, cut them into equal shards, and give each block a few shards at random.

    A block contains about `shards_per_block` classes. Samples of one class are shuffled before sharding.

    Source: McMahan et al., "Communication-Efficient Learning of Deep Networks from Decentralized Data", AISTATS 2017,
    arXiv 1602.05629, section 3 (200 shards, 2 for each of 100 clients).

    Args:
        shards_per_block: shards per block.
    """

    def split(targets: np.ndarray, num_blocks: int, generator: np.random.Generator) -> list[np.ndarray]:
        targets = _class_labels(targets, "label_shards")
        num_shards = num_blocks * shards_per_block
        check_enough_rows(targets, num_shards, f" ({num_blocks} blocks of {shards_per_block} shards)")
        shuffled = generator.permutation(len(targets))
        shards = _split_evenly(shuffled[np.argsort(targets[shuffled], kind="stable")], num_shards)
        dealt = generator.permutation(num_shards).reshape(num_blocks, shards_per_block)
        return [np.sort(np.concatenate([shards[shard] for shard in hand])) for hand in dealt]

    return Partition(split, is_even=True)


@register_partition("dirichlet")
def dirichlet(alpha: Annotated[float, Field(ge=1e-6, le=1e6)]) -> Partition:
    """Draw the class distribution of each block from a Dirichlet distribution around that of the data.

    Blocks have equal sizes. For each block, q is drawn from Dirichlet(alpha p), with p the class distribution of the
    data; the block's samples are drawn class by class from q, without replacement. When a class is used up, q is
    renormalised over the remaining classes.

    Source: Hsu, Qi and Brown, "Measuring the Effects of Non-Identical Data Distribution for Federated Visual
    Classification", arXiv 1909.06335, "Synthetic Non-Identical Client Data".

    Note:
        All samples are used, so the last blocks get the remainder. If rounding leaves q at 0 for all remaining classes,
        q is drawn again over the remaining classes, which is the same distribution. Many papers mean
        `dirichlet_per_class` instead: on ten equally frequent classes, an alpha of 0.5 in those papers corresponds to
        `alpha: 5` here.

    Args:
        alpha: concentration; near 0 a block has a single class, for large values the distribution of the data.
    """

    def split(targets: np.ndarray, num_blocks: int, generator: np.random.Generator) -> list[np.ndarray]:
        targets = _class_labels(targets, "dirichlet")
        check_enough_rows(targets, num_blocks)
        _, labels = np.unique(targets, return_inverse=True)
        prior = np.bincount(labels) / len(labels)
        pools = [generator.permutation(np.flatnonzero(labels == label)) for label in range(len(prior))]
        taken = np.zeros(len(pools), np.int64)
        blocks = []
        for size in split_rows(len(targets), num_blocks):
            left = np.array([len(pool) for pool in pools]) - taken
            counts = _draw_counts(size, left, alpha * prior, generator)
            spans = zip(pools, taken, taken + counts, strict=True)
            block = np.concatenate([pool[first:last] for pool, first, last in spans])
            blocks.append(np.sort(block).astype(np.int32))
            taken += counts
        return blocks

    return Partition(split, is_even=True)


@register_partition("dirichlet_per_class")
@also_called("DirichletPartitioner")
def dirichlet_per_class(alpha: Annotated[float, Field(ge=1e-6, le=1e6)], *, balanced: bool = False) -> Partition:
    """Divide each class among the blocks in shares from a symmetric Dirichlet distribution, as NIID-Bench does.

    Blocks differ in size. On ten equally frequent classes, `alpha: 0.5` here mixes the classes of a block like
    `dirichlet` with `alpha: 5`.

    Source: Li, Diao, Chen and He, "Federated Learning on Non-IID Data Silos: An Experimental Study", ICDE 2022, arXiv
    2102.02079, "distribution-based label imbalance".

    Note:
        A block that would be empty gets one sample of the largest. NIID-Bench draws again until each block has ten.

    Args:
        alpha: concentration; near 0 each class is in a single block, for large values all blocks have equal shares.
        balanced: whether a block that has reached the mean size gets none of the later classes, as in NIID-Bench's
            code.
    """

    def split(targets: np.ndarray, num_blocks: int, generator: np.random.Generator) -> list[np.ndarray]:
        targets = _class_labels(targets, "dirichlet_per_class")
        check_enough_rows(targets, num_blocks)
        owners, sizes = np.empty(len(targets), int), np.zeros(num_blocks, int)
        for label in np.unique(targets):
            ids = generator.permutation(np.flatnonzero(targets == label))
            recipients = np.flatnonzero(sizes * num_blocks < len(targets)) if balanced else np.arange(num_blocks)
            counts = _proportional_counts(len(ids), generator.dirichlet(np.full(len(recipients), alpha)))
            owners[ids] = recipients.repeat(counts)
            sizes[recipients] += counts
        for block in np.flatnonzero(sizes == 0):
            owners[generator.choice(np.flatnonzero(owners == sizes.argmax()))] = block
            sizes[[sizes.argmax(), block]] += [-1, 1]
        return _ids_by_block(owners, num_blocks)

    return Partition(split)


@register_partition("power_law")
def power_law(
    classes_per_block: Count | None = None,
    sigma: Annotated[float, Field(ge=0, le=20)] = 2.0,
    min_samples: Count = 1,
) -> Partition:
    """Divide the samples into many small blocks and a few large ones, as in the experiments of FedProx.

    Block b has the classes b, b + 1, ... modulo the number of classes. The block gets `min_samples` of each class, and
    a log-normal share of the rest.

    Source: Li et al., "Federated Optimization in Heterogeneous Networks", MLSys 2020, arXiv 1812.06127; for MNIST,
    `classes_per_block: 2` and `min_samples: 5`.

    Note:
        The paper calls the sizes a power law, and its code draws them from a log-normal distribution.

    Args:
        classes_per_block: classes in each block; null to divide the samples regardless of their classes.
        sigma: standard deviation of the logarithm of the shares; with 0 they are equal.
        min_samples: least number of samples of each class of a block; without classes, of a block.
    """

    def split(targets: np.ndarray, num_blocks: int, generator: np.random.Generator) -> list[np.ndarray]:
        classes = np.zeros(len(targets), int) if classes_per_block is None else _class_labels(targets, "power_law")
        labels, owners = np.unique(classes), np.empty(len(targets), int)
        for place, label in enumerate(labels):
            ids = generator.permutation(np.flatnonzero(classes == label))
            recipients = np.flatnonzero((place - np.arange(num_blocks)) % len(labels) < (classes_per_block or 1))
            if not len(recipients):
                raise ScenarioError(
                    f"data partition 'power_law': {num_blocks} blocks leave out some of the {len(labels)} classes; "
                    f"expected classes_per_block of at least {len(labels) - num_blocks + 1}; got {classes_per_block}"
                )
            detail = "" if classes_per_block is None else f" of class {label}"
            check_enough_rows(
                ids, len(recipients) * min_samples, f"{detail} (min_samples for each of {len(recipients)} blocks)"
            )
            shares = generator.lognormal(0, sigma, len(recipients))
            owners[ids] = recipients.repeat(
                min_samples + _proportional_counts(len(ids) - len(recipients) * min_samples, shares)
            )
        return _ids_by_block(owners, num_blocks)

    return Partition(split, needs_labels=classes_per_block is not None)


@register_partition("repeated")
def repeated(distinct: Count, inner: Partition | None = None) -> Partition:
    """Divide the samples among the first blocks only; the other blocks are copies of them.

    Block b has the samples of block b modulo `distinct`. Experiments with byzantine workers use this partition to give
    all samples to the honest workers, which then are the first ranks.

    Args:
        distinct: number of different blocks; if there are fewer blocks, all differ.
        inner: divides the samples among these; null for `iid`.
    """
    chosen = inner or iid()

    def split(targets: np.ndarray, num_blocks: int, generator: np.random.Generator) -> list[np.ndarray]:
        blocks = chosen.split(targets, min(distinct, num_blocks), generator)
        return [blocks[block % distinct] for block in range(num_blocks)]

    return replace(chosen, split=split)


def _proportional_counts(total: int, shares: np.ndarray) -> np.ndarray:
    """Return whole numbers in proportion to the shares that add up to `total`."""
    ends = np.cumsum(shares)
    counts: np.ndarray = np.diff(np.rint(ends / ends[-1] * total).astype(int), prepend=0)
    return counts


def _ids_by_block(owners: np.ndarray, num_blocks: int) -> list[np.ndarray]:
    """Return the sample ids of each block, sorted, int32, given the block of each sample."""
    ends = np.cumsum(np.bincount(owners, minlength=num_blocks))
    return np.split(np.argsort(owners, kind="stable").astype(np.int32), ends[:-1])


def _draw_counts(size: int, left: np.ndarray, concentration: np.ndarray, generator: np.random.Generator) -> np.ndarray:
    """Return the number of samples that one block takes from each class: at most `left`, and `size` in total."""
    mix = generator.dirichlet(concentration)
    counts = np.zeros_like(left)
    while (missing := size - counts.sum()) > 0:
        is_left = counts < left
        weights = np.where(is_left, mix, 0.0)
        if weights.sum() == 0:
            mix[is_left] = generator.dirichlet(concentration[is_left])
            continue
        counts = np.minimum(counts + generator.multinomial(missing, weights / weights.sum()), left)
    return counts


def _split_evenly(ids: np.ndarray, num_parts: int) -> list[np.ndarray]:
    """Cut ids into parts as equal as possible, each sorted, int32."""
    ends = np.cumsum(split_rows(len(ids), num_parts))
    return [np.sort(part).astype(np.int32) for part in np.split(ids, ends[:-1])]


def check_enough_rows(targets: np.ndarray, num_parts: int, detail: str = " (one per block)") -> None:
    """Raise `ScenarioError` if there are fewer samples than parts."""
    if len(targets) < num_parts:
        raise ScenarioError(
            f"data partition: expected at least {num_parts} training rows{detail}; the data has "
            f"{len(targets)}; use more data or fewer blocks"
        )


def _class_labels(targets: np.ndarray, name: str) -> np.ndarray:
    """Return the class of each sample; a numeric target's class is its decile."""
    values = targets[:].reshape(-1)
    if len(values) == len(targets):
        if values.dtype.kind in "iu":
            return values
        if np.any(values != values[:1]):
            return np.searchsorted(np.quantile(values, np.arange(1, NUM_PSEUDO_CLASSES) / NUM_PSEUDO_CLASSES), values)
    raise ScenarioError(f"data partition {name!r} deals rows out by class, but this data has no classes; use 'iid'")
