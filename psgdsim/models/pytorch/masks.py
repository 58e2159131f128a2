"""Language models on data with masks: -1 is padding in the inputs, and a target that does not count."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

from psgdsim.base.arrays.tensors import to_numpy
from psgdsim.base.lazy import np
from psgdsim.models.pytorch.tensors import Tensor, Tensors, torch

if TYPE_CHECKING:
    from psgdsim.models.pytorch.network import TorchNetwork

DOUBLE_SHIFT: Final = (
    "loss: the targets are the next tokens already, but transformers shifts `labels` again; write "
    "cross_entropy(net(batch[0]).logits.transpose(1, 2), batch[1])"
)


def masked_logits(network: TorchNetwork, inputs: Tensor, mask: Tensor, *, is_training: bool) -> Tensor:
    """Return the logits where `mask` is true, `(tokens, vocabulary)`.

    The output layer of a model of `transformers` gets only the selected tokens: logits take most of a small model's
    memory.
    """
    head = network.module.get_output_embeddings() if hasattr(network.module, "get_output_embeddings") else None
    mask, selected = mask.to(network.device), []

    def select(_layer: Any, args: tuple[Tensor, ...]) -> Any:
        if len(args) != 1 or args[0].ndim != 3 or len(args[0]) != len(mask):
            return None
        selected.append(True)
        return args[0][mask[:, : args[0].shape[1]]][None]

    network.set_mode(is_training=is_training)
    hook = None if head is None else head.register_forward_pre_hook(select)
    try:
        result = network.forward(network.convert_batch(inputs))
    finally:
        if hook is not None:
            hook.remove()
    logits = getattr(result, "logits", result)
    return (logits[0] if selected else logits[mask[:, : logits.shape[1]]]).float()


@contextlib.contextmanager
def refuse_double_shift(network: TorchNetwork) -> Iterator[None]:
    """Record a refusal if a block passes shifted labels to a causal `transformers` model, which shifts again."""
    inputs, targets = network.problem.inputs, network.problem.targets

    def check_labels(_module: Any, _arguments: Any, keywords: dict[str, Any]) -> None:
        labels = keywords.get("labels")
        if torch.is_tensor(labels) and "shift_labels" not in keywords and DOUBLE_SHIFT not in network.refusals:
            are_next_tokens = np.array_equal(to_numpy(labels).clip(min=-1), targets)
            if are_next_tokens:
                network.refusals.append(DOUBLE_SHIFT)

    with contextlib.ExitStack() as hooks:
        is_next_token = network.problem.reader is None and inputs.shape == targets.shape
        for layer in network.module.modules() if is_next_token else ():
            if type(layer).__name__.endswith(("ForCausalLM", "LMHeadModel")):
                hooks.enter_context(layer.register_forward_pre_hook(check_labels, with_kwargs=True))
        yield


def scale_gradient(loss: Tensor, weight: float) -> Tensor:
    """Return a loss of the same value whose gradient has a weight; see `MaskedTokenLoss`."""
    return loss.detach() + weight * (loss - loss.detach())


def token_scores(network: TorchNetwork, tensors: Tensors) -> Tensors:
    """Return each target's loss, and whether the target has the largest logit; 0 for ignored targets."""
    targets = tensors[".targets"].to(network.device).long()
    mask = targets >= 0
    with torch.no_grad():
        logits = masked_logits(network, tensors[".inputs"], mask, is_training=False)
    losses = torch.nn.functional.cross_entropy(logits, targets[mask], reduction="none")
    scores = {".losses": losses, ".hits": (logits.argmax(-1) == targets[mask]).float()}
    return {name: score.new_zeros(targets.shape).masked_scatter(mask, score) for name, score in scores.items()}
