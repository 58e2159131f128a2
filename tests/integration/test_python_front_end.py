"""psgdsim from Python: messages, results that show themselves, repeated calls, and speed-ups."""

from __future__ import annotations

import pytest

import psgdsim
from psgdsim.errors import PsgdsimError
from psgdsim.report import speedups

SIZED = {
    "name": "sized", "world_size": 3, "batch_size": 16, "max_steps": 4, "model": {"kind": "sized", "parameters": 12},
    "data": {"kind": "none"}, "optimizer": {"kind": "sgd", "learning_rate": 0.1}, "strategy": {"kind": "all_reduce"},
    "topology": {"kind": "star", "bandwidth": "1 Tbit/s", "latency": "0 s", "multicast": "native"},
    "compute": {"kind": "constant", "time": "20 ms", "rows": 16},
}  # fmt: skip


@pytest.mark.parametrize(("redundancy", "num_models"), [(1, 3), (2, 1), (3, 1)])
def test_a_sample_counts_once_and_a_speed_up_is_that_of_one_model(tmp_path, redundancy, num_models):
    alone = psgdsim.run(SIZED, overrides={"world_size": 1}, out=tmp_path / "alone")
    coded = {"strategy": {"kind": "coded_shuffle", "redundancy": redundancy}}
    run = psgdsim.run(SIZED, overrides=coded, out=tmp_path / "coded")
    assert run.summary["samples"] == 4 * 3 * 16 * num_models
    assert speedups([run], alone)[3] == pytest.approx(3 / redundancy / num_models, rel=1e-4)
    assert speedups([run], alone, all_models=True)[3] == pytest.approx(3 / redundancy, rel=1e-4)


def test_an_equal_simulation_is_reused_and_another_is_refused(tmp_path, capsys):
    first = psgdsim.run(SIZED, out=tmp_path, progress=True)
    assert psgdsim.run(SIZED, out=tmp_path).summary == first.summary
    assert "reusing its finished simulation" in capsys.readouterr().err
    psgdsim.run(SIZED, out=tmp_path, quiet=True)
    assert capsys.readouterr().err == ""
    with pytest.raises(PsgdsimError, match=r"differs in max_steps; .* another out="):
        psgdsim.run(SIZED, out=tmp_path, overrides={"max_steps": 5})
    assert first.scenario.max_steps == 4
    assert str(first.explain()).startswith("sized, simulated: 4 steps")


def test_a_sweep_adds_its_baseline_and_keeps_its_runs_when_one_is_added(tmp_path, capsys):
    named = SIZED | {"sweep": {"settings": [{"name": "<b>$x$</b>"}, {"name": "b", "strategy.redundancy": 3}]}}
    runs = psgdsim.sweep(named, {"world_size": [2, 3]}, out=tmp_path, jobs=1)
    assert "skipped name=b, world_size=2: strategy.redundancy" in capsys.readouterr().err
    assert "&lt;b&gt;$x$&lt;/b&gt;" in runs._repr_html_()
    found = sorted(row.measures["speed-up"].mean for row in psgdsim.compare(runs).rows)
    assert found == pytest.approx([1, 2, 3], rel=1e-4)
    assert "baseline: plain SGD" in runs.plot("speedup").get_ylabel()
    more = psgdsim.sweep(named, {"world_size": [1]}, out=tmp_path, jobs=1)
    assert (len(runs), len(more)) == (3, 4)
