"""The parameters that federated clients share with the server, and those that stay local."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from psgdsim.base import trees
from psgdsim.base.lazy import jax
from psgdsim.base.types import Params
from psgdsim.core.task import Task
from psgdsim.models.tuning import matching


@dataclass(frozen=True)
class Sharing:
    """Separates the shared parameters of a model from the local ones; it only rearranges values.

    Args:
        local: patterns of the names of the parameters that stay on the clients.
    """

    local: tuple[str, ...] = ()

    def shared(self, params: Params) -> Any:
        """Return the shared parameters by name, or the model itself if none is local."""
        if not self.local:
            return params
        named = dict(trees.named_leaves(params))
        local = set(matching("strategy.local_parameters", self.local, named))
        return {name: leaf for name, leaf in named.items() if name not in local}

    def joined(self, shared: Any, params: Params) -> Any:
        """Return a model with these shared parameters and the local ones of `params`."""
        if not self.local:
            return shared
        leaves = [shared.get(name, leaf) for name, leaf in trees.named_leaves(params)]
        return jax.tree.unflatten(jax.tree.structure(params), leaves)

    def check(self, task: Task, _world_size: int) -> None:
        """Raise `ValueError` if a pattern matches no parameter, or none is left to share."""
        if not self.shared(task.backward.shapes):
            raise ValueError(
                f"strategy.local_parameters: expected some parameters to be shared; {list(self.local)} matches all"
            )
