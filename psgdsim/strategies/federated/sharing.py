"""The split of a federated client's model into local parameters and parameters shared with the server."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import Any

from psgdsim.base.arrays import trees
from psgdsim.base.types import Params
from psgdsim.core.task import Task
from psgdsim.models.base import STATE_KEY, split_state
from psgdsim.models.tuning import match_patterns


@dataclass(frozen=True)
class ParameterSharing:
    """Separates a model's shared and local parameters, only by rearranging values.

    Args:
        local: patterns of the names of the parameters that stay on the clients; that of a layer also matches its state.
    """

    local: tuple[str, ...] = ()

    def shared_params(self, params: Params) -> Any:
        """Return the shared parameters by name, or the model itself if none is local."""
        if not self.local:
            return params
        named = dict(trees.named_leaves(params))
        spellings = {name: name for name in named} | _state_name_aliases(named)
        local = {spellings[spelling] for spelling in match_patterns("strategy.local_parameters", self.local, spellings)}
        return {name: leaf for name, leaf in named.items() if name not in local}

    def local_params(self, params: Params) -> dict[str, Any]:
        """Return the local parameters by name; the model must have at least one."""
        shared = self.shared_params(params)
        return {name: leaf for name, leaf in trees.named_leaves(params) if name not in shared}

    def merge_params(self, shared: Any, params: Params) -> Any:
        """Return a model that combines `shared` with the local parameters of `params`."""
        return trees.replace_leaves(params, shared) if self.local else shared

    def keeps_state(self, params: Params) -> bool:
        """Whether some of the model's state is local."""
        return bool(self.local and split_state(self.local_params(params))[1])

    def check(self, task: Task, _world_size: int) -> None:
        """Raise `ValueError` if a pattern matches no parameter, or the clients would have nothing to send."""
        if not self.local or split_uncoded(task, self.shared_params(task.backward.shapes))[0]:
            return
        if task.model.server_rule is None:
            raise ValueError(
                f"strategy.local_parameters: expected some parameters to be shared; {list(self.local)} matches all"
            )
        if not task.codec.is_identity or task.on_nonfinite is not None:
            raise ValueError(
                "strategy.local_parameters matches all, so no update is sent: remove codec and on_nonfinite"
            )


def split_uncoded(task: Task, shared: Any) -> tuple[Any, dict[str, Any]]:
    """Split shared arrays into those that make up a client's update, and the state that travels beside it."""
    return split_state(shared) if task.model.state == "separate" else (shared, {})


def _state_name_aliases(names: Collection[str]) -> dict[str, str]:
    """Map the name that each state array would have among its layer's parameters to the array's real name.

    Example:
        >>> _state_name_aliases(["norm.weight", "state/norm.running_mean"])
        {'norm.running_mean': 'state/norm.running_mean'}
        >>> _state_name_aliases(["params/norm/scale", "state/batch_stats/norm/mean"])
        {'params/norm/mean': 'state/batch_stats/norm/mean'}
    """
    state = [name for name in names if name.startswith(f"{STATE_KEY}/")]
    root = "params/" if all(name.startswith(("params/", f"{STATE_KEY}/")) for name in names) else ""
    moved = {root + name.removeprefix(f"{STATE_KEY}/").removeprefix("batch_stats/"): name for name in state}
    return {new: name for new, name in moved.items() if new not in names}
