"""What a scenario asks of its data's loader, and the settings that have no meaning with streams."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Literal

from psgdsim.base.errors import ScenarioError
from psgdsim.data.base import DataDemand, Dataset
from psgdsim.data.blocks.stream_order import StreamDataset
from psgdsim.models import hub, layers
from psgdsim.models.base import Model
from psgdsim.scenario.building.earlier_run import is_pretrained
from psgdsim.scenario.building.tokenizer import model_tokenizer, needs_model_tokenizer
from psgdsim.scenario.fields import Interval
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import DataSpec


def data_demand(scenario: Scenario, site: int | None = None) -> DataDemand:
    """Return how a scenario reads its data, or the data of the site with this rank."""
    strategy, model, partition = scenario.strategy.build(), scenario.model.build(), scenario.data.partition
    is_pytorch = model.setup.prepare is not None
    return DataDemand(
        world_size=scenario.world_size,
        global_rows=scenario.global_rows,
        accumulation=strategy.steps.accumulation,
        evaluated_rows=scenario.evaluate.max_rows,
        site=site,
        count_terms=model.facts.count_terms,
        targets=predicted_kind(model),
        takes_arrays=model.facts.takes_arrays,
        takes_integers=is_pytorch or model.facts.is_language,
        keeps_order=partition.kind == "contiguous",
        needs_groups=partition.build().keeps_groups or strategy.updates.privacy is not None,
        scores_clients=scores_clients(scenario),
        has_fixed_outputs=model.setup.has_fixed_outputs,
    )


def scores_clients(scenario: Scenario) -> bool:
    """Return whether each client is tested on samples of its own."""
    is_personal: bool = scenario.strategy.build().models.is_personal
    return is_personal or bool(scenario.evaluate.per_worker)


def predicted_kind(model: Model) -> Literal["classes", "numbers", "own"] | None:
    """Return what a model predicts, as `DataDemand.targets`."""
    if model.facts.is_language or model.facts.targets == "none":
        return None
    if model.facts.has_own_loss:
        return "own"
    if model.facts.targets == "numbers" or model.loss is layers.half_squared_error:
        return "numbers"
    if model.setup.prepare is not None and not model.facts.takes_arrays:  # a checkpoint gets the head that fits
        return None
    classifies = model.facts.targets == "classes" or model.is_correct is not None or model.loss is layers.cross_entropy
    return "classes" if classifies else "own"


def data_spec(scenario: Scenario) -> DataSpec:
    """Return the data spec with the model's tokenizer for `auto`; that of a pinned model gets the model's revision."""
    data = scenario.data
    if needs_model_tokenizer(data):
        data = replace(data, parameters={**data.parameters, "tokenizer": model_tokenizer(scenario.model)})
    name = scenario.model.parameters.get("name")
    revision = scenario.model.parameters.get("revision")
    if not is_pretrained(scenario.model) or revision is None or data.parameters.get("tokenizer") != name:
        return data
    try:
        return replace(
            data, parameters={**data.parameters, "tokenizer": str(hub.tokenizer_folder(str(name), revision))}
        )
    except ValueError as error:
        raise ScenarioError(f"scenario {scenario.name!r}: model {scenario.model.kind!r}: {error}") from None


def check_streams(scenario: Scenario, dataset: Dataset) -> None:
    """Raise `ScenarioError` if the data is streamed, and the scenario has a setting that streams do not support."""
    if isinstance(dataset, StreamDataset):
        for problem in _stream_conflicts(scenario, dataset):
            raise ScenarioError(f"scenario {scenario.name!r}: {problem}")


def _stream_conflicts(scenario: Scenario, dataset: StreamDataset) -> Iterator[str]:
    if scenario.model.build().setup.prepare is None:
        yield f"model: expected a PyTorch model, from from_torch, for streams; got {scenario.model.kind!r}"
    if (kind := scenario.data.partition.kind) != "iid":
        yield (
            f"data.partition: expected none with streams, whose samples are not known in advance; got {kind!r}. "
            "Divide the data in a function of the rank, or give a map-style Dataset"
        )
    if scenario.evaluate.per_worker and dataset.test_groups is None:
        yield "evaluate.per_worker: with streams, expected test data for each worker: a list, or a function of the rank"
    if dataset.order.num_samples is not None:
        return
    if scenario.epochs is not None:
        yield "epochs: expected streams with a length; these may be endless. Set max_steps or max_time instead"
    every = None if scenario.checkpoint is None else scenario.checkpoint.every
    if isinstance(every, Interval) and every.unit == "epoch":
        yield "checkpoint.every: expected steps or a time, such as '100 steps'; streams without a length have no epochs"
