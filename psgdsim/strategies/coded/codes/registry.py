"""The family of codes: the built-in codes, and the validation of user-supplied matrices."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Any, Final, Literal

from psgdsim.base.lazy import np
from psgdsim.base.parts.aliases import FamilyAliases
from psgdsim.base.parts.matrix_parts import MatrixPart, matrix_spec
from psgdsim.base.parts.registry import PartRegistry
from psgdsim.strategies.coded.codes.approximate import BernoulliCode, StochasticCode
from psgdsim.strategies.coded.codes.base import GradientCode
from psgdsim.strategies.coded.codes.cyclic import cyclic_code
from psgdsim.strategies.coded.codes.fractional import fractional_code
from psgdsim.strategies.coded.codes.matrix import MAX_GROWTH, MatrixCode, straggler_sets

CodeName = Literal["fractional_repetition", "cyclic_repetition", "stochastic", "bernoulli"]

_ROUNDING_TOLERANCE: Final = 1e-2
"""A code that misses by less than this probably has rounded entries."""


@dataclass(frozen=True, eq=False)
class CodePart(MatrixPart):
    """A code that a scenario names, before the number of workers is known."""

    key = "code"
    randomness_advice = "draw from the argument `rng`"

    @property
    def is_random(self) -> bool:
        """Whether the code depends on a seed."""
        return self.has_argument("rng") or self.has_argument("code_seed")

    def build(
        self,
        world_size: int,
        stragglers: int,
        pieces: int = 1,
        *,
        seed: int = 0,
        copies: int | None = None,
        is_exact: bool = True,
    ) -> GradientCode:
        """Return the code for a number of workers; use `check` to verify decodability.

        Raises:
            ValueError: there is no such code.
        """
        if stragglers >= world_size:
            raise ValueError(f"stragglers: expected less than world_size ({world_size}); got {stragglers}")
        if stragglers + pieces > world_size:
            most = world_size - stragglers
            raise ValueError(f"pieces: expected at most world_size minus stragglers ({most}); got {pieces}")
        supplied: dict[str, Any] = {
            "world_size": world_size,
            "stragglers": stragglers,
            "pieces": pieces,
            "copies": copies or stragglers + pieces,
            "code_seed": seed,
            "rng": np.random.default_rng(seed),  # so that users can draw the same matrix themselves
        }
        if isinstance(code := self.call(**supplied), GradientCode):
            return code
        return MatrixCode(self._to_coefficients(self.matrix(**supplied), pieces), stragglers, is_exact=is_exact)

    def _to_coefficients(self, matrix: np.ndarray, pieces: int) -> np.ndarray:
        coefficients = np.atleast_3d(matrix)
        if coefficients.shape[2:] != (pieces,):
            expected = f"the shape (workers, blocks, {pieces}), with a coefficient for each piece of each block"
            if pieces == 1:
                expected = "the shape (workers, blocks), as the strategy has 1 piece"
            is_assignment = matrix.ndim == 2 and np.isin(matrix, (0, 1)).all()
            hint = (
                "; coded_shuffle takes zeros and ones as the `assignment` of the code linear" if is_assignment else ""
            )
            raise self.error(f"expected {expected}; got {matrix.shape}{hint}")
        return coefficients

    def check(self, code: GradientCode, advice: str = "") -> str:
        """Check that a built code decodes, and return a note to show before the run.

        Args:
            code: the result of `build`.
            advice: ends the error about a code that does not decode.

        Raises:
            ValueError: a matrix that should be exact does not decode, or amplifies rounding errors too much.
        """
        if not isinstance(code, MatrixCode):
            return code.note and f"code {self.name}: {code.note}"
        if idle := [worker for worker in range(code.num_workers) if not code.row(worker)]:
            raise self.error(f"expected a block for each worker; got only zeros for worker {idle[0]}")
        if not code.is_exact:
            return ""
        growth = code.worst_case.growth
        if growth > MAX_GROWTH:
            another_draw = "; another seed of the code may pass" if self.is_random else ""
            raise self.error(_explain_refusal(code, otherwise=another_draw + advice))
        return (
            f"code {self.name} decodes{_describe_tested_sets(code)}, and multiplies rounding errors by up to "
            f"{growth:.3g}"
        )


def _explain_refusal(code: MatrixCode, otherwise: str) -> str:
    """Say why a code is refused, and name the likely mistake; `otherwise` is the advice if there is none."""
    stragglers, growth = code.worst_case
    if code.weights(range(code.num_workers)) is None:
        stragglers = ()
    when = f"without the workers {list(stragglers)}" if stragglers else "even with all workers"
    if growth < math.inf:
        expected = f"expected at most {MAX_GROWTH:,.0f}"
        return f"{when}, decoding multiplies the rounding errors of float32 by {growth:,.0f}; {expected}{otherwise}"
    failure = f"{when}, no combination of the rows counts each block once"
    if (deviation := code.deviation(stragglers)) < _ROUNDING_TOLERANCE:
        return f"{failure}, but one misses by only {deviation:.1g}; if the entries are rounded, give them in float64"
    if code.num_blocks == code.num_workers:
        transposed = MatrixCode(code.coefficients.swapaxes(0, 1), code.stragglers)
        if transposed.worst_case.growth < math.inf:
            return f"{failure}; the transpose decodes: rows are workers, and columns are blocks"
    num_needed = code.stragglers + code.pieces
    if (fewest := min(map(len, code.holders()))) < num_needed:
        failure += f"; each block must be on stragglers + pieces = {num_needed} workers, but one is on {fewest}"
    return failure + otherwise


def _describe_tested_sets(code: GradientCode) -> str:
    if not code.stragglers:
        return ""
    num_tested = len(straggler_sets(code.num_workers, code.stragglers))
    scope = "all" if num_tested == math.comb(code.num_workers, code.stragglers) else "a sample of"
    return f" for {scope} {num_tested:,} sets of stragglers"


SUPPLIED_ARGUMENTS: Final = ("world_size", "stragglers", "pieces", "copies", "code_seed", "rng")

_NAMES: Final = FamilyAliases(
    parse_shorthand=matrix_spec, usage_line="strategy: {kind: gradient_coding, stragglers: 1, code: $value}"
)

codes = PartRegistry("code", product=CodePart, names=_NAMES, supplied=SUPPLIED_ARGUMENTS)
register_code = codes.register


def as_code(code: str | CodePart) -> CodePart:
    """Return a `CodePart`, given either the part or a code name."""
    return codes[code].build() if isinstance(code, str) else code


@register_code("cyclic_repetition")
def cyclic_repetition(world_size: int, stragglers: int, pieces: int, code_seed: int) -> GradientCode:
    """Give each worker of a ring the next s + m blocks; exact.

    One large ring amplifies rounding errors. Such a ring is used only for m = 1, and only if its decoding weights stay
    below 1,000 for every set of stragglers. Otherwise, neighbours form rings of at least s + m workers, with the same
    load. If even the small rings would multiply rounding errors by more than 1,000, the run uses
    `fractional_repetition`, and says so.

    Source: Tandon, Lei, Dimakis and Karampatziakis, ICML 2017, arXiv 1612.03301; Ye and Abbe, arXiv 1802.03475.

    Note:
        Small rings use sines and cosines in place of the polynomials of Ye and Abbe.
    """
    return cyclic_code(world_size, stragglers, pieces, code_seed)


@register_code("fractional_repetition")
def fractional_repetition(world_size: int, stragglers: int, pieces: int) -> GradientCode:
    """Give the same blocks to groups of s + m workers; exact.

    With m = 1, the code does not amplify the errors of rounding or of a codec. If s + m does not divide N, each block
    is still on s + m workers, but some workers compute more blocks than others.

    Source: Tandon, Lei, Dimakis and Karampatziakis, ICML 2017, arXiv 1612.03301.
    """
    return fractional_code(world_size, stragglers, pieces)


@register_code("stochastic")
def stochastic(world_size: int, stragglers: int, copies: int) -> GradientCode:
    """Put each block on d workers, with equal weights; exact on average if the stragglers are random.

    With d = 1, the code simply ignores the stragglers.

    Source: Bitar, Wootters and El Rouayheb, ISIT 2019, arXiv 1905.05383.
    """
    return StochasticCode(world_size, stragglers, copies)


@register_code("bernoulli")
def bernoulli(world_size: int, stragglers: int, copies: int, code_seed: int) -> GradientCode:
    """Put each block on each worker with probability d / N; approximate.

    The server weights the sums so that each block counts as close to once as possible.

    Source: Charles, Papailiopoulos and Ellenberg, arXiv 1711.06771.

    Note:
        A placement that leaves out a worker or a block is drawn again.
    """
    return BernoulliCode(world_size, stragglers, copies, code_seed)


@register_code("matrix")
def matrix(rows: list[list[float | list[float]]]) -> Any:
    """Take the coefficients as they are written; `code: [[...], ...]` is short for it.

    Args:
        rows: for each worker, its coefficient of each block, which is 0 unless it computes the block. With several
            pieces, a list with a coefficient for each piece.
    """
    return rows
