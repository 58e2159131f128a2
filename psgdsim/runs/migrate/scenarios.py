"""Scenarios that earlier releases have written, with all defaults filled in."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from psgdsim._version import is_older_version
from psgdsim.base.io.files import read_json_object
from psgdsim.runs.migrate.data_keys import with_former_reading
from psgdsim.runs.migrate.releases import LAST_WITH_OLD_RULES, first_release, last_release

_RETIRED_MODEL_KEYS: Final = ("outputs_last", "legacy_loading")
"""Up to 0.27, every model has these keys."""

_RETIRED_KEYS: Final = {"fedavg": "local_state", "f1": "guess_positive", "table": "send_rare_values"}
"""The same for single parts, by kind."""


def without_retired_keys(data: Mapping[str, Any]) -> dict[str, Any]:
    """Return a scenario, which need not be valid, without the keys that selected an old behaviour.

    Example:
        >>> without_retired_keys({"model": {"kind": "mlp", "outputs_last": False}, "seed": 1})
        {'model': {'kind': 'mlp'}, 'seed': 1}
    """
    scenario = dict(data)
    if isinstance(model := scenario.get("model"), dict):
        scenario["model"] = {key: value for key, value in model.items() if key not in _RETIRED_MODEL_KEYS}
    for section in scenario.keys() & {"strategy", "data"}:
        scenario[section] = _without_retired_key(scenario[section])
    evaluate = scenario.get("evaluate")
    if isinstance(evaluate, dict) and isinstance(evaluate.get("metrics"), list):
        scenario["evaluate"] = {**evaluate, "metrics": [_without_retired_key(part) for part in evaluate["metrics"]]}
    return scenario


def _without_retired_key(part: Any) -> Any:
    if not isinstance(part, dict) or (retired := _RETIRED_KEYS.get(str(part.get("kind")))) is None:
        return part
    return {key: value for key, value in part.items() if key != retired}


def upgrade_scenario(data: Mapping[str, Any], file: Path) -> dict[str, Any]:
    """Return the content of any scenario file in today's form."""
    scenario = without_retired_keys(data)
    if _has_unnamed_outputs(scenario, file):
        scenario["model"] = {**scenario["model"], "head": "as_is"}
    if _is_of_run(file) and isinstance(samples := scenario.get("data"), dict) and "partition" in samples:
        scenario["data"] = {**samples, "partition": _without_weighted(samples["partition"])}
    if _is_of_run(file) and isinstance(samples := scenario.get("data"), dict):
        scenario["data"] = with_former_reading(samples, file.parent)
    if _is_of_run(file):
        scenario |= {key: _without_added_feedback(scenario[key]) for key in scenario.keys() & {"codec", "strategy"}}
    if _is_of_run(file) and isinstance(network := scenario.get("network"), dict) and "replies" not in network:
        scenario |= _with_former_clock(scenario, network)
    return scenario


def _with_former_clock(scenario: Mapping[str, Any], network: Mapping[str, Any]) -> dict[str, Any]:
    """Return the keys that repeat the clock of a run up to 0.27, on which the order of its saved updates depends."""
    keys: dict[str, Any] = {"network": {**network, "replies": "together"}}
    compute = scenario.get("compute")
    has_device = isinstance(compute, dict) and (compute.get("kind") == "flops" or compute.get("device"))
    if has_device and scenario.get("codec_rate") is None:
        keys["codec_rate"] = "auto"
    real = scenario.get("real")
    if scenario.get("faults") and isinstance(real, dict) and real.get("join_timeout") == "30 min":
        keys["real"] = {**real, "join_timeout": "365 d"}  # simulations waited beyond the default
    topology = scenario.get("topology")
    if isinstance(topology, dict) and topology.get("kind") == "wan":
        keys["topology"] = {"per_site": False, **topology}
    return keys


def _without_weighted(partition: Any) -> Any:
    """Drop the key of `quantity_skew` whose old default, `ranks`, would now give federated clients equal weights."""
    if not isinstance(partition, dict) or partition.get("kind") != "quantity_skew":
        return partition
    return {key: value for key, value in partition.items() if key != "weighted"}


def _is_of_run(file: Path) -> bool:
    beside = ("fingerprint.json", "summary.json", "checkpoints")  # the first releases wrote no fingerprint
    return file.name == "scenario.yaml" and any(file.with_name(name).exists() for name in beside)


def upgrade_stored_scenario(data: Mapping[str, Any], file: Path) -> dict[str, Any]:
    """Return a run's `scenario.yaml` in today's form, for readers that do not fill in defaults."""
    scenario = upgrade_scenario(data, file)
    if isinstance(script := scenario.get("script"), dict):
        scenario["script"] = {"device": None, **script}
    return scenario


def _has_unnamed_outputs(scenario: Mapping[str, Any], file: Path) -> bool:
    """Whether a run up to 0.13 has trained a classifier of `hugging_face`, whose arrays fit only `head: as_is`."""
    model, data = scenario.get("model"), scenario.get("data")
    if not (isinstance(model, dict) and isinstance(data, dict)):
        return False
    is_classifier = model.get("kind") == "hugging_face" and data.get("kind") not in ("text", "chat")
    return is_classifier and _is_of_run(file) and "head" not in model


def _without_added_feedback(value: Any) -> Any:
    """Return the specs of a run from before `power_sgd` had error feedback by default; its checkpoints have none."""
    if isinstance(value, list):
        return list(map(_without_added_feedback, value))
    if not isinstance(value, dict) or value.get("kind") == "error_feedback":
        return value
    inside = {key: _without_added_feedback(item) for key, item in value.items()}
    return {"error_feedback": False} | inside if value.get("kind") == "power_sgd" else inside


def rebuild_obstacle(folder: Path, weights: object) -> str | None:
    """Return why the frozen parameters of the run in a folder cannot be rebuilt; None if they can.

    Up to 0.4, the key `weights` took only the arrays in the file. Today's rules would give another model.
    """
    if not isinstance(weights, str) or not is_older_version(first_release(folder), "0.5"):
        return None
    if not is_older_version(last_release(folder), "0.28"):  # it has since trained under today's rules
        return None
    source = Path(weights) if Path(weights).is_dir() else Path(weights).parent
    is_adapter = (source / "adapter_config.json").exists()
    has_frozen = bool(read_json_object(source / "summary.json").get("parameters", {}).get("frozen"))
    if not (is_adapter or has_frozen):
        return None
    return (
        f"psgdsim {first_release(folder)} loaded only the trained arrays of {weights}; "
        f"export this run with psgdsim {LAST_WITH_OLD_RULES}"
    )
