"""The parameters that federated clients share with the server, and those that stay local."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import Any

from psgdsim.base import trees
from psgdsim.base.types import Params
from psgdsim.core.task import Task
from psgdsim.models.base import STATE
from psgdsim.models.tuning import matching


@dataclass(frozen=True)
class Sharing:
    """Separates the shared parameters of a model from the local ones; it only rearranges values.

    Args:
        local: patterns of the names of the parameters that stay on the clients.
        has_state: whether the pattern of a layer also matches its state.
    """

    local: tuple[str, ...] = ()
    has_state: bool = True

    def shared(self, params: Params) -> Any:
        """Return the shared parameters by name, or the model itself if none is local."""
        if not self.local:
            return params
        named = dict(trees.named_leaves(params))
        spellings = {name: name for name in named} | _beside_their_layers(named if self.has_state else ())
        local = {spellings[each] for each in matching("strategy.local_parameters", self.local, spellings)}
        return {name: leaf for name, leaf in named.items() if name not in local}

    def kept(self, params: Params) -> dict[str, Any]:
        """Return the local parameters by name; the model must have at least one."""
        shared = self.shared(params)
        return {name: leaf for name, leaf in trees.named_leaves(params) if name not in shared}

    def joined(self, shared: Any, params: Params) -> Any:
        """Return a model with these shared parameters and the local ones of `params`."""
        return trees.with_leaves(params, shared) if self.local else shared

    def check(self, task: Task, _world_size: int) -> None:
        """Raise `ValueError` if a pattern matches no parameter, or none is left to share."""
        if self.local and not self.shared(task.backward.shapes):
            raise ValueError(
                f"strategy.local_parameters: expected some parameters to be shared; {list(self.local)} matches all"
            )


def _beside_their_layers(names: Collection[str]) -> dict[str, str]:
    """Map the name that each state array would have among its layer's parameters to the array's real name.

    Example:
        >>> _beside_their_layers(["norm.weight", "state/norm.running_mean"])
        {'norm.running_mean': 'state/norm.running_mean'}
        >>> _beside_their_layers(["params/norm/scale", "state/batch_stats/norm/mean"])
        {'params/norm/mean': 'state/batch_stats/norm/mean'}
    """
    state = [name for name in names if name.startswith(f"{STATE}/")]
    root = "params/" if all(name.startswith(("params/", f"{STATE}/")) for name in names) else ""
    moved = {root + name.removeprefix(f"{STATE}/").removeprefix("batch_stats/"): name for name in state}
    return {new: name for new, name in moved.items() if new not in names}
