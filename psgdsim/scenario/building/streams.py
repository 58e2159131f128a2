"""Load data for a run's workers, and refuse the settings that have no meaning with streams."""

from __future__ import annotations

from collections.abc import Iterator

from psgdsim.base.errors import ScenarioError
from psgdsim.data.base import DataDemand, Dataset
from psgdsim.data.blocks.stream_order import StreamDataset
from psgdsim.scenario.fields import Interval
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import DataSpec


def load_for_workers(scenario: Scenario, data: DataSpec, *, as_batches: bool) -> Dataset:
    """Return the data; `as_batches` is as in `DataSpec.load`.

    Raises:
        ScenarioError: the data is streamed, and the scenario has a setting that streams do not support.
    """
    accumulation = scenario.strategy.build().steps.accumulation
    demand = DataDemand(scenario.world_size, scenario.global_rows, accumulation, scenario.evaluate.max_rows)
    dataset = data.load(scenario.seed, as_batches=as_batches, demand=demand)
    if isinstance(dataset, StreamDataset):
        for problem in _stream_conflicts(scenario, dataset):
            raise ScenarioError(f"scenario {scenario.name!r}: {problem}")
    return dataset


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
