"""What there is to say about a valid scenario is said at once, and kept with the run."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

import psgdsim
from psgdsim.base.errors import PsgdsimError
from psgdsim.scenario import from_dict
from psgdsim.scenario.experiment import build
from psgdsim.scenario.warnings import rules as warnings
from psgdsim.strategies import Models, Strategy, register_strategy


def test_warning_is_announced_logged_and_stored_in_the_summary(tiny, tmp_path, monkeypatch):
    monkeypatch.setattr(
        warnings,
        "CHECKS_BEFORE",
        dict.fromkeys([lambda experiment: f"{experiment.scenario.name}: mind this", lambda _: None], "no-effect"),
    )
    said: list[str] = []
    run = psgdsim.run(tiny, out=tmp_path / "run", announce=said.append)
    assert "tiny: mind this" in said
    assert run.summary["remarks"] == ["tiny: mind this"]
    assert "tiny: mind this" in (tmp_path / "run" / "log.txt").read_text().splitlines()


def said(scenario):
    """Return what there is to say before a run."""
    return " ".join(warnings.warnings_before(build(from_dict(scenario))))


TOP_K = {"kind": "top_k", "ratio": 0.5}
DIVERGING = {
    "model": {"kind": "linear_regression"},
    "data": {"kind": "synthetic_linear"},
    "optimizer": {"kind": "sgd", "learning_rate": 50},
    "max_steps": 60,
}


@pytest.mark.parametrize("kind", ["all_reduce", "parameter_server", "local_sgd", "d_psgd", "easgd"])
def test_diverged_training_gets_a_warning(kind, tiny, tmp_path):
    run = psgdsim.run({**tiny, **DIVERGING, "strategy": {"kind": kind}}, out=tmp_path / "run")
    [remark] = run.summary["remarks"]
    assert remark.startswith("the training has diverged: ")
    assert "lower optimizer.learning_rate" in remark


@register_strategy("uncoded_for_test")
def uncoded() -> Strategy:
    """Train alone, and send nothing."""

    async def worker(node, task):
        blocks, state = task.blocks(node.world_size), await node.compute(task.init, 0, None)
        for step in task.steps():
            _, gradients = await node.compute(task.gradients, [state.params], [blocks.ids(step, node.rank)])
            state = await node.compute(task.apply, state, gradients[0])
            if not await node.checkpoint(step, [state.params]):
                return

    return Strategy(worker, models=Models(is_replicated=False))


@pytest.mark.parametrize(
    ("strategy", "changes", "expected"),
    [
        ({"kind": "uncoded_for_test"}, {"codec": TOP_K}, "codec 'top_k' had no effect"),
        ({"kind": "uncoded_for_test"}, {"on_nonfinite": "skip"}, "on_nonfinite: skip had no effect"),
        ({"kind": "ad_psgd", "graph": "complete"}, {"on_nonfinite": "skip"}, None),
        ({"kind": "uncoded_for_test"}, {}, None),
        ({"kind": "local_sgd", "algorithm": "broadcast"}, {"codec": TOP_K}, None),
    ],
)
def test_a_codec_that_a_strategy_never_uses_is_an_error(strategy, changes, expected, tiny, tmp_path):
    with pytest.raises(PsgdsimError, match=expected) if expected else nullcontext():
        psgdsim.run({**tiny, **changes, "strategy": strategy, "world_size": 4}, out=tmp_path / "run")


@pytest.mark.parametrize(("other", "is_said"), [("core", False), ("CORE", True), ("core.", True), ("core2", False)])
def test_nearly_identical_node_names_get_a_warning(other, is_said, tiny, tmp_path):
    path = tmp_path / "edges.csv"
    path.write_text(f"src,dst\na,core\nb,core\nc,{other}\n{other},core\n" if other != "core" else "a,core\nb,core\n")
    topology = {"kind": "custom", "file": str(path), "bandwidth": "1 Gbit/s", "latency": "1 ms"}
    lines = said({**tiny, "world_size": 2, "topology": topology})
    assert (f"'core' and {other!r} are two places" in lines) == is_said
