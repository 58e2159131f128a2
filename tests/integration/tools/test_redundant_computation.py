"""Redundant computation as a cause in explanations and reports."""

import pytest

import psgdsim
from psgdsim import scenario
from psgdsim.report.explain.causes import COMPUTE_LESS, REDUNDANCY, SKIP_STRAGGLERS
from psgdsim.report.explain.limits import main_bottleneck
from psgdsim.report.explain.remedies import RemedyAdvisor
from psgdsim.report.html.page import page_text

CCDC = {"kind": "coded_shuffle", "redundancy": 3}
CODING = {"kind": "gradient_coding", "stragglers": 2}
COPIES = {"kind": "all_reduce", "redundancy": 3}


@pytest.fixture
def run_with(tiny, tmp_path):
    """Run four workers that spend nearly all their time computing."""
    tiny |= {"world_size": 4, "model": {"kind": "sized", "num_params": 1200}, "data": "none", "compute": "10 s"}
    return lambda **settings: psgdsim.run(tiny | settings, out=tmp_path / "run", quiet=True)


@pytest.mark.parametrize("trace", ["full", "steps"])
@pytest.mark.parametrize("strategy", [CCDC, CODING, COPIES])
def test_two_of_three_copies_are_redundant(run_with, strategy, trace):
    _, limit = main_bottleneck(run_with(strategy=strategy, trace=trace))
    assert limit.what == REDUNDANCY
    assert limit.advice.startswith(COMPUTE_LESS)
    assert limit.part == pytest.approx(2 / 3, abs=1e-3)


def test_a_delay_stays_with_the_straggler(run_with):
    compute = {"kind": "fixed_slow_set", "time": "10 s", "delay": "70 s", "ranks": [1]}
    run = run_with(strategy=COPIES, compute=compute)
    slow, redundant, *_ = run.explain().bounds
    assert (slow.part, redundant.part) == pytest.approx((0.8, 0.2), abs=1e-3)
    assert slow.advice.startswith(SKIP_STRAGGLERS)
    assert psgdsim.what_if(run, ["strategy.redundancy=1"]).seconds == pytest.approx(0.8 * 400, rel=1e-3)


def test_a_what_if_has_its_own_redundancy(run_with):
    largest, *_ = psgdsim.what_if(run_with(), ["strategy.redundancy=4"]).explanation.bounds
    assert (largest.what, largest.part) == (REDUNDANCY, pytest.approx(0.75, abs=1e-3))


def test_report_shows_the_share_of_redundant_computation(run_with):
    assert "67 % of its time for redundant computation" in page_text([run_with(strategy=CCDC)])


@pytest.mark.parametrize(
    ("world_size", "strategy", "named", "absent"),
    [
        (4, COPIES, "(strategy.redundancy=1)", "ring"),
        (4, CCDC, "(strategy={kind: all_reduce, algorithm: ring})", "(strategy.redundancy"),  # 6 models instead of 1
        (5, CCDC, "a strategy with less redundancy", "="),
        (4, CCDC | {"code": "cdc_all_gather"}, "(strategy.redundancy=1)", "linear"),
        (4, CCDC | {"redundancy": "all but one"}, "strategy.code=linear", "pieces"),
        (4, CCDC | {"code": "linear"}, "(strategy.redundancy=1)", "strategy.code"),
        (4, CODING | {"stragglers": 0, "pieces": 3}, "(strategy.pieces=1)", "stragglers"),
        (4, CODING, "(strategy.stragglers=1)", "copies"),
        (3, CODING | {"code": "fractional_repetition"}, "(strategy.stragglers=", "copies"),
        (4, CODING | {"code": "stochastic", "copies": 3}, "(strategy.copies=1)", "stragglers"),
    ],
)
def test_the_advice_lowers_the_redundancy_of_the_same_job(tiny, world_size, strategy, named, absent):
    data = scenario.read(tiny | {"world_size": world_size, "strategy": strategy}).model_dump(mode="json")
    advice = RemedyAdvisor(data, None, 1.0, redundancy=3.0).advice(COMPUTE_LESS)
    assert named in advice
    assert absent not in advice
