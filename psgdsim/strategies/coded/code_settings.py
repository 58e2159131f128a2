"""The parameters of `gradient_coding` that choose the code, and the rules for combining them."""

from __future__ import annotations

from dataclasses import dataclass
from typing import get_args

from psgdsim.codecs.base import Codec
from psgdsim.strategies.coded.codes.base import GradientCode
from psgdsim.strategies.coded.codes.cyclic import fractional_fallback
from psgdsim.strategies.coded.codes.registry import CodeName, CodePart
from psgdsim.strategies.coded.packets import MAX_GROWTH_IN_16_BITS


@dataclass(frozen=True)
class CodeSettings:
    """The code of `gradient_coding`, and the strategy's parameters that configure the code.

    Raises:
        ValueError: the code cannot use one of the parameters.
    """

    part: CodePart
    stragglers: int
    pieces: int
    copies: int | None
    code_seed: int | None
    approximate: bool

    def __post_init__(self) -> None:
        name = self.part.name
        if self.copies is not None and not self.part.has_argument("copies"):
            raise ValueError(
                f"copies: expected a code with that argument, such as stochastic or bernoulli; got {name!r}"
            )
        if self.pieces > 1 and not (self._is_user_code or self.part.has_argument("pieces")):
            raise ValueError(f"pieces: expected 1 with the approximate code {name!r}; got {self.pieces}")

    @property
    def _is_user_code(self) -> bool:
        return self.part.name not in get_args(CodeName)

    @property
    def is_exact(self) -> bool:
        """Whether the server gets the exact gradient."""
        return not self.approximate if self._is_user_code else self.part.name not in ("stochastic", "bernoulli")

    @property
    def fixed_redundancy(self) -> int | None:
        """The number of workers per block; None if only the finished code can tell."""
        if self._is_user_code or self.part.name == "bernoulli":
            return None
        return self.copies or self.stragglers + self.pieces

    @property
    def follows_run_seed(self) -> bool:
        """Whether each seed of the scenario draws another code."""
        return self.code_seed is None and self.part.is_random and self.part.name != "cyclic_repetition"

    @property
    def idle_keys(self) -> dict[str, str]:
        """The parameters without an effect, as in `Needs`."""
        reasons = {}
        if self.code_seed and not self.part.is_random:
            reasons["code_seed"] = f"with code {self.part.name}, which is not random"
        if not self._is_user_code:
            reasons["approximate"] = f"with code {self.part.name}, which has its own decoder"
        return reasons

    def seed(self, run_seed: int) -> int:
        """Return the seed of the code."""
        return run_seed if self.follows_run_seed else self.code_seed or 0

    def build(self, world_size: int, seed: int, *, is_coarse: bool = False) -> GradientCode:
        """Return the code, for packets of 16 bits if `is_coarse`; or raise `ValueError` if there is none."""
        code = self.part.build(
            world_size, self.stragglers, self.pieces, seed=seed, copies=self.copies, is_exact=self.is_exact
        )
        if is_coarse and self.part.name == "cyclic_repetition" and code.error_growth() > MAX_GROWTH_IN_16_BITS:
            return fractional_fallback(world_size, self.stragglers, self.pieces)
        return code

    def check(self, code: GradientCode) -> str:
        """Return a note on the code, or raise `ValueError` if decoding fails."""
        return self.part.check(code, advice="; if the code need not be exact, add `approximate: true`")

    def check_codec(self, codec: Codec) -> None:
        """Raise `ValueError` if a codec cannot encode the packets."""
        if self.pieces > 1 and (codec.is_oriented or codec.facts.needs_matrices):
            raise ValueError(
                "codec: expected one that needs no matrices, because strategy.pieces cuts them into vectors"
            )
