"""Warnings and notes have codes, are shown once, and can be silenced."""

from __future__ import annotations

import ast
import copy
from pathlib import Path

import pytest
from builders.finished_run import write_run
from builders.scenarios import star
from typer.testing import CliRunner

import psgdsim
from psgdsim.base.output.diagnostic_codes import CODES
from psgdsim.base.output.diagnostics import SILENCE_VARIABLE, Diagnostic
from psgdsim.base.output.log import logger, messages_to, warn
from psgdsim.cli.app import app
from psgdsim.errors import PsgdsimError
from psgdsim.runs.results.remarks import read_remarks
from psgdsim.scenario.warnings.rules import CHECKS_AFTER, CHECKS_BEFORE

IDLE_KEYS = ["server_rate=1 GB/s", "codec_rate=1 GB/s"]


def test_the_source_uses_exactly_the_listed_codes():
    used = {*CHECKS_BEFORE.values(), *CHECKS_AFTER.values(), "stored-remark"}
    for path in Path(psgdsim.__file__).parent.rglob("*.py"):
        source = path.read_text(encoding="utf-8")
        if not any(name in source for name in ("Diagnostic(", "warn(", "with_code(", "read_remarks(")):
            continue
        for call in ast.walk(ast.parse(source)):
            match call:
                case (
                    ast.Call(ast.Name("Diagnostic" | "warn" | "with_code"), [ast.Constant(code), _, *_])
                    | ast.Call(ast.Attribute(_, "warn"), [ast.Constant(code), _])
                    | ast.Call(ast.Name("read_remarks" | "add_warning"), [_, ast.Constant(code), *_])
                ):
                    used.add(code)
    assert used == set(CODES)


def test_a_copy_of_a_diagnostic_keeps_its_code_and_key():
    duplicate = copy.deepcopy(Diagnostic("no-effect", "text", "seed"))
    assert (duplicate, duplicate.code, duplicate.key) == ("text", "no-effect", "seed")


def test_a_listener_gets_a_warning_once_but_other_messages_every_time():
    messages = []
    with messages_to(messages.append):
        for _ in range(2):
            warn("no-effect", "warning")
            logger.info("event")
    assert messages == ["warning", "event", "event"]


def test_a_run_prints_codes_and_stores_plain_remarks(tiny, tmp_path, capsys):
    summary = psgdsim.run(tiny, overrides=IDLE_KEYS, out=tmp_path / "run").summary
    assert summary["remark_codes"] == ["no-effect:server_rate", "no-effect:codec_rate"]
    assert [type(remark) for remark in summary["remarks"]] == [str, str]
    assert capsys.readouterr().err.splitlines().count(f"{summary['remarks'][1]} [no-effect:codec_rate]") == 1


@pytest.mark.parametrize(
    ("silenced", "expected"),
    [("no-effect", []), ("diverged, [no-effect:codec_rate]", ["server_rate"]), ("", ["server_rate", "codec_rate"])],
)
def test_a_silenced_warning_is_stored_but_not_shown(tiny, tmp_path, monkeypatch, silenced, expected):
    monkeypatch.setenv(SILENCE_VARIABLE, silenced)
    for _ in ("computed", "reused"):
        messages = []
        run = psgdsim.run(tiny, overrides=IDLE_KEYS, out=tmp_path / "run", announce=messages.append)
        assert [line.split()[0] for line in messages if "no effect" in line] == expected
    assert len(run.summary["remarks"]) == (run.folder / "log.txt").read_text().count("no effect") == 2


def test_a_sweep_leaves_out_silenced_warnings(tiny, tmp_path, monkeypatch, capsys):
    monkeypatch.setenv(SILENCE_VARIABLE, "no-effect:codec_rate")
    psgdsim.sweep(tiny, {"max_steps": [1, 2]}, overrides=IDLE_KEYS, out=tmp_path / "sweep", jobs=1)
    warnings = [line for line in capsys.readouterr().err.splitlines() if "no effect" in line]
    assert [line.split()[-1] for line in warnings] == ["[no-effect:server_rate]"]


def test_an_unknown_code_is_refused_with_the_nearest_one(tiny, tmp_path, monkeypatch):
    monkeypatch.setenv(SILENCE_VARIABLE, "late_event")
    with pytest.raises(PsgdsimError, match="such as late-events; got 'late_event'"):
        psgdsim.run(tiny, out=tmp_path / "run")
    assert "such as late-events" in str(CliRunner().invoke(app, ["list", "codecs"]).exception)


def test_remarks_without_stored_codes_keep_their_meaning(tmp_path):
    folder = write_run(tmp_path / "run", remarks=["the training loss rose from 2 to 90", "anything else"])
    summary = psgdsim.load_run(folder).summary
    assert [remark.code for remark in read_remarks(summary)] == ["diverged", "stored-remark"]


@pytest.mark.parametrize("label", ["no-effect:", "no-effect:*", "no-effect:server-rate"])
def test_a_label_whose_key_cannot_match_is_refused(tiny, tmp_path, monkeypatch, label):
    monkeypatch.setenv(SILENCE_VARIABLE, label)
    with pytest.raises(PsgdsimError, match="expected CODE or CODE:KEY"):
        psgdsim.run(tiny, out=tmp_path / "run")


def test_what_if_gives_the_timing_warnings_of_a_new_run(tiny, tmp_path):
    settings = tiny | {"model": {"kind": "sized", "parameters": 10**8}, "data": {"kind": "none"}}
    settings["topology"] = star("10 Gbit/s", "50 us")
    changes = ["topology.latency=80 ms", "server_rate=1 GB/s"]
    expected = psgdsim.run(settings, overrides=changes, out=tmp_path / "changed").summary
    assert expected["remark_codes"] == ["no-effect:server_rate"]
    run, messages = psgdsim.run(settings, out=tmp_path / "run"), []
    with messages_to(messages.append):
        psgdsim.what_if(run, changes)
    assert messages == expected["remarks"]
