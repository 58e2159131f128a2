"""DES-LOC: parameters and the optimizer's moments are averaged, each as often as it needs."""

from __future__ import annotations

from typing import Any, Final

from psgdsim.node import Node
from psgdsim.strategies.addition import Addition, Algorithm
from psgdsim.strategies.base import Strategy, register_strategy
from psgdsim.strategies.local_sgd import Period, Rounds, step_alone, take_mean
from psgdsim.strategies.outer import GroupSize, Segments
from psgdsim.strategies.uncoded_means import world_mean
from psgdsim.task import Task, TrainState

FIRST: Final = ("mu", "trace")
SECOND: Final = ("nu", "v", "v_row", "v_col")
"""What the states of optax call their moments."""


@register_strategy("des_loc")
def des_loc(
    period: Period = 32,
    first_moment_period: Period | None = None,
    second_moment_period: Period | None = None,
    *,
    algorithm: Algorithm = "ring",
    group_size: GroupSize | None = None,
    segments: Segments | None = None,
) -> Strategy:
    """Average the parameters often, and the optimizer's slower moments less often: DES-LOC.

    This is `local_sgd` with period K_x, in which the workers also average the first moment of their optimizer every K_u
    steps and the second every K_v steps, where it has them. The codec encodes the changes of the parameters; moments
    are sent as they are. With equal periods and `adam` this is Local Adam, `local_sgd` with `buffers: average`.

    Bytes per step: 2 (N-1) m (1/K_x + 1/K_u + 1/K_v) with `adam`; by default half of Local Adam's.

    Source: Iacob et al., "DES-LOC", arXiv 2505.22549, as in its first author's code.

    Note:
        As in that code, the first gradient of a round comes after the mean; descriptions of the paper have it before.
        Gradients are clipped only if the optimizer has `clip_norm`. Where only some workers have seen a feature, the
        others divide the averaged first moment by a second one near 0: a larger `eps`, such as 1e-4, prevents that.

    Args:
        period: steps between two means of the parameters, K_x.
        first_moment_period: K_u; 3 K_x if null.
        second_moment_period: K_v; 6 K_x if null.
        algorithm: how sums are taken, as in `all_reduce`; with `broadcast`, moments go around a ring.
        group_size: ranks per group, for `hierarchical` and `leaders`.
        segments: segments per half, for `pipelined_tree`; 8 if null.
    """
    addition = Addition(algorithm, group_size, segments)
    periods = {FIRST: first_moment_period or 3 * period, SECOND: second_moment_period or 6 * period}

    async def inner(node: Node, task: Task, state: TrainState, gradient: Any, step: int) -> TrainState:
        import jax

        state = await step_alone(node, task, state, gradient, step)
        names = {name for moment, steps in periods.items() if step % steps == 0 for name in moment}
        due = _fields(state.opt_state, names) if names else {}
        if not due:
            return state
        means = await world_mean(node, task, list(due.values()), addition, tag=f"moments {step}")
        by_path = dict(zip(due, means, strict=True))
        return state._replace(opt_state=jax.tree_util.tree_map_with_path(by_path.get, state.opt_state))

    return Strategy(
        Rounds(period, "maintain", addition, inner=inner).program(take_mean), addition.check, averages_state=True
    )


def _fields(opt_state: Any, names: set[str]) -> dict[Any, Any]:
    """Return the arrays in the fields of these names, by their paths."""
    import jax

    pairs = jax.tree_util.tree_leaves_with_path(opt_state)
    return {path: leaf for path, leaf in pairs if any(getattr(key, "name", None) in names for key in path)}
