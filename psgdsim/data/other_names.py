"""Aliases that several data sets or partitions share, and advice for names that are not built in."""

from __future__ import annotations

from typing import Any, Final

from psgdsim.base.parts.aliases import AliasError, AliasInput, FamilyAliases, RejectedAlias, accept_only

_TABLE_EXAMPLE: Final = "{kind: table, path: data.csv, target: label}"
_DIRICHLET_EXAMPLE: Final = "{kind: dirichlet_per_class, alpha: 0.5}"
_SHARDS_EXAMPLE: Final = "{kind: label_shards, shards_per_block: 2}"
_SKEW_ADVICE: Final = "data can be skewed in several ways"


def _translate_iid(setting: AliasInput) -> dict[str, Any]:
    """Translate `iid: true` to the partition `iid`; for any other value, ask for a partition."""
    if setting.value is not True:
        raise AliasError(RejectedAlias(_SKEW_ADVICE, f"partition: {_DIRICHLET_EXAMPLE}"))
    return {"partition.kind": "iid"}


def _translate_weighted(setting: AliasInput) -> dict[str, Any]:
    """Translate `true` or `rows` to `weights: samples`, and `false` or `ranks` to `weights: equal`."""
    if setting.value not in (True, False, "rows", "ranks"):
        raise AliasError(RejectedAlias("expected true or false; got $value"))
    return {"weights": "samples" if setting.value in (True, "rows") else "equal"}


DATASET_NAMES: Final = FamilyAliases(
    {
        "synthetic random blobs": RejectedAlias(
            "choose synthetic_classification or synthetic_linear", "{kind: synthetic_classification}"
        ),
        "quadratic": RejectedAlias("it is a model that needs no data", "none", "model: {kind: quadratic, dim: 100}"),
        "cifar100 imagenet tiny_imagenet svhn emnist kmnist celeba": RejectedAlias(
            "it is not built in; psgdsim reads a folder of images for each class", "{kind: images, path: images}"
        ),
        "femnist leaf iris wine breast_cancer adult covtype": RejectedAlias(
            "it is not built in; psgdsim reads it from CSV, LIBSVM, LEAF or Parquet files", _TABLE_EXAMPLE
        ),
        "shakespeare tiny_shakespeare wikitext wikitext2 openwebtext c4": RejectedAlias(
            "it is not built in; psgdsim reads it from a file", "{kind: text, path: input.txt}"
        ),
        "hugging_face hf datasets imdb sst2 glue": RejectedAlias(
            "psgdsim downloads no data sets from the hub, but reads their Parquet and Arrow files",
            "{kind: table, path: train.parquet, text: text, target: label}",
        ),
    },
    {
        "partitioner partitioning": "partition",
        "alpha dirichlet_alpha": "partition.alpha",
        "iid": _translate_iid,
        "non_iid heterogeneity skew": RejectedAlias(_SKEW_ADVICE, f"partition: {_DIRICHLET_EXAMPLE}"),
        "file data_files root data_dir": "path",
        "test_size test_fraction test_split test_ratio": "test_share",
        "val_split validation_split val_size val_fraction": RejectedAlias(
            "there are only training and test samples", "test_share: $value"
        ),
        "n_samples": "num_samples",
        "n_features dim": "num_features",
        "n_classes classes": "num_classes",
        "max_length max_seq_length seq_len": "length",
        "shuffle": accept_only(
            True, RejectedAlias("every epoch is shuffled; only a stream keeps its order (docs/data.md)")
        ),
        "drop_last": accept_only(
            True, RejectedAlias("an epoch has only full batches, except in fedavg (strategy.drop_last)")
        ),
        "augment augmentation transform transforms": RejectedAlias(
            "images can be cropped and flipped", "crop: 4, flip: true"
        ),
        "normalize normalise": RejectedAlias("inputs can be scaled to mean 0 and variance 1", "standardize: true"),
        "num_workers pin_memory": RejectedAlias("psgdsim has no DataLoader; remove it"),
    },
    usage_line="data: $value",
    unknown_advice=f"a file of your own is {_TABLE_EXAMPLE}",
)

PARTITION_NAMES: Final = FamilyAliases(
    {
        "non_iid label_skew heterogeneous": RejectedAlias(_SKEW_ADVICE, _DIRICHLET_EXAMPLE),
        "pathological PathologicalPartitioner": RejectedAlias(
            "each worker gets shards of the sorted samples, and so about as many classes", _SHARDS_EXAMPLE
        ),
    },
    {
        "concentration beta": "alpha",
        "weighted": _translate_weighted,
        "shards_per_client shards_per_worker num_shards_per_partition": "shards_per_block",
        "classes_per_client classes_per_worker": "classes_per_block",
        "partition_by": accept_only(
            "label", RejectedAlias("skew follows the labels; to divide by a column,", "kind: by_group")
        ),
        "num_partitions num_clients": RejectedAlias("there is one for each worker", top_level="world_size: $value"),
    },
    usage_line="data.partition: $value",
)
