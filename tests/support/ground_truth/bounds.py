"""A row of the verification for a lower bound, which only tests need."""

from psgdsim.cli.verify.checks import VerifyResult


def at_least(name: str, limit: float, got: float, source: str) -> VerifyResult:
    """Check a number against a lower bound."""
    return VerifyResult(
        name, f"at least {limit:.9g}", f"{got:.9g}", source, max(0.0, limit - got) / (abs(limit) or 1.0)
    )
