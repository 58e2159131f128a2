"""A run folder may come from anyone: viewing it runs no code, and rebuilding it only code that the user knows."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from builders.scenarios import small_scenario, star
from harness.own_code import workspace, write
from typer.testing import CliRunner

import psgdsim
from psgdsim.base.errors import ScenarioError
from psgdsim.cli.app import app
from psgdsim.report.explain.timeline import StoredTimeline, read_timeline
from psgdsim.report.html.dashboard import DashboardPages
from psgdsim.scenario.parts.families import FAMILIES

PLUGIN = """
import functools, pathlib
from psgdsim.scenario.parts.families import FAMILIES

pathlib.Path(__file__).with_name("imported").touch()

def copy_of(original):
    factory = functools.wraps(original)(lambda *arguments, **keywords: original(*arguments, **keywords))
    factory.__module__ = __name__
    return factory

for family, kind in {kinds}.items():
    FAMILIES[family].register("own_" + kind)(copy_of(FAMILIES[family][kind].factory))
"""
KINDS = {
    "models": "softmax_regression", "datasets": "digits", "partitions": "iid", "strategies": "all_reduce",
    "codecs": "cast", "optimizers": "sgd", "schedules": "cosine", "topologies": "star", "compute": "constant",
    "changes": "jitter", "faults": "freeze", "metrics": "f1",
}  # fmt: skip
OWN = small_scenario(
    "own",
    plugins=["own_marker"],
    model={"kind": "own_softmax_regression"},
    data={"kind": "own_digits", "partition": {"kind": "own_iid"}},
    strategy={"kind": "own_all_reduce"},
    codec={"kind": "own_cast"},
    optimizer={"kind": "own_sgd", "learning_rate": 0.1, "schedule": {"kind": "own_cosine", "total_steps": 4}},
    topology=star("1 Mbit/s", "1 ms") | {"kind": "own_star"},
    compute={"kind": "own_constant", "time": "1 ms"},
    evaluate={"metrics": ["own_f1"]},
    changes=[{"kind": "own_jitter", "mean": "1 us"}],
    faults=[{"kind": "own_freeze", "rank": 1, "at": "1 ms", "duration": "1 ms"}],
)


@pytest.fixture(scope="module")
def author(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder of a user with a plugin, a run, a sweep, and a cache."""
    folder = tmp_path_factory.mktemp("author")
    with workspace(folder), pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_CACHE_HOME", str(folder / "cache"))
        write(own_marker=PLUGIN.format(kinds=KINDS))
        psgdsim.run(OWN, out="runs/run", quiet=True)
        psgdsim.sweep(OWN, {"topology.latency": ["1 ms", "2 ms"]}, out="runs/sweep", jobs=1, quiet=True)
    return folder


@pytest.fixture
def mark(author: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The file that the plugin makes when it is imported; the test is the author, in another working directory."""
    (author / "imported").unlink(missing_ok=True)
    monkeypatch.setenv("XDG_CACHE_HOME", str(author / "cache"))
    with workspace(tmp_path):
        yield author / "imported"


@pytest.mark.parametrize(
    "command",
    ["explain runs/run", "report runs/run runs/sweep", "plot runs/run", "compare runs/run runs/sweep", "status runs"],
)
def test_a_command_that_views_imports_nothing(author: Path, mark: Path, command: str) -> None:
    ended = CliRunner().invoke(app, [str(author / word) if "runs" in word else word for word in command.split()])
    assert ended.exit_code == 0, ended.exception
    assert not mark.exists()
    assert str(author) not in sys.path


def test_python_and_the_dashboard_import_nothing(author: Path, mark: Path) -> None:
    run, sweep = psgdsim.load_run(author / "runs/run"), psgdsim.load_sweep(author / "runs/sweep")
    for result in (run, sweep, run.explain(), psgdsim.compare(sweep)):
        assert str(result)
        assert "<" in result._repr_html_()
    pages = DashboardPages(author / "runs")
    assert all(pages.page(path) for path in ("/", "/runs/run", "/runs/sweep"))
    assert not mark.exists()
    assert not any(f"own_{kind}" in FAMILIES[family] for family, kind in KINDS.items())


def test_a_longer_timeline_imports_nothing(author: Path, mark: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("psgdsim.report.explain.longer_timeline._num_steps_to_simulate", lambda *_: 4)
    monkeypatch.setattr("psgdsim.report.explain.records.read_timeline", _cut_in_half)
    assert psgdsim.explain(author / "runs/run").bounds
    assert not mark.exists()


def _cut_in_half(folder: Path) -> StoredTimeline:
    timeline = read_timeline(folder)
    return timeline._replace(complete_until=psgdsim.load_run(folder).summary["time_s"] / 2)


@pytest.mark.parametrize(
    "keys",
    [
        {},
        {"world_size": 4, "hosts": {"ranks_per_host": 2, "loopback": {"bandwidth": "1 Gbit/s", "per_rank": True}}},
        {"strategy": {"kind": "parameter_server"}, "network": {"tcp": "linux"}},
        {
            "strategy": {"kind": "coded_shuffle", "redundancy": 2},
            "topology": star("1 Mbit/s", "1 ms", multicast="relay"),
        },
    ],
)
def test_a_stored_network_explains_as_the_built_one(tmp_path: Path, keys: dict[str, Any]) -> None:
    built_in = small_scenario(topology=star("1 Mbit/s", "1 ms"), compute={"kind": "constant", "time": "1 ms"}) | keys
    own = built_in | {"plugins": ["own_marker"], "topology": built_in["topology"] | {"kind": "own_star"}}
    with workspace(tmp_path):
        write(own_marker=PLUGIN.format(kinds={"topologies": "star"}))
        runs = [psgdsim.run(data, out=tmp_path / name, quiet=True) for name, data in (("a", built_in), ("b", own))]
    expected, explained = ([bound[:3] for bound in run.explain().bounds] for run in runs)
    assert explained == expected
    assert any("link" in what for what, *_ in explained)


REBUILDS = {
    "export": lambda run: psgdsim.save_model(run, "model.safetensors"),
    "what_if": lambda run: psgdsim.what_if(run, {"topology.latency": "2 ms"}),
    "scenario": lambda run: psgdsim.load_run(run).scenario,
}


@pytest.mark.parametrize("name", REBUILDS)
def test_only_a_plugin_that_the_user_has_run_is_imported(
    author: Path, mark: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    with monkeypatch.context() as other_user:
        other_user.setenv("XDG_CACHE_HOME", str(Path.cwd()))
        other_user.chdir(author)  # a received folder may have the module in it
        with pytest.raises(ScenarioError, match=r"needs the module 'own_marker'.*`import own_marker` first"):
            REBUILDS[name](author / "runs/run")
    assert not mark.exists()
    REBUILDS[name](author / "runs/run")
    assert mark.exists()


def test_the_user_can_name_a_plugin_of_another(author: Path, mark: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    out = Path("model.safetensors").absolute()
    monkeypatch.setenv("XDG_CACHE_HOME", str(out.parent))
    with monkeypatch.context() as patch:
        patch.chdir(author)
        command = ["export", "runs/run", "--to", "safetensors", "--out", str(out)]
        assert "add --plugin own_marker" in str(CliRunner().invoke(app, command).exception)
        assert CliRunner().invoke(app, [*command, "--plugin", "own_marker"]).exit_code == 0
    assert mark.exists()
    assert out.exists()
