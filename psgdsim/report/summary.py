"""The key numbers of a run in words, as the terminal and Python show them."""

from __future__ import annotations

import itertools
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final

from psgdsim.core.views.rules import listed
from psgdsim.report.large_models import model_rows
from psgdsim.report.scripts import script_rows
from psgdsim.report.units import bytes_text, number_text

MAX_SPANS: Final = 4
"""With more ranges of ranks, the summary only counts the devices."""


def summary_rows(summary: Mapping[str, Any], folder: object) -> dict[str, str]:
    """Return the key numbers that a run has, by their names."""
    final = summary.get("final") or {}
    sent = summary.get("bytes") or {}
    rows = {
        "status": summary.get("status"),
        "mode": summary.get("mode"),
        "engine": None if "script" in summary else summary.get("engine"),
        "devices": _devices(summary.get("devices") or [], is_by_rank=summary.get("mode") == "real"),
        "time": _seconds(summary.get("time_s")),
        "wall time": _seconds(summary.get("wall_s")),
        "steps": summary.get("steps"),
        "per step": _step(summary),
        "models": _models(summary.get("num_models")),
        "ended by": summary.get("ended_by"),
        "resumed": "; ".join(map(_resumed, summary.get("resumed", ()))) or None,
        "restarts": _restarts(summary.get("restarts")),
        **_membership(summary.get("membership")),
        "ranks out": _ranks_out(summary),
        **_efficiency(summary),
        **model_rows(summary),
        **script_rows(summary),
        "per device": _memory(summary.get("device_memory")),
        "test accuracy": _number(final.get("test_accuracy"), ".4f"),
        "test loss": _number(final.get("test_loss"), ".6g"),
        "train loss": _number(final.get("train_loss"), ".6g"),
        "perplexity": _number(final.get("test_perplexity"), ".4g"),
        **{name: _number(final.get(name), ".6g") for name in summary.get("metrics", ())},
        **_privacy(summary.get("privacy")),
        "best": "{metric} {value:.6g} after step {step}".format(**summary["best"]) if "best" in summary else None,
        "bytes sent": _nbytes(sent.get("total")),
        "folder": folder,
    }
    return {name: str(value) for name, value in rows.items() if value is not None}


def _step(summary: Mapping[str, Any]) -> str | None:
    if "step_s" not in summary:
        return None
    basis = "in a long run" if summary["step_basis"] == "steady" else "on average"
    return f"{_seconds(summary['step_s'])} {basis}; utilisation {number_text(100 * summary['utilisation'])} %"


def _nbytes(nbytes: int | None) -> str | None:
    if nbytes is None:
        return None
    return f"{nbytes:,d}" if nbytes < 10**15 else f"{nbytes:,d} ({bytes_text(nbytes)})"


def _models(num: int | None) -> str | None:
    return None if num is None else f"{num}, trained at once; the metrics are those of the best"


def _devices(names: Sequence[str], *, is_by_rank: bool) -> str | None:
    """Return the devices of a run in one line: with their ranks, or only counted by model if there are many.

    Example:
        >>> _devices(["cpu", "cpu", "gpu 0 (A100)", "cpu"], is_by_rank=True)
        'cpu: ranks 0-1, 3; gpu 0 (A100): rank 2'
        >>> _devices([f"gpu {rank % 8} (A100)" for rank in range(64)], is_by_rank=True)
        'gpu (A100): 64 ranks'
    """
    if len(names) < 2:
        return names[0] if names else None
    spans: dict[str, list[str]] = {}
    for name, group in itertools.groupby(range(len(names)), key=names.__getitem__):
        first, *others = group
        spans.setdefault(name, []).append(f"{first}-{others[-1]}" if others else str(first))
    if is_by_rank and sum(map(len, spans.values())) <= MAX_SPANS:
        return "; ".join(f"{name}: rank{'s' * (names.count(name) > 1)} {', '.join(spans[name])}" for name in spans)
    models = Counter(re.sub(r" \S+ \(", " (", name, count=1) for name in names)
    unit = "rank" if is_by_rank else "device"
    return "; ".join(f"{model}: {num} {unit}{'s' * (num > 1)}" for model, num in models.items())


def _privacy(found: Mapping[str, Any] | None) -> dict[str, str]:
    if found is None or found.get("epsilon") is None:
        return {}
    earlier = "; it was {earlier_epsilon:.4g} for the initial weights" * ("earlier_epsilon" in found)
    return {"epsilon": ("{epsilon:.4g} at delta {delta:g}, with noise {noise:g}" + earlier).format(**found)}


def _membership(found: Mapping[str, Any] | None) -> dict[str, Any]:
    if found is None or not found["steps_committed"]:
        return {}
    return {
        "workers": f"{number_text(found['mean_workers'])} on average; changes of membership: {len(found['views']) - 1}",
        "steps repeated": found["steps_repeated"],
        "time lost": f"{number_text(found['detect_s'])} s detecting, {number_text(found['recover_s'])} s recovering",
    }


def _ranks_out(summary: Mapping[str, Any]) -> str | None:
    """Return the ranks of an elastic run that were lost or joined late, and those that its last view lacks."""
    views = (summary.get("membership") or {}).get("views")
    if not views:
        return None
    everyone = set(range(summary["world_size"]))
    always = everyone.intersection(*(view["members"] for view in views if view["members"]))
    out = (everyone - always).union(*(view.get("lost", ()) for view in views))  # releases before 0.11 lack the key
    if not out:
        return None
    at_end = everyone.difference(views[-1]["members"])
    return f"{listed(out)}; at the end: {listed(at_end) or 'none'}"


def _memory(nbytes: Mapping[str, int] | None) -> str | None:
    if nbytes is None:
        return None
    parts = ", ".join(f"{name} {nbytes[name] / 1e9:.4g}" for name in ("parameters", "gradients", "optimizer"))
    capacity = f" of {nbytes['capacity'] / 1e9:.4g}" if nbytes["capacity"] else ""
    return f"{nbytes['total'] / 1e9:.4g}{capacity} GB without activations: {parts}"


def _efficiency(summary: Mapping[str, Any]) -> dict[str, Any]:
    found = summary.get("membership") or {"efficiency": summary.get("efficiency"), "baseline": "simulated"}
    efficiency = _number(found["efficiency"], ".3f")
    return {"efficiency": efficiency and f"{efficiency} of the samples per second without faults ({found['baseline']})"}


def _restarts(found: Sequence[Mapping[str, Any]] | None) -> str | None:
    if not found:
        return None
    lost, waited = (sum(each[name] for each in found) for name in ("lost_steps", "wait_s"))
    return f"{len(found)} from checkpoints; steps lost: {lost}; {waited:.6g} s of waiting"


def _resumed(loss: Mapping[str, Any]) -> str:
    return f"after step {loss['after_step']} (steps lost: {loss['lost_steps']}, ranks anew: {len(loss['lost_ranks'])})"


def _seconds(value: Any) -> str | None:
    return None if value is None else f"{value:.6g} s"


def _number(value: Any, form: str) -> str | None:
    return None if value is None else format(value, form)
