"""A model is evaluated on all rows, or on a sample of them."""

import pytest
from matplotlib.figure import Figure

import psgdsim
from psgdsim import scenario
from psgdsim.base import rng
from psgdsim.report import plot_accuracy
from psgdsim.scenario.experiment import build


@pytest.mark.parametrize("most", [7, 10**6])
def test_max_rows_takes_a_fixed_sample(most, tiny):
    task = build(scenario.from_dict(tiny, [f"evaluate.max_rows={most}"])).task
    params, data = task.init.function(0, None).params, task.dataset
    losses = task.model.loss(task.model.apply(params, data.test_inputs), data.test_targets)
    sample = rng.stream(0, "evaluation").choice(len(losses), min(most, len(losses)), replace=False)
    assert task.evaluate(params)["test_loss"] == pytest.approx(float(losses[sample].mean()))


def test_plot_accuracy_takes_runs_that_have_none(tiny, tmp_path):
    run = psgdsim.run(tiny | {"model": {"kind": "quadratic"}, "data": {"kind": "none"}}, out=tmp_path)
    assert plot_accuracy({"run": run}, ax=Figure().subplots()).get_ylabel() == "test accuracy"
