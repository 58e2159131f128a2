"""Language models on data with masks: -1 is padding in the inputs, and a target that does not count."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from psgdsim.models.pytorch.tensors import Tensor, Tensors, torch

if TYPE_CHECKING:
    from psgdsim.models.pytorch.network import Network


def counted_logits(network: Network, inputs: Tensor, counts: Tensor, *, is_training: bool) -> Tensor:
    """Return the logits where `counts` is true, `(tokens, vocabulary)`.

    The output layer of a model of `transformers` gets only these tokens: logits take most of a small model's memory.
    """
    head = network.module.get_output_embeddings() if hasattr(network.module, "get_output_embeddings") else None
    counts, selected = counts.to(network.device), []

    def select(_layer: Any, given: tuple[Tensor, ...]) -> Any:
        if len(given) != 1 or given[0].ndim != 3 or len(given[0]) != len(counts):
            return None
        selected.append(True)
        return given[0][counts[:, : given[0].shape[1]]][None]

    network.set_mode(is_training=is_training)
    hook = None if head is None else head.register_forward_pre_hook(select)
    try:
        found = network.forward(network.converted(inputs))
    finally:
        if hook is not None:
            hook.remove()
    logits = getattr(found, "logits", found)
    return (logits[0] if selected else logits[counts[:, : logits.shape[1]]]).float()


def with_weight(loss: Tensor, weight: float) -> Tensor:
    """Return a loss of the same value whose gradient has a weight; see `MaskedTokenLoss`."""
    return loss.detach() + weight * (loss - loss.detach())


def token_scores(network: Network, given: Tensors) -> Tensors:
    """Return the loss of each target, and whether it has the largest logit; 0 for those that do not count."""
    targets = given[".targets"].to(network.device).long()
    counts = targets >= 0
    with torch.no_grad():
        logits = counted_logits(network, given[".inputs"], counts, is_training=False)
    losses = torch.nn.functional.cross_entropy(logits, targets[counts], reduction="none")
    found = {".losses": losses, ".hits": (logits.argmax(-1) == targets[counts]).float()}
    return {name: each.new_zeros(targets.shape).masked_scatter(counts, each) for name, each in found.items()}
