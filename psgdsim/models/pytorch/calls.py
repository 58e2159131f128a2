"""The functions that jax and the evaluation call on a network, as `Call`s on plain buffers.

Parameters and state have their own names among a call's arrays. All other names begin with a dot, as no parameter's
does.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, Final

from psgdsim.base.errors import DatasetError, PsgdsimError, told
from psgdsim.base.lazy import np
from psgdsim.models.host import Call
from psgdsim.models.pytorch import direct
from psgdsim.models.pytorch.devices import computing
from psgdsim.models.pytorch.masks import token_scores
from psgdsim.models.pytorch.network import Network
from psgdsim.models.pytorch.rounds import ROUND, make_round, turn_of
from psgdsim.models.pytorch.tensors import Tensors, input_of, torch, view_of

ROWS: Final = 64
"""About the number of samples per call in an evaluation; it bounds the memory for activations."""

SPLIT_SCORES: Final = "split scores"
"""The function that calls the user's `evaluate`."""


def compute(network: Network, call: Call) -> None:
    """Make a call in this process."""
    try:
        with computing(int(call.inputs[".seed"]), network.device):
            given = {name: input_of(array) for name, array in call.inputs.items() if name != ".seed"}
            may_train = call.function in (SPLIT_SCORES, direct.STEPS) or network.round is not None
            with network.holding(given, is_changed=may_train), network.unchanged(may_train=may_train):
                _put(_FUNCTIONS[call.function](network, given), call.outputs)
    except Exception as error:  # jax passes on only its text
        raise PsgdsimError(message_of(error) + _when(call)) from None


def _when(call: Call) -> str:
    if call.function != ROUND:
        return ""
    turn = turn_of(np.asarray(call.inputs[".turn"]))
    return f"; in round {turn.round} of rank {turn.rank}"


def message_of(error: Exception) -> str:
    """Return an error of the user's code as one line."""
    text = " ".join(told(error).split())
    return text if isinstance(error, DatasetError) else f"model: {text}"


def _put(found: Tensors, outputs: dict[str, Any]) -> None:
    for name, array in outputs.items():
        if array is None:
            outputs[name] = found[name]
        else:
            _fill(view_of(array), found[name])


def _fill(result: Any, value: Any) -> None:
    if value is None:
        result.zero_()
    else:
        result.copy_(value.detach().to_dense())


def _loss(network: Network, given: Tensors) -> Tensors:
    with torch.enable_grad():
        loss = network.loss(given.get(".inputs"), given.get(".targets"), given.get(".ids"))
    return {".loss": loss} | network.current_state()


def _gradient(network: Network, given: Tensors) -> Tensors:
    found = _loss(network, given)
    return found | network.gradient(found[".loss"])


def _outputs(network: Network, given: Tensors, *, is_training: bool) -> Tensors:
    with torch.no_grad():
        return {".outputs": network.outputs(given[".inputs"], is_training=is_training)} | network.current_state()


def _pull_back(network: Network, given: Tensors, *, is_training: bool) -> Tensors:
    """Return the gradient of a function of the outputs, given its gradient in them; repeats the forward pass."""
    total: Tensors = dict.fromkeys(network.trained, torch.zeros(()))
    rows = len(given[".inputs"]) if is_training else ROWS
    with torch.enable_grad():
        for inputs, slopes in zip(given[".inputs"].split(rows), given[".slopes"].split(rows), strict=True):
            outputs = network.outputs(inputs, is_training=is_training)
            gradient = network.gradient((outputs * slopes.to(outputs.device)).sum())
            total |= {name: each.to_dense() + total[name] for name, each in gradient.items() if each is not None}
    return total


def _split_scores(network: Any, given: Tensors) -> Any:
    return network.split_scores(given[".inputs"], given[".targets"], int(given[".samples"]))


_FUNCTIONS: Final[dict[str, Callable[[Any, Tensors], Tensors]]] = {
    "loss": _loss,
    "gradient": _gradient,
    "outputs": functools.partial(_outputs, is_training=False),
    "training outputs": functools.partial(_outputs, is_training=True),
    "pull back": functools.partial(_pull_back, is_training=False),
    "training pull back": functools.partial(_pull_back, is_training=True),
    "token scores": token_scores,
    "scores": lambda network, given: network.scores(given[".inputs"], given[".targets"], int(given[".first"])),
    SPLIT_SCORES: _split_scores,
    ROUND: make_round,
    direct.GRADIENT: direct.gradient,
    direct.STEPS: direct.steps,
}
