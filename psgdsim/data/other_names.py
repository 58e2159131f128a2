"""Aliases that several data sets or partitions share, and advice for names that are not built in."""

from __future__ import annotations

from typing import Any, Final

from psgdsim.base.names import Differs, FamilyNames, Given, Refusal, only

_TABLE: Final = "{kind: table, path: data.csv, target: label}"
_SKEWED: Final = "{kind: dirichlet_per_class, alpha: 0.5}"
_SHARDS: Final = "{kind: label_shards, shards_per_block: 2}"
_WHICH_SKEW: Final = "data can be skewed in several ways"


def _iid(given: Given) -> dict[str, Any]:
    """Translate `iid: true` to the partition `iid`; for any other value, ask for a partition."""
    if given.value is not True:
        raise Refusal(Differs(_WHICH_SKEW, f"partition: {_SKEWED}"))
    return {"partition.kind": "iid"}


DATASET_NAMES: Final = FamilyNames(
    {
        "synthetic random blobs": Differs(
            "choose synthetic_classification or synthetic_linear", "{kind: synthetic_classification}"
        ),
        "quadratic": Differs("it is a model that needs no data", "none", "model: {kind: quadratic, dim: 100}"),
        "cifar100 imagenet tiny_imagenet svhn emnist kmnist celeba": Differs(
            "it is not built in; psgdsim reads a folder of images for each class", "{kind: images, path: images}"
        ),
        "femnist leaf iris wine breast_cancer adult covtype": Differs(
            "it is not built in; psgdsim reads it from CSV, LIBSVM, LEAF or Parquet files", _TABLE
        ),
        "shakespeare tiny_shakespeare wikitext wikitext2 openwebtext c4": Differs(
            "it is not built in; psgdsim reads it from a file", "{kind: text, path: input.txt}"
        ),
        "hugging_face hf datasets imdb sst2 glue": Differs(
            "psgdsim downloads no data sets from the hub, but reads their Parquet and Arrow files",
            "{kind: table, path: train.parquet, text: text, target: label}",
        ),
    },
    {
        "partitioner partitioning": "partition",
        "alpha dirichlet_alpha": "partition.alpha",
        "iid": _iid,
        "non_iid heterogeneity skew": Differs(_WHICH_SKEW, f"partition: {_SKEWED}"),
        "file data_files root data_dir": "path",
        "test_size test_fraction test_split test_ratio": "test_share",
        "val_split validation_split val_size val_fraction": Differs(
            "there are only training and test samples", "test_share: $value"
        ),
        "n_samples": "num_samples",
        "n_features dim": "num_features",
        "n_classes classes": "num_classes",
        "max_length max_seq_length seq_len": "length",
        "shuffle": only(True, Differs("every epoch is shuffled; only a stream keeps its order (docs/data.md)")),
        "drop_last": only(True, Differs("an epoch has only full batches, except in fedavg (strategy.drop_last)")),
        "augment augmentation transform transforms": Differs(
            "images can be cropped and flipped", "crop: 4, flip: true"
        ),
        "normalize normalise": Differs("inputs can be scaled to mean 0 and variance 1", "standardize: true"),
        "num_workers pin_memory": Differs("psgdsim has no DataLoader; remove it"),
    },
    line="data: $value",
    others=f"a file of your own is {_TABLE}",
)

PARTITION_NAMES: Final = FamilyNames(
    {
        "non_iid label_skew heterogeneous": Differs(_WHICH_SKEW, _SKEWED),
        "pathological PathologicalPartitioner": Differs(
            "each worker gets shards of the sorted samples, and so about as many classes", _SHARDS
        ),
    },
    {
        "concentration beta": "alpha",
        "shards_per_client shards_per_worker num_shards_per_partition": "shards_per_block",
        "classes_per_client classes_per_worker": "classes_per_block",
        "partition_by": only("label", Differs("skew follows the labels; to divide by a column,", "kind: by_group")),
        "num_partitions num_clients": Differs("there is one for each worker", at_top="world_size: $value"),
    },
    line="data.partition: $value",
)
