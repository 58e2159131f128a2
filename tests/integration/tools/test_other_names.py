"""The tools around a run take the same other names as a scenario."""

from builders.scenarios import star

import psgdsim

SIZED = {
    "name": "words",
    "num_workers": 2,
    "model": {"kind": "sized", "params": 1000},
    "batch_size": 1,
    "strategy": {"kind": "local_sgd", "H": 2},
    "network": star("1 Mbps", "1 ms"),
    "compute": "10 ms",
    "rounds": 2,
}


def test_a_run_says_how_it_was_read_and_is_reused_in_any_spelling(tmp_path):
    said = []
    first = psgdsim.run(SIZED, out=tmp_path / "run", announce=said.append)
    assert said[0] == "2 rounds means max_steps: 4"
    psgdsim.run(first.scenario, out=tmp_path / "run", announce=said.append)
    assert "reusing" in said[-1]
    assert psgdsim.what_if(first, {"rounds": 3}).steps == 6


def test_a_sweep_is_extended_compared_and_plotted_by_other_names(tmp_path):
    psgdsim.sweep(SIZED, {"latency": ["1 ms", "5 ms"]}, out=tmp_path, jobs=1, quiet=True)
    runs = psgdsim.sweep(SIZED, {"latency": ["9 ms"]}, out=tmp_path, jobs=1, quiet=True)
    assert sorted(runs.table["topology.latency"]) == ["1 ms", "5 ms", "9 ms"]
    assert len(psgdsim.compare(runs, best_of="latency").rows) == 1
    assert psgdsim.plot(runs, kind="throughput", over="latency").get_xlabel() == "latency"
