"""`psgdsim check --site`: try one site's files without the other sites, and show what would leave the site."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from psgdsim.base.errors import PsgdsimError, ScenarioError, format_error, format_value, name_hint
from psgdsim.base.lazy import jax, np
from psgdsim.base.output.diagnostics import Diagnostic
from psgdsim.base.system import shell
from psgdsim.core.site_evaluation import SiteEvaluator
from psgdsim.data.rare_words import withheld_lines
from psgdsim.data.report import example_lines, form_lines, prefixed, source_lines, source_warnings
from psgdsim.data.sites.report import disclosure_lines
from psgdsim.real.worker.permissions import describe_inputs
from psgdsim.runs.without_accelerator import without_accelerator
from psgdsim.scenario.building.privacy_checks import check_privacy
from psgdsim.scenario.building.sites import rehearsal_access
from psgdsim.scenario.experiment import Experiment, build
from psgdsim.scenario.names import composed
from psgdsim.scenario.schema import Scenario
from psgdsim.scenario.site_keys import with_implied_sites


def check_site(scenario: Scenario, name: str) -> list[str]:
    """Read a site's data, compute a gradient and an evaluation on it, and return the lines to show.

    Raises:
        PsgdsimError: the scenario has no such site, or the site's worker would fail.
    """
    scenario = with_implied_sites(scenario.model_copy(update={"sweep": None}))
    name = composed(name)
    if name not in (sites := scenario.data.sites):
        hint = name_hint(name, sites) if sites else "it has no data.sites"
        raise ScenarioError(f"--site: scenario {scenario.name!r} has no site {format_value(name)}; {hint}")
    rank = sites.index(name)
    access, site = rehearsal_access(scenario, rank)
    assert access.agreement is not None
    with without_accelerator():
        experiment = build(scenario, is_timed=False, access=access)
        check_privacy(scenario, experiment.task)
        _try_samples(experiment, rank)
    dataset = experiment.task.dataset
    source = dataset.sites[rank].source
    assert source is not None
    notes = [*source_lines(source), *source_warnings(source)]
    if site.rare_classes:
        text = "some classes are too rare to leave the site; unless another site sends them, write data.classes"
        notes.append(Diagnostic("unseen-classes", text))
    without_classes = replace(dataset, source=replace(source, classes=[]))  # other sites may have more
    return [
        describe_inputs(scenario, name),
        *prefixed("data: ", [*form_lines(without_classes), *notes]),
        *example_lines(replace(dataset, source=source)),
        *disclosure_lines(access.agreement.sites[rank], site.summary),
        *withheld_lines(site.word_counts),
    ]


def pinning_line(file: Path, site: str, *, has_overrides: bool) -> str:
    """Return the command with which the site's worker accepts only the scenario that was checked."""
    command = f"psgdsim worker --scenario {shell.quote(file)} --site {shell.quote(site)} --connect HOST:PORT"
    first = "write the values of --set into the file, and " if has_overrides else ""
    return f"to accept only this scenario, {first}start the site with: {command}"


def _try_samples(experiment: Experiment, rank: int) -> None:
    task = experiment.task
    assert isinstance(task.evaluator, SiteEvaluator)
    try:
        params = task.init.function(0, None).params
        problem = task.evaluator.score_site(rank, params, None).problem
        if task.model.own_round is None:
            ids = task.blocks(experiment.world_size).ids(1, rank)
            jax.tree.map(np.asarray, task.gradients.function([params], [ids], *task.draws(1)))
    except Exception as error:  # the user's code may raise anything
        raise PsgdsimError(f"site {task.dataset.sites[rank].name}: {format_error(error)}") from error
    if problem is not None:
        raise PsgdsimError(problem)
