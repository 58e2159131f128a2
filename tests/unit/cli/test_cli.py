"""The command: what goes to which stream, exit codes, and the scenario that the flags of `server` describe."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path
from time import sleep
from typing import Any

import pytest

from psgdsim.base.errors import PeerLost, PsgdsimError, ScenarioError
from psgdsim.cli import main
from psgdsim.cli.app import split_address
from psgdsim.cli.output import print_error
from psgdsim.runs.console import progress as progress_module
from psgdsim.runs.console.progress import ProgressLine, progress_line
from psgdsim.runs.results import StoredRun
from psgdsim.scenario import from_dict

GOOD = """\
name: good
world_size: 2
model: {kind: quadratic, dim: 2}
data: {kind: none}
batch_size: 1
optimizer: {kind: sgd, learning_rate: 0.1}
strategy: {kind: all_reduce}
topology: {kind: star, bandwidth: 1 Gbit/s, latency: 50 us}
max_steps: 2
"""

Outputs = tuple[int, str, str]


@pytest.fixture
def good(tmp_path: Path) -> Path:
    file = tmp_path / "good.yaml"
    file.write_text(GOOD)
    return file


@pytest.fixture
def call(capsys: pytest.CaptureFixture[str]) -> Any:
    """Run the command in this process; returns its exit code and both streams."""

    def run_command(*arguments: object) -> Outputs:
        with pytest.raises(SystemExit) as ended:
            main([str(argument) for argument in arguments])
        captured = capsys.readouterr()
        return int(ended.value.code or 0), captured.out, captured.err

    return run_command


# --- light ----------------------------------------------------------------------------------------------------------

BLOCKED = """
import importlib.abc, sys
class Blocked(importlib.abc.MetaPathFinder):
    def find_spec(self, name, path=None, target=None):
        if name.split(".")[0] in {"numpy", "jax", "jaxlib", "matplotlib", "optax", "scipy", "simpy"}:
            raise AssertionError(f"imported {name}")
sys.meta_path.insert(0, Blocked())
from psgdsim.cli import main
main(sys.argv[1:])
"""


@pytest.mark.parametrize("arguments", [["--help"], ["run", "--help"], ["list"], ["schema"], ["check", "FILE"]])
def test_light_commands_import_nothing_heavy(arguments: list[str], good: Path) -> None:
    given = [str(good) if argument == "FILE" else argument for argument in arguments]
    ended = subprocess.run(
        [sys.executable, "-c", BLOCKED, *given],
        cwd=Path(__file__).parents[3],
        capture_output=True,
        text=True,
        check=False,
    )
    assert (ended.returncode, ended.stderr) == (0, "")
    assert ended.stdout


# --- check, schema, list --------------------------------------------------------------------------------------------


def test_version(call: Any) -> None:
    from psgdsim import __version__

    assert call("--version") == (0, f"psgdsim {__version__}\n", "")


def test_check_prints_ok_for_each_valid_file(call: Any, good: Path) -> None:
    assert call("check", good, good) == (0, f"{good}: ok: good, 2 ranks, all_reduce\n" * 2, "")


def test_check_reports_the_invalid_settings_of_a_sweep(call: Any, good: Path) -> None:
    good.write_text(GOOD + "sweep: {settings: [{name: a}, {name: b, strategy.redundancy: 3}]}")
    code, out, err = call("check", good)
    assert (code, out.partition("; ")[2]) == (0, "but the sweep leaves out 1 of its 2 settings as invalid\n")
    assert err.startswith("invalid: name=b: strategy.redundancy: expected 1")
    assert call("check", good, "--set", "world_size=3")[1:] == (f"{good}: ok: good, 3 ranks, all_reduce\n", "")
    good.write_text(GOOD + "sweep: {grid: {max_steps: [-1]}}")
    assert call("check", good)[:2] == (0, f"{good}: ok: good, 2 ranks, all_reduce; but its sweep cannot run\n")


def test_check_reports_every_file(call: Any, good: Path, tmp_path: Path) -> None:
    bad = tmp_path / "bad.yaml"
    bad.write_text(GOOD.replace("max_steps: 2", "max_steps: two"))
    code, out, err = call("check", bad, good, tmp_path / "none.yaml")
    assert code == 2
    assert out == f"{good}: ok: good, 2 ranks, all_reduce\n"
    lines = err.split("\n")
    assert lines[0] == f"{bad}:9:12: max_steps: expected an integer; got 'two'"
    assert lines[1:3] == ["    max_steps: two", "               ^"]
    assert lines[3].startswith(f"{tmp_path / 'none.yaml'}: no such file")


@pytest.mark.parametrize(
    ("override", "place"),
    [
        ("changes=[{kind: bandwidth_trace, path: FILE}]", "changes.0.path: FILE:2: time: expected a time"),
        ("changes=[{kind: latency_trace, path: FILE}]", "changes.0.path: FILE:1: expected the header"),
        ("compute={kind: trace_file, path: FILE, time: 1 ms}", "compute.path: FILE:1: expected the header"),
        ("topology={kind: custom, file: FILE}", "topology.file: FILE:1: "),
    ],
)
def test_check_reads_the_files_that_a_run_reads(call: Any, good: Path, override: str, place: str) -> None:
    file = good.with_name("broken.csv")
    file.write_text("time,link,bandwidth\nsoon,*,fast\n")
    code, _, err = call("check", good, "--set", override.replace("FILE", str(file)))
    assert code == 2
    assert place.replace("FILE", str(file)) in err


def test_check_applies_overrides(call: Any, good: Path) -> None:
    code, _, err = call("check", good, "--set", "max_steps=-1")
    assert (code, err) == (2, "--set max_steps: expected at least 0; got -1\n")


def test_debug_shows_where_an_error_came_from(good: Path) -> None:
    with pytest.raises(ScenarioError):
        main(["check", str(good), "--set", "max_steps=-1", "--debug"])


def test_notes_of_jax_are_not_printed(capsys: pytest.CaptureFixture[str]) -> None:
    error = PsgdsimError("wrong")
    error.add_note("--------------------\nSet JAX_TRACEBACK_FILTERING=off to include these.")
    error.add_note("partial results are in runs/x")
    print_error(error)
    assert capsys.readouterr().err == "wrong\npartial results are in runs/x\n"


def test_schema_is_json(call: Any) -> None:
    code, out, err = call("schema")
    assert (code, err) == (0, "")
    assert json.loads(out)["title"] == "psgdsim scenario"


def test_list_is_an_index_of_one_screen(call: Any) -> None:
    code, out, err = call("list")
    assert (code, err) == (0, "")
    built_in = re.sub(r"from plugins: .*?(?=to show a list)", "", out, flags=re.DOTALL)  # other tests register parts
    assert len(built_in.splitlines()) <= 23
    assert re.search(r"^codecs +\d+  top_k, ", out, re.MULTILINE)


def test_list_of_a_family_has_its_parts_and_presets(call: Any) -> None:
    code, out, err = call("list", "strategy")
    assert (code, err) == (0, "")
    assert re.search(r"^local_sgd +Train locally", out, re.MULTILINE)
    assert re.search(r"^fedprox +{kind: fedavg, proximal: 0.01}$", out, re.MULTILINE)


@pytest.mark.parametrize(
    ("name", "first", "later"),
    [
        ("FedProx", "fedprox is short for {kind: fedavg, proximal: 0.01}", "Also called mu, proximal_mu"),
        ("randk", "random_k (codecs)", "Also called: rand_k."),
        ("checkpoint", "checkpoint: mapping or null = null", "checkpoint.keep: int in [1, 1000] = 2"),
        ("num_clients", "world_size: int >= 1, required", "number of workers"),
        ("lr", "optimizer.learning_rate: float > 0", "step size."),
        ("ccdc_8nodes", "# Question: ", "world_size: 8"),
    ],
)
def test_list_explains_any_name(call: Any, name: str, first: str, later: str) -> None:
    code, out, _ = call("list", name)
    assert code == 0
    assert out.startswith(first)
    assert later in out


def test_list_prints_a_part_once_for_all_its_names(call: Any) -> None:
    out = call("list", "fedavg", "scaffold", "fedprox")[1]
    assert (out.count("fedavg (strategies)"), out.count(" is short for ")) == (1, 2)
    assert "\n- w" not in out


def test_every_list_fits_the_terminal(call: Any) -> None:
    from psgdsim.cli.listing import EXAMPLE_ENTRIES

    parts = [row["kind"] for row in json.loads(call("list", "--json")[1]) if row["module"].startswith("psgdsim.")]
    lines = call("list", *EXAMPLE_ENTRIES, *set(parts), "real", "network")[1].splitlines()
    assert [line for line in lines if len(line) > 80] == []


def test_list_as_json(call: Any) -> None:
    rows = json.loads(call("list", "codecs", "--json")[1])
    top_k = next(row for row in rows if row["kind"] == "top_k")
    assert top_k["family"] == "codecs"
    assert [parameter["name"] for parameter in top_k["parameters"]] == ["ratio", "index_coding", "k"]
    assert top_k["parameters"][0] == {
        "name": "ratio",
        "type": "float in (0, 1]",
        "is_required": False,
        "default": 0.01,
        "help": "share of the values that is sent, k/D.",
    }


def test_list_of_one_part_says_all_about_it(call: Any) -> None:
    code, out, err = call("list", "top_k")
    assert (code, err) == (0, "")
    assert out.startswith("top_k (codecs)\n\nSend the k values of largest magnitude")
    assert "Wire size" in out
    assert "\nratio: float in (0, 1] = 0.01\n    share of the values that is sent, k/D.\n" in out


def test_list_of_an_unknown_family(call: Any) -> None:
    code, out, err = call("list", "codeks")
    assert (code, out) == (2, "")
    assert err.startswith("nothing is called 'codeks'; did you mean 'codecs'?")


def test_verify_of_an_unknown_subject(call: Any) -> None:
    code, out, err = call("verify", "codec")
    assert (code, out) == (2, "")
    assert err.startswith("nothing to verify is called 'codec'; did you mean 'codecs'?")


def test_unknown_plugin(call: Any) -> None:
    code, _, err = call("list", "--plugin", "no_such_module_for_test")
    assert code == 1
    assert err.startswith("cannot import 'no_such_module_for_test': ModuleNotFoundError")


@pytest.mark.parametrize("arguments", [["rnu"], ["run"], ["run", "x.yaml", "--mode", "dream"], ["check", "--nope"]])
def test_usage_errors(call: Any, arguments: list[str]) -> None:
    code, out, err = call(*arguments)
    assert (code, out) == (2, "")
    assert err.startswith("Usage: psgdsim")
    assert "Error: " in err


def test_only_a_likely_option_is_suggested(call: Any) -> None:
    assert "--gpus" in call("estimate", "8B", "--gpu", "8")[2]
    assert "--tokens" not in call("estimate", "8B", "--modes", "8")[2]
    assert "with --gpus" in call("estimate", "8B", "--nodes", "8")[2]


# --- run ------------------------------------------------------------------------------------------------------------


def test_run_prints_a_short_summary(call: Any, good: Path, tmp_path: Path) -> None:
    code, out, err = call("run", good, "--out", tmp_path / "a", "--seed", 5)
    assert (code, err) == (0, "")
    assert "status          completed\n" in out
    assert "steps           2, ended by max_steps\n" in out
    assert f"folder          {tmp_path / 'a'}\n" in out
    assert json.loads((tmp_path / "a" / "summary.json").read_text())["seed"] == 5


def test_run_as_json_prints_the_summary_and_nothing_else(call: Any, good: Path, tmp_path: Path) -> None:
    code, out, err = call("run", good, "--out", tmp_path / "a", "--json", "--set", "max_steps=3")
    assert (code, err) == (0, "")
    assert json.loads(out) == json.loads((tmp_path / "a" / "summary.json").read_text())
    assert json.loads(out)["steps"] == 3


def test_run_names_the_folder_that_it_has_chosen(
    call: Any, good: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    code, out, err = call("run", good, "--json")
    (folder,) = Path("runs").iterdir()
    assert (code, err) == (0, f"run folder: {folder}\n")
    assert json.loads(out) == {**json.loads((folder / "summary.json").read_text()), "folder": str(folder)}


def test_run_starts_nothing_for_a_wrong_scenario(call: Any, good: Path, tmp_path: Path) -> None:
    code, out, err = call("run", good, "--out", tmp_path / "a", "--set", "strategy.kind=al_reduce")
    assert (code, out) == (2, "")
    assert err.startswith("--set strategy.kind: no strategy is called 'al_reduce'; did you mean 'all_reduce'?")
    assert not (tmp_path / "a").exists()


@pytest.fixture
def runs(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> list[tuple[Any, dict[str, Any]]]:
    """Replace `psgdsim.runs.run.run` by one that only notes what it is called with and fails."""
    calls: list[tuple[Any, dict[str, Any]]] = []

    def run(source: Any, **options: Any) -> StoredRun:
        calls.append((source, options))
        return StoredRun(tmp_path, {"status": "failed"}, PeerLost(1, 3, "killed by signal 9"))

    monkeypatch.setattr(sys.modules["psgdsim.runs.run"], "run", run)
    return calls


def test_a_failed_run_says_why_and_where(call: Any, good: Path, tmp_path: Path, runs: list[Any]) -> None:
    code, out, err = call("run", good, "--json")
    assert code == 1
    assert json.loads(out) == {"status": "failed", "folder": str(tmp_path)}
    assert err == f"rank 1: lost rank 3: killed by signal 9\npartial results are in {tmp_path}\n"
    source, options = runs[0]
    assert source == good
    assert {name: options[name] for name in ("mode", "out", "overrides", "seed")} == {
        "mode": "sim",
        "out": None,
        "overrides": [],
        "seed": None,
    }


# --- server, client, worker -----------------------------------------------------------------------------------------


def served(call: Any, runs: list[Any], *arguments: object) -> Any:
    call("server", *arguments)
    source, options = runs[-1]
    assert options["mode"] == "real"
    return from_dict(source)


def test_server_takes_the_classic_flags(call: Any, runs: list[Any], tmp_path: Path) -> None:
    flags = (
        "--node_count 4 --batch_size 128 --redundancy 1 --codec plain --psgd ssgd --learn_rate 0.05 --epochs 10 "
        "--working_ports 55555 --block_assignment iid --out"
    )
    scenario = served(call, runs, *flags.split(), tmp_path / "a")
    assert runs[0][1]["out"] == tmp_path / "a"
    assert (scenario.name, scenario.world_size) == ("ssgd-plain-4", 4)
    assert (scenario.global_rows, scenario.epochs) == (128, 10)
    assert scenario.model.parameters.items() >= {"hidden": (128, 128), "activation": "tanh"}.items()
    assert scenario.optimizer.parameters["learning_rate"] == 0.05
    expected = {
        "algorithm": "broadcast",
        "redundancy": 1,
        "assignment": "cyclic",  # the default, because any other is warned of without redundancy
        "group_size": None,
        "segments": None,
        "accumulation": 1,
        "bucket_size": None,
        "double_buffer": False,
    }
    assert scenario.strategy.kind == "all_reduce"
    assert scenario.strategy.parameters.items() >= expected.items()
    assert (scenario.real.processes, scenario.real.port) == ("manual", 55555)
    assert scenario.data.kind == "digits"


def test_server_flags_with_dashes_and_ccdc(call: Any, runs: list[Any]) -> None:
    flags = "--node-count 4 --batch-size 64 --redundancy 3 --codec ccdc --learn-rate 0.1 --working-ports 5000 --ip ::1"
    scenario = served(call, runs, *flags.split())
    assert scenario.strategy.kind == "coded_shuffle"
    assert (scenario.strategy.parameters["code"], scenario.strategy.parameters["redundancy"]) == ("cdc_all_gather", 3)
    assert (scenario.real.host, scenario.real.port) == ("::1", 5000)


def test_server_with_another_codec(call: Any, runs: list[Any]) -> None:
    scenario = served(
        call, runs, *["--node_count", "2", "--batch_size", "8", "--codec", "top_k", "--block-assignment", "cyclic"]
    )
    assert scenario.codec.kind == "top_k"
    assert scenario.strategy.parameters["assignment"] == "cyclic"


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--codec plian", "--codec: nothing is called 'plian'; did you mean 'plain'?"),
        ("--codec error_feedback", "--codec: nothing is called 'error_feedback'; "),
        ("--psgd asdg", "--psgd: nothing is called 'asdg'; did you mean 'asgd'?"),
        ("--block_assignment idd", "--block-assignment: nothing is called 'idd'; did you mean 'iid'?"),
        ("--codec ccdc --block_assignment cyclic", "--block-assignment: cyclic does not go with --codec ccdc"),
    ],
)
def test_server_with_wrong_names(call: Any, runs: list[Any], flags: str, message: str) -> None:
    code, out, err = call("server", "--node_count", 4, "--batch_size", 8, *flags.split())
    assert (code, out, runs) == (2, "", [])
    assert err.startswith(message)


@pytest.mark.parametrize(
    ("command", "arguments", "address"),
    [
        ("worker", ["--connect", "127.0.0.1:4000"], ("127.0.0.1", 4000)),
        ("worker", ["--connect", "[::1]:4000"], ("::1", 4000)),
        ("client", ["--ip", "127.0.0.1", "--port", "4000"], ("127.0.0.1", 4000)),
        ("relay", ["--connect", "localhost:4000"], ("localhost", 4000)),
    ],
)
def test_worker_and_relay_commands_pass_on_the_parsed_address(
    call: Any, monkeypatch: pytest.MonkeyPatch, command: str, arguments: list[str], address: tuple[str, int]
) -> None:
    from psgdsim.real.worker import main as worker
    from psgdsim.real.worker import relay

    joined = []
    for name, module in (("worker", worker), ("relay", relay)):
        monkeypatch.setattr(module, "main", lambda *where, name=name, **_: joined.append((name, where)) or 3)
    assert call(command, *arguments) == (3, "", "")
    assert joined == [("relay" if command == "relay" else "worker", address)]


@pytest.mark.parametrize("text", ["", "4000", "host", "host:", ":4000", "host:http", "host:0", "host:65536"])
def test_wrong_address(text: str) -> None:
    with pytest.raises(ScenarioError, match="--connect: expected HOST:PORT, such as"):
        split_address(text)


# --- progress -------------------------------------------------------------------------------------------------------


def test_progress_line() -> None:
    line = progress_line(1.23456, 10, 0.5, 2_500_000, last_step=40, left=12.4)
    assert line == "time 1.235 s  step 10/40  loss 0.5000  2.5 MB sent  12 s left"
    assert progress_line(0.0, 0, None, 0) == "time 0.000 s  step 0  0.0 MB sent"


def test_no_progress_in_a_pipe(capsys: pytest.CaptureFixture[str]) -> None:
    with ProgressLine() as progress:
        progress(1.0, 1, 10, 0.5, 100)
    assert capsys.readouterr() == ("", "")


def test_progress_is_logged_when_stderr_is_a_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("FIRST_INTERVAL", "MAX_INTERVAL", "REFRESH_SECONDS"):
        monkeypatch.setattr(progress_module, name, 0.001)
    path = tmp_path / "log"

    def appears(text: str) -> bool:
        for _ in range(30_000):
            if text in path.read_text(encoding="utf-8"):
                return True
            sleep(0.001)
        return False

    with path.open("w", encoding="utf-8") as file, monkeypatch.context() as patch:
        patch.setattr(sys, "stderr", file)
        with ProgressLine() as progress:
            assert appears(" s  starting\n")
            progress.enter("compiling")
            assert appears(" s  compiling\n")
            sleep(0.002)
            progress.note({"final": {"test_accuracy": 0.25}, "trouble": {"3": "lost", "5": "silent for 4 s"}})
            sleep(0.002)
            progress(1.0, 1, 10, 0.5, 2_000_000)
            assert appears(" s  time 1.000 s  step 1/10  loss 0.5000  accuracy 0.2500  2.0 MB sent")
            assert appears(" sent  rank 3 lost  rank 5 silent for 4 s\n")


@pytest.mark.parametrize("closed", ["0<&-", "1>&-", "2>&-", "0<&- 1>&- 2>&-"])
def test_a_run_needs_no_standard_streams_and_no_home(closed: str, good: Path, tmp_path: Path) -> None:
    command = f'unset HOME; exec "$0" -m psgdsim run "$1" --out "$2" {closed}'
    done = subprocess.run(["sh", "-c", command, sys.executable, good, tmp_path / "run"], check=False)
    assert done.returncode == 0
    assert json.loads((tmp_path / "run" / "summary.json").read_text())["status"] == "completed"


def test_progress_on_a_terminal(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    monkeypatch.setenv("TERM", "xterm")
    for name in ("FIRST_INTERVAL", "REFRESH_SECONDS"):  # drawing the first line may take longer than the usual pause
        monkeypatch.setattr(progress_module, name, 3600.0)
    with ProgressLine() as progress:
        progress(1.0, 1, 10, 0.5, 100)
        progress(2.0, 2, 10, 0.5, 100)
    out, err = capsys.readouterr()
    assert out == ""
    assert "time 1.000 s  step 1/10  loss 0.5000  0.0 MB sent" in err
    assert "step 2/10" not in err  # too soon after the first


# --- to begin with --------------------------------------------------------------------------------------------------


def test_bundled_scenarios_can_be_listed_checked_and_copied(
    call: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    code, out, _ = call("list", "scenarios")
    assert code == 0
    assert re.search(r"^ring_8nodes +how fast is synchronous SGD ", out, re.MULTILINE)
    assert call("check", "ring_8nodes")[0] == 0
    assert "`psgdsim init ring_8nodes` writes ./ring_8nodes.yaml" in call("check", "ring_8nodes.yaml")[2]
    assert call("init", "ring_8nodes") == (0, "wrote ring_8nodes.yaml; `psgdsim run ring_8nodes.yaml` runs it\n", "")
    assert call("check", "ring_8nodes.yaml")[0] == 0
    assert call("init") == (2, "", "ring_8nodes.yaml: cannot be written: File exists\n")
    assert "did you mean 'ring_8nodes'" in call("init", "ring_8node")[2]


def test_help_says_in_a_line_each_what_the_commands_do(call: Any) -> None:
    code, out, _ = call("--help")
    commands = out.partition("Run a scenario:\n")[2]
    assert (code, commands.count(":\n"), "..." in commands) == (0, 3, False)
    assert [line.split()[0] for line in commands.split("\n")[:4]] == ["init", "list", "check", "run"]


def test_the_index_names_all_families_and_only_what_exists(call: Any) -> None:
    from psgdsim.cli.listing import EXAMPLE_ENTRIES
    from psgdsim.scenario.parts.families import FAMILIES

    assert set(EXAMPLE_ENTRIES) == {*FAMILIES, "scenarios", "keys"}
    for name, usual in EXAMPLE_ENTRIES.items():
        assert set(usual.split(", ")) <= {line.partition(" ")[0] for line in call("list", name)[1].splitlines()}
