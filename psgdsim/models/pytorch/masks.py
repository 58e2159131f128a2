"""Language models on data with masks: -1 is padding in the inputs, and a target that does not count."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

from psgdsim.base.diagnostics import Diagnostic
from psgdsim.base.lazy import np
from psgdsim.base.tensors import to_numpy
from psgdsim.models.pytorch.tensors import Tensor, Tensors, torch

if TYPE_CHECKING:
    from psgdsim.models.pytorch.network import Network

SHIFTED: Final = Diagnostic(
    "loss-convention",
    "the targets are the next tokens already, but transformers shifts `labels` again; use "
    "cross_entropy(net(batch[0]).logits.transpose(1, 2), batch[1])",
)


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


@contextlib.contextmanager
def watching_labels(network: Network) -> Iterator[None]:
    """Warn if a block gives psgdsim's next tokens to a causal model of `transformers`, which would shift them again."""
    inputs, targets = network.problem.inputs, network.problem.targets

    def look(_module: Any, _arguments: Any, keywords: dict[str, Any]) -> None:
        labels = keywords.get("labels")
        if torch.is_tensor(labels) and "shift_labels" not in keywords and SHIFTED not in network.warnings:
            are_ours = np.array_equal(to_numpy(labels).clip(min=-1), targets)
            if are_ours:
                network.warnings.append(SHIFTED)

    with contextlib.ExitStack() as hooks:
        is_next_token = network.problem.reader is None and inputs.shape == targets.shape
        for each in network.module.modules() if is_next_token else ():
            if type(each).__name__.endswith(("ForCausalLM", "LMHeadModel")):
                hooks.enter_context(each.register_forward_pre_hook(look, with_kwargs=True))
        yield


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
