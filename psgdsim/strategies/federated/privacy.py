"""Client-level differential privacy for `fedavg`: the server clips each update, and adds noise to their sum.

The accountant covers a round only if one client changes nothing but its own term of the sum. So clients are drawn
independently, the divisor is fixed, no round waits for a quorum, and every round adds its noise.

The noise and the clients must stay secret, so they come from the system's entropy unless the accountant `is_seeded`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Final, Literal, NamedTuple

from pydantic import ConfigDict, Discriminator, Field, Tag, model_validator

from psgdsim.base import rng
from psgdsim.base.lazy import jax, jnp, np
from psgdsim.base.parts.aliases import also_called
from psgdsim.base.parts.settings import NonNegative, Positive, Settings
from psgdsim.base.types import PyTree
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.core.node import Kernel, Node
from psgdsim.core.privacy import PrivacyBudget
from psgdsim.core.task import Task
from psgdsim.models.base import split_state
from psgdsim.models.tuning import format_names
from psgdsim.strategies.common.attacks import AttackerGroup
from psgdsim.strategies.common.ops import stack_updates, unravel_update
from psgdsim.strategies.federated.client import ClientSettings, TrainReply
from psgdsim.strategies.federated.server import FedAvgServer, RoundSettings
from psgdsim.strategies.federated.sharing import ParameterSharing

Fraction = Annotated[float, Field(gt=0, lt=1)]


class AdaptiveClip(Settings):
    """A bound C that follows a quantile of the updates' norms: `C <- C exp(-rate (b - quantile))`.

    b is the noisy share of the m expected updates that are within C. The noise of the count is s = m / 20, but at least
    the noise multiplier z. The updates then get the multiplier (z^-2 - (2 s)^-2)^(-1/2), so epsilon is the same as for
    z.

    Source: Andrew et al., "Differentially Private Learning with Adaptive Clipping", NeurIPS 2021, arXiv 1905.03871.
    """

    quantile: Fraction = Field(description="the share of the updates that should be within the bound.")
    start: Positive = Field(0.1, description="the bound in the first round.")
    rate: Positive = Field(0.2, description="how fast the bound changes.")


_Clip = Annotated[
    Annotated[Positive, Tag("number")] | Annotated[AdaptiveClip, Tag("mapping")],
    Discriminator(lambda value: "mapping" if isinstance(value, dict | AdaptiveClip) else "number"),
]


@also_called(
    keys={
        "noise_multiplier sigma": "noise",
        "clip_norm clipping_norm": "clip",
        "target_epsilon": "epsilon",
        "target_delta": "delta",
    }
)
class Privacy(Settings):
    """Client-level differential privacy: `w <- w + (sum_k clipped(w_k - w) + N(0, (noise clip)^2)) / (C K)`.

    Source: McMahan et al., "Learning Differentially Private Recurrent Language Models", ICLR 2018, arXiv 1710.06963,
    algorithm 1 with FlatClip, the fixed denominator and equal weights.
    """

    model_config = ConfigDict(defer_build=False)  # or `help` would show no parameters

    clip: _Clip = Field(description="the largest L2 norm of an update, or {quantile: 0.5} to adapt it.")
    noise: NonNegative | None = Field(None, description="the noise multiplier: its standard deviation divided by clip.")
    epsilon: Positive | None = Field(None, description="instead of noise: the epsilon after max_steps rounds.")
    delta: Fraction = Field(1e-6, description="the delta of each epsilon; well below 1 / world_size.")
    public: tuple[Literal["test", "weights"], ...] = Field(
        (),
        strict=False,
        description="what holds no client's data: the `test` samples, which are then scored, or the `weights`.",
    )
    answer_length: Positive | None = Field(
        None, description="for conversations: the typical number of tokens to learn in a sample, which scales the loss."
    )

    @model_validator(mode="after")
    def _has_one_noise(self) -> Privacy:
        if (self.noise is None) == (self.epsilon is None):
            raise ValueError(f"expected either noise or epsilon; got {'neither' if self.noise is None else 'both'}")
        return self

    def budget(self, sampling_rate: float) -> PrivacyBudget:
        """Return the privacy budget that the strategy declares in `Updates.privacy`."""
        return PrivacyBudget(sampling_rate, self.delta, self.noise, self.epsilon, self.public, self.answer_length)


def check_no_shared_state(task: Task, sharing: ParameterSharing) -> None:
    """Raise `ValueError` if the server would average a model's state, which noise can make invalid."""
    if not task.model.has_shared_state:
        return
    shapes = task.backward.shapes
    local = sharing.local_params(shapes) if sharing.local else {}
    if shared := [name for name in split_state(shapes)[1] if name not in local]:
        raise ValueError(
            f"strategy.privacy: expected no shared running means; got {format_names(shared, 2)}. Use group or layer "
            "normalisation, or keep them on the clients with local_parameters: [state]"
        )


class _ClippedSum(NamedTuple):
    """The sum of the clipped updates so far, as a vector of at least float32, and how many were within the bound."""

    vector: Any
    num_within: Any


class _GaussianMechanism(NamedTuple):
    """The parameters of a noisy mean; the clipping bound is constant if `rate` is 0."""

    num_expected: float
    noise: float
    count_noise: float = 0.0
    quantile: float = 0.0
    rate: float = 0.0

    @classmethod
    def from_settings(cls, clip: float | AdaptiveClip, noise: float, num_expected: float) -> _GaussianMechanism:
        if not isinstance(clip, AdaptiveClip):
            return cls(num_expected, noise)
        count_noise = max(num_expected / 20, noise) if noise else 0.0
        update_noise = (noise**-2 - (2 * count_noise) ** -2) ** -0.5 if noise else 0.0
        # A client counts 1 - quantile or -quantile, not 1/2 or -1/2 as in the paper: an absent one moves nothing.
        sensitivity = max(clip.quantile, 1 - clip.quantile)
        return cls(num_expected, update_noise, 2 * sensitivity * count_noise, clip.quantile, clip.rate)


def _empty_sum(like: PyTree) -> _ClippedSum:
    return _ClippedSum(jnp.zeros_like(stack_updates([like])[0]), jnp.float32(0))


def _add_clipped(total: _ClippedSum, update: PyTree, bound: Any) -> _ClippedSum:
    vector = stack_updates([update])[0]
    norm = jnp.linalg.norm(vector)
    clipped = jnp.where(jnp.isfinite(norm), vector * jnp.minimum(1, bound / norm), 0)  # NaN has no bound
    return _ClippedSum(total.vector + clipped, total.num_within + (norm <= bound))


def _system_normals(total: _ClippedSum) -> _ClippedSum:
    """Return a standard normal number for each number of a sum; jax's keys have only 64 bits."""
    normals = rng.system_normals(total.vector.size + 1).astype(total.vector.dtype)
    return _ClippedSum(normals[1:], np.float32(normals[0]))


def _seeded_mean(
    total: _ClippedSum, num: int, bound: Any, like: PyTree, seed: Any, mechanism: _GaussianMechanism
) -> Any:
    key, count_key = jax.random.split(jax.random.wrap_key_data(seed, impl="threefry2x32"))
    normals = _ClippedSum(jax.random.normal(key, total.vector.shape, total.vector.dtype), jax.random.normal(count_key))
    return _noisy_mean(total, num, bound, like, normals, mechanism)


def _noisy_mean(
    total: _ClippedSum, num: int, bound: Any, like: PyTree, normals: _ClippedSum, mechanism: _GaussianMechanism
) -> Any:
    """Return the noisy mean of `num` updates, the next bound, and the number of updates that were clipped."""
    noisy = total.vector + mechanism.noise * bound * normals.vector
    excess = total.num_within - mechanism.quantile * num + mechanism.count_noise * normals.num_within
    next_bound = bound * jnp.exp(-mechanism.rate * excess / mechanism.num_expected)
    return unravel_update(noisy / mechanism.num_expected, like), next_bound, num - total.num_within


_EMPTY_SUM: Final = Kernel("zeros", lazy_jit(_empty_sum))
_ADD_CLIPPED: Final = Kernel("clip", lazy_jit(_add_clipped))
_SYSTEM_NORMALS: Final = Kernel("draw_noise", _system_normals)
_NOISY_MEAN: Final = Kernel("add_noise", lazy_jit(_noisy_mean))
_SEEDED_MEAN: Final = Kernel("add_noise", lazy_jit(_seeded_mean))


class PrivateServer(FedAvgServer):
    """The server of `fedavg` with `privacy`; clips after decoding, as a codec may raise an update's norm."""

    def __init__(
        self,
        node: Node,
        task: Task,
        clients: ClientSettings,
        rounds: RoundSettings,
        attackers: Sequence[AttackerGroup],
        privacy: Privacy,
    ) -> None:
        super().__init__(node, task, clients, rounds, attackers)
        accountant = task.measures.accountant
        if accountant is None:  # a task that only gives the times
            accountant = privacy.budget(clients.fraction).accountant(task.schedule.last_step, task.inherited.stages)
        self._is_seeded = accountant.is_seeded
        # Budgets add up only if the noise and the clients are drawn anew, so the rounds of earlier runs count on.
        self._earlier_rounds = sum(stage.rounds for stage in accountant.earlier)
        clip = privacy.clip
        self._mechanism = _GaussianMechanism.from_settings(clip, accountant.noise, clients.fraction * node.world_size)
        self._clip_bound: Any = np.float32(clip.start if isinstance(clip, AdaptiveClip) else clip)

    async def _restore(self) -> None:
        self._snapshot, self._clip_bound = await self._node.restore(self._checkpoint_state())

    def _checkpoint_state(self) -> Any:
        return self._snapshot, self._clip_bound

    def _select_clients(self, number: int) -> list[int]:
        """Draw from all clients, so that the loss of one does not change the others' chances."""
        seeded = rng.stream(self._task.seed, "clients", self._earlier_rounds + number)
        draw = seeded.random if self._is_seeded else rng.system_uniforms
        chances = draw(self._node.world_size)
        return [client for client in self._available_clients() if chances[client] < self._clients.fraction]

    def _num_needed(self, _num_drawn: int) -> int:
        return 0

    async def _apply_replies(self, replies: Mapping[int, TrainReply], number: int) -> None:
        node = self._node
        like = self._model.params
        bound = self._clip_bound
        total = await node.compute(_EMPTY_SUM, like)
        for reply in replies.values():
            total = await node.compute(_ADD_CLIPPED, total, reply.update, bound)
        kernel, randomness = await self._draw_noise(total, number)
        arguments = total, len(replies), bound, like, randomness, self._mechanism
        change, self._clip_bound, num_clipped = await node.compute(kernel, *arguments)
        node.record(clip=bound, clipped=num_clipped)
        await self._model.apply_update(change)

    async def _draw_noise(self, total: _ClippedSum, number: int) -> tuple[Kernel, Any]:
        """Return the kernel that adds a round's noise, and its random argument."""
        if not self._is_seeded:
            return _NOISY_MEAN, await self._node.compute(_SYSTEM_NORMALS, total)
        generator = rng.stream(self._task.seed, "privacy", self._earlier_rounds + number)
        return _SEEDED_MEAN, generator.integers(2**32, size=2, dtype=np.uint32)
