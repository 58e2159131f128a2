"""Aliases that several models share, and advice for well-known models that are not built in."""

from __future__ import annotations

from typing import Final

from psgdsim.base.parts.aliases import DTYPE_ALIASES, FamilyAliases, PartPreset, RejectedAlias

_PYTORCH_ADVICE: Final = "your own PyTorch module can be the model (docs/pytorch.md)"

NAMES: Final = FamilyAliases(
    {
        **{f"resnet{depth}": PartPreset("resnet", {"depth": depth}) for depth in (8, 20, 32, 44, 56, 110)},
        "svm linear_svm": PartPreset("binary_linear", {"loss": "hinge"}),
        "linear": RejectedAlias(
            "choose softmax_regression for classes, or linear_regression", "{kind: softmax_regression}"
        ),
        "resnet18 resnet34 resnet50 resnet101 resnet152": RejectedAlias(
            f"the built-in ResNets are those for CIFAR-10, and {_PYTORCH_ADVICE}; for a similar one,",
            "{kind: resnet, depth: 20}",
        ),
        "lenet lenet5": RejectedAlias("give its sizes to cnn", "{kind: cnn, channels: [6, 16], hidden: [120, 84]}"),
        "gpt2 distilgpt2 bert distilbert llama t5": RejectedAlias(
            "transformer is a small model without pretraining; for a pretrained one, give its name on Hugging Face",
            "{kind: hugging_face, name: distilbert/distilgpt2}",
        ),
        "vgg vgg11 vgg16 alexnet mobilenet vit lstm gru rnn unet": RejectedAlias(
            f"it is not built in, but {_PYTORCH_ADVICE}"
        ),
        "torch pytorch custom": RejectedAlias(f"a module is passed in Python or by a plugin: {_PYTORCH_ADVICE}"),
    },
    {
        "hidden_sizes hidden_size hidden_dims hidden_dim hidden_layer_sizes hidden_units units": "hidden",
        "act activation_fn nonlinearity": "activation",
        "init": "initialization",
        "precision torch_dtype": "dtype",
        "dropout_rate": "dropout",
        "peft": "lora",
        "num_classes n_classes input_dim input_size output_dim output_size in_features vocab_size": RejectedAlias(
            "the data decides that; remove it"
        ),
    },
    values={
        **DTYPE_ALIASES,
        "mse mean_squared_error mse_loss": "squared_error",
        "cross_entropy_loss categorical_crossentropy sparse_categorical_crossentropy": "cross_entropy",
        "xavier": "glorot",
        "batch_norm": "batch",
        "group_norm": "group",
    },
    usage_line="model: $value",
    unknown_advice="a pretrained model is {kind: hugging_face, name: OWNER/MODEL}",
)
