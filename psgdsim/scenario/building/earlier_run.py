"""An earlier run as a model's `weights`. A run saves only trained parameters, so frozen ones are rebuilt."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

from psgdsim.base.errors import PsgdsimError, first_line
from psgdsim.base.io.files import read_json_object
from psgdsim.base.output.wording import cli_or_python
from psgdsim.models import weights
from psgdsim.models.base import Model, models
from psgdsim.models.tuning import Tuning
from psgdsim.runs.migrate.scenarios import rebuild_obstacle
from psgdsim.scenario.file_digests import content_hash, has_changed, name_input_files
from psgdsim.scenario.spec import PartSpec, parameters_model
from psgdsim.scenario.stored import scenario_data

ModelBuilder = Callable[[PartSpec, int, Path], Model]
"""`(spec, seed, folder) -> model`, builds the model of the run in a folder for the present data."""


def is_pretrained(spec: PartSpec) -> bool:
    """Whether a model is the checkpoint given by the key `name`, as with `hugging_face` and its wrappers."""
    name = spec.parameters.get("name")
    return isinstance(name, str) and name in spec.build().setup.sources


def with_earlier_run(tuning: Tuning, spec: PartSpec, build: ModelBuilder) -> Tuning:
    """Add the frozen parameters and origin of the run that `tuning.weights` names, if any.

    Raises:
        ValueError: that run's frozen parameters cannot be restored, or the run's adapters have another scale.
    """
    folder = weights.run_folder_of(tuning.weights)
    if folder is None:
        return tuning
    counts, has_frozen = read_json_object(folder / "summary.json").get("parameters", {}), True
    try:
        data = scenario_data(folder)
        keys = data["model"]
        has_frozen = bool(counts.get("frozen") or keys.get("lora") or keys.get("trainable"))
        if not has_frozen and spec.build().setup.prepare is None:  # no buffers of its own
            return tuning
        if obstacle := rebuild_obstacle(folder, keys.get("weights")):
            raise ValueError(obstacle)
        hashes = read_json_object(folder / "fingerprint.json").get("inputs", {})
        stored = _stored_model_spec(keys, spec, hashes)
        if not has_frozen and keys.get("weights") is None and is_pretrained(stored):  # its buffers are the checkpoint's
            return tuning
        _check_inputs(stored, hashes)
        earlier = build(stored, data["seed"], folder)
        if not is_pretrained(stored):  # a checkpoint does not depend on the data, but random numbers do
            _check_counts(earlier, counts)
    except (OSError, LookupError, TypeError, ValueError, PsgdsimError) as error:
        if not has_frozen:  # at most constant buffers are missing, and the run lists them
            return tuning
        reason = first_line(error)
        raise ValueError(
            f"weights: {folder}: cannot restore the frozen parameters of that run: {reason}; give the file of "
            f"{cli_or_python('`psgdsim export RUN --to safetensors`', 'psgdsim.save_model')} instead"
        ) from None
    previous, prepared = earlier.setup.tuning, earlier.setup.prepared
    had, got = (lora and f"rank: {lora.rank}, alpha: {lora.alpha!r}" for lora in (previous.lora, tuning.lora))
    if had and had != got:
        raise ValueError(
            f"weights: {folder}: expected lora with {had}, as in that run; got {got or 'none'}. To train in another "
            "way, start from its export, in which the adapters are merged"
        )
    return replace(
        tuning,
        inherited={} if prepared is None else prepared.frozen(),
        origin=previous.origin or previous.weights,
    )


def _stored_model_spec(keys: dict[str, Any], present: PartSpec, hashes: dict[str, str]) -> PartSpec:
    """Return a stored model's spec; the current part replaces an object or plugin whose old kind is unknown."""
    kind = keys["kind"]
    part = models[kind] if kind != present.kind and kind in models else present.part
    parameters = {key: value for key, value in keys.items() if key != "kind"}
    if kind == present.kind and is_pretrained(present):
        # The same checkpoint may be elsewhere now, and the device another.
        name = present.parameters["name"]
        is_moved = name != keys["name"] and hashes.get(keys["name"]) == _source_hash(present.build(), name)
        taken = ("device", "name", "revision") if is_moved else ("device",)
        parameters |= {key: value for key, value in present.parameters.items() if key in taken}
    return PartSpec(part, dict(parameters_model(part).model_validate(parameters)))


def _check_inputs(spec: PartSpec, hashes: dict[str, str]) -> None:
    model = spec.build()
    for name in model.setup.sources:
        if name in hashes and has_changed(hashes, name, _source_hash(model, name)):
            raise ValueError(f"its input {name} has changed since it began")


def _source_hash(model: Model, name: str) -> str:
    return content_hash(name_input_files(name, model.setup.sources[name]()))


def _check_counts(model: Model, counts: dict[str, int]) -> None:
    if counts and (prepared := model.setup.prepared) is not None:
        had, got = (counts["trained"], counts["frozen"]), (prepared.num_trained, prepared.num_frozen)
        if had != got:
            raise ValueError(f"it had {had[0]:,} trained and {had[1]:,} frozen ones, not {got[0]:,} and {got[1]:,}")
