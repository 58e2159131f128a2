"""The key numbers of a run in words, as shown in the terminal and in Python."""

from __future__ import annotations

import itertools
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from psgdsim.base.errors import PsgdsimError, format_count, plural
from psgdsim.base.output.display import DisplayBlock, TextTable
from psgdsim.base.output.terminal import TextStyle
from psgdsim.base.output.text_tables import StyledText, VerbatimText
from psgdsim.core.metrics.workers import STATISTIC_SUFFIXES
from psgdsim.core.views.rules import describe_ranks, format_rank_list
from psgdsim.report.large_models import model_rows
from psgdsim.report.next_step import suggest_next_command
from psgdsim.report.personal import CLIENT_MEAN_COLUMNS
from psgdsim.report.run_setup import method_name, network_name
from psgdsim.report.scripts import script_rows
from psgdsim.report.sites import sites_table
from psgdsim.report.units import bytes_text, number_text
from psgdsim.runs.results.provenance import has_fallen_behind
from psgdsim.runs.results.traffic import checkpoint_note
from psgdsim.scenario.stored import scenario_data

MAX_RANK_RANGES: Final = 4
"""With more ranges of ranks, the summary only counts the devices."""

MAX_LOSSES: Final = 4
"""The number of losses of workers that the summary names."""

SummaryRow = tuple[str, str]

_ENGINES: Final = {
    "event-driven": "simulation of every computation and message",
    "vectorized": "simulation of all workers at once (vectorized)",
    "arrivals first": "simulation of the times, then of the training (arrivals first)",
    "time only": "simulation of the time only, without training",
}

_STYLES: Final[dict[str, TextStyle]] = {"completed": "good", "stopped": "warning", "failed": "error", "killed": "error"}


def summary_blocks(
    summary: Mapping[str, Any], folder: Path, *, above: Iterable[SummaryRow] = (), below: Iterable[SummaryRow] = ()
) -> Iterator[DisplayBlock]:
    """Yield a run's summary table between the rows `above` and `below`, then the command to try next."""
    rows = summary_rows(summary, _stored_scenario(folder))
    yield TextTable((), [*above, *rows.items(), *below, ("folder", VerbatimText(str(folder)))])
    if summary.get("sites"):
        yield sites_table(summary)
    if line := suggest_next_command(summary, folder):
        yield line


def _stored_scenario(folder: Path) -> Mapping[str, Any]:
    try:
        return scenario_data(folder)
    except (OSError, UnicodeError, PsgdsimError):  # the numbers of a damaged folder are still worth showing
        return {}


def summary_rows(summary: Mapping[str, Any], scenario: Mapping[str, Any]) -> dict[str, str]:
    """Return the rows of a run's summary by label; `scenario` is the run's scenario as plain data."""
    final = summary.get("final") or {}
    sent = summary.get("bytes") or {}
    status = summary.get("status")
    is_real = summary.get("mode") == "real"
    has_own_clock = is_real and (scenario.get("real") or {}).get("emulate", "none") == "none"
    rows = {
        "status": status and styled_status(status),
        "mode": _format_mode(summary, is_emulated=is_real and not has_own_clock),
        "method": _format_method(summary, scenario),
        **script_rows(summary),
        "workers": _format_workers(summary),
        "network": _format_network(summary, scenario, has_own_clock=has_own_clock),
        "assumed": ", ".join(f"{key} {text}" for key, text in summary.get("assumed", {}).items()) or None,
        "devices": _format_devices(summary.get("devices") or [], is_by_rank=is_real),
        "steps": _format_steps(summary),
        "measured time" if is_real else "simulated time": _format_time(summary),
        "wall time": _format_wall_time(summary.get("wall_s"), is_real=is_real),
        "per step": _format_step_time(summary),
        "models": _format_models(summary.get("num_models")),
        "resumed": "; ".join(map(_format_resume, summary.get("resumed", ()))) or None,
        "restarts": _format_restarts(summary.get("restarts")),
        **_membership_rows(summary.get("membership")),
        "ranks out": _format_absent_ranks(summary),
        "lost workers": _lost_workers(summary.get("lost_workers", ())),
        **_efficiency_rows(summary),
        **model_rows(summary),
        "per device": _format_memory(summary.get("device_memory")),
        **_score_rows(summary, scenario),
        "perplexity": _format_number(final.get("test_perplexity"), ".4g"),
        **{name: _format_number(final.get(name), ".6g") for name in _own_rows(summary)},
        **_privacy_rows(summary.get("privacy"), final.get("epsilon")),
        "best": "{metric} {value:.6g} after step {step}".format(**summary["best"]) if "best" in summary else None,
        "bytes sent": _format_nbytes(sent.get("total")),
        "on hosts' links": _format_link_bytes(summary),
        "besides": checkpoint_note(summary, scenario),
        "trade-off": _format_trade_off(summary, scenario),
    }
    return {name: value for name, value in rows.items() if value is not None}


def _own_rows(summary: Mapping[str, Any]) -> list[str]:
    """Return the metrics that get a row; the table of sites tells more than statistics over them."""
    of_sites = {name for site in summary.get("sites", {}).values() for name in site["final"]}
    final = summary.get("final") or {}
    in_table = {name + suffix for name in of_sites for suffix in STATISTIC_SUFFIXES if final.get(name) is not None}
    return [name for name in summary.get("metrics", ()) if name not in in_table]


def _score_rows(summary: Mapping[str, Any], scenario: Mapping[str, Any]) -> dict[str, str | None]:
    """Return the rows with accuracy and loss; personal models are judged by their clients' scores."""
    is_personal = bool((scenario.get("strategy") or {}).get("local_parameters"))
    final, rows = summary.get("final") or {}, {}
    for name, form in (("test_accuracy", ".4f"), ("test_loss", ".6g"), ("train_loss", ".6g")):
        text, mean = (_format_number(final.get(column), form) for column in (name, CLIENT_MEAN_COLUMNS.get(name, "")))
        if (is_personal or summary.get("scores_clients")) and mean is not None:
            text = f"{mean}, the mean of the clients' personal models"
        elif is_personal and text is not None:
            text = f"{text}, of the server's model without the personal layers"
        rows[name.replace("_", " ")] = text
    return rows


def styled_status(status: str) -> str:
    """Return the status of a run as coloured text."""
    return StyledText(status, _STYLES.get(status))


def _format_mode(summary: Mapping[str, Any], *, is_emulated: bool) -> str | None:
    if summary.get("mode") == "real":
        return "real processes, with emulated links and compute times" if is_emulated else "real processes"
    if "script" in summary:
        return "simulation of the script's computations and messages"
    return summary.get("mode") and _ENGINES.get(summary.get("engine", ""), "simulation")


def _format_method(summary: Mapping[str, Any], scenario: Mapping[str, Any]) -> str | None:
    if not scenario.get("strategy"):
        return None
    name = method_name(scenario["strategy"], scenario.get("codec") or {"kind": "identity"})
    return f"{name}, with the model's own aggregate" if summary.get("own_aggregate") else name


def _format_workers(summary: Mapping[str, Any]) -> str | None:
    if "world_size" not in summary:
        return None
    num = summary.get("num_servers", 0)
    workers = f"{summary['world_size']:,}"
    if not num:
        return workers
    return f"{workers}, and {format_count(num, 'server')}"


def _format_network(summary: Mapping[str, Any], scenario: Mapping[str, Any], *, has_own_clock: bool) -> str | None:
    if not scenario.get("topology"):
        return None
    if not has_own_clock:
        kinds = (scenario.get("hosts") or {}).get("kinds", ())
        has_own_links = any(kind.get("uplink") or kind.get("downlink") for kind in kinds)
        name = network_name(scenario["topology"])
        return f"{name}, and the links of hosts.kinds" if has_own_links else name
    is_local = len({machine.partition(", process ")[0] for machine in summary.get("machines", ())}) == 1
    return f"{'loopback on one machine' if is_local else 'that of the machines'}, not the scenario's topology"


def _format_steps(summary: Mapping[str, Any]) -> str | None:
    if summary.get("steps") is None:
        return None
    if "ended_by" not in summary:
        return str(summary["steps"])
    if summary["ended_by"] == "availability":
        return f"{summary['steps']}, not all: the availability trace has ended"
    text = f"{summary['steps']}, ended by {summary['ended_by']}"
    if reached := summary.get("target_reached"):
        text += f", which step {reached['step']} reached after {reached['time_s']:.6g} s"
    return text


def _format_wall_time(seconds: float | None, *, is_real: bool) -> str | None:
    if seconds is None:
        return None
    how = "with the start of the ranks" if is_real else "while simulating"
    return f"{number_text(seconds)} s, measured {how}"


def _format_time(summary: Mapping[str, Any]) -> str | None:
    if has_fallen_behind(summary):
        return "none, because this machine was too slow for the emulation"
    return _format_seconds(summary.get("time_s"))


def _format_step_time(summary: Mapping[str, Any]) -> str | None:
    if "step_s" not in summary or has_fallen_behind(summary):
        return None
    basis = "in a long run" if summary["step_basis"] == "steady" else "on average"
    return f"{_format_seconds(summary['step_s'])} {basis}; utilisation {number_text(100 * summary['utilisation'])} %"


def _format_nbytes(nbytes: int | None) -> str | None:
    if nbytes is None:
        return None
    return f"{nbytes:,d}" if nbytes < 1000 else f"{nbytes:,d} ({bytes_text(nbytes)})"


def _format_link_bytes(summary: Mapping[str, Any]) -> str | None:
    sent = summary.get("bytes") or {}
    text = _format_nbytes(sent.get("link_total"))
    if text is None or not sent["relay_total"]:
        return text
    if "relay" in summary:
        return f"{text}, with the copies of the relay on {summary['relay']}"
    maker = "their senders" if summary["mode"] == "real" else "the relay"
    return f"{text}, with the copies of multicasts that {maker} made"


def _format_trade_off(summary: Mapping[str, Any], scenario: Mapping[str, Any]) -> str | None:
    """Return the bytes and the computation of a run with redundancy, relative to a ring all-reduce."""
    ratios = summary.get("versus_ring") or {}
    if not (bytes_ratio := ratios.get("bytes_ratio")):
        return None
    rings = f"{summary['num_models']} rings" if "num_models" in summary else "a ring"
    if (scenario.get("codec") or {}).get("kind", "identity") != "identity":
        rings += " without a codec"
    if summary.get("bytes", {}).get("relay_total"):
        rings += ", counting the copies of multicasts"
    factor = number_text(max(bytes_ratio, 1 / bytes_ratio), 2)
    computation = f"{number_text(ratios['computation_ratio'])} times the computation"
    if factor == "1":
        return f"about as many bytes as {rings}, and {computation}"
    if bytes_ratio > 1:
        return f"{factor} times as many bytes as {rings}, and {computation}"
    return f"{factor} times fewer bytes than {rings}, for {computation}"


def _format_models(num: int | None) -> str | None:
    return (
        None if num is None else f"{num}, trained at once; the metrics are means over seeds, at the best learning rate"
    )


def _format_devices(names: Sequence[str], *, is_by_rank: bool) -> str | None:
    """Return the devices of a run in one line: with their ranks, or only counted by model if there are many.

    Example:
        >>> _format_devices(["cpu", "cpu", "gpu 0 (A100)", "cpu"], is_by_rank=True)
        'cpu: ranks 0-1, 3; gpu 0 (A100): rank 2'
        >>> _format_devices([f"gpu {rank % 8} (A100)" for rank in range(64)], is_by_rank=True)
        'gpu (A100): 64 ranks'
    """
    if {*names} <= {"cpu"}:  # nothing to tell
        return None
    if len(names) < 2:
        return names[0]
    spans: dict[str, list[str]] = {}
    for name, group in itertools.groupby(range(len(names)), key=names.__getitem__):
        first, *others = group
        spans.setdefault(name, []).append(f"{first}-{others[-1]}" if others else str(first))
    if is_by_rank and sum(map(len, spans.values())) <= MAX_RANK_RANGES:
        nouns = {name: plural("rank", names.count(name)) for name in spans}
        return "; ".join(f"{name}: {nouns[name]} {', '.join(spans[name])}" for name in spans)
    models = Counter(re.sub(r" \S+ \(", " (", name, count=1) for name in names)
    unit = "rank" if is_by_rank else "device"
    return "; ".join(f"{model}: {format_count(num, unit)}" for model, num in models.items())


def _privacy_rows(privacy: Mapping[str, Any] | None, evaluated: float | None) -> dict[str, str]:
    if privacy is None:
        return {}
    if privacy.get("epsilon") is None:  # the run has not ended
        return (
            {} if evaluated is None else {"epsilon": f"{evaluated:.4g} at the last evaluation; later rounds add to it"}
        )
    earlier = "; it was {earlier_epsilon:.4g} for the initial weights" if "earlier_epsilon" in privacy else ""
    spent = "{epsilon:.4g} per {unit} at delta {delta:g}, with noise {noise:g}" + earlier
    repeated = "; {repeated_rounds} repeated rounds count too" if "repeated_rounds" in privacy else ""
    seeded = "; only with a real run's secret noise: this run's is seeded" if privacy.get("is_seeded", True) else ""
    return {"epsilon": (spent + repeated + seeded).format_map({"unit": "client", **privacy})}


def _membership_rows(membership: Mapping[str, Any] | None) -> dict[str, Any]:
    if membership is None or not membership["steps_committed"]:
        return {}
    num_changes = len(membership["views"]) - 1
    return {
        "active workers": f"{number_text(membership['mean_workers'])} on average; changes of membership: {num_changes}",
        "steps repeated": str(membership["steps_repeated"]),
        "time lost": f"{number_text(membership['detect_s'])} s detecting, "
        f"{number_text(membership['recover_s'])} s recovering",
    }


def _format_absent_ranks(summary: Mapping[str, Any]) -> str | None:
    """List an elastic run's ranks that were lost or joined late, and the ranks missing at the end."""
    views = (summary.get("membership") or {}).get("views")
    if not views:
        return None
    everyone = set(range(summary["world_size"]))
    always = everyone.intersection(*(view["members"] for view in views if view["members"]))
    out = (everyone - always).union(*(view["lost"] for view in views))
    if not out:
        return None
    at_end = everyone.difference(views[-1]["members"])
    return f"{format_rank_list(out)}; at the end: {format_rank_list(at_end) or 'none'}"


def _lost_workers(losses: Sequence[Mapping[str, Any]]) -> str | None:
    """Return a summary's `lost_workers` as a short text; None if there are none."""
    parts = [_missed_rounds(loss) for loss in losses[:MAX_LOSSES]]
    if len(losses) > MAX_LOSSES:
        parts.append(f"{len(losses) - MAX_LOSSES} more in summary.json")
    return "; ".join(parts) or None


def _missed_rounds(loss: Mapping[str, Any]) -> str:
    before = loss["after_round"]
    match loss["missed_rounds"]:
        case 0:
            absence = f"left after round {before} and missed none"
        case 1:
            absence = f"missed round {before + 1}"
        case num_rounds:
            absence = f"missed rounds {before + 1} to {before + num_rounds}"
    ending = "" if loss["is_back"] else " (not back)"
    return f"{describe_ranks(loss['ranks'])} {absence}{ending}"


def _format_memory(nbytes: Mapping[str, int] | None) -> str | None:
    if nbytes is None:
        return None
    parts = ", ".join(f"{name} {nbytes[name] / 1e9:.4g}" for name in ("parameters", "gradients", "optimizer"))
    capacity = f" of {nbytes['capacity'] / 1e9:.4g}" if nbytes["capacity"] else ""
    return f"{nbytes['total'] / 1e9:.4g}{capacity} GB without activations: {parts}"


def _efficiency_rows(summary: Mapping[str, Any]) -> dict[str, Any]:
    source = summary.get("membership") or {"efficiency": summary.get("efficiency"), "baseline": "simulated"}
    efficiency = _format_number(source["efficiency"], ".3f")
    return {
        "efficiency": efficiency and f"{efficiency} of the samples per second without faults ({source['baseline']})"
    }


def _format_restarts(restarts: Sequence[Mapping[str, Any]] | None) -> str | None:
    if not restarts:
        return None
    lost, waited = (sum(restart[name] for restart in restarts) for name in ("lost_steps", "wait_s"))
    return f"{len(restarts)} from checkpoints; steps lost: {lost}; {waited:.6g} s of waiting"


def _format_resume(loss: Mapping[str, Any]) -> str:
    return f"after step {loss['after_step']} (steps lost: {loss['lost_steps']}, ranks anew: {len(loss['lost_ranks'])})"


def _format_seconds(value: Any) -> str | None:
    return None if value is None else f"{value:.6g} s"


def _format_number(value: Any, form: str) -> str | None:
    return None if value is None else format(value, form)
