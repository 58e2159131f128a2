"""Rules that choose the clients of a federated round."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from typing import Any, NamedTuple

from psgdsim.base.errors import StrategyError, format_value
from psgdsim.base.lazy import np
from psgdsim.base.parts.registry import PartRegistry
from psgdsim.base.parts.settings import Count
from psgdsim.base.randomness.factory_rng import seeded_if_imported
from psgdsim.base.user_code.sources import is_built_in


class Candidates(NamedTuple):
    """The server's knowledge of the clients at the start of a round.

    Attributes:
        round: the round; the first is 1.
        ranks: the clients that have a batch and are not known to be lost, ascending.
        num_samples: the number of training samples of every client, by rank.
        losses: the mean training loss of each client's last round, by rank; empty unless the rule `needs_losses`.
        state: with `has_state`, a dict that is kept between rounds and saved with the run; it takes numbers and numpy
            arrays, also in containers. Otherwise None.
    """

    round: int
    ranks: Sequence[int]
    num_samples: Sequence[int]
    losses: Mapping[int, float]
    state: dict[Any, Any] | None = None


@dataclass(frozen=True)
class ClientSelection:
    """A rule that chooses the clients of a round; runs on the server, in plain Python.

    Args:
        choose: `(candidates, num, generator) -> ranks`, at least one of `candidates.ranks`. `num` is the number that
            `client_fraction` asks for, at most the number of candidates. The numpy generator is seeded for the round.
        needs_losses: whether clients send their training loss with each update.
        has_state: whether `choose` keeps something in `candidates.state`.
    """

    choose: Callable[[Candidates, int, np.random.Generator], Iterable[int]]
    needs_losses: bool = False
    has_state: bool = False

    def new_state(self) -> dict[Any, Any] | None:
        """Return `Candidates.state` for the first round."""
        return {} if self.has_state else None

    def chosen(self, candidates: Candidates, num: int, generator: np.random.Generator, seed: int = 0) -> list[int]:
        """Return the result of `choose` in ascending order; raise `StrategyError` for an invalid result.

        The global generators follow `seed` and the round.
        """
        with nullcontext() if is_built_in(self.choose) else seeded_if_imported(seed, f"clients {candidates.round}"):
            ranks = sorted(int(rank) for rank in self.choose(candidates, min(num, len(candidates.ranks)), generator))
        if not ranks or len({*ranks} & {*candidates.ranks}) < len(ranks):
            raise StrategyError(
                f"strategy.selection, round {candidates.round}: expected one or more different ranks of "
                f"{format_value(list(candidates.ranks))}; got {format_value(ranks)}"
            )
        return ranks


client_selections = PartRegistry("client selection", product=ClientSelection)
register_client_selection = client_selections.register


@register_client_selection("round_robin")
def round_robin() -> ClientSelection:
    """Take the clients in rank order, so that all train equally often: cyclic participation.

    Source: Cho et al., "On the Convergence of Federated Averaging with Cyclic Client Participation", ICML 2023, arXiv
    2302.03109.
    """

    def choose(candidates: Candidates, num: int, _generator: np.random.Generator) -> list[int]:
        first = (candidates.round - 1) * num
        return [candidates.ranks[index % len(candidates.ranks)] for index in range(first, first + num)]

    return ClientSelection(choose)


@register_client_selection("power_of_choice")
def power_of_choice(pool: Count) -> ClientSelection:
    """Sample a pool of clients in proportion to their sample counts, and take those with the largest loss.

    The loss comes from a client's last round, and is infinite before the client's first round. With a pool no larger
    than a round, this is sampling by size.

    Source: Cho, Wang and Joshi, "Client Selection in Federated Learning", arXiv 2010.01243, the variant rpow-d.

    Args:
        pool: number of clients whose losses are compared, d.
    """

    def choose(candidates: Candidates, num: int, generator: np.random.Generator) -> list[int]:
        sizes = np.array([candidates.num_samples[rank] for rank in candidates.ranks])
        drawn = generator.choice(
            candidates.ranks, min(max(pool, num), len(sizes)), replace=False, p=sizes / sizes.sum()
        )
        return sorted(drawn.tolist(), key=lambda rank: -candidates.losses.get(rank, math.inf))[:num]

    return ClientSelection(choose, needs_losses=True)
