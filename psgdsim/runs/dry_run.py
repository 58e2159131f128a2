"""The dry run of `psgdsim check`: load the data and trace the model, without computing anything."""

from __future__ import annotations

from psgdsim.base.errors import PsgdsimError, ScenarioError, error_location
from psgdsim.base.lazy import jax, np
from psgdsim.scenario.building.privacy_checks import check_privacy
from psgdsim.scenario.building.schedule import check_length
from psgdsim.scenario.experiment import Experiment, build
from psgdsim.scenario.refusals import check_new_experiment
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.spec import iter_specs
from psgdsim.scenario.warnings.idle_keys import idle_key_warnings


def is_needed(scenario: Scenario) -> bool:
    """Whether a scenario can fail or need a warning for a reason not visible in the scenario file."""
    if scenario.data.sites:
        return True
    data, model, strategy = scenario.data.build(), scenario.model.build(), scenario.strategy.build()
    parts, evaluate = [scenario.codec, scenario.optimizer, scenario.strategy], scenario.evaluate
    is_plain = (
        data.known is not None
        and data.known.targets == model.facts.targets
        and data.known.num_samples >= scenario.global_rows
        and scenario.data.partition.kind == "iid"
        and scenario.target_accuracy is None
        and not (scenario.target or evaluate.metrics or evaluate.per_worker or evaluate.keep_best)
        and not (strategy.check_task or strategy.needs.plain_ring or scenario.plugins or scenario.timed_as)
        and not scenario.strategy.parameters.get("drop_last")
        and not (model.setup.tuning.weights or model.stateful_apply)
        and not (strategy.steps.epochs and scenario.epochs)
        and not any(spec.part.family == "schedule" and spec.kind != "constant" for spec in iter_specs(parts))
        and not (strategy.updates.fragments > 1 or strategy.updates.island > 1)
        and all(spec.build().outages is None for spec in scenario.faults)
        and not any("from_first_row" in spec.parameters for spec in (scenario.compute, *scenario.changes))
        and scenario.network.tcp != "lv08"
        and all(spec.part.is_built_in for spec in parts)
        and not (scenario.codec.build().is_structured or scenario.optimizer.build().is_structured)
    )
    return not is_plain or any(idle_key_warnings(scenario))


def dry_run(scenario: Scenario) -> Experiment:
    """Load the data, and trace the model's gradient on it.

    Raises:
        PsgdsimError: `run` would refuse the scenario, or fail in its first gradient.
    """
    from psgdsim.sim.unsupported import check_sim_support

    experiment = build(scenario, is_timed=False)
    check_new_experiment(experiment)
    check_sim_support(experiment)
    check_privacy(scenario, experiment.task)
    check_length(scenario, experiment.strategy, experiment.task)
    try:
        _trace_gradient(experiment)
    except PsgdsimError as error:
        raise ScenarioError(f"scenario {scenario.name!r}: {error}") from None
    except Exception as error:  # a user's model may raise anything
        message = f"{type(error).__name__}: {error}".splitlines()[0]
        raise ScenarioError(f"scenario {scenario.name!r}: model: {message}{error_location(error)}") from error
    return experiment


def _trace_gradient(experiment: Experiment) -> None:
    task = experiment.task
    ids = task.dataset.trial_ids(np.zeros(max(1, task.global_rows // experiment.world_size), np.int32))
    batch = task.dataset.train_inputs[ids], task.dataset.train_targets[ids], ids
    jax.eval_shape(jax.grad(task.model.train_loss), task.backward.shapes, *batch)
