"""Byzantine attacks that need the honest updates or the training data, not just the attacker's update."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Annotated, Any, NamedTuple

from pydantic import Field

from psgdsim.base.lazy import jax
from psgdsim.base.parts.aliases import FamilyAliases, RejectedAlias, also_called
from psgdsim.base.parts.registry import PartRegistry
from psgdsim.base.types import PyTree
from psgdsim.base.xla.jit import lazy_jit
from psgdsim.core.node import Kernel
from psgdsim.strategies.common.matrix_functions import MatrixFunction
from psgdsim.strategies.common.ops import stack_updates, unravel_update

AttackStrength = Annotated[float, Field(ge=-1e30, le=1e30)]


@dataclass(frozen=True)
class Attack:
    """The behaviour of byzantine workers: forging updates, or training on wrong labels.

    Args:
        forge: `(honest, num_faulty) -> update`, from the honest updates of a step, `(n, d)` in rank order and in at
            least float32, to the update of every faulty worker, `(d,)`. It runs as `Aggregation.combine` does;
            `num_faulty` is a plain number.
        relabel: `(labels, num_classes) -> labels`, on numpy arrays of shape `(samples,)`.

    Raises:
        ValueError: both functions are given, or neither.
    """

    forge: Callable[[Any, int], Any] | None = None
    relabel: Callable[[Any, int], Any] | None = None

    def __post_init__(self) -> None:
        if (self.forge is None) == (self.relabel is None):
            raise ValueError(f"expected either forge or relabel; got {'neither' if self.forge is None else 'both'}")

    @cached_property
    def kernel(self) -> Kernel:
        """`(trees, num_faulty) -> tree`: `forge` applied to the honest updates, each flattened to one vector."""
        forge: Any = self.forge

        def attack(honest: Sequence[PyTree], num_faulty: int) -> Any:
            return unravel_update(forge(stack_updates(honest), num_faulty), honest[0])

        return Kernel("attack", lazy_jit(attack, static=("num_faulty",)))

    @property
    def function(self) -> MatrixFunction:
        """`forge` as a server runs it."""
        assert self.forge is not None
        return MatrixFunction("attack", self.forge, self.kernel, self.forge, lambda _update: (1,))


class AttackerGroup(NamedTuple):
    """Workers that forge their updates together, from the server's step `first_step` on."""

    ranks: frozenset[int]
    attack: Attack
    first_step: int


attacks = PartRegistry(
    "attack",
    product=Attack,
    names=FamilyAliases(
        kinds={
            "sign_flip sign_flipping": RejectedAlias("a byzantine worker flips the sign by default; remove the attack"),
            "gaussian noise random": RejectedAlias("remove the attack, and give the fault `factor: 0, noise: 1.0`"),
        },
        usage_line="faults: [{kind: byzantine, ranks: [0], attack: $value}]",
    ),
)
register_attack = attacks.register


@register_attack("ipm")
def ipm(epsilon: AttackStrength = 0.1) -> Attack:
    """Send -epsilon times the mean of the honest updates: inner product manipulation.

    Source: Xie, Koyejo and Gupta, "Fall of Empires", UAI 2019, arXiv 1903.03936.

    Args:
        epsilon: the strength of the attack.
    """
    return Attack(lambda honest, _num_faulty: -epsilon * honest.mean(axis=0))


@register_attack("alie")
def alie(z: AttackStrength | None = None) -> Attack:
    """Send the mean of the honest updates minus z standard deviations, in each coordinate: "A Little Is Enough".

    Source: Baruch, Baruch and Goldberg, NeurIPS 2019, arXiv 1902.06156; z for null as in Karimireddy, He and Jaggi,
    ICLR 2022, arXiv 2006.09365.

    Args:
        z: number of sample standard deviations. Null for the quantile (n - f - s) / (n - f) of the standard normal
            distribution, where f of n workers are faulty and s = floor(n / 2 + 1) - f, at least 1.
    """

    def forge(honest: Any, num_faulty: int) -> Any:
        num = len(honest)
        supporters = max(1, (num + num_faulty) // 2 + 1 - num_faulty)
        if num == 1:  # one update has no spread
            return honest[0]
        factor = jax.scipy.special.ndtri(max(1, num - supporters) / num) if z is None else z
        return honest.mean(axis=0) - factor * honest.std(axis=0, ddof=1)

    return Attack(forge)


@register_attack("mimic")
def mimic(target: Annotated[int, Field(ge=0)] = 0) -> Attack:
    """Copy the update of one honest worker, so that robust rules favour its data over that of the others.

    Source: Karimireddy, He and Jaggi, ICLR 2022, arXiv 2006.09365.

    Note:
        The target is fixed. The authors' code chooses it from the first gradients.

    Args:
        target: the place of that worker among the honest ones of a step, in rank order; the last if there are fewer.
    """
    return Attack(lambda honest, _num_faulty: honest[min(target, len(honest) - 1)])


@register_attack("label_flip")
@also_called("label_flipping")
def label_flip() -> Attack:
    """Train on wrong labels: of C classes, class y becomes C - 1 - y.

    Source: Yin, Chen, Ramchandran and Bartlett, ICML 2018, arXiv 1803.01498 (9 - y on MNIST).
    """
    return Attack(relabel=lambda labels, num_classes: num_classes - 1 - labels)
