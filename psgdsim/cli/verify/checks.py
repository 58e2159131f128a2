"""Comparisons of measured and expected values."""

from __future__ import annotations

from typing import NamedTuple


class VerifyResult(NamedTuple):
    """The result of one comparison.

    Attributes:
        name: the measured quantity.
        expected: the value given by the formula or the paper.
        got: the measured value.
        source: the source of the expected value.
        error: the difference relative to the expected value; None if the values are compared as strings.
        tolerance: the largest error that passes.
    """

    name: str
    expected: str
    got: str
    source: str
    error: float | None = None
    tolerance: float = 0.0

    @property
    def is_right(self) -> bool:
        """Whether the values are equal or within the tolerance."""
        return self.expected == self.got if self.error is None else self.error <= self.tolerance


def compare(name: str, expected: float, got: float, source: str, tolerance: float = 1e-12) -> VerifyResult:
    """Compare two numbers; the tolerance is relative, or absolute if the expected value is 0.

    Example:
        >>> compare("time [s]", 2.0, 2.5, "a law").error
        0.25
    """
    error = abs(got - expected) / (abs(expected) or 1.0)
    return VerifyResult(name, f"{expected:.9g}", f"{got:.9g}", source, error, tolerance)


def at_most(name: str, limit: float, got: float, source: str) -> VerifyResult:
    """Check a number against an upper bound.

    Example:
        >>> at_most("messages", 3, 2, "a law").is_right
        True
    """
    return VerifyResult(name, f"at most {limit:.9g}", f"{got:.9g}", source, max(0.0, got - limit) / (abs(limit) or 1.0))
