"""From measured links to a scenario, and from two sweeps to their errors; simulations stand for the real runs."""

import csv
from pathlib import Path

import pytest
from builders.scenarios import sized_scenario

import psgdsim
from psgdsim import scenario
from psgdsim.core.network_model import tcp_model
from psgdsim.errors import ScenarioError
from psgdsim.fidelity import CurveComparison, compare_curves
from psgdsim.report.compare.groups import source_folders
from psgdsim.report.fidelity.calibration import MachineCalibration
from psgdsim.report.fidelity.cluster import MeasuredCluster
from psgdsim.report.fidelity.link_probe import HostLink, steady_rate
from psgdsim.report.fidelity.probe import ProbeTimings, Quartiles
from psgdsim.runs.results.traffic import checkpoint_note
from psgdsim.scenario.cluster.hosts import load_hosts
from psgdsim.scenario.experiment import placed_topology


def calibrated(tiny, folder, hosts, rates, *changes):
    """Return the calibration of some links [Mbit/s], and the rates of each simulated host."""
    (folder / "hosts").write_text(hosts)
    links = {name: HostLink(up * 1e6, down * 1e6, 2e-3) for name, (up, down) in rates.items()}
    time = Quartiles.from_values([1e-3])
    cluster = MeasuredCluster(load_hosts(folder / "hosts"), links)
    text = str(
        MachineCalibration(scenario.from_dict(tiny), "here", ProbeTimings(1, *[time] * 7), time, None, cluster=cluster)
    )
    (folder / "machine.yaml").write_text(text)
    found = scenario.from_dict(tiny | {"include": folder / "machine.yaml"}, ["strategy={kind: ssgd}", *changes])
    topology = placed_topology(found).build(found.num_ranks)
    by_name = {link.name: link.bandwidth / 1e6 for link in topology.links}
    return text, [(by_name[f"{host}.up"], by_name[f"{host}.down"]) for host in topology.hosts]


@pytest.mark.parametrize(
    ("single_rate", "idle_delay", "window", "has_slow_start"),
    [(1e9, 0.0, 12.5e6, False), (0.2e9, 0.0, 2.5e6, False), (0.2e9, 0.3, 2.5e6, True)],
)
def test_a_calibration_has_the_window_and_the_slow_start(single_rate, idle_delay, window, has_slow_start, tmp_path):
    (tmp_path / "hosts").write_text("a\nb")
    link = HostLink(1e9, 1e9, 0.1, single_rate=single_rate, single_round_trip=0.1, idle_delay=idle_delay)
    tcp = tcp_model(MeasuredCluster(load_hosts(tmp_path / "hosts"), {"a": link, "b": link}).tcp_keys())
    assert (tcp.window, tcp.slow_start) == (pytest.approx(window), has_slow_start)


def test_one_slow_host_slows_no_other(tiny, tmp_path):
    rates = {"a": (4, 4), "b": (1, 2), "c": (3.95, 4), "d": (4, 4)}
    text, found = calibrated(tiny, tmp_path, "a\nb\nc\nd", rates, "world_size=4")
    assert found == [(4, 4), (1, 2), (4, 4), (4, 4), (4, 4)]
    assert "Guess" not in text
    _, found = calibrated(tiny, tmp_path, "a\nb\nc\nd", rates, "world_size=2", "topology.bandwidth=8 Mbit/s")
    assert found == [(8, 8), (1, 2), (8, 8)]


@pytest.mark.parametrize("size", [2, 9])
def test_a_server_keeps_its_host_at_every_size_and_a_link_that_was_not_filled_is_a_guess(size, tiny, tmp_path):
    rates = {"big": (60, 3), "a": (1, 40), "b": (1, 40), "c": (1, 40)}
    text, found = calibrated(tiny, tmp_path, "big role=server\na\nb\nc", rates, f"world_size={size}")
    assert found == [*[(1, 40)] * size, (60, 60)]
    assert "did not fill the downlink of big." in text


def test_errors_and_orders_by_hand(tmp_path):
    def sweep(name, sizes, **extra):
        methods = [{"name": method, "strategy.round_time": f"{seconds} s"} for method, seconds in extra.items()]
        source = sized_scenario(
            "curves", world_size=2, parameters=100, global_batch_size=8, max_steps=2,
            compute={"kind": "constant", "time": "1 s", "rows": 1},
            sweep={"grid": {"world_size": sizes}, "settings": methods}, without=["data", "optimizer"],
        )  # fmt: skip
        return psgdsim.sweep(source, out=tmp_path / name, baseline=True, jobs=1)

    found = CurveComparison(tmp_path, sweep("sim", [2, 4], a=1, b=2, c=12), sweep("real", [2], a=4, b=1, c=12))
    assert [point[1:] for point in found.measured] == [
        pytest.approx((2, 5, 8, -3 / 8, 8 / 5, 1)),
        pytest.approx((2, 6, 5, 1 / 5, 8 / 6, 8 / 5)),
        pytest.approx((2, 16, 16, 0, 1 / 2, 1 / 2)),
    ]
    text = " ".join(str(found).split())
    assert "median error 20.0%, largest -37.5% (a, 2 workers) right order in 2 of 3 pairs" in text
    assert "b beat a on 2 workers only in real mode" in text
    found.save()
    rows = list(csv.reader((tmp_path / "errors.csv").read_text().splitlines()))
    assert [rows[1][:4], rows[3][:4]] == [["plain SGD", "1", "8.0", "8.0"], ["a", "4", "3.0", ""]]
    assert (tmp_path / "speedup.png").read_bytes().startswith(b"\x89PNG")
    assert source_folders([tmp_path]) == [*map(Path, source_folders([found]))] == [tmp_path / "sim", tmp_path / "real"]
    assert {"a", "b", "c"} <= {line.get_label() for line in found.plot().lines}


def test_heavy_checkpoints_between_machines_are_named():
    summary = {"mode": "real", "bytes": {"link_total": 1000, "control_total": 420}}
    assert "added 42%" in checkpoint_note(summary, {"checkpoint": {"every": "5 steps"}})
    assert checkpoint_note(summary, {"checkpoint": None}) is None


@pytest.mark.parametrize(
    ("change", "message"),
    [("seed=1", "expected room for 3 ranks"), ("faults=[{kind: crash, rank: 1, at_step: 2}]", "real mode cannot")],
)
def test_a_sweep_that_cannot_be_measured_is_refused_before_any_login(change, message, tiny, tmp_path):
    (tmp_path / "hosts").write_text("localhost:2")
    with pytest.raises(ScenarioError, match=message):
        compare_curves(tiny, {"world_size": [3, 4]}, hosts=tmp_path / "hosts", overrides=change, out=tmp_path / "out")
    assert not (tmp_path / "out").exists()


def test_a_stall_is_told_from_the_gaps_between_bursts():
    in_bursts = [(number // 4 * 0.04, 10_000) for number in range(200)]
    assert steady_rate(in_bursts) == (pytest.approx(8e6, rel=0.01), False)
    assert steady_rate([(time + 0.3 * (time > 1.5), nbytes) for time, nbytes in in_bursts]).has_stalled
