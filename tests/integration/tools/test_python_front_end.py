"""psgdsim from Python: messages, results that show themselves, and repeated calls."""

from __future__ import annotations

import pytest
from builders.finished_run import write_run
from builders.scenarios import SIZED

import psgdsim
from psgdsim.cli import main
from psgdsim.errors import PsgdsimError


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


def test_the_scenario_of_a_run_keeps_a_compute_time_that_follows_the_model(tmp_path):
    compute = {"kind": "flops", "rate": "1 TFLOP/s", "tokens": 1000, "context": 1}
    run = psgdsim.run(SIZED, overrides={"compute": compute, "model.parameters": 10**6}, out=tmp_path / "small")
    larger = psgdsim.run(run.scenario, overrides={"model.parameters": 3 * 10**6}, out=tmp_path / "large")
    assert larger.summary["seconds"]["compute"] == pytest.approx(3 * run.summary["seconds"]["compute"], rel=1e-2)


def test_an_extended_run_is_reused_for_its_new_length(tiny, tmp_path):
    saved = tiny | {"checkpoint": {"every": "2 steps"}}
    longer = psgdsim.resume(psgdsim.run(saved, out=tmp_path), overrides={"max_steps": 6})
    assert psgdsim.run(saved | {"max_steps": 6}, out=tmp_path).summary == longer.summary
    with pytest.raises(PsgdsimError, match="differs in max_steps"):
        psgdsim.run(saved, out=tmp_path)


@pytest.mark.parametrize("limit", [{"max_steps": 6}, {"max_steps": None, "max_time": "60 ms"}], ids=["steps", "time"])
def test_an_extension_can_be_repeated_and_an_earlier_result_says_that_it_is_old(tiny, tmp_path, caplog, limit):
    first = psgdsim.run(tiny | {"checkpoint": {"every": "2 steps"}}, out=tmp_path)
    longer = psgdsim.resume(first, overrides=limit)
    assert psgdsim.resume(first, overrides=limit).summary == longer.summary
    assert "reusing its run" in caplog.text
    assert longer.steps["step"].max() == longer.summary["steps"] > first.summary["steps"] == 4
    assert "was resumed after" not in caplog.text
    assert first.evals["step"][-1] == longer.summary["steps"]
    assert f"its summary ends at step 4, but evals.csv at step {longer.summary['steps']}" in caplog.text
    with pytest.raises(PsgdsimError, match=r"the run has ended|max_time counts"):
        psgdsim.resume(first, overrides=limit, reuse=False)


def test_a_sweep_keeps_its_names_when_one_of_its_runs_is_extended(tiny, tmp_path):
    settings = [{"name": "plain", "max_steps": 4}, {"name": "half", "max_steps": 4, "lr": 0.05}]
    runs = psgdsim.sweep(tiny | {"checkpoint": {"every": "2 steps"}}, settings, out=tmp_path, jobs=1)
    assert "resumed" not in str(runs)
    psgdsim.resume(runs[0], overrides={"max_steps": 6})
    assert str(runs).endswith("to_pandas() have earlier results: name=plain")
    for source in (runs, tmp_path):
        table = psgdsim.compare(source)
        assert {row.settings["name"]: row.measures["steps"].mean for row in table.rows} == {"plain": 6, "half": 4}
        assert table.remarks == (f"{tmp_path}: 1 of 2 runs were resumed after the sweep",)


def test_a_sweep_rounds_computed_values_only_where_it_shows_them(tmp_path):
    runs = psgdsim.sweep(SIZED, {"optimizer.learning_rate": [0.1 + 0.2, 10**-0.5]}, out=tmp_path, jobs=1)
    table = psgdsim.compare(runs)
    labels = [each.get_text() for each in table.plot().get_yticklabels()]
    assert labels == ["learning rate = 0.3", "learning rate = 0.316228"]
    assert all("0.316228 " in str(each) for each in (runs, table))
    assert table.records()[1]["optimizer.learning_rate"] == 10**-0.5


def test_a_timeline_of_many_workers_names_some_of_them(tmp_path):
    many = SIZED | {"world_size": 65, "max_steps": 1, "strategy": {"kind": "parameter_server"}}
    with pytest.raises(PsgdsimError, match='no timeline; run it again with overrides="trace=full"'):
        psgdsim.run(many, overrides="trace=steps", out=tmp_path / "steps").plot("timeline")
    axes = psgdsim.run(many, out=tmp_path / "default").plot("timeline")
    names = [each.get_text() for each in axes.get_yticklabels()]
    assert (names[:2], names[-2:]) == (["rank 0", "rank 3"], ["rank 63", "rank 65 (server)"])


def test_a_sweep_takes_named_settings_and_says_what_it_skipped(tmp_path, capsys):
    settings = [{"name": "<b>$x$</b>"}, {"name": "b", "world_size": 2}, {"name": "c", "strategy.redundancy": 4}]
    runs = psgdsim.sweep(SIZED, settings, out=tmp_path, jobs=1)
    assert "skipped name=c: strategy.redundancy" in capsys.readouterr().err
    assert f"{tmp_path}: the sweep left out 1 invalid setting: name=c" in psgdsim.compare(runs).remarks
    file = str(runs[0].folder / "scenario.yaml")
    with pytest.raises(SystemExit, match="0"):
        main(["sweep", file, "--set", "strategy.redundancy=1,9", "--out", str(tmp_path)])
    assert capsys.readouterr().err.splitlines()[-1].startswith("left out 1 invalid setting: strategy.redundancy=9")
    assert "&lt;b&gt;$x$&lt;/b&gt;" in runs._repr_html_()
    selected = psgdsim.sweep(SIZED | {"sweep": {"settings": settings}}, {"name": ["b"]}, out=tmp_path)
    assert [run.folder for run in selected] == [runs[1].folder]


def test_a_sweep_restores_a_table_that_a_spreadsheet_has_saved(tmp_path):
    settings, file = {"world_size": [2]}, tmp_path / "sweep.csv"
    runs = psgdsim.sweep(SIZED, settings, out=tmp_path)
    text = file.read_text("utf-8")
    file.write_text(text + "\n\n", "utf-8-sig")
    assert psgdsim.load_sweep(tmp_path).settings == runs.settings
    file.write_text(text.replace(",", ";"), "utf-8")
    with pytest.raises(
        PsgdsimError, match=r"sweep\.csv: damaged, or saved by another program.*repeat the run or the sweep"
    ):
        psgdsim.compare(tmp_path)
    psgdsim.sweep(SIZED, settings, out=tmp_path)
    assert file.read_text("utf-8") == text


def test_a_sweep_takes_the_scenario_of_a_run_with_its_model(tiny, tmp_path):
    run = psgdsim.run(tiny, model=psgdsim.models.mlp(hidden=(2,)), out=tmp_path / "run")
    [again] = psgdsim.sweep(run.scenario, {"seed": [tiny["seed"]]}, out=tmp_path / "sweep")
    assert again.summary["params_sha256"] == run.summary["params_sha256"]


def test_sweep_reports_when_all_its_runs_fail(tmp_path, capsys):
    crashing = SIZED | {"faults": [{"kind": "crash", "rank": 1, "at_step": 2}]}
    runs = psgdsim.sweep(crashing, {"world_size": [2, 3]}, out=tmp_path, jobs=1)
    line = f"all 2 runs failed; the first, world_size=2: {runs.table['error'][0].splitlines()[0]}"
    assert line in capsys.readouterr().err
    assert line in str(runs)


def test_a_run_with_one_evaluation_plots_the_loss_of_each_step(tiny, tmp_path):
    axes = psgdsim.run(tiny, out=tmp_path / "run").plot(until="2 s", out=tmp_path / "plot.png")
    assert len(axes.lines[0].get_xdata()) == tiny["max_steps"]
    assert not axes.get_legend().get_visible()
    assert (tmp_path / "plot.png").read_bytes().startswith(b"\x89PNG")


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda _: psgdsim.sweep(SIZED, seeds=[0, 1]), "seeds: expected their number"),
        (lambda _: psgdsim.plan(SIZED, seeds=[0, 1]), "seeds: expected their number"),
        (lambda _: psgdsim.plan(SIZED, "topology.bandwidth"), "over: expected a key with its values"),
        (lambda _: psgdsim.run(SIZED, overrides={"codec": psgdsim.codecs.identity()}), "got a Codec. Name a"),
        (lambda run: psgdsim.compare(run, target="70%"), "target: expected a number"),
        (lambda run: psgdsim.plot(run, until="soon"), "until: expected a time"),
        (lambda _: psgdsim.run("ring_8node"), "did you mean 'ring_8nodes', which comes with psgdsim"),
    ],
    ids=["sweep seeds", "plan seeds", "over", "object", "target", "until", "name"],
)
def test_a_wrong_argument_is_one_error(tmp_path, call, message):
    with pytest.raises(PsgdsimError, match=message) as raised:
        call(write_run(tmp_path / "run"))
    *frames, last = raised.value._render_traceback_()
    assert all("psgdsim/runs" not in frame for frame in frames)
    assert last.endswith(str(raised.value))
