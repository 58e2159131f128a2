"""The names that several compute models share, and the advice on models that psgdsim lacks."""

from __future__ import annotations

from typing import Any, Final

from psgdsim.base.parts.aliases import AliasError, AliasInput, FamilyAliases, PartPreset, RejectedAlias

_LOGNORMAL: Final = "{kind: lognormal, median: 10 ms, sigma: 0.2}"


_PER_WORKER_ADVICE: Final = RejectedAlias(
    "hosts has the machines' speeds", top_level="hosts.kinds: [{count: 2, speed: 0.5}]"
)


def require_single_time(entry: AliasInput) -> dict[str, Any]:
    """Refuse a list with a time for each worker."""
    if isinstance(entry.value, list):
        raise AliasError(_PER_WORKER_ADVICE._replace(reason=f"expected one time; {_PER_WORKER_ADVICE.reason}"))
    return {"time": entry.value}


def _parse_shorthand(value: Any) -> dict[str, Any] | None:
    """Read a time as a `constant` model; a bare number then gets the advice on units."""
    is_time = type(value) in (int, float) or (isinstance(value, str) and value[:1].isdigit())
    return {"kind": "constant", "time": value} if is_time else None


COMPUTE_ALIASES: Final = FamilyAliases(
    {
        "normal gaussian uniform gamma random": RejectedAlias(
            "psgdsim lacks this distribution; for a similar one,", _LOGNORMAL
        ),
        "heterogeneous per_worker per_rank": RejectedAlias(
            "hosts has the speeds of the machines",
            "{kind: constant, time: 10 ms}",
            "hosts.kinds: [{count: 2, speed: 0.5}]",
        ),
        "straggler stragglers": RejectedAlias(
            "choose bernoulli_slowdown for random ones, or fixed_slow_set",
            "{kind: bernoulli_slowdown, time: 10 ms, delay: 100 ms, probability: 0.1}",
        ),
        **{name: PartPreset("flops", {"device": name}) for name in ("v100", "a100", "h100", "h200", "b200")},
    },
    {
        "step_time time_per_step time_per_batch compute_time base base_time": "time",
        "times speeds": _PER_WORKER_ADVICE,
        "p prob": "probability",
        "workers": "ranks",
        "jitter std stddev": RejectedAlias(f"for times that vary, use another kind, such as {_LOGNORMAL}"),
    },
    parse_shorthand=_parse_shorthand,
    usage_line="compute: $value",
)
