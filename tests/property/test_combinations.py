"""No mode, shortcut or combination changes the answer: laws over scenarios drawn from the registries.

`pytest tests/property/test_combinations.py --combinations 200` draws more; `--combinations 200..400` continues.
A row's id is its seed, and naming it repeats it: `pytest "FILE::test_a_combination_keeps_every_law[123456]"`.
"""

from __future__ import annotations

import importlib.util
import json
import random
import re
import shutil
import signal
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from builders.divided_steps import IN_JAX, IN_PYTORCH, on_chat
from builders.finished_run import backdate
from builders.script_records import alike, call, run_record, work
from draws.combinations import Draw, draw, is_accepted, plain_scenario
from draws.drawn_jobs import by_group_clock, by_messages
from draws.ignored_keys import OF_SCENARIO, ignored_keys
from draws.survival import may_fail
from harness.stopped_runs import even_if_stopped
from instruments.early_storage import store_early
from instruments.in_process_sweeps import sweep_in_process
from instruments.run_folders import assert_same_results, retimed

import psgdsim
from psgdsim.base.arrays.per_rank import EngineNotApplicable
from psgdsim.base.errors import PeerLost, RankFailed, ScenarioError
from psgdsim.base.io import file_list, personal_file
from psgdsim.base.output.diagnostics import SILENCE_VARIABLE
from psgdsim.base.system import budget
from psgdsim.cli import main
from psgdsim.core.delay_causes import RANDOM_DELAYS
from psgdsim.report.explain import what_if
from psgdsim.report.explain.records import simulate_timing
from psgdsim.report.explain.tcp_limits import TCP_WINDOW
from psgdsim.runs.results.provenance import is_outdated
from psgdsim.runs.results.remarks import read_remarks
from psgdsim.runs.retiming import is_timing_independent
from psgdsim.runs.sweeps import baseline
from psgdsim.runs.sweeps.plan import job_from_settings
from psgdsim.scenario import dump, from_dict, read
from psgdsim.scenario.catalogue import FAMILY_OF_KEY
from psgdsim.scenario.experiment import build
from psgdsim.scenario.parts.families import FAMILIES
from psgdsim.scenario.reading.objects import SourceWithObjects
from psgdsim.scenario.vocabulary import key_aliases, kind_aliases
from psgdsim.scripts.record import BatchLoad, Wait
from psgdsim.sim import fast_paths
from psgdsim.sim import run as engines
from psgdsim.strategies import Postprocessor, postprocessed

SIZED = {"model": {"kind": "sized", "parameters": 3072, "layers": 3, "width": 32}, "data": {"kind": "none"}}
OF_SCRIPTS = ("name", "seed", "world_size", "topology", "hosts", "network", "changes", "compute", "trace")
OF_VALUES = {"timed_as", "target", "target_accuracy", "evaluate"}


class Case:
    """A drawn scenario and its plain run."""

    def __init__(self, scenario: dict[str, Any], folder: Path) -> None:
        self.scenario = scenario
        self.seed = scenario["seed"]
        self.folder = folder
        print(json.dumps(self.scenario))  # shown if a law fails
        self.plain = self.run("plain")

    def run(self, name: str, progress: Any = None, stage: Any = None, **changes: Any) -> psgdsim.RunResult:
        scenario = self.scenario | {"execution": "exact"} | changes
        is_repeated = name == "plain"  # the others need no probe of a user's part
        out = self.folder / name
        return even_if_stopped(
            psgdsim.run, scenario, out=out, progress=progress, stage=stage, check=False, reuse=is_repeated
        )

    @property
    def saving(self) -> dict[str, Any]:
        """The scenario's checkpoints, or else some that no restart uses."""
        return self.scenario.get("checkpoint", {"every": "2 steps", "restart": False})

    @property
    def is_excused(self) -> bool:
        """Whether the run failed from a loss that it need not survive, diverged, or has no matrix for `timed_as`."""
        error = str(self.plain.error)
        has_no_matrix = self.scenario["model"]["kind"] == "quadratic" and "power_sgd" in str(self.scenario.get("codec"))
        is_unlike = has_no_matrix and "expected the same operations with both models" in error
        return may_fail(self.scenario, self.plain.error) or "NaN or infinity" in error or is_unlike


def _assert_same_course(got: psgdsim.RunResult, expected: psgdsim.RunResult, tolerance: float = 1e-6) -> None:
    assert got.summary["status"] == "completed", got.summary["error"]
    assert got.summary["steps"] == expected.summary["steps"]
    assert got.summary["bytes"]["sent"] == expected.summary["bytes"]["sent"]
    assert got.summary["time_s"] == pytest.approx(expected.summary["time_s"], rel=tolerance)


def _assert_same(got: psgdsim.RunResult, expected: psgdsim.RunResult) -> None:
    _assert_same_course(got, expected)
    assert got.summary["params_sha256"] == expected.summary["params_sha256"]
    assert got.summary["final"] == expected.summary["final"]
    assert got.summary.get("updates_per_step") == expected.summary.get("updates_per_step")
    if (expected.folder / "personal.npz").exists():
        np.testing.assert_equal(*(personal_file.read(run.folder / personal_file.FILE) for run in (got, expected)))


def _assert_listed(folder: Path) -> None:
    """A run's list has all its files, as they are now."""
    listed = file_list.read_list(folder)
    files = {path.name for path in folder.iterdir() if path.is_file() and "tfevents" not in path.name}
    assert files == {*listed, file_list.FILE}
    file_list.check_files(folder, listed, listed)


def _check_recording(case: Case) -> None:
    """Trace levels, evaluations and checkpoints change nothing, nor does a kill just before the results are written."""

    def copy_as_killed(stage: str) -> None:
        if stage == "saving":
            shutil.copytree(case.folder / "recorded", case.folder / "killed")

    changes: dict[str, Any] = {"trace": "off" if case.scenario["trace"] in (None, "full") else "full"}
    if not {"target", "target_accuracy"} & case.scenario.keys():
        changes["evaluate"] = case.scenario.get("evaluate", {}) | {"every": "1 step"}
    _assert_same(case.run("recorded", stage=copy_as_killed, checkpoint=case.saving, **changes), case.plain)
    resumed = psgdsim.resume(case.folder / "killed")
    _assert_same(resumed, case.plain)
    assert psgdsim.resume(resumed, overrides={"checkpoint": case.saving}).summary == resumed.summary  # it is reused


def _check_engines(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    """The engine that a large run would get has the same times and bytes, and the same values but for rounding."""
    with monkeypatch.context() as patch:
        patch.setattr(engines, "pays_off", lambda *_: True)
        if case.seed % 2:
            patch.setattr(fast_paths, "FEW_WORKERS", 0)  # few workers would get no estimates
        quick = case.run("quick", execution=("batched", "estimated")[case.seed % 2])
    if {"no values", "group clock"} <= set(quick.summary["ways"]):
        return  # `_check_group_clock` holds it to its own law
    is_estimate = "estimated-time" in str(quick.summary.get("remark_codes"))
    _assert_same_course(quick, case.plain, 0.5 if is_estimate else 1e-6)  # estimates of few workers are coarse
    is_smooth = "codec" not in case.scenario and case.scenario["optimizer"]["kind"] in ("sgd", "momentum")
    if is_smooth and case.plain.summary["params_sha256"] is not None:
        for name, array in case.plain.params.items():
            tolerance = 1e-4 if array.dtype == np.float32 and "dtype" not in case.scenario["model"] else 2e-2
            np.testing.assert_allclose(np.float32(quick.params[name]), np.float32(array), tolerance, tolerance)


def _check_group_clock(case: Case) -> None:
    """With the model `sized`, the group clock refuses a run or completes it, exactly unless it says otherwise."""
    kept = {key: value for key, value in case.scenario.items() if key not in OF_VALUES}
    scenario = kept | SIZED | {"execution": "batched", "trace": "steps"}
    estimates = []
    try:
        if fast_paths.GROUP_CLOCK.blocking_key(build(from_dict(scenario))):
            return
        quick = by_group_clock(scenario, estimates.append)
    except (ScenarioError, EngineNotApplicable):
        return
    assert isinstance(quick.error, RankFailed | None), quick.error
    total = sum(link.nbytes for link in quick.links)
    assert sum(row.nbytes for row in quick.link_bins) == pytest.approx(total, abs=len(quick.links))
    if not (estimates or scenario.get("faults") or scenario.get("changes")):
        plain = by_messages(scenario, has_shortcuts=True)
        assert quick.time == pytest.approx(plain.time, rel=1e-6)
        assert [each.sent_nbytes for each in quick.reports] == [each.sent_nbytes for each in plain.reports]


def _check_other_names(case: Case) -> None:
    """With drawn other names for its keys, kinds and parameters, it is the same scenario."""
    generator = random.Random(case.seed)

    def renamed(keys: dict[str, Any], others: dict[str, list[str]]) -> dict[str, Any]:
        same = {key: [name for name in others.get(key, ()) if not name.endswith(("rounds", "mb"))] for key in keys}
        return {generator.choice([key.upper(), *same[key]]): value for key, value in keys.items()}

    typed = dict(case.scenario)
    for key in {"model", "data", "optimizer", "strategy", "codec", "topology", "compute"} & typed.keys():
        family = FAMILIES[FAMILY_OF_KEY.get(key, key)]
        if (part := family.get(typed[key].get("kind", ""))) is not None:
            parameters = {name: value for name, value in typed[key].items() if name != "kind"}
            kind = generator.choice([part.name.upper(), *kind_aliases(part)])
            typed[key] = {"kind": kind} | renamed(parameters, key_aliases(family, part))
    assert dump(from_dict(renamed(typed, key_aliases()))) == dump(from_dict(case.scenario))


def _check_script(case: Case) -> None:
    """On the drawn clock, a script that computes and then sums takes what `all_reduce` does; or it is refused."""
    kept = {key: case.scenario[key] for key in OF_SCRIPTS if key in case.scenario} | {"max_steps": 3}
    kept["faults"] = [fault for fault in case.scenario.get("faults", ()) if fault["kind"] == "slow"]
    kept["network"] = {"tcp": "none"} | kept.get("network", {})  # by default, each has the TCP of its own library
    kept["execution"] = "exact"  # many workers would get estimates
    chunk = "1 MiB" if kept["network"]["tcp"] == "gloo" else None  # as that preset gives a strategy
    record = alike(
        kept["world_size"], [BatchLoad(0, 0), work(1), call("all_reduce", 4 * 3072), Wait(1)], steps=3, loads=[0.5]
    )
    built_in = plain_scenario(kept["world_size"]) | SIZED | {"strategy": {"kind": "all_reduce"}}
    try:
        got = run_record(record, case.folder / "script", chunk=chunk, **kept)
        expected = psgdsim.run(
            {key: built_in[key] for key in ("model", "data", "optimizer", "strategy")} | kept | {"batch_size": 1},
            out=case.folder / "like_script",
        )
    except (ScenarioError, PeerLost):  # such as a fault of a server's rank, or a long cut
        return
    if kept.get("compute", {}).get("kind") not in ("flops", "measured"):
        _assert_same_course(got, expected)


def _check_resume(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    """A run that is interrupted and resumed equals an unbroken one, also with its rows on disk as in a long run."""

    def interrupt(_time: float, step: int, *_: Any) -> None:
        if step == 3:
            signal.raise_signal(signal.SIGTERM)

    if case.plain.summary["steps"] <= 3:
        return
    with monkeypatch.context() as patch:
        store_early(patch, block_rows=1, interval=1)
        with budget.restrict_to_share(budget.MachineShare(0, 65)):  # begun in a large sweep, and resumed alone
            stopped = case.run("resumed", interrupt, checkpoint=case.saving)
        resumed = stopped if stopped.error is None else psgdsim.resume(stopped.folder)
    _assert_same(resumed, case.plain)
    _assert_listed(resumed.folder)
    for got, expected in ((resumed.steps, case.plain.steps), (resumed.evals, case.plain.evals)):
        assert got.keys() == expected.keys()
        for name in expected.keys() & {"step", "rank", "time", "loss", "train_loss"}:
            np.testing.assert_allclose(got[name], expected[name], rtol=1e-6, err_msg=name)


def _check_upgrade(case: Case) -> None:
    """A killed run of an earlier release continues; repeating its call then computes it again, and keeps it."""

    def copy_as_killed(stage: str) -> None:
        if stage == "saving":
            shutil.copytree(case.folder / "newer", case.folder / "older")

    scenario = case.scenario | {"execution": "exact", "checkpoint": case.saving}
    case.run("newer", stage=copy_as_killed, checkpoint=case.saving)
    backdate(case.folder / "older")
    resumed = psgdsim.resume(case.folder / "older")
    _assert_same(resumed, case.plain)
    again = psgdsim.run(scenario, out=resumed.folder)
    _assert_same(again, case.plain)
    assert psgdsim.load_run(case.folder / "older-outdated").summary == resumed.summary
    assert (is_outdated(psgdsim.load_run(case.folder / "older-outdated")), is_outdated(again)) == (True, False)


def _check_what_if(case: Case) -> None:
    other = case.run("other", codec_rate="10 MB/s")
    if other.error is None:
        found = what_if(case.plain.folder, "codec_rate=10 MB/s")
        assert (found.steps, found.seconds) == (other.summary["steps"], pytest.approx(other.summary["time_s"]))
        assert simulate_timing(other, {}).samples == other.summary["samples"]


def _check_retiming(case: Case) -> None:
    """If the strategy declares that time does not matter, another clock gives the same values, with or without them."""
    if "checkpoint" in case.scenario:
        return  # checkpoints need the values, so no sweep retimes such a run
    if is_timing_independent(from_dict(case.scenario)) and case.plain.summary["params_sha256"] is not None:
        changes = {"compute": {"kind": "shifted_exponential", "shift": "1 us", "mean": "40 ms"}, "execution": "exact"}
        full = case.run("slower", **changes)
        if full.error is None:
            assert full.summary["params_sha256"] == case.plain.summary["params_sha256"]
            assert_same_results(retimed(case.scenario | changes, case.plain.folder, case.folder / "retimed"), full)


def _check_rates(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    """In a sweep over rates, a run that may repeat another's tape and defer its timeline equals a single run."""
    rate = case.scenario["optimizer"].get("learning_rate")
    if rate is None or case.plain.summary["params_sha256"] is None:
        return
    scenario = case.scenario | {"execution": "batched"}
    with monkeypatch.context() as patch:
        patch.setattr(engines, "pays_off", lambda *_: True)
        sweep_in_process(patch)
        sweep = psgdsim.sweep(scenario, {"optimizer.learning_rate": [rate, rate / 2]}, out=case.folder / "rates")
        alone = case.run(
            "half_rate", execution="batched", optimizer=scenario["optimizer"] | {"learning_rate": rate / 2}
        )
    if alone.error is not None:
        assert may_fail(scenario, alone.error) or "NaN or infinity" in str(alone.error)
        return
    _assert_same(sweep[1], alone)
    np.testing.assert_allclose(sweep[1].link_series["nbytes"], alone.link_series["nbytes"], rtol=0, atol=1)


def _check_hook(case: Case) -> None:
    """A postprocessor is refused, or it is applied; one that changes nothing changes neither values nor time."""
    experiment, calls = build(from_dict(case.scenario | {"execution": "exact"})), []
    hook = Postprocessor("same", lambda update, _: calls.append(None) or update, is_elementwise=True)
    try:
        strategy = postprocessed(experiment.strategy, hook)
        strategy.check(experiment.world_size, experiment.task.codec)
    except ValueError:
        return
    plain, hooked = engines.run_sim(experiment), engines.run_sim(replace(experiment, strategy=strategy))
    is_silent = not any(each.rows and each.payload_nbytes for each in plain.reports[: experiment.world_size])
    # Shards within one group exchange no update, only the sizes of their parts.
    is_only_timed = "shard" in case.scenario["strategy"] and case.plain.summary["params_sha256"] is None
    assert calls or is_only_timed or is_silent  # no client was drawn, or lazy workers had nothing to send
    assert (hooked.time, [each.digest for each in hooked.reports]) == (
        pytest.approx(plain.time, rel=1e-6) if "group clock" in plain.ways else plain.time,
        [each.digest for each in plain.reports],
    )


def _check_keys(case: Case) -> None:
    """No key is accepted and ignored: beside the others, each changes a run, or a warning says that it does not."""
    strategy = case.scenario["strategy"]
    keys = [f"strategy.{name}" for name in strategy if name != "kind"]
    # One key may take dozens of runs, so the keys take turns over the seeds.
    generator = random.Random(case.seed)
    generator.shuffle(keys)
    assert ignored_keys({"strategy": strategy}, [*keys[:2], generator.choice([*OF_SCENARIO])]) == []


def _check_division(case: Case) -> None:
    """If a strategy makes the step of one worker on answers of one length, it does so on answers of any lengths."""
    model = IN_PYTORCH if case.seed % 2 and importlib.util.find_spec("torch") else IN_JAX
    strategy, world_size = case.scenario["strategy"], case.scenario["world_size"]
    try:
        is_exact = on_chat(case.folder, model, strategy, world_size, are_alike=True) < 1e-4
    except ScenarioError:
        is_exact = False
    if not is_exact:
        strategy = {"kind": "all_reduce", "accumulation": 2}
    assert on_chat(case.folder, model, strategy, world_size) < 1e-3


def _call(capsys: pytest.CaptureFixture[str], *arguments: object) -> tuple[int, str]:
    handler = signal.getsignal(signal.SIGINT)
    with pytest.raises(SystemExit) as ended:
        main([str(argument) for argument in arguments])
    signal.signal(signal.SIGINT, handler)
    out, err = capsys.readouterr()
    return int(ended.value.code or 0), out if not ended.value.code else err


def _assert_compared_time(seconds: float | None, run: psgdsim.RunResult) -> None:
    """A comparison has a run's time, or with `max_time` that of the last model within it, if there is one."""
    allowed = [run.summary["time_s"]]
    if run.summary["ended_by"] == "max_time":
        limit = read(run.folder / "scenario.yaml").max_time
        times = run.evals["time"]
        within, close = times[times <= limit], times[times <= 1.01 * limit]
        allowed += [*close[max(len(within) - 1, 0) :]] + [np.nan] * (len(within) == 0)
    assert np.isclose(np.nan if seconds is None else seconds, allowed, rtol=1e-6, equal_nan=True).any(), allowed


def _check_tools(case: Case, capsys: pytest.CaptureFixture[str]) -> None:
    """The tools work in any order, agree with the folder, and leave its results as they were."""
    run, folder = case.plain, case.folder
    has_events = case.scenario["trace"] in ("full", None)
    commands = [
        ["compare", run.folder, "--json"],
        ["report", run.folder, "-o", folder / "report.html"],
        ["export", run.folder, "--to", "tensorboard"],
        *[["plot", run.folder, "--kind", "loss", "-o", folder / "loss.svg"]]
        * (run.summary["params_sha256"] is not None),
        *[["explain", run.folder, "--json"]] * has_events,
        *[["plot", run.folder, "--kind", "timeline", "-o", folder / "timeline.svg"]] * has_events,
    ]
    random.Random(case.seed).shuffle(commands)
    shown = capsys.readouterr().out
    answers = [(command[0], *_call(capsys, *command)) for command in commands]
    print(shown)
    assert [answer for answer in answers if answer[1]] == []
    [[row]] = [json.loads(out) for name, _, out in answers if name == "compare"]
    _assert_compared_time(row["measures"]["time [s]"]["mean"], run)
    assert psgdsim.load_run(run.folder).summary == run.summary
    _assert_listed(run.folder)
    if has_events:
        _check_causes(case)


def _check_causes(case: Case) -> None:
    """With jitter and TCP, the causes cover the explained time without gaps; without them, they are not named."""
    kinds = {change["kind"] for change in case.scenario.get("changes", ())}
    names = " ".join(bound.what for bound in psgdsim.explain(case.plain).bounds)
    assert RANDOM_DELAYS not in names or kinds & {"jitter", "loss"}
    assert TCP_WINDOW not in names or build(from_dict(case.scenario)).network.tcp_model is not None
    jitter = {"kind": "jitter", "mean": "2 ms"}
    run = case.run("jitter", changes=[*case.scenario.get("changes", ()), jitter], network={"tcp": "linux"})
    if run.error is None:
        explanation = psgdsim.explain(run)
        assert all(before[1] == after[0] for before, after in pairwise(explanation.marks))
        assert sum(end - start for start, end, _ in explanation.marks) == pytest.approx(
            1e9 * explanation.seconds, abs=2
        )


def _check_silencing(case: Case, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    """The printed code of each warning silences it; the results and the stored warnings stay."""
    remarks = read_remarks(case.plain.summary)
    if not remarks:
        return
    shown = capsys.readouterr().out
    with monkeypatch.context() as patch:
        patch.setenv(SILENCE_VARIABLE, ",".join(remark.label for remark in remarks))
        silenced = case.run("silenced")
    printed = "".join(capsys.readouterr())
    print(shown)
    assert [remark for remark in remarks if f"[{remark.label}]" in printed] == []
    assert silenced.summary["remark_codes"] == case.plain.summary["remark_codes"]
    _assert_same(silenced, case.plain)


def _check_python(case: Case) -> None:
    """A run shows itself, is reused when its cell runs again, and has a valid baseline for speed-ups."""
    run = case.plain
    assert case.run("plain").summary == run.summary
    assert psgdsim.run(run.scenario, out=run).summary == run.summary
    assert re.search(f">{run.summary['bytes']['total']:,}[ <]", run._repr_html_())
    assert run.plot().has_data()
    if run.summary.get("own_aggregate") or "sites" in run.summary:  # one worker has no server, and one site's data
        return
    source = SourceWithObjects(case.scenario, {})
    [alone] = baseline._plan_baselines(
        lambda setting: job_from_settings(source, setting, "sim"), [job_from_settings(source, {}, "sim")], 2
    ).values()
    one = psgdsim.run(alone.resolved, out=case.folder / "alone")
    batch_size = case.scenario.get("batch_size") or case.scenario["global_batch_size"]
    assert one.summary["samples"] == 2 * batch_size
    assert one.summary["bytes"]["total"] == 0


def _check_data_in_memory(case: Case) -> None:
    """Arrays give the run of their saved copy, also in a sweep, whose grid has the time of that run."""
    if "sites" in case.plain.summary:
        return
    inputs = np.random.default_rng(case.seed).normal(size=(600, 3))
    arrays = inputs, (inputs[:, 0] > 0).astype(int)
    kept = {key: value for key, value in case.scenario.items() if key not in {"name", "data", *OF_VALUES}}
    scenario = kept | {"model": {"kind": "mlp", "hidden": [4]}, "execution": "exact"}
    try:
        run = psgdsim.run(scenario, data=arrays, out=case.folder / "in_memory", check=False)
    except ScenarioError:  # a part needs the drawn model
        return
    if run.error is not None:
        assert may_fail(scenario, run.error) or "NaN or infinity" in str(run.error)
        return
    _assert_same(psgdsim.run(run.folder / "scenario.yaml", out=case.folder / "from_the_copy"), run)
    sweep = psgdsim.sweep(scenario, {"trace": ["off", "steps"]}, data=arrays, out=case.folder / "sweep", jobs=1)
    grid = psgdsim.compare(sweep, by="trace").grid("time [s]")
    [[without_trace, with_steps]] = grid.to_pandas().to_numpy().tolist()
    _assert_compared_time(without_trace, run)
    _assert_compared_time(with_steps, run)
    assert grid.to_latex().isascii()


def _check_laws(case: Case, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    _check_recording(case)
    _check_engines(case, monkeypatch)
    _check_group_clock(case)
    _check_script(case)
    _check_other_names(case)
    _check_resume(case, monkeypatch)
    _check_upgrade(case)
    _check_what_if(case)
    _check_retiming(case)
    _check_rates(case, monkeypatch)
    _check_hook(case)
    _check_keys(case)
    _check_division(case)
    _check_tools(case, capsys)
    _check_silencing(case, monkeypatch, capsys)
    _check_python(case)
    _check_data_in_memory(case)


def test_a_combination_keeps_every_law(combination, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    case = Case(draw(combination), tmp_path)
    if case.plain.error is None:
        _check_laws(case, monkeypatch, capsys)
    else:
        assert case.is_excused, case.plain.error


@pytest.mark.parametrize("seed", range(3))
def test_an_estimate_has_the_step_of_a_drawn_model_and_network(seed, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    drawn = draw(seed)
    kept = {key: drawn[key] for key in ("topology", "hosts", "network", "timed_as") if key in drawn}
    settings = plain_scenario(drawn["world_size"]) | kept | {"compute": {"kind": "constant", "time": "1 s"}}
    [row] = psgdsim.estimate(settings, methods="your scenario", quiet=True)
    summary = psgdsim.run(settings, quiet=True).summary
    assert row.seconds_per_step - 1 == pytest.approx(summary["time_s"] / summary["steps"] - 1, rel=0.05)


def test_types_of_shards_and_a_side_stream_keep_the_values_through_a_restart(tmp_path):
    shard = {"group": 2, "param_dtype": "bfloat16", "reduce_dtype": "float32"}
    settings = plain_scenario(4) | {
        "strategy": {"kind": "streaming_diloco", "period": 4, "fragments": 1, "algorithm": "direct", "shard": shard},
        "codec": {"kind": "block_quantize"},
        "timed_as": {"parameters": 10**6, "layers": 2},
        "compute": {"kind": "flops", "device": "a10", "tokens": 4096, "recompute": True},
        "checkpoint": {"every": "2 steps"},
        "execution": "exact",
        "max_steps": 8,
    }
    crash = {"faults": [{"kind": "crash", "rank": 1, "at_step": 6, "restart_after": "1 s"}]}
    whole, restarted = (
        psgdsim.run(settings | more, out=tmp_path / str(len(more)), quiet=True).summary for more in ({}, crash)
    )
    assert restarted["restarts"]
    assert restarted["params_sha256"] == whole["params_sha256"]


@pytest.mark.parametrize("seed", range(4))
def test_an_estimate_of_drawn_options_has_the_step_of_its_scenario(seed, tmp_path):
    drawn = random.Random(seed)
    options = {
        "gpus": drawn.choice([2, [2, 4], [65, 65]]),
        "lora": drawn.choice([None, 4]),
        "mtbf": drawn.choice([None, "900 d"]),
        **drawn.choice([{"step_time": "1 s,2 s"}, {"device": "a10,h20", "recompute": True}, {"tflops": [50, 90]}]),
    }
    method = ["DDP, 16 bits", "HSDP", "DiLoCo", "streaming DiLoCo"][seed]
    [row] = psgdsim.estimate("2M", methods=method, period=12, out=tmp_path / "rows", quiet=True, **options)
    summary = psgdsim.run(
        row.scenario, overrides=["trace=steps", "faults=[]", "checkpoint=null"], out=tmp_path / "run", quiet=True
    ).summary
    assert row.seconds_per_step == pytest.approx(summary["step_s"], rel=0.03)


@pytest.mark.parametrize(
    "strategy",
    [
        {"kind": "coded_shuffle", "code": "linear", "redundancy": "all but one"},
        {"kind": "coded_shuffle", "code": "ndc", "redundancy": 2, "assignment": [[1, 1], [1, 0], [0, 1]]},
        {"kind": "gradient_coding", "stragglers": 1, "pieces": 2},
        {"kind": "gradient_coding", "stragglers": 1, "code": [[0.5, 1, 0], [0, 1, -1], [0.5, 0, 1]]},
    ],
    ids=["linear", "ndc", "pieces", "matrix"],
)
def test_a_code_keeps_every_law(strategy, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    _check_laws(Case(plain_scenario(3) | {"seed": 0, "strategy": strategy}, tmp_path), monkeypatch, capsys)


def test_dropped_stale_updates_keep_every_law(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    strategy = {"kind": "fedbuff", "client_fraction": 1.0, "local_steps": 1, "buffer_size": 1, "max_staleness": 1}
    _check_laws(Case(plain_scenario(3) | {"seed": 0, "strategy": strategy}, tmp_path), monkeypatch, capsys)


def test_parts_with_python_state_keep_every_law(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    strategy = {"kind": "fedavg", "local_steps": 1, "selection": "a_turn", "client_weights": "equal"}
    parts = {
        "plugins": ["own_parts.stateful_parts"],
        "faults": [{"kind": "byzantine", "ranks": [0], "attack": "a_growing_noise"}],
    }
    _check_laws(Case(plain_scenario(3) | {"seed": 0, "strategy": strategy} | parts, tmp_path), monkeypatch, capsys)


@pytest.mark.extra
def test_a_server_rule_in_pytorch_keeps_every_law(tmp_path, monkeypatch, capsys):
    own = pytest.importorskip("own_parts.own_server_rule")
    monkeypatch.chdir(tmp_path)
    parts = {"plugins": [own.__name__], "model": {"kind": f"{own.__name__}.on_digits"}, "data": {"kind": "digits"}}
    strategy = {"kind": "fedbuff", "client_fraction": 1.0, "local_steps": 1, "buffer_size": 2}
    _check_laws(Case(plain_scenario(3) | {"seed": 0, "strategy": strategy} | parts, tmp_path), monkeypatch, capsys)


@pytest.mark.parametrize("seed", range(3))
def test_data_at_sites_keeps_every_law(seed, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    drawn = Draw(seed, is_accepted, world_size=3)
    assert drawn.add_sites()
    strategy = [{"kind": "all_reduce"}, {"kind": "fedavg", "local_steps": 2}, {"kind": "asgd"}][seed]
    _check_laws(Case(drawn.scenario | {"strategy": strategy}, tmp_path), monkeypatch, capsys)


def test_privacy_at_sites_keeps_every_law(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    drawn = Draw(0, is_accepted, world_size=3)
    drawn.scenario["strategy"] = {"kind": "fedavg", "local_steps": 2, "privacy": {"clip": 0.1, "noise": 2}}
    assert drawn.add_sites()
    _check_laws(Case(drawn.scenario, tmp_path), monkeypatch, capsys)


def test_one_worker_keeps_every_law(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    _check_laws(Case(plain_scenario(1) | {"seed": 0}, tmp_path), monkeypatch, capsys)


@pytest.mark.parametrize(
    ("strategy", "key"),
    [
        ({"kind": "all_reduce", "bucket_size": "200 B"}, "strategy.chunk"),
        ({"kind": "all_reduce", "double_buffer": True}, "strategy.chunk"),
        ({"kind": "all_reduce", "algorithm": "direct", "shard": {"group": 1}}, "strategy.chunk"),
        (
            {"kind": "diloco", "period": 4, "algorithm": "tree", "shard": {"group": 1}, "chunk": 200},
            "strategy.channels",
        ),
        ({"kind": "all_reduce", "on_peer_loss": "wait"}, "strategy.min_workers"),
        ({"kind": "all_reduce"}, "strategy.assignment"),
        ({"kind": "decoupled_diloco", "period": 4, "max_lead": 1}, "strategy.period"),
        ({"kind": "d_psgd"}, "strategy.graph_seed"),
        ({"kind": "gradient_coding", "stragglers": 1, "code": "stochastic"}, "strategy.code_seed"),
        ({"kind": "demo", "chunk": 2}, "strategy.decay"),
        ({"kind": "sparse_loco", "density": 1.0, "bits": None}, "strategy.decay"),
        ({"kind": "fedavg"}, "strategy.drop_stragglers"),
        ({"kind": "fedbuff", "full_batch": True}, "strategy.drop_last"),
        *(({"kind": "all_reduce"}, key) for key in OF_SCENARIO),
    ],
)
def test_a_key_has_an_effect_or_a_warning(strategy, key):
    assert ignored_keys({"strategy": strategy}, [key]) == []


def test_the_search_finds_a_key_that_is_ignored_without_a_warning(monkeypatch):
    monkeypatch.setattr("psgdsim.scenario.warnings.rules.idle_key_warnings", lambda _: ())
    monkeypatch.setattr("draws.ignored_keys.SITUATIONS", [{}])
    assert ignored_keys({"strategy": {"kind": "pa"}}, ["server_rate", "strategy.period"]) == ["server_rate"]
