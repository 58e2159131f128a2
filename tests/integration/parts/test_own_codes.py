"""Users' codes and block assignments, as matrices and as functions; and the seeds of random ones."""

from __future__ import annotations

import re

import numpy as np
import pytest
from builders.fault_cases import BASE
from builders.scenarios import star

import psgdsim
from psgdsim.errors import ScenarioError
from psgdsim.runs.sweeps.fixed_seeds import fixed_seed_notes
from psgdsim.scenario import from_dict, load, loads
from psgdsim.scenario.experiment import build

TANDON = [[0.5, 1, 0], [0, 1, -1], [0.5, 0, 1]]
"""Figure 1 of arXiv 1612.03301; the coefficients of its second worker add up to 0."""

HALVES = [[[1, 0], [0, 0], [1, -1]], [[0, 1], [-1, 1], [0, 0]], [[0, 0], [1, 0], [0, 1]]]
RING = [[1, 1, 0], [0, 1, 1], [1, 0, 1]]


@psgdsim.register_code("powers_of_a_test")
def powers(world_size, pieces, base: float = 2.0):
    return np.vander(base ** np.arange(world_size), pieces)[:, None].repeat(world_size, axis=1)


@psgdsim.register_code("coins_of_a_test")
def coins(world_size, rng):
    return np.eye(world_size) + (rng.random((world_size, world_size)) < 0.5)


@psgdsim.register_code("broken_of_a_test")
def broken(world_size, how: str):
    results = {"unseeded": np.random.default_rng().random((world_size, 3)), "complex": np.eye(3) * 1j, "none": None}
    return results[how]


@psgdsim.register_assignment("backwards_of_a_test")
def backwards(world_size, redundancy):
    return np.add.outer(range(world_size), range(world_size)) % world_size < redundancy


def with_server(code, **more):
    return {"kind": "gradient_coding", "stragglers": 1, "code": code, **more}


def shuffle(code="linear", **more):
    return {"kind": "coded_shuffle", "redundancy": 2, "code": code, **more}


def read(strategy, **changes):
    return from_dict(BASE | {"world_size": 3, "strategy": strategy} | changes)


@pytest.mark.parametrize(
    "strategy",
    [
        with_server(TANDON),
        with_server(np.array(TANDON)),
        with_server({"kind": "powers_of_a_test", "base": 3.0}, pieces=2),
        shuffle(HALVES),
        shuffle(assignment=RING),
        shuffle("ndc", assignment="backwards_of_a_test"),
        {"kind": "all_reduce", "redundancy": 2, "assignment": "backwards_of_a_test"},
    ],
)
def test_it_trains_as_synchronous_sgd_and_is_stored(strategy, tiny, tmp_path):
    scenario = tiny | {"world_size": 3, "max_steps": 4, "compute": {"kind": "exponential", "mean": "10 ms"}}
    coded = psgdsim.run(scenario | {"strategy": strategy}, out=tmp_path / "coded")
    plain = psgdsim.run(scenario | {"strategy": "all_reduce"}, out=tmp_path / "plain")
    for name, values in plain.params.items():
        np.testing.assert_allclose(coded.params[name], values, atol=1e-6)
    assert coded.summary["samples"] == plain.summary["samples"]
    assert loads(str(coded.scenario)).strategy == coded.scenario.strategy


def test_a_code_with_fewer_blocks_does_not_wait_for_the_straggler(tmp_path):
    compute = {"kind": "fixed_slow_set", "time": "10 ms", "delay": "100 ms", "ranks": [0]}
    free = star(None, "0 s")
    scenario = read(with_server([[1, 0], [1, 0], [0, 1], [0, 1]]), world_size=4, compute=compute, topology=free)
    assert psgdsim.run(scenario, out=tmp_path / "run").summary["time_s"] == pytest.approx(6 * 0.02)
    assert build(scenario).redundancy == 2
    assert any(line.startswith("code matrix decodes for all 4 sets") for line in build(scenario).lines())


@pytest.mark.parametrize(
    ("strategy", "message"),
    [
        (with_server(RING), r"strategy.code: matrix: without the workers \[0\], no combination .* `approximate: true`"),
        (with_server([[1, 0], [1, 0], [1, 0]]), "even with all workers"),
        (with_server([[1, 0], [1, 1e-4], [0, 1]]), r"without the workers \[2\], decoding multiplies .* by 1?[\d,]{5}"),
        (with_server([[0.3333, 1, 0], [0, 1, -0.5], [0.6667, 0, 1]]), "if the entries are rounded"),
        (with_server(np.transpose(TANDON).tolist()), "the transpose decodes"),
        (with_server(TANDON, stragglers=2), "= 3 workers, but one is on 2"),
        (shuffle(RING), "as the `assignment` of the code linear"),
        (with_server([[1], [1], [0]]), "only zeros for worker 2"),
        (with_server(TANDON[:2]), r"a row for each of the 3 workers.*got shape \(2, 3\)"),
        (with_server([[1], [1, 1], [1]]), "rows of equal length"),
        (with_server(TANDON, pieces=2), r"expected the shape \(workers, blocks, 2\)"),
        (with_server({"kind": "broken_of_a_test", "how": "unseeded"}), "different matrices.*`rng`"),
        (with_server({"kind": "broken_of_a_test", "how": "complex"}), "real numbers; got complex ones"),
        (with_server({"kind": "broken_of_a_test", "how": "none"}), "expected a matrix of real numbers"),
        (with_server({"kind": "broken_of_a_test", "how": "raise"}), r"KeyError.*test_own_codes.py:\d+"),
        (with_server("powers_of_a_tset"), "did you mean 'powers_of_a_test'"),
        (shuffle("bernoulli"), "expected an exact code"),
        (shuffle("powers_of_a_test"), "as the redundancy, 2; got 3 for block 0"),
        (shuffle(assignment=[[1, 1], [1, 1], [0, 1]]), "strategy.assignment: matrix: .*; got 3 for block 1"),
        (shuffle(assignment=[[0, 1], [1, 2], [0, 2]]), "expected 1 where a worker computes a block.*got 2"),
        (shuffle(redundancy=0), "expected at least 1 or 'all but one'; got 0"),
        (shuffle(redundancy="most"), "expected an integer or 'all but one'; got 'most'"),
    ],
)
def test_a_mistake_gets_one_error(strategy, message):
    with pytest.raises(ScenarioError, match=message):
        read(strategy)


def test_a_comparison_names_matrices_briefly(tmp_path):
    strategies = [with_server(TANDON), with_server([[1], [1], [1]]), shuffle(assignment=RING)]
    runs = [psgdsim.run(read(strategy), out=tmp_path / str(i)) for i, strategy in enumerate(strategies)]
    for num in (2, 3):
        assert len(set(re.findall(r"matrix [0-9a-f]{8}", psgdsim.compare(*runs[:num]).to_pandas().to_csv()))) == num


def test_an_approximate_code_is_decoded_by_least_squares(tmp_path):
    steps = psgdsim.run(read(with_server(RING, approximate=True)), out=tmp_path / "run").steps
    # Two rows with the weight 2/3 count the blocks 2/3, 4/3 and 2/3 times.
    np.testing.assert_allclose(steps["decoding_error"][steps["rank"] == 3], 1 / 3)


@pytest.mark.parametrize("strategy", [with_server("bernoulli"), with_server("coins_of_a_test", approximate=True)])
def test_each_seed_draws_another_code_unless_its_seed_is_given(strategy):
    def redundancies(spec):
        return {build(read(spec, seed=seed, world_size=8)).redundancy for seed in range(4)}

    assert len(redundancies(strategy)) > 1
    assert len(redundancies(strategy | {"code_seed": 0})) == 1


@pytest.mark.parametrize(
    ("strategy", "codec", "named"),
    [
        (with_server("bernoulli"), "identity", []),
        (with_server("bernoulli", code_seed=3), "identity", ["the code_seed of gradient_coding"]),
        ({"kind": "d_psgd", "graph": "random_regular", "degree": 2}, "identity", []),
        ("d_psgd", "identity", []),
        ("all_reduce", "random_k", []),
        ("all_reduce", {"kind": "random_k", "seed": 3}, ["the seed of random_k"]),
    ],
)
def test_a_sweep_names_the_draws_that_its_seeds_share(strategy, codec, named):
    scenarios = [read(strategy, codec=codec, seed=seed) for seed in (0, 1)]
    assert [note.partition(" is ")[0] for note in fixed_seed_notes(scenarios)] == named
    assert not list(fixed_seed_notes(scenarios[:1]))


@pytest.mark.parametrize(("world_size", "redundancy"), [(1, 1), (4, 3), (8, 7)])
def test_all_but_one_follows_the_number_of_workers(world_size, redundancy):
    experiment = build(load("ccdc_8nodes", [f"world_size={world_size}"]))
    assert (experiment.redundancy, len(experiment.strategy.models.seed_offsets(world_size))) == (redundancy, 1)


def test_built_in_parts_stay_words_in_any_spelling():
    parameters = read(shuffle("NDC", redundancy="all_but_one", assignment="iid")).strategy.parameters
    assert [parameters[key] for key in ("code", "redundancy", "assignment")] == ["ndc", "all but one", "subsets"]
    assert read(with_server({"kind": "bernoulli"})).strategy.parameters["code"] == "bernoulli"


def test_parameters_of_16_bits_get_a_code_that_keeps_their_precision():
    model = {"kind": "transformer", "depth": 1, "width": 8, "heads": 1, "dtype": "bfloat16"}
    coarse = {"model": model, "data": {"kind": "text", "path": __file__, "context": 4}}
    experiment = build(read(with_server("cyclic_repetition", stragglers=2), world_size=9, **coarse))
    assert any("fractional_repetition is used" in line for line in experiment.lines())
    with pytest.raises(ScenarioError, match="expected at most 10 for parameters of 16 bits"):
        build(read(with_server([[1, 0], [1, 0.01], [0, 1]]), **coarse))
