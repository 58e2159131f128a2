"""Every benchmark runs at a tiny size. The checks are of what it ran, never of how long that took."""

from __future__ import annotations

import json
import math
import re
import runpy
import shlex
import subprocess
from pathlib import Path

import pytest

from psgdsim.models import hub
from psgdsim.real.launchers import namespaces

FOLDER = Path(__file__).parents[2] / "benchmarks"
INSTRUCTIONS = Path(__file__).parents[1] / "support" / "snapshots" / "instructions.json"
SCRIPTS = sorted(
    file.relative_to(FOLDER).as_posix()
    for file in FOLDER.rglob("*.py")
    if '__name__ == "__main__"' in file.read_text(encoding="utf-8") and not file.name.startswith(("with_", "forked_"))
)
"""A file `with_NAME.py` is a peer's side of a benchmark, which starts it, as it starts `forked_runs.py`."""

AS_SCRIPT = (
    "import os, runpy, sys; del sys.argv[0]; sys.path[0] = os.path.dirname(sys.argv[0]);"
    "runpy.run_path(sys.argv[0], run_name='__main__')"
)
"""`python FILE` as a command for `-c`, because only those are forked."""


def chat_data(results):
    assert list(results) == ["psgdsim", "from the cache", "transformers"]


def collectives(rows):
    [row] = rows
    assert {way: each["engine"] for way, each in row["ways"].items()} == {"ring": "time only", "direct": "time only"}


def crash_cost(results):
    assert results["3"].keys() == {"without_s", "in_local_steps", "in_the_ring"}


def distant_coordinator(text):
    assert re.search(r"all_reduce, drop \| [\d.]+ \| 150.2 \|", text)


def many_cores(text):
    alone, sweep, real = re.findall(r"exit code 0  parameters (\w+)", text)
    assert alone == sweep == real


def many_learners(results):
    assert results["40"]["gossip"]["ratio"] > 0


def many_ranks(text):
    assert "plain ring | four sites | 20 | no estimate" in text


def notices(text):
    assert "'status': 'completed', 'steps': 3000, 'lost_steps': 0" in text


def small_runs(results):
    assert [row["runs"] for row in results["study"]] == [6]
    assert [row["method"] for row in results["methods"]] == ["ssp"]


def engines(rows):
    assert [row["engines"][0] for row in rows] == ["vectorized", "vectorized", "event-driven"]
    for row in rows:
        assert (row["engines"][1], "tape" in row["ways"]) == ("event-driven", True)
        assert row["simulated_s"][0] == pytest.approx(row["simulated_s"][1], rel=1e-9)


def estimates(text):
    assert "playbook, all: 1 rows, median 4.0%" in text
    assert len({line.partition(",")[0] for line in text.splitlines()}) == 9


def estimate_failures(text):
    assert "HSDP, restarts: estimated 89.9% at 768 s" in text
    assert "Young and Daly 89.9%" in text


def large_script(rows):
    [row] = rows
    assert (row["gpus"], row["ways"]) == (64, ["no values", "group clock"])
    assert 0.2 < row["mfu"] < 0.4


def large_tables(results):
    assert list(results) == ["csv"]
    assert results["csv"].keys() == {"file_MiB", "psgdsim", "cached", "peer", "imports"}


def peers(rows):
    [row] = rows
    assert (row["clients"], len(row["psgdsim_round_s"]), "ratio" in row) == (2, 1, False)


def plan_quality(results):
    found = results["digits"]
    assert found["plan"][0].startswith("local SGD 4")
    assert found["sweep"][0] == "local SGD 4, rate 0.3"
    assert all(0.5 < regret < 1.1 for regret in found["regret"])  # simulated times; the plan tries more rates
    assert list(found["emulated"]) == found["plan"][:1]


def pytorch_loop(results):
    own = results["own_diloco_transformer"]
    for found in (results["diloco_transformer"], own["loss"], own["train"]):
        assert found["wall"].keys() == {"ratio", "psgdsim", "pytorch"}


def real(results):
    measured = {row: list(sides) for row, sides in results["2 ranks"].items()}
    assert measured == {"perceptron": ["psgdsim", "pytorch"], "1 MiB": ["psgdsim", "pytorch"]}


def cluster_fidelity(results):
    errors = results["equal"]["errors"]
    assert {method: list(sizes) for method, sizes in errors.items()} == {"SSGD": ["2"], "linear code": ["2"]}


def default_fidelity(results):
    points = results["near_cubic"]["points"]
    assert {method: list(sizes) for method, sizes in points.items()} == {"ring": ["2"], "ASGD": ["2"]}


def two_hosts(results):
    assert results["sums"].keys() == {"ddp", "tcp"}
    assert results["sums"]["tcp"]["cpu_seconds_per_gb"] > 0


def recording(results):
    assert 0 == results["without"]["nbytes"] < results["order"]["nbytes"] < results["hashes"]["nbytes"]


def script_cost(rows):
    assert [(row["model"], row["ratio"] > 0) for row in rows] == [("perceptron", True)]


def script_fidelity(results):
    [row] = results["rows"]
    assert min(row["predicted_s"], row["measured_s"]) > 0.04  # no all-reduce beats two latencies of the links


def script_steps(results):
    assert results["constants"]["largest_factor"] < 1.2


def small_models(rows):
    dense, diloco, power_sgd = rows
    assert [row["method"] for row in rows] == ["all-reduce", "DiLoCo 0.5", "PowerSGD 1/4"]
    assert [len(row["tried"]) for row in rows] == [3, 5, 3]
    assert (dense["gap_percent"], dense["steps_over_dense"]) == ([0], 1)
    for row in rows:
        assert [row["rate"], row["outer"], *row["test_loss"]] == min(row["tried"], key=lambda tried: tried[2])
        assert row["test_loss"][0] < math.log(256)  # the loss of guessing
    for row in (diloco, power_sgd):
        assert row["test_loss"] != dense["test_loss"]
        assert row["test_loss"][0] == pytest.approx(dense["test_loss"][0] * (1 + row["gap_percent"][0] / 100))


def long_run(results):
    assert results["sim"]["has_each_row_once"]


def storm(results):
    for mode in ("sim", "real"):
        found = results[mode]
        assert (found["steps_committed"], found["largest_replica_distance"]) == (20, 0)
        assert found["test_loss"] == pytest.approx(found["test_loss_without_faults_at_equal"]["steps"])


def sweep_of_networks(results):
    assert (results["many"]["runs"], results["many"]["trained"]) == (2, 1)


def sync_sgd(rows):
    assert [(row["workers"], list(row["ratio"])) for row in rows] == [(3, ["parameter_server", "all_reduce"])]


def ten_thousand(results):
    assert [results[run]["samples"] for run in ("one_round", "all_rounds")] == [40 * 32, 2 * 40 * 32]


def server_rules(output):
    assert re.search(r"FedNova .* start 0\.\d+, resumed sim 0\n", output)


TINY = {
    "server_rules/compare.py": ("--methods FedNova --modes sim", server_rules),
    "chat_data.py": (f"{shlex.quote(str(INSTRUCTIONS))} --rows 9", chat_data),
    "collectives.py": (
        "--workers 3 --strategies diloco --models sized --computes random --ways direct --seconds 0",
        collectives,
    ),
    "crash_cost.py": ("--workers 3 --turns 1", crash_cost),
    "engines.py": ("--workers 40 --gradients 80 --models softmax", engines),
    "estimate_failures.py": ("--days 0.2 --method HSDP", estimate_failures),
    "estimates.py": ("--rows 1", estimates),
    "large_script.py": ("--gpus 64 --layers 1 --steps 1", large_script),
    "large_tables.py": ("--rows 100 --columns 3", large_tables),
    "many_cores.py": ("--cores 16 --workers 2", many_cores),
    "many_learners.py": ("methods --workers 40 --steps 2 --only gossip", many_learners),
    "many_ranks.py": ("errors --sizes 20 --methods 'plain ring'", many_ranks),
    # The gate does not install FedJAX, pfl-research and Flower (3 GB), so only psgdsim's side runs.
    "peers/run.py": ("fedjax --without-peers --clients 2 --pairs 1 --rounds 2", peers),
    "plan_quality.py": ("digits --variant 'local SGD 4' --seeds 1 --rates 1 --target 0.5 --emulate 1", plan_quality),
    "pytorch_loop.py": (
        "diloco_transformer own_diloco_transformer --turns 1 --set max_steps=6 "
        "--set model.width=8 --set model.depth=1 --set data.context=8",
        pytorch_loop,
    ),
    "real/default_fidelity.py": ("--clusters near_cubic --workers 2 --methods ring,ASGD --steps 1", default_fidelity),
    "real/distant_coordinator.py": ("--cases 'all_reduce, drop' --steps 2", distant_coordinator),
    "real/long_run.py": ("--steps 100 --light --modes sim", long_run),
    "real/notices.py": ("--workers 2", notices),
    # Nor does it install mpi4py.
    "real/run.py": ("--ranks 2 --turns 1 --rows perceptron,sums --mebibytes 1 --steps 3 --peers pytorch", real),
    "real/cluster_fidelity.py": (
        "--clusters equal --workers 2 --set world_size=2 --set 'method=SSGD,linear code' --set max_steps=1",
        cluster_fidelity,
    ),
    "real/storm.py": ("--workers 2 --steps 20 --step-time 0.01", storm),
    "real/two_hosts.py": ("--millions 0.1 --turns 1 --rows sums --programs ddp,tcp", two_hosts),
    "recording.py": ("--hidden 4 --workers 1 --steps 3 --turns 1", recording),
    "script_cost.py": ("perceptron --steps 1 --turns 1", script_cost),
    "script_fidelity.py": ("--kinds ddp --networks wan --turns 1 --steps 1 --width 8 --rows 4", script_fidelity),
    "script_steps.py": ("--rows 1", script_steps),
    "small_runs/run.py": ("study methods --workers 2 --gradients 40 --rates 2 --seeds 1 --only ssp", small_runs),
    "small_models.py": (
        f"{shlex.quote(__file__)} --widths 4 --steps 4 --seeds 1 --moves 1 --methods 'DiLoCo 0.5' 'PowerSGD 1/4'",
        small_models,
    ),
    "sweep_of_networks.py": ("--width 4 --steps 10 --bandwidths 2", sweep_of_networks),
    "sync_sgd.py": ("--workers 3 --steps 2 --seconds 0", sync_sgd),
    "ten_thousand.py": ("--workers 40 --rounds 2", ten_thousand),
}
REAL = {
    "many_cores.py",
    "plan_quality.py",
    "recording.py",
    "script_fidelity.py",
    *(script for script in SCRIPTS if script.startswith("real/")),
}
WITH_PYTORCH = {
    "server_rules/compare.py",
    "chat_data.py",
    "large_script.py",
    "script_cost.py",
    "script_steps.py",
    "pytorch_loop.py",
    "real/run.py",
    "real/two_hosts.py",
    "script_fidelity.py",
}


def row_of(script):
    marks = [pytest.mark.real] * (script in REAL) + [pytest.mark.extra] * (script in WITH_PYTORCH)
    return pytest.param(script, marks=marks)


def test_every_benchmark_has_a_tiny_size_and_a_figure():
    assert sorted(TINY) == SCRIPTS
    for pages in ([FOLDER / "README.md"], FOLDER.parent.glob("docs/evidence/*.md")):
        text = "".join(page.read_text(encoding="utf-8") for page in pages)
        assert set(re.findall(r"python benchmarks/(\S+\.py)", text)) == set(SCRIPTS)


@pytest.mark.parametrize("script", [*map(row_of, SCRIPTS)])
def test_a_benchmark_runs_at_a_tiny_size(script, bin_folder, tmp_path):
    if script in WITH_PYTORCH:
        environment = runpy.run_path(str(FOLDER / "peers" / "environment.py"))
        if not all(map(environment["is_installed"], environment["TORCH"])):
            pytest.skip(f"needs {environment['TORCH'][0]}, which the benchmark would download")
    needs_namespaces = script == "real/two_hosts.py" or script.endswith("_fidelity.py")
    if needs_namespaces and (missing := namespaces.missing_requirement()):
        pytest.skip(f"needs {missing}")
    if script == "chat_data.py":
        try:
            hub.tokenizer_folder("HuggingFaceTB/SmolLM2-135M-Instruct", "main")
        except ValueError as error:
            pytest.skip(str(error))
    arguments, check = TINY[script]
    command = [bin_folder / "python", "-c", AS_SCRIPT, FOLDER / script, *shlex.split(arguments)]
    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stderr
    is_text = check in (
        notices,
        distant_coordinator,
        many_cores,
        many_ranks,
        estimates,
        estimate_failures,
        server_rules,
    )
    check(ended.stdout if is_text else json.loads(ended.stdout)["results"])


def test_large_tables_are_timed_against_pandas(bin_folder, tmp_path):
    arguments = FOLDER / "large_tables.py", "--against-pandas", "--rows", "100", "--repeat", "1"
    command = [bin_folder / "python", "-c", AS_SCRIPT, *arguments]
    results = json.loads(subprocess.run(command, cwd=tmp_path, capture_output=True, check=True).stdout)["results"]
    assert list(results) == ["numbers", "mixed", "commas"]
    assert results["mixed"].keys() == {"file_MiB", "psgdsim", "pandas_c", "pandas_pyarrow"}
