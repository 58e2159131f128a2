"""Load a scenario's data in the form that the model takes, and build the model for that data."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from functools import lru_cache, partial
from pathlib import Path
from typing import Any

from psgdsim.base.errors import ScenarioError, value_errors_as
from psgdsim.base.grouping import ByIdentity
from psgdsim.base.io.model_metadata import ModelMetadata
from psgdsim.base.lazy import jax, np
from psgdsim.data.array_samples import mean_answer_length
from psgdsim.data.base import BYTES_ADVICE, Dataset, Partition, has_scaled_bytes
from psgdsim.data.blocks.partition import by_group, per_worker
from psgdsim.data.language.tokenizer_files import load_tokenizer
from psgdsim.data.language.tokens import Vocabulary
from psgdsim.data.site_rows import SiteRows
from psgdsim.data.source import DataProvenance
from psgdsim.data.splits import fixed_permutation
from psgdsim.data.streams import StreamedRows
from psgdsim.data.summaries import NUM_MADE_UP
from psgdsim.models import layers
from psgdsim.models.base import Model, ModelContext, StateMode
from psgdsim.models.frozen import tuned
from psgdsim.models.plain import plain
from psgdsim.models.tuning import Tuning
from psgdsim.scenario.building.custom_training import custom_round_obstacle
from psgdsim.scenario.building.earlier_run import with_earlier_run
from psgdsim.scenario.building.initial_metadata import align_dataset, initial_metadata_of
from psgdsim.scenario.building.personal_start import with_personal_start
from psgdsim.scenario.building.regression import REGRESSION_NOTE, as_regressor, fits_numbers
from psgdsim.scenario.building.sites import SiteAccess, load_sites
from psgdsim.scenario.building.state_scoring import with_state_scoring
from psgdsim.scenario.building.streams import check_streams, data_demand, data_spec
from psgdsim.scenario.checks import evaluation_conflicts, resolve_auto_state
from psgdsim.scenario.fields import Evaluation
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import PartSpec


def load_data(
    scenario: Scenario,
    trained: ModelMetadata | None = None,
    access: SiteAccess | None = None,
    **changes: Any,
) -> Dataset:
    """Return the data; as PyTorch's batches if the model has a custom loss, or the data has no other form.

    Args:
        scenario: the scenario.
        trained: the classes and scales that the samples must have, if a model was trained with them.
        access: the sites whose files this process reads; None for all.
        changes: fields of the `DataDemand` that differ from the scenario's.
    """
    align = partial(align_dataset, trained or ModelMetadata())
    if scenario.data.sites:
        dataset = load_sites(scenario, access or SiteAccess(), align)
    else:
        as_batches = scenario.model.build().facts.has_own_loss
        demand = data_demand(scenario)._replace(**changes)
        if trained is not None and trained.inputs is not None:  # such weights expect scaled inputs
            demand = demand._replace(takes_arrays=False)
        dataset = align(data_spec(scenario).load(scenario.seed, as_batches=as_batches, demand=demand))
    check_streams(scenario, dataset)
    return dataset


def inherited_metadata(scenario: Scenario) -> ModelMetadata:
    """Return the metadata of the initial weights."""
    try:
        return initial_metadata_of(scenario.model)
    except ValueError as error:
        raise model_error(scenario, error) from None


def build_partition(scenario: Scenario, dataset: Dataset) -> Partition:
    """Return the scenario's partition; per-worker data, or user groups under privacy, replace the default."""
    requested: Partition = scenario.data.partition.build(scenario.seed)
    return replace(_partition_for_data(scenario, dataset, requested), has_equal_weights=requested.has_equal_weights)


def _partition_for_data(scenario: Scenario, dataset: Dataset, requested: Partition) -> Partition:
    if dataset.sites:
        return per_worker()
    spec = scenario.data.partition
    if spec.kind == "iid" and dataset.source is not None and _needs_group_partition(scenario, dataset):
        dataset.source.guess("each group stays on one client, as strategy.privacy needs (partition: by_group)")
        return by_group()
    if not dataset.has_worker_groups or requested.keeps_groups:
        return requested
    if spec.kind != "iid":
        raise ScenarioError(
            f"scenario {scenario.name!r}: data.partition: expected none, or by_group, with one Dataset per worker; got "
            f"{spec.kind!r}. To divide the samples anew, pool them with ConcatDataset"
        )
    partition, groups = per_worker(), np.asarray(dataset.train_groups)
    partition.split(groups, scenario.world_size, np.random.default_rng(0))  # refuses another number of workers
    return partition


def _needs_group_partition(scenario: Scenario, dataset: Dataset) -> bool:
    """Return whether a private run can keep each user on one client, so that epsilon holds per user."""
    if not dataset.group_names or scenario.strategy.build().updates.privacy is None:
        return False
    return len(np.unique(np.asarray(dataset.train_groups))) >= scenario.world_size


def build_model(scenario: Scenario, dataset: Dataset) -> Model:
    """Return the model, with parameters that can be sent in a message."""
    try:
        model = _with_local_state(scenario, dataset) or _build_model(scenario, dataset)
        return with_personal_start(scenario, with_state_scoring(scenario, dataset, model))
    except ValueError as error:
        refusal = model_error(scenario, error)
        if dataset.sites and dataset.has_batches:
            refusal.add_note(
                "with data at sites, the model is built on a made-up batch; from_torch(example=) gives one"
            )
        if dataset.input_scale is not None and scenario.model.build().facts.takes_arrays:
            refusal.add_note(
                "a module gets a table as floats: words one-hot, and numbers scaled (data.standardize); a sample of "
                f"this one has the shape {dataset.input_shape}"
            )
        if has_scaled_bytes(dataset):
            refusal.add_note(f"a module gets uint8 images as floats from 0 to 1; {BYTES_ADVICE}")
        raise refusal from None


def _with_local_state(scenario: Scenario, dataset: Dataset) -> Model | None:
    """Return a model that keeps its state, as clients own some or it cannot be recomputed; None for the usual rule."""
    strategy, model = scenario.strategy.build(), scenario.model.build(scenario.seed)
    declared = strategy.models
    must_send = bool(dataset.sites) and declared.sends_state_uncoded
    is_automatic = model.stateful_apply is not None and model.state == "auto"
    if not ((declared.is_personal or must_send) and is_automatic) or resolve_auto_state(scenario) == "shared":
        return None
    built = _build_model(scenario, dataset, auto_state="separate")  # only a built model has the names of its arrays
    if built.stateful_apply is None:
        return replace(built, state="recomputed")
    shapes = jax.eval_shape(lambda: built.init(jax.random.key(0), dataset.input_shape, dataset.num_outputs))
    with value_errors_as(ScenarioError, f"scenario {scenario.name!r}: "):
        return built if must_send or declared.keeps_state(shapes) else None


def _build_model(
    scenario: Scenario, dataset: Dataset, visited: tuple[Path, ...] = (), auto_state: StateMode | None = None
) -> Model:
    """Build a model; `visited` is the chain of run folders that `weights` has led through."""
    model: Model = scenario.model.build(scenario.seed)
    if model.stateful_apply is not None and model.state == "auto":
        model = replace(model, state=auto_state or resolve_auto_state(scenario))
    if dataset.augment is not None or dataset.reader is not None:
        redraw = None if dataset.reader is None else dataset.reader.redraw
        model = replace(model, setup=replace(model.setup, augment=dataset.augment, redraw=redraw))

    def build_earlier(spec: PartSpec, seed: int, folder: Path) -> Model:
        if folder.resolve() in visited:
            raise ValueError("it has replaced the run that it began with")
        changes = {"model": spec, "seed": seed, "evaluate": Evaluation()}
        return _build_model(scenario.model_copy(update=changes), dataset, (*visited, folder.resolve()))

    tuning = with_earlier_run(model.setup.tuning, scenario.model, build_earlier)
    if tuning is model.setup.tuning:
        return _adapt_to_data(scenario, model, dataset)
    model = _adapt_to_data(scenario, replace(model, setup=replace(model.setup, tuning=tuning)), dataset)
    return replace(model, setup=replace(model.setup, tuning=replace(tuning, inherited={})))  # frees a copy


def _as_text_classifier(model: Model, data: Dataset) -> Model:
    """Return a language model as a classifier if the data has texts with one class each."""
    inputs, targets = data.train_inputs, data.train_targets
    if data.has_masks and len(data.input_shape) > 1 and model.setup.prepare is None:
        raise ValueError("text to text needs an encoder-decoder model of hugging_face; set data.text_to_text: false")
    if model.setup.as_classifier is None or inputs.dtype.kind not in "iu" or len(targets.shape) > 1:
        return model
    if targets.dtype.kind == "f":
        raise ValueError("expected a class for each text, or data 'text'; got numbers to predict")
    is_loaded = not isinstance(inputs, StreamedRows | SiteRows)
    largest = max(inputs.max(), data.test_inputs[:].max(initial=0)) if is_loaded else 0
    classifier = model.setup.as_classifier(max(Vocabulary(data.tokenizer, DataProvenance()).size, int(largest) + 1))
    facts = replace(model.facts, is_language=False, classifies_texts=True)
    return replace(classifier, facts=facts, setup=model.setup)


def _with_masked_loss(model: Model, dataset: Dataset) -> Model:
    if model.loss is not layers.token_loss:
        raise ValueError(
            "expected a language model that can leave out targets: transformer, hugging_face, or a module with "
            "predict='token'"
        )
    loss = layers.MaskedTokenLoss(mean_answer_length(dataset))
    return replace(model, loss=loss, setup=replace(model.setup, has_masks=True))


def _adapt_to_data(scenario: Scenario, model: Model, dataset: Dataset) -> Model:
    if fits_numbers(scenario, model, dataset):
        model = _prepare_model(scenario, as_regressor(model), dataset)
        _check_evaluation(scenario, model)
        return replace(model, setup=replace(model.setup, notes=(*model.setup.notes, REGRESSION_NOTE)))
    model = _prepare_model(scenario, _as_text_classifier(model, dataset), dataset)
    return _with_masked_loss(model, dataset) if dataset.has_masks and model.own_loss is None else model


@lru_cache(maxsize=4)
def _cached_plain(model: ByIdentity[Model], input_shape: tuple[int, ...], num_outputs: int) -> Model:
    """Return `plain`, whose trace the runs of a sweep share."""
    return plain(model.value, input_shape, num_outputs)


def _prepare_model(scenario: Scenario, model: Model, dataset: Dataset) -> Model:
    if model.setup.prepare is None:
        if dataset.has_batches:
            raise ValueError("expected a PyTorch model, from from_torch, for data with collate_fn")
        is_shared = scenario.model.is_shared and model is scenario.model.build()
        make_plain = _cached_plain if is_shared else _cached_plain.__wrapped__
        model = make_plain(ByIdentity(model), tuple(dataset.input_shape), dataset.num_outputs)
        return model if model.setup.tuning == Tuning() else tuned(model, _describe_problem(scenario, model, dataset))
    model = model.setup.prepare(model, _describe_problem(scenario, model, dataset))
    _check_evaluation(scenario, model)
    return model


def _check_evaluation(scenario: Scenario, model: Model) -> None:
    """Raise `ScenarioError` if the metrics or criteria do not fit a model whose loss the data has decided."""
    for path, message in evaluation_conflicts(scenario, model):
        raise ScenarioError(f"scenario {scenario.name!r}: {'.'.join(map(str, path))}: {message}")


def model_files(scenario: Scenario) -> dict[str, Sequence[Path]]:
    """Return the files that the model reads, by name in the scenario; files on the hub are downloaded."""
    try:
        return {name: find() for name, find in scenario.model.build().setup.sources.items()}
    except ValueError as error:
        raise model_error(scenario, error) from None


def _describe_problem(scenario: Scenario, model: Model, data: Dataset) -> ModelContext:
    ids = np.arange(2) % len(data.train_inputs)
    parts = scenario.world_size * scenario.strategy.build().steps.accumulation
    if model.facts.has_own_loss or data.has_batches:
        ids = fixed_permutation(len(data.train_inputs))[: math.ceil(scenario.global_rows / parts)]
    ids = data.trial_ids(np.arange(len(ids))) if data.sites else ids

    def is_binary() -> bool:
        known = data.trial_ids(np.arange(NUM_MADE_UP)) if data.sites else slice(None)
        return bool(np.isin(data.train_targets[known], (0, 1)).all())

    def read_tokenizer() -> Any:
        return None if data.tokenizer is None else load_tokenizer(data.tokenizer, DataProvenance())

    return ModelContext(
        inputs=data.train_inputs[ids],
        targets=data.train_targets[ids],
        num_outputs=data.num_outputs,
        has_images=data.has_images,
        seed=scenario.seed,
        reader=data.reader,
        drop_last=data.drop_last,
        is_binary=is_binary,
        class_names=data.class_names,
        tokenizer=data.tokenizer,
        read_tokenizer=read_tokenizer,
        pixel_moments=data.pixel_moments,
        has_masks=data.has_masks,
        ignores_template=data.ignores_template,
        train_rows=(data.train_inputs, data.train_targets),
        no_round_reason=custom_round_obstacle(scenario, data),
        answer_length=mean_answer_length(data),
        stop_tokens=data.stop_tokens,
        target_scale=data.target_scale,
        inherited=initial_metadata_of(scenario.model),
        is_divided=parts > 1,
        first_trial_id=len(data.train_inputs) if data.sites else 0,
        input_scale=data.input_scale,
    )


def model_error(scenario: Scenario, error: ValueError) -> ScenarioError:
    """Return an error that names the scenario and its model."""
    return ScenarioError(f"scenario {scenario.name!r}: model {scenario.model.kind!r}: {error}")
