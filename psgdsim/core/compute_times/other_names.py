"""The names that several compute models share, and the advice on those that psgdsim lacks."""

from __future__ import annotations

from typing import Any, Final

from psgdsim.base.names import Differs, FamilyNames, Given, Preset, Refusal

_LOGNORMAL: Final = "{kind: lognormal, median: 10 ms, sigma: 0.2}"


_PER_WORKER: Final = Differs("hosts has the machines' speeds", at_top="hosts.kinds: [{count: 2, speed: 0.5}]")


def one_time(given: Given) -> dict[str, Any]:
    """Refuse a list with a time for each worker."""
    if isinstance(given.value, list):
        raise Refusal(_PER_WORKER._replace(why=f"expected one time; {_PER_WORKER.why}"))
    return {"time": given.value}


def _bare(value: Any) -> dict[str, Any] | None:
    """Read a time as a constant one; a bare number then gets the advice on units."""
    is_time = type(value) in (int, float) or (isinstance(value, str) and value[:1].isdigit())
    return {"kind": "constant", "time": value} if is_time else None


NAMES: Final = FamilyNames(
    {
        "normal gaussian uniform gamma random": Differs(
            "psgdsim lacks this distribution; for a similar one,", _LOGNORMAL
        ),
        "heterogeneous per_worker per_rank": Differs(
            "hosts has the speeds of the machines",
            "{kind: constant, time: 10 ms}",
            "hosts.kinds: [{count: 2, speed: 0.5}]",
        ),
        "straggler stragglers": Differs(
            "choose bernoulli_slowdown for random ones, or fixed_slow_set",
            "{kind: bernoulli_slowdown, time: 10 ms, delay: 100 ms, probability: 0.1}",
        ),
        **{name: Preset("flops", {"device": name}) for name in ("v100", "a100", "h100", "h200", "b200")},
    },
    {
        "step_time time_per_step time_per_batch compute_time base base_time": "time",
        "times speeds": _PER_WORKER,
        "p prob": "probability",
        "workers": "ranks",
        "jitter std stddev": Differs(f"for times that vary, use another kind, such as {_LOGNORMAL}"),
    },
    bare=_bare,
    line="compute: $value",
)
