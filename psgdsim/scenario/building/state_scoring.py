"""Score running means alike under all strategies and codecs.

Only some strategies can carry running means, and those lag behind the parameters. So evaluations recompute them from
training samples, whether or not they are sent.
"""

from __future__ import annotations

from dataclasses import replace

from psgdsim.base.lazy import jax, np
from psgdsim.base.types import Array, Params
from psgdsim.base.xla.jaxprs import used_arguments
from psgdsim.data.base import Dataset
from psgdsim.models.base import Model, split_state
from psgdsim.models.weights import run_folder_of
from psgdsim.scenario.schema import Scenario


def with_state_scoring(scenario: Scenario, dataset: Dataset, model: Model) -> Model:
    """Return the model with `Setup.rescores_state`, if its `auto` state is sent and could as well be recomputed."""
    if (
        not model.has_shared_state
        or scenario.model.build().state != "auto"
        or not _may_recompute(scenario, dataset, model)
    ):
        return model
    shapes = jax.eval_shape(lambda: model.init(jax.random.key(0), dataset.input_shape, dataset.num_outputs))
    if scenario.strategy.build().models.keeps_state(shapes) or _is_state_learnt(model, dataset, shapes):
        return model
    return replace(model, setup=replace(model.setup, rescores_state=True))


def _may_recompute(scenario: Scenario, dataset: Dataset, model: Model) -> bool:
    """Return whether one process may read all training samples, and the model is not just a file to be scored."""
    scores_file = scenario.max_steps == 0 and run_folder_of(model.setup.tuning.weights) is None
    return not (scores_file or dataset.sites) and scenario.strategy.build().updates.privacy is None


def _is_state_learnt(model: Model, dataset: Dataset, shapes: Params) -> bool:
    """Return whether training reads the state, as spectral normalisation does, or the user's server sets it."""
    prepared = model.setup.prepared
    if prepared is not None and prepared.is_opaque:
        return prepared.reads_state or prepared.server_rule is not None
    trained, state = split_state(shapes)
    inputs: Array = dataset.train_inputs[np.arange(2) % len(dataset.train_inputs)]

    def outputs(state: Params, trained: Params) -> jax.Array:
        assert model.stateful_apply is not None
        return model.stateful_apply(trained | state, inputs, jax.random.key(0))[0]

    return any(used_arguments(jax.make_jaxpr(outputs)(state, trained).jaxpr)[: len(state)])
